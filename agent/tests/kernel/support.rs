//! A node in a directory and a cgroup of its own, for tests on a real kernel. Sandboxes are empty network namespaces.

use std::collections::BTreeMap;
use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use async_trait::async_trait;
use parking_lot::Mutex;
use skep_engine::containers::{Config, Containers};
use skep_engine::images::{Digest, Download, ImageError, ImagePeers, Images, ImagesConfig, PeerImage};
use skep_engine::runtime::cgroups::Cgroups;
use skep_engine::runtime::programs::Runtimes;
use skep_engine::runtime::rootfs::OverlayApi;
use skep_engine::volumes::Volumes;
use skep_proto::model::Timestamp;
use skep_proto::model::engine::PortBinding;
use skep_proto::model::image_transfer::OfferedImage;
use skep_runner::network::{Bridge, BridgeRequest, Encryption, NetworkLayer, Sandbox, SandboxError, SandboxRequest};
use skep_runner::{Owner, Runner, RunnerParts};
use skep_test_support::mounts::unmount_below;
use skep_test_support::programs::shim;
use skep_test_support::run;

/// The port that the node chooses when a container names none.
pub const CHOSEN: u16 = 40_000;

static NUMBER: AtomicU32 = AtomicU32::new(0);

/// A number that no other part of this process has.
pub fn number() -> u32 {
    NUMBER.fetch_add(1, Ordering::Relaxed)
}

pub fn now() -> Timestamp {
    Timestamp(u64::try_from(SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_millis()).unwrap())
}

/// A node without a cluster.
pub struct NoPeers;

#[async_trait]
impl ImagePeers for NoPeers {
    async fn find(&self, _: &str) -> Result<Option<PeerImage>, ImageError> {
        Ok(None)
    }
    fn open(&self, _: OfferedImage) -> Result<PeerImage, ImageError> {
        Err(ImageError::Registry("no other node".into()))
    }
    async fn blob(&self, _: &str, _: &Digest, _: u64) -> Result<Download, ImageError> {
        Err(ImageError::Registry("no other node".into()))
    }
}

/// Network namespaces with nothing in them, under names of this process.
#[derive(Default)]
pub struct Namespaces {
    pub known: Mutex<BTreeMap<Owner, Sandbox>>,
    bridges: Mutex<BTreeMap<String, Bridge>>,
    /// No sandbox can be made.
    pub down: AtomicBool,
    /// How often all sandboxes were listed.
    pub listings: AtomicU32,
}

#[async_trait]
impl NetworkLayer for Namespaces {
    async fn create_sandbox(&self, request: SandboxRequest) -> Result<Sandbox, SandboxError> {
        if self.down.load(Ordering::Relaxed) {
            return Err(SandboxError::Unavailable("no manager has answered yet".into()));
        }
        let mut known = self.known.lock();
        if let Some(sandbox) = known.get(&request.owner) {
            return Ok(sandbox.clone());
        }
        let taken = |port: &PortBinding| known.values().any(|s| s.ports.iter().any(|p| p.host_port == port.host_port));
        if let Some(port) = request.ports.iter().find(|port| port.host_port.is_some() && taken(port)) {
            let text = format!("Bind for 0.0.0.0:{} failed: port is already allocated", port.host_port.unwrap());
            return Err(SandboxError::Taken(text));
        }
        let name = format!("run{}-{}", skep_test_support::run_id(), number());
        run(&format!("ip netns add {name}"));
        let ports = request.ports.into_iter();
        let sandbox = Sandbox {
            owner: request.owner,
            netns: Path::new("/run/netns").join(&name),
            links: Vec::new(),
            ports: ports.map(|p| PortBinding { host_port: Some(p.host_port.unwrap_or(CHOSEN)), ..p }).collect(),
            resolv_conf: "nameserver 127.0.0.11\n".into(),
        };
        known.insert(request.owner, sandbox.clone());
        Ok(sandbox)
    }

    async fn rejoin(
        &self,
        owner: Owner,
        bridges: Vec<skep_runner::network::BridgeJoin>,
    ) -> Result<Sandbox, SandboxError> {
        self.create_sandbox(SandboxRequest { bridges, ..SandboxRequest::new(owner) }).await
    }

    async fn reshape_sandbox(&self, request: SandboxRequest) -> Result<Sandbox, SandboxError> {
        self.create_sandbox(request).await
    }

    async fn delete_sandbox(&self, owner: Owner) -> Result<(), SandboxError> {
        if let Some(sandbox) = self.known.lock().remove(&owner) {
            run(&format!("ip netns delete {}", sandbox.netns.file_name().unwrap().display()));
        }
        Ok(())
    }

    async fn sandbox(&self, owner: Owner) -> Option<Sandbox> {
        self.known.lock().get(&owner).cloned()
    }

    async fn sandboxes(&self) -> Vec<Sandbox> {
        self.listings.fetch_add(1, Ordering::Relaxed);
        self.known.lock().values().cloned().collect()
    }

    async fn create_bridge(&self, request: BridgeRequest) -> Result<Bridge, SandboxError> {
        let bridge = Bridge { name: request.name.clone(), link: String::new(), subnets: request.subnets };
        Ok(self.bridges.lock().entry(request.name).or_insert(bridge).clone())
    }

    async fn remove_bridge(&self, name: &str) -> Result<(), SandboxError> {
        self.bridges.lock().remove(name);
        Ok(())
    }

    fn bridges(&self) -> Vec<Bridge> {
        self.bridges.lock().values().cloned().collect()
    }

    async fn encryption(&self) -> Encryption {
        let warning = "WARNING: traffic between nodes is not encrypted on these networks: open".to_owned();
        Encryption { path: Some("userspace".into()), warnings: vec![warning] }
    }
}

impl Drop for Namespaces {
    fn drop(&mut self) {
        for sandbox in self.known.lock().values() {
            let _ = Command::new("ip").args(["netns", "delete"]).arg(sandbox.netns.file_name().unwrap()).output();
        }
    }
}

/// A node, with the parts that a daemon opens.
pub struct Parts {
    pub dir: tempfile::TempDir,
    pub config: Config,
    pub network: Arc<Namespaces>,
    open: Option<Open>,
}

/// The parts that a daemon opens.
pub struct Open {
    pub images: Images,
    pub volumes: Volumes,
    pub containers: Containers,
    pub runner: Runner,
}

impl std::ops::Deref for Parts {
    type Target = Open;
    fn deref(&self) -> &Open {
        self.open.as_ref().unwrap()
    }
}

impl Parts {
    pub async fn new() -> Self {
        let dir = tempfile::tempdir_in(std::env::var_os("SKEP_TEST_TMP").unwrap_or("/var/tmp".into())).unwrap();
        let config = Config {
            root: dir.path().join("containers"),
            shim: shim(),
            cgroup_parent: format!("/run{}-{}", skep_test_support::run_id(), number()),
            overlay: OverlayApi::Newest,
            log: None,
            runtimes: Runtimes::default(),
            parse_cdi: |text| serde_json::from_str(text).map_err(|error| error.to_string()),
            clock: now,
        };
        let mut parts = Self { dir, config, network: Arc::default(), open: None };
        parts.open().await;
        parts
    }

    /// Closes all parts and opens them again, as a new daemon does. Nothing else may use them.
    pub async fn reopen(&mut self) {
        self.containers.leave().await;
        self.open = None;
        self.open().await;
    }

    async fn open(&mut self) {
        let root = self.dir.path();
        let images = Images::open(ImagesConfig::new(root.into()), Arc::new(now)).await.unwrap();
        let volumes = Volumes::open(root.join("volumes"), Arc::new(now)).await.unwrap();
        let containers = Containers::open(self.config.clone()).await.unwrap();
        let runner = Runner::new(RunnerParts {
            images: images.clone(),
            containers: containers.clone(),
            volumes: volumes.clone(),
            network: self.network.clone(),
        });
        self.open = Some(Open { images, volumes, containers, runner });
    }
}

impl Drop for Parts {
    /// Removes cgroups and mounts also after a failed test.
    fn drop(&mut self) {
        let cgroups = Cgroups::detect(&self.config.cgroup_parent).unwrap();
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
