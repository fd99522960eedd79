//! The node's engine on a real kernel, through the calls of Docker's API.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use futures_util::StreamExt;
use skep_backend::engine::{AttachStreams, Attached, ContainerCounts, Engine, EngineError, WaitCondition};
use skep_containers::networks::attachments::NoCluster;
use skep_containers::{EngineParts, NodeEngine, NodeFacts};
use skep_proto::model::container::{Mount, MountKind};
use skep_proto::model::engine::{
    ContainerConfig, ContainerRestart, ContainerStatus, ExecConfig, LocalNetwork, LogQuery, NetworkMode, OutputStream,
    PortBinding, RemovedImages,
};
use skep_proto::model::service::Protocol;
use skep_proto::model::stdio::{AttachedStreams, TerminalSize};
use skep_proto::model::task::Resources;
use skep_proto::model::{ContainerId, ContainerSpec};
use skep_runner::Owner;
use skep_runner::network::{NetworkLayer, SandboxRequest};
use skep_test_support::programs::busybox_archive;
use skep_test_support::{TIMEOUT, eventually_async};

use crate::support::{CHOSEN, NoPeers, Parts, now, number};
use tokio_util::sync::CancellationToken;

struct Node {
    engine: NodeEngine,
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
        let node = Self::open(Parts::new().await).await;
        let tar = Bytes::from(busybox_archive(&node.dir.path().join("busybox")));
        let upload = futures_util::stream::iter([Ok(tar)]).boxed();
        let changes = vec!["CMD [\"sh\"]".into(), "VOLUME /data".into()];
        node.engine.import(upload, Some("box".into()), changes, String::new(), None).await.unwrap();
        node
    }

    async fn open(parts: Parts) -> Self {
        let root = parts.dir.path().to_owned();
        let engine = NodeEngine::open(EngineParts {
            runner: parts.runner.clone(),
            cluster: Arc::new(NoCluster),
            peers: Arc::new(NoPeers),
            facts: NodeFacts { name: "node1".into(), root, ..NodeFacts::default() },
            clock: Arc::new(now),
        });
        let engine = engine.await.unwrap();
        engine.recover().await;
        Self { engine, parts }
    }

    /// The node as a new daemon finds it.
    async fn reopen(self) -> Self {
        let Self { engine, mut parts } = self;
        drop(engine);
        parts.reopen().await;
        Self::open(parts).await
    }

    async fn create(&self, config: ContainerConfig) -> String {
        self.engine.create(config).await.unwrap().id.to_string()
    }

    async fn status(&self, id: &str) -> ContainerStatus {
        self.engine.container(id).await.unwrap().state.status
    }

    fn namespaces(&self) -> usize {
        self.network.known.lock().len()
    }
}

fn config(words: &[&str]) -> ContainerConfig {
    let number = number();
    let mut id = [0; 32];
    id[..4].copy_from_slice(&skep_test_support::run_id().to_be_bytes());
    id[4..8].copy_from_slice(&number.to_be_bytes());
    ContainerConfig {
        id: ContainerId(id),
        name: format!("n{number}"),
        spec: ContainerSpec {
            image: "box".into(),
            args: words.iter().map(|w| (*w).to_owned()).collect(),
            ..ContainerSpec::default()
        },
        resources: Resources::default(),
        cgroup: Default::default(),
        network: NetworkMode::Bridge,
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

fn port(host_port: Option<u16>) -> PortBinding {
    PortBinding { protocol: Protocol::Tcp, container_port: 80, host_ip: None, host_port, host_port_last: None }
}

async fn within<T>(future: impl Future<Output = T>) -> T {
    tokio::time::timeout(TIMEOUT, future).await.expect("took longer than a minute")
}

/// All of standard output until the end.
async fn read(mut attached: Attached) -> String {
    let mut bytes = Vec::new();
    while let Some(piece) = within(attached.output.next()).await {
        let piece = piece.unwrap();
        if piece.stream == OutputStream::Stdout {
            bytes.extend_from_slice(&piece.bytes);
        }
    }
    String::from_utf8(bytes).unwrap()
}

fn output() -> AttachStreams {
    AttachStreams { stdout: true, stderr: true, stream: true, ..AttachStreams::default() }
}

#[tokio::test]
#[ignore = "needs root"]
async fn a_container_lives_from_create_to_remove() {
    let node = Node::new().await;
    let engine = &node.engine;
    let mut wanted = config(&["sh", "-c", "echo hello; exec sleep 1000"]);
    wanted.ports = vec![port(None)];
    wanted.spec.hosts = vec!["10.9.8.7 elsewhere".into()];
    let id = node.create(wanted.clone()).await;
    let name = wanted.name.as_str();
    assert_eq!(node.namespaces(), 0);
    let output = engine.attach(name, output()).await.unwrap();
    assert!(engine.start(name).await.unwrap());
    assert!(!engine.start(&id[..16]).await.unwrap());
    let shown = engine.container(name).await.unwrap();
    assert_eq!((shown.state.status, shown.ports), (ContainerStatus::Running, vec![port(Some(CHOSEN))]));
    assert_eq!(shown.mounts.len(), 1);

    let netns = node.network.known.lock()[&Owner::Container(id.parse().unwrap())].netns.clone();
    let inode = |path: &Path| std::os::unix::fs::MetadataExt::ino(&std::fs::metadata(path).unwrap());
    assert_eq!(inode(&netns), inode(Path::new(&format!("/proc/{}/ns/net", shown.state.pid))));

    let command = ["cat", "/etc/hosts", "/etc/hostname", "/etc/resolv.conf"].map(str::to_owned).into();
    let exec = ExecConfig { command, attach_stdout: true, attach_stderr: true, ..ExecConfig::default() };
    let exec = engine.exec_create(name, exec).await.unwrap();
    let text = read(engine.exec_start(&exec, false, false, None).await.unwrap().unwrap()).await;
    assert!(text.ends_with(&format!("10.9.8.7\telsewhere\n{}\nnameserver 127.0.0.11\n", &id[..12])), "{text}");
    assert_eq!(engine.exec(&exec).await.unwrap().exit_code, Some(0));

    let conflict = engine.remove(name, false, true).await.unwrap_err();
    assert!(matches!(&conflict, EngineError::Conflict(text) if text.starts_with("You cannot remove a running")));
    assert!(engine.stop(name, None, Some(0)).await.unwrap());
    // Not eventually: the next container may ask for the same port.
    assert_eq!(node.namespaces(), 0);
    assert_eq!(read(output).await, "hello\n");
    let all = LogQuery { stdout: true, stderr: true, follow: false, tail: None, since_nanos: None, until_nanos: None };
    let lines: Vec<_> = engine.logs(name, all).await.unwrap().map(|line| line.unwrap().bytes).collect().await;
    assert_eq!(lines, [Bytes::from("hello\n")]);
    assert_eq!(node.volumes.list().len(), 1);
    engine.remove(name, false, true).await.unwrap();
    assert_eq!((node.volumes.list().len(), engine.containers(true).await.unwrap().len()), (0, 0));
}

#[tokio::test]
#[ignore = "needs root"]
async fn after_the_removal_is_reported_ports_and_anonymous_volumes_are_free() {
    let node = Node::new().await;
    for _ in 0..3 {
        let mut wanted = config(&["true"]);
        wanted.auto_remove = true;
        wanted.ports = vec![port(Some(8080))];
        let id = node.create(wanted).await;
        let removed = node.engine.wait(&id, WaitCondition::Removed).await.unwrap();
        assert!(node.engine.start(&id).await.unwrap());
        assert_eq!(within(removed).await.unwrap().0, 0);
        assert_eq!((node.namespaces(), node.volumes.list().len()), (0, 0));
    }
}

#[tokio::test]
#[ignore = "needs root"]
async fn a_taken_port_fails_the_start_in_dockers_words_and_leaves_nothing() {
    let node = Node::new().await;
    let publishing = || ContainerConfig { ports: vec![port(Some(8080))], ..config(&["sleep", "1000"]) };
    let first = node.create(publishing()).await;
    let second = publishing();
    node.engine.start(&first).await.unwrap();
    let name = second.name.clone();
    node.create(ContainerConfig { auto_remove: true, ..second }).await;
    let error = node.engine.start(&name).await.unwrap_err();
    let want = format!(
        "driver failed programming external connectivity on endpoint {name}: Bind for 0.0.0.0:8080 failed: port is \
         already allocated"
    );
    assert_eq!(error.to_string(), want);
    assert!(matches!(node.engine.container(&name).await, Err(EngineError::NoSuchContainer(_))));
    assert_eq!((node.namespaces(), node.volumes.list().len()), (1, 1));
    node.engine.remove(&first, true, true).await.unwrap();
    assert_eq!((node.namespaces(), node.volumes.list().len()), (0, 0));
}

#[tokio::test]
#[ignore = "needs root"]
async fn the_sandbox_of_a_container_that_ends_by_itself_is_deleted() {
    let node = Node::new().await;
    let stop = CancellationToken::new();
    let engine = node.engine.clone();
    let stopped = stop.clone();
    let running = tokio::spawn(async move { engine.run(stopped).await });
    let id = node.create(config(&["true"])).await;
    node.engine.start(&id).await.unwrap();
    eventually_async("the sandbox is gone", async || node.namespaces() == 0).await;
    assert_eq!(node.status(&id).await, ContainerStatus::Exited);
    node.engine.remove(&id, false, true).await.unwrap();
    stop.cancel();
    within(running).await.unwrap();
}

#[tokio::test]
#[ignore = "needs root"]
async fn after_the_daemons_start_restart_policies_apply_images_are_held_and_stale_sandboxes_removed() {
    let mut node = Node::new().await;
    let restart = ContainerRestart::Always;
    let stopped = node.create(ContainerConfig { restart, ..config(&["sleep", "1000"]) }).await;
    let stays = node.create(config(&["sleep", "1000"])).await;
    for id in [&stopped, &stays] {
        node.engine.start(id).await.unwrap();
    }
    let pid = node.engine.container(&stays).await.unwrap().state.pid;
    node.engine.stop(&stopped, None, Some(0)).await.unwrap();
    let stale = SandboxRequest::new(Owner::Container(ContainerId([0xee; 32])));
    node.network.create_sandbox(stale).await.unwrap();
    let networks = node.engine.networks().await.unwrap();
    node = node.reopen().await;
    assert_eq!(node.engine.networks().await.unwrap(), networks);
    assert_eq!(node.status(&stopped).await, ContainerStatus::Running);
    assert_eq!(node.engine.container(&stays).await.unwrap().state.pid, pid);
    let mut ids: Vec<String> = node.network.known.lock().keys().map(Owner::to_string).collect();
    let mut want = [stopped.clone(), stays.clone()];
    ids.sort();
    want.sort();
    assert_eq!(ids, want);
    assert!(matches!(node.engine.remove_image("box", false).await, Err(EngineError::Conflict(_))));
    for id in [&stopped, &stays] {
        node.engine.remove(id, true, true).await.unwrap();
    }
    let RemovedImages { untagged, deleted } = node.engine.remove_image("box", false).await.unwrap();
    assert_eq!((untagged, deleted.len()), (vec!["box:latest".to_owned()], 1));
}

#[tokio::test]
#[ignore = "needs root"]
async fn errors_name_what_is_missing_or_in_use() {
    let node = Node::new().await;
    let engine = &node.engine;
    let mut wanted = config(&["sleep", "1000"]);
    wanted.spec.image = "nosuch".into();
    assert_eq!(engine.create(wanted).await.unwrap_err().to_string(), "No such image: nosuch:latest");
    let mut wanted = config(&["sleep", "1000"]);
    wanted.spec.mounts = vec![Mount {
        kind: MountKind::Volume,
        source: "kept".into(),
        target: "/data".into(),
        read_only: false,
        consistency: String::new(),
        bind: None,
        volume: None,
        tmpfs: None,
    }];
    let id = node.create(wanted).await;
    let used = engine.remove_volume("kept", true).await.unwrap_err();
    assert_eq!(used.to_string(), format!("remove kept: volume is in use - [{id}]"));
    engine.remove(&id, false, true).await.unwrap();
    assert_eq!(node.volumes.list().len(), 1);
    engine.remove_volume("kept", false).await.unwrap();
    assert!(matches!(engine.volume("kept").await, Err(EngineError::NoSuchVolume(_))));

    let back = LocalNetwork { name: "back".into(), ..LocalNetwork::default() };
    let made = engine.create_network(back.clone()).await.unwrap();
    assert_eq!((made.id.len(), made.driver.as_str()), (64, "bridge"));
    assert!(matches!(engine.create_network(back).await, Err(EngineError::Conflict(_))));
    engine.remove_network(&made.id[..12]).await.unwrap();
    assert!(matches!(engine.remove_network("back").await, Err(EngineError::NoSuchNetwork(_))));
    assert!(matches!(engine.remove_network("host").await, Err(EngineError::Invalid(_))));
}

#[tokio::test]
#[ignore = "needs root"]
async fn on_the_nodes_network_a_container_has_the_nodes_names() {
    let node = Node::new().await;
    let script = "hostname; cat /etc/hosts; readlink /proc/self/ns/net";
    let id = node.create(ContainerConfig { network: NetworkMode::Host, ..config(&["sh", "-c", script]) }).await;
    let output = node.engine.attach(&id, output()).await.unwrap();
    node.engine.start(&id).await.unwrap();
    let own = std::fs::read_link("/proc/self/ns/net").unwrap();
    let hosts = std::fs::read_to_string("/etc/hosts").unwrap();
    assert_eq!(read(output).await, format!("node1\n{hosts}{}\n", own.display()));
    assert_eq!(node.namespaces(), 0);
    node.engine.remove(&id, true, true).await.unwrap();
}

#[tokio::test]
#[ignore = "needs root"]
async fn a_container_with_a_restart_policy_starts_once_its_network_is_available() {
    let mut node = Node::new().await;
    let restart = ContainerRestart::Always;
    let late = node.create(ContainerConfig { restart, ..config(&["sleep", "1000"]) }).await;
    let unwanted = node.create(ContainerConfig { restart, ..config(&["sleep", "1000"]) }).await;
    for id in [&late, &unwanted] {
        node.engine.start(id).await.unwrap();
        node.engine.stop(id, None, Some(0)).await.unwrap();
    }
    node.network.down.store(true, Ordering::Relaxed);
    node = node.reopen().await;
    assert_eq!(node.status(&late).await, ContainerStatus::Exited);
    node.engine.stop(&unwanted, None, None).await.unwrap();
    let stop = CancellationToken::new();
    let engine = node.engine.clone();
    let stopped = stop.clone();
    let running = tokio::spawn(async move { engine.run(stopped).await });
    node.network.down.store(false, Ordering::Relaxed);
    eventually_async("it runs", async || node.status(&late).await == ContainerStatus::Running).await;
    assert_eq!(node.status(&unwanted).await, ContainerStatus::Exited);
    stop.cancel();
    within(running).await.unwrap();
    for id in [&late, &unwanted] {
        node.engine.remove(id, true, true).await.unwrap();
    }
}

#[tokio::test]
#[ignore = "needs root"]
async fn a_start_continues_when_its_client_hangs_up() {
    let node = Node::new().await;
    let id = node.create(config(&["sleep", "1000"])).await;
    let mut start = Box::pin(node.engine.start(&id));
    // Polled once, then dropped, as a server does with a request whose connection ends.
    assert!(futures_util::poll!(start.as_mut()).is_pending());
    drop(start);
    eventually_async("the container runs", async || node.status(&id).await == ContainerStatus::Running).await;
    assert_eq!(node.namespaces(), 1);
    node.engine.remove(&id, true, true).await.unwrap();
    assert_eq!(node.namespaces(), 0);
}

#[tokio::test]
#[ignore = "needs root"]
async fn a_container_shares_the_network_and_the_names_of_another() {
    let node = Node::new().await;
    let first = node.create(config(&["sleep", "1000"])).await;
    let script = "hostname; readlink /proc/self/ns/net";
    let network = NetworkMode::Container(first.parse().unwrap());
    let second = node.create(ContainerConfig { network, ..config(&["sh", "-c", script]) }).await;
    assert!(matches!(node.engine.start(&second).await, Err(EngineError::Conflict(_))));
    node.engine.start(&first).await.unwrap();
    let pid = node.engine.container(&first).await.unwrap().state.pid;
    let netns = std::fs::read_link(format!("/proc/{pid}/ns/net")).unwrap();
    let output = node.engine.attach(&second, output()).await.unwrap();
    node.engine.start(&second).await.unwrap();
    assert_eq!(read(output).await, format!("{}\n{}\n", &first[..12], netns.display()));
    assert_eq!(node.namespaces(), 1);
    for id in [&second, &first] {
        node.engine.remove(id, true, true).await.unwrap();
    }
}

#[tokio::test]
#[ignore = "needs root"]
async fn info_counts_and_warns() {
    let node = Node::new().await;
    let id = node.create(config(&["sleep", "1000"])).await;
    node.create(config(&["true"])).await;
    node.engine.start(&id).await.unwrap();
    let info = node.engine.info().await.unwrap();
    assert_eq!((info.containers, info.images), (ContainerCounts { running: 1, paused: 0, stopped: 1 }, 1));
    assert!(["1", "2"].contains(&info.cgroup_version.as_str()));
    assert!(!info.kernel.is_empty() && !info.operating_system.is_empty() && !info.backing_filesystem.is_empty());
    assert!(info.warnings.iter().any(|w| w.contains("not encrypted")), "{:?}", info.warnings);
    assert!(info.security_options.contains(&"name=wireguard-userspace".to_owned()), "{:?}", info.security_options);
    node.engine.remove(&id, true, true).await.unwrap();
}

#[tokio::test]
#[ignore = "needs root"]
async fn inspecting_a_container_reads_only_its_own_sandbox() {
    let node = Node::new().await;
    let id = node.create(config(&["sleep", "1000"])).await;
    node.engine.start(&id).await.unwrap();
    let listings = node.network.listings.load(Ordering::Relaxed);
    assert!(node.engine.container(&id).await.unwrap().netns.is_some());
    assert_eq!(node.network.listings.load(Ordering::Relaxed), listings);
    node.engine.remove(&id, true, true).await.unwrap();
}
