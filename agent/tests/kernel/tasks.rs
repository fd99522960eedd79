//! Tasks as containers on a real kernel, through the executor that the agent uses.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt;
use skep_agent::executor::files::Files;
use skep_agent::executor::node::{ExecutorParts, NodeExecutor};
use skep_agent::executor::{Containers, Executor, ExecutorError, Exit, Seen, TaskUnit};
use skep_engine::images::Import;
use skep_proto::model::container::{ConfigReference, FileTarget, Mount, MountKind, SecretReference};
use skep_proto::model::engine::LogQuery;
use skep_proto::model::secret::SecretData;
use skep_proto::model::session::{AssignedSpec, AssignedTask, FileContent, FileId, SpecKey};
use skep_proto::model::task::NetworkAttachmentSpec;
use skep_proto::model::{
    ConfigId, ContainerSpec, NodeDescription, NodeId, SecretId, ServiceId, TaskId, TaskSpec, TaskState,
};
use skep_test_support::programs::busybox_archive;

use crate::support::{NoPeers, Parts, number};

/// No registry answers there, and the connection is refused at once.
const IMAGE: &str = "localhost:1/box:1";

struct Node {
    executor: NodeExecutor,
    files: Files,
    parts: Parts,
}

impl std::ops::Deref for Node {
    type Target = Parts;
    fn deref(&self) -> &Parts {
        &self.parts
    }
}

impl Node {
    async fn new() -> Self {
        let node = Self::open(Parts::new().await);
        let archive = Bytes::from(busybox_archive(&node.dir.path().join("busybox")));
        let upload = futures_util::stream::iter([Ok(archive)]).boxed();
        let changes = vec!["VOLUME /data".into()];
        let import = Import { reference: Some(IMAGE.into()), changes, ..Import::default() };
        node.images.import(upload, import).await.unwrap();
        node
    }

    fn open(parts: Parts) -> Self {
        let files = Files::default();
        let executor = NodeExecutor::new(ExecutorParts {
            runner: parts.runner.clone(),
            peers: Arc::new(NoPeers),
            node: NodeId(1),
            description: NodeDescription { hostname: "n1".into(), ..NodeDescription::default() },
            files: files.clone(),
            root: parts.dir.path().into(),
            api_socket: parts.dir.path().join("api.sock"),
            cluster_socket: parts.dir.path().join("all.sock"),
            serves_docker_socket: false,
            parallel_starts: 4,
            named_resources: Vec::new(),
        });
        Self { executor, files, parts }
    }

    /// The node as a new process finds it.
    async fn reopen(self) -> Self {
        let Self { executor, files: _, mut parts } = self;
        drop(executor);
        parts.reopen().await;
        Self::open(parts)
    }

    async fn up(&self, unit: &TaskUnit) -> Result<u32, ExecutorError> {
        self.executor.prepare(unit).await?;
        self.executor.create(unit).await?;
        Ok(self.executor.start(unit).await?.pid)
    }
}

fn unit(commands: &[&str]) -> TaskUnit {
    let id = TaskId((u128::from(skep_test_support::run_id()) << 32) | u128::from(number()));
    let key = SpecKey { service: ServiceId(5), version: 1 };
    let containers = commands
        .iter()
        .map(|command| ContainerSpec {
            image: IMAGE.into(),
            command: vec!["/bin/sh".into(), "-c".into(), (*command).to_owned()],
            stop_grace: Some(Duration::from_millis(300)),
            ..ContainerSpec::default()
        })
        .collect();
    let networks = vec![NetworkAttachmentSpec { target: "none".into(), ..NetworkAttachmentSpec::default() }];
    TaskUnit {
        task: AssignedTask {
            id,
            spec: key,
            slot: 1,
            desired: TaskState::Running,
            observed: TaskState::Assigned,
            attachments: Vec::new(),
            pod: None,
            recorded_volumes: Vec::new(),
            owns_names: false,
            distrusts_images: false,
            awaited: None,
        },
        spec: Arc::new(AssignedSpec {
            key,
            service_name: "web".into(),
            service_labels: Default::default(),
            task: TaskSpec { containers, networks, ..TaskSpec::default() },
            ports: Vec::new(),
        }),
    }
}

fn exit(code: i32) -> Exit {
    Exit { code, ..Exit::default() }
}

#[tokio::test]
#[ignore = "needs root"]
async fn a_task_runs_ends_and_leaves_nothing_once_it_is_removed() {
    let node = Node::new().await;
    let unit = unit(&["sleep 0.2; exit 3"]);
    assert_eq!(node.executor.observe(&unit).await.unwrap(), Containers::Absent);
    let pid = node.up(&unit).await.unwrap();
    assert_ne!(pid, 0);
    let shown = node.containers.find(&unit.name(NodeId(1))).unwrap();
    assert_eq!(shown, unit.container_id(0));
    assert_eq!(node.executor.wait(&unit, Seen::default()).await.unwrap(), Containers::Ended(exit(3)));
    assert_eq!(node.executor.observe(&unit).await.unwrap(), Containers::Ended(exit(3)));
    node.executor.release(unit.task.id).await.unwrap();
    // The dead container stays for its log; the image's volume stays with it.
    assert_eq!((node.containers.list(true).len(), node.volumes.list().len()), (1, 1));
    assert_eq!(node.executor.tasks().await.unwrap(), [unit.task.id]);
    node.executor.remove(unit.task.id).await.unwrap();
    assert_eq!((node.containers.list(true).len(), node.volumes.list().len()), (0, 0));
    assert_eq!(node.executor.tasks().await.unwrap(), []);
}

#[tokio::test]
#[ignore = "needs root"]
async fn every_operation_may_be_repeated() {
    let node = Node::new().await;
    let unit = unit(&["sleep 1000"]);
    for _ in 0..2 {
        node.executor.prepare(&unit).await.unwrap();
    }
    for _ in 0..2 {
        node.executor.create(&unit).await.unwrap();
    }
    assert_eq!(node.executor.observe(&unit).await.unwrap(), Containers::Created);
    let first = node.executor.start(&unit).await.unwrap();
    assert_eq!(node.executor.start(&unit).await.unwrap(), first);
    assert_eq!(node.executor.observe(&unit).await.unwrap(), Containers::Running(first));
    for _ in 0..2 {
        // As pid 1 it ignores the stop signal.
        assert_eq!(node.executor.stop(&unit).await.unwrap(), exit(137));
    }
    for _ in 0..2 {
        node.executor.release(unit.task.id).await.unwrap();
    }
    for _ in 0..2 {
        node.executor.remove(unit.task.id).await.unwrap();
    }
}

#[tokio::test]
#[ignore = "needs root"]
async fn a_new_process_adopts_the_task_with_the_same_pid_and_observes_its_end() {
    let mut node = Node::new().await;
    let unit = unit(&["sleep 1000"]);
    let pid = node.up(&unit).await.unwrap();
    node = node.reopen().await;
    let Containers::Running(running) = node.executor.observe(&unit).await.unwrap() else { panic!() };
    assert_eq!(running.pid, pid);
    let (ended, stopped) = tokio::join!(node.executor.wait(&unit, Seen::default()), node.executor.stop(&unit));
    assert_eq!((ended.unwrap(), stopped.unwrap().code), (Containers::Ended(exit(137)), 137));
    node.executor.remove(unit.task.id).await.unwrap();
}

#[tokio::test]
#[ignore = "needs root"]
async fn the_end_of_one_container_ends_the_task() {
    let node = Node::new().await;
    let unit = unit(&["sleep 1000", "sleep 0.2; exit 4"]);
    node.up(&unit).await.unwrap();
    assert_eq!(node.executor.wait(&unit, Seen::default()).await.unwrap(), Containers::Ended(exit(4)));
    assert!(node.containers.list(false).is_empty());
    node.executor.remove(unit.task.id).await.unwrap();
}

#[tokio::test]
#[ignore = "needs root"]
async fn failures_are_reported_in_dockers_words() {
    let node = Node::new().await;
    let mut missing = unit(&["true"]);
    Arc::make_mut(&mut missing.spec).task.containers[0].command = vec!["/bin/nosuch".into()];
    let error = node.up(&missing).await.unwrap_err();
    assert!(!error.is_temporary());
    assert!(error.to_string().starts_with("starting container failed: "), "{error}");
    assert!(matches!(node.executor.observe(&missing).await.unwrap(), Containers::Ended(Exit { code: 127, .. })));

    let mut unmountable = unit(&["true"]);
    Arc::make_mut(&mut unmountable.spec).task.containers[0].mounts = vec![Mount {
        kind: MountKind::Bind,
        source: "/nosuch/path".into(),
        target: "/x".into(),
        read_only: false,
        consistency: String::new(),
        bind: None,
        volume: None,
        tmpfs: None,
    }];
    let error = node.up(&unmountable).await.unwrap_err();
    assert_eq!(
        error.to_string(),
        "invalid mount config for type \"bind\": bind source path does not exist: /nosuch/path"
    );
    for task in [missing.task.id, unmountable.task.id] {
        node.executor.remove(task).await.unwrap();
    }
}

/// The files below `dir`, on the same file system, that contain `needle`.
fn on_disk(dir: &Path, needle: &str) -> Vec<PathBuf> {
    use std::os::unix::fs::MetadataExt;
    let device = std::fs::metadata(dir).unwrap().dev();
    let mut found = Vec::new();
    let mut open = vec![dir.to_owned()];
    while let Some(dir) = open.pop() {
        for entry in std::fs::read_dir(dir).into_iter().flatten().flatten() {
            let Ok(meta) = entry.path().symlink_metadata() else { continue };
            if meta.dev() != device {
                continue;
            }
            if meta.is_dir() {
                open.push(entry.path());
            } else if meta.is_file()
                && std::fs::read(entry.path()).is_ok_and(|b| b.windows(needle.len()).any(|w| w == needle.as_bytes()))
            {
                found.push(entry.path());
            }
        }
    }
    found
}

#[tokio::test]
#[ignore = "needs root"]
async fn secrets_and_configs_are_files_in_memory_with_the_requested_owner_and_mode() {
    let mut node = Node::new().await;
    // It reads the files only on request: they must outlive the daemon, and its log is on the disk.
    let script = "cd /run/secrets; while [ ! -e /data/go ]; do sleep 0.05; done; echo x 2>/dev/null >key && echo written; \
                  stat -c '%n %a %u %g' key /etc/app.conf; cat key /etc/app.conf";
    let mut unit = unit(&[script]);
    let file = |name: &str, uid: &str, gid: &str, mode| {
        Some(FileTarget { name: name.into(), uid: uid.into(), gid: gid.into(), mode })
    };
    let container = &mut Arc::make_mut(&mut unit.spec).task.containers[0];
    container.env = vec!["PORT=80".into()];
    container.secrets =
        vec![SecretReference { id: SecretId(1), name: "s".into(), file: file("key", "33", "34", 0o440) }];
    container.configs =
        vec![ConfigReference { id: ConfigId(1), name: "c".into(), file: file("/etc/app.conf", "0", "0", 0o444) }];
    let content = |text: &str, template| Some(FileContent { data: SecretData(text.to_owned().into()), template });
    let template = "{{.Service.Name}}.{{.Task.Slot}}@{{.Node.Hostname}}:{{env \"PORT\"}} {{secret \"key\"}}";
    let sent: BTreeMap<_, _> = [
        (FileId::Secret(SecretId(1)), content("hush-hush", false)),
        (FileId::Config(ConfigId(1)), content(template, true)),
    ]
    .into();
    // Preparing waits for secrets that have not arrived yet.
    {
        let prepare = node.executor.prepare(&unit);
        tokio::pin!(prepare);
        assert!(futures_util::poll!(&mut prepare).is_pending());
        node.files.set(Arc::new(sent));
        prepare.await.unwrap();
    }
    node.up(&unit).await.unwrap();
    assert_eq!(on_disk(node.dir.path(), "hush-hush"), Vec::<PathBuf>::new());
    // Another process, which no manager has sent anything.
    node = node.reopen().await;
    let container = node.containers.inspect(unit.container_id(0)).unwrap();
    let volume = container.mounts.iter().find(|mount| mount.target == "/data").unwrap();
    std::fs::write(volume.source.join("go"), "").unwrap();
    assert_eq!(node.executor.wait(&unit, Seen::default()).await.unwrap(), Containers::Ended(exit(0)));
    let mut lines = String::new();
    let mut log = node
        .containers
        .logs(
            unit.container_id(0),
            LogQuery { stdout: true, stderr: true, follow: false, tail: None, since_nanos: None, until_nanos: None },
        )
        .unwrap();
    while let Some(line) = log.next().await {
        lines.push_str(&String::from_utf8_lossy(&line.unwrap().bytes));
    }
    assert_eq!(
        lines, "key 440 33 34\n/etc/app.conf 444 0 0\nhush-hushweb.1@n1:80 hush-hush",
        "a secret is writable, or does not match the request"
    );
    node.executor.remove(unit.task.id).await.unwrap();
    let mounts = std::fs::read_to_string("/proc/self/mounts").unwrap();
    let left = mounts.lines().filter(|line| line.contains(&*node.dir.path().to_string_lossy())).count();
    assert_eq!(left, 0, "{mounts}");
}

#[tokio::test]
#[ignore = "needs root"]
async fn a_missing_secret_or_an_invalid_template_rejects_the_task_with_a_reason() {
    let node = Node::new().await;
    let mut gone = unit(&["true"]);
    Arc::make_mut(&mut gone.spec).task.containers[0].secrets =
        vec![SecretReference { id: SecretId(1), name: "key".into(), file: None }];
    node.files.set(Arc::new([(FileId::Secret(SecretId(1)), None)].into()));
    let error = node.up(&gone).await.unwrap_err();
    assert!(!error.is_temporary());
    assert_eq!(error.to_string(), "secret key does not exist any more");
    let bad = FileContent { data: SecretData("{{secret \"none\"}}".into()), template: true };
    node.files.set(Arc::new([(FileId::Secret(SecretId(1)), Some(bad))].into()));
    let error = node.up(&gone).await.unwrap_err().to_string();
    assert_eq!(error, "expanding secret key failed: secret: secret target none not found at offset 2 of the template");
}
