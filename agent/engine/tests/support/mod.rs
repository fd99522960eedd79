//! Test support: a node's containers in a directory and cgroup of their own, on a real kernel.
#![allow(dead_code, clippy::unwrap_used)] // Each test file uses its part, and a test may panic.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use futures_util::StreamExt;
use skep_engine::containers::{Attached, Config, Containers, ImageRef, NewContainer, StartOptions, WaitCondition};
use skep_engine::runtime::cgroups::Cgroups;
use skep_engine::runtime::programs::Runtimes;
use skep_engine::runtime::rootfs::OverlayApi;
use skep_proto::model::engine::{
    ContainerConfig, ContainerRestart, ExecConfig, ImageConfig, LogQuery, NetworkMode, OutputStream,
};
use skep_proto::model::stdio::{AttachedStreams, TerminalSize};
use skep_proto::model::task::Resources;
use skep_proto::model::{ContainerId, ContainerSpec, Timestamp};
use skep_test_support::TIMEOUT;
use skep_test_support::mounts::unmount_below;
use skep_test_support::programs::{busybox, shim};

static NUMBER: AtomicU32 = AtomicU32::new(0);

pub struct Node {
    pub dir: tempfile::TempDir,
    pub config: Config,
    pub image: ImageRef,
    pub containers: Containers,
}

pub fn now() -> Timestamp {
    Timestamp(u64::try_from(SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_millis()).unwrap())
}

impl Node {
    pub async fn new() -> Self {
        Self::with(OverlayApi::Newest).await
    }

    pub async fn with(overlay: OverlayApi) -> Self {
        let dir = tempfile::tempdir_in(std::env::var_os("SKEP_TEST_TMP").unwrap_or("/var/tmp".into())).unwrap();
        let layer = dir.path().join("layer");
        let empty = dir.path().join("empty");
        busybox(&layer);
        std::fs::create_dir(&empty).unwrap();
        let number = NUMBER.fetch_add(1, Ordering::Relaxed);
        let config = Config {
            root: dir.path().join("containers"),
            shim: shim(),
            cgroup_parent: format!("/shi{}-{number}", skep_test_support::run_id()),
            overlay,
            log: None,
            runtimes: Runtimes::default(),
            parse_cdi: |text| serde_json::from_str(text).map_err(|error| error.to_string()),
            clock: now,
        };
        let image = ImageRef {
            id: "sha256:test".into(),
            layers: vec![layer, empty],
            config: ImageConfig { command: vec!["sh".into()], ..ImageConfig::default() },
        };
        let containers = Containers::open(config.clone()).await.unwrap();
        Self { dir, config, image, containers }
    }

    /// Opens the containers again, as a restarted daemon does.
    pub async fn reopen(&mut self) {
        self.containers.leave().await;
        self.containers = Containers::open(self.config.clone()).await.unwrap();
    }

    pub fn config(&self, words: &[&str]) -> ContainerConfig {
        let number = NUMBER.fetch_add(1, Ordering::Relaxed);
        let mut id = [0; 32];
        id[..4].copy_from_slice(&skep_test_support::run_id().to_be_bytes());
        id[4..8].copy_from_slice(&number.to_be_bytes());
        ContainerConfig {
            id: ContainerId(id),
            name: format!("n{number}"),
            spec: ContainerSpec { args: words.iter().map(|w| (*w).to_owned()).collect(), ..ContainerSpec::default() },
            resources: Resources::default(),
            cgroup: Default::default(),
            network: NetworkMode::None,
            ports: Vec::new(),
            links: Vec::new(),
            exposed: Vec::new(),
            auto_remove: false,
            restart: ContainerRestart::No,
            privileged: false,
            isolation: Default::default(),
            stdin_once: false,
            attach: AttachedStreams::default(),
            log: None,
            task: None,
            console_size: TerminalSize::default(),
            origin: None,
            identity: None,
            volume_driver: String::new(),
            posted: String::new(),
        }
    }

    pub async fn create(&self, config: ContainerConfig) -> ContainerId {
        let id = config.id;
        let new = NewContainer { config, image: self.image.clone(), mounts: Vec::new() };
        self.containers.create(new).await.unwrap();
        id
    }

    pub fn start_with() -> StartOptions {
        StartOptions { network: NetworkMode::None, ..StartOptions::default() }
    }

    pub async fn start(&self, id: ContainerId) {
        assert!(self.containers.start(id, Self::start_with()).await.unwrap());
    }

    /// Runs a shell command in a new container; returns exit code, output and errors.
    pub async fn sh(&self, script: &str) -> (i32, String, String) {
        self.run(self.config(&["sh", "-c", script])).await
    }

    pub async fn run(&self, config: ContainerConfig) -> (i32, String, String) {
        let id = self.create(config).await;
        let both = skep_engine::containers::StreamSelection { stdin: false, stdout: true, stderr: true };
        let attached = self.containers.attach(id, both).await.unwrap();
        let exit = self.containers.wait(id, WaitCondition::NextExit).unwrap();
        self.start(id).await;
        let (out, err) = read(attached).await;
        let (code, _) = within(exit).await;
        self.containers.remove(id, false).await.unwrap();
        (code, out, err)
    }

    /// Runs a command in a running container.
    pub async fn exec(&self, id: ContainerId, config: ExecConfig) -> (i32, String, String) {
        let config = ExecConfig { attach_stdout: true, attach_stderr: true, ..config };
        let exec = self.containers.exec_create(id, config).unwrap();
        let attached = self.containers.exec_start(&exec, false, false, None).await.unwrap().unwrap();
        let (out, err) = read(attached).await;
        (self.containers.exec_inspect(&exec).unwrap().exit_code.unwrap(), out, err)
    }

    pub async fn wait(&self, id: ContainerId) -> i32 {
        within(self.containers.wait(id, WaitCondition::NotRunning).unwrap()).await.0
    }

    /// Waits until the log has this many lines.
    pub async fn has_logged(&self, id: ContainerId, lines: usize) {
        let all =
            LogQuery { stdout: true, stderr: true, follow: false, tail: None, since_nanos: None, until_nanos: None };
        let deadline = Instant::now() + TIMEOUT;
        while self.containers.logs(id, all.clone()).unwrap().count().await < lines {
            assert!(Instant::now() < deadline, "fewer than {lines} lines within a minute");
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    }

    pub fn cgroups(&self) -> Cgroups {
        Cgroups::detect(&self.config.cgroup_parent).unwrap()
    }

    pub fn run_dir(&self, id: ContainerId) -> PathBuf {
        self.config.root.join(id.to_string()).join("run")
    }

    /// The shim's pid: the parent of the container's init.
    pub fn shim_of(&self, id: ContainerId) -> i32 {
        let pid = self.containers.inspect(id).unwrap().state.pid;
        let status = std::fs::read_to_string(format!("/proc/{pid}/status")).unwrap();
        status.lines().find_map(|l| l.strip_prefix("PPid:")).unwrap().trim().parse().unwrap()
    }
}

impl Drop for Node {
    /// Cleans up after failed tests, too.
    fn drop(&mut self) {
        let cgroups = self.cgroups();
        for id in std::fs::read_dir(&self.config.root).into_iter().flatten().flatten() {
            let name = id.file_name().to_string_lossy().into_owned();
            cgroups.kill_all(&name);
            let deadline = Instant::now() + Duration::from_secs(10);
            while cgroups.remove(&name).is_err() && Instant::now() < deadline {
                std::thread::sleep(Duration::from_millis(20));
            }
        }
        unmount_below(&self.config.root);
        let _ = cgroups.remove("");
    }
}

pub async fn within<T>(future: impl Future<Output = T>) -> T {
    tokio::time::timeout(TIMEOUT, future).await.expect("took longer than a minute")
}

/// Output and errors until the end of the streams.
pub async fn read(mut attached: Attached) -> (String, String) {
    let mut streams: BTreeMap<bool, Vec<u8>> = BTreeMap::new();
    while let Some(piece) = within(attached.output.next()).await {
        let piece = piece.unwrap();
        streams.entry(piece.stream == OutputStream::Stderr).or_default().extend_from_slice(&piece.bytes);
    }
    let text = |bytes: Option<Vec<u8>>| String::from_utf8(bytes.unwrap_or_default()).unwrap();
    (text(streams.remove(&false)), text(streams.remove(&true)))
}
