//! Limits, their changes, measurements, and what containers share, on a real kernel.

#![allow(clippy::unwrap_used)] // A test may panic.

use skep_engine::containers::{Containers, Reading};
use skep_proto::model::ContainerId;
use skep_proto::model::cgroup::{CgroupSettings, ContainerUpdate};
use skep_proto::model::engine::{ContainerConfig, ContainerRestart};
use skep_proto::model::isolation::Isolation;
use skep_proto::model::stats::Measured;
use skep_proto::model::task::{Limits, Resources};

use crate::support::{Node, within};

/// The value of a file in the container's cgroup.
fn value(node: &Node, id: ContainerId, controller: &str, file: &str) -> String {
    let dir = node.cgroups().dir(controller, &id.to_string()).unwrap();
    std::fs::read_to_string(dir.join(file)).unwrap_or_default().trim().to_owned()
}

fn limited(node: &Node, memory: i64, cgroup: CgroupSettings) -> ContainerConfig {
    let limits = Limits { nano_cpus: 0, memory, pids: 50 };
    let resources = Resources { limits: Some(limits), reservations: None };
    ContainerConfig { resources, cgroup, ..node.config(&["sleep", "1000"]) }
}

#[tokio::test]
#[ignore = "needs root"]
async fn limits_reach_the_kernel_and_change_while_the_container_runs() {
    let node = Node::new().await;
    if node.cgroups().version() != 1 {
        return;
    }
    let cgroup = CgroupSettings {
        cpu_shares: 512,
        cpu_quota: 50_000,
        cpu_period: 100_000,
        cpus: "0".into(),
        swappiness: Some(10),
        ..CgroupSettings::default()
    };
    let (config, warnings) = node.containers.check_limits(limited(&node, 64 << 20, cgroup)).await.unwrap();
    assert_eq!(warnings, [""; 0]);
    let id = node.create(config).await;
    node.start(id).await;
    let of = |controller, file| value(&node, id, controller, file);
    assert_eq!((of("cpu", "cpu.shares"), of("cpu", "cpu.cfs_quota_us")), ("512".into(), "50000".into()));
    assert_eq!((of("cpuset", "cpuset.cpus"), of("pids", "pids.max")), ("0".into(), "50".into()));
    assert_eq!(of("memory", "memory.limit_in_bytes"), (64 << 20).to_string());
    assert_eq!(of("memory", "memory.memsw.limit_in_bytes"), (128 << 20).to_string());
    assert_eq!(of("memory", "memory.swappiness"), "10");

    let change = ContainerUpdate {
        limits: Limits { memory: 200 << 20, ..Limits::default() },
        pids: Some(0),
        cgroup: CgroupSettings { memory_swap: 300 << 20, cpu_shares: 100, ..CgroupSettings::default() },
        restart: Some(ContainerRestart::UnlessStopped),
    };
    assert_eq!(node.containers.update(id, change).await.unwrap(), [""; 0]);
    assert_eq!(of("memory", "memory.limit_in_bytes"), (200 << 20).to_string());
    assert_eq!(of("memory", "memory.memsw.limit_in_bytes"), (300 << 20).to_string());
    assert_eq!((of("pids", "pids.max"), of("cpu", "cpu.shares")), ("max".into(), "100".into()));
    assert_eq!(node.containers.inspect(id).unwrap().config.restart, ContainerRestart::UnlessStopped);

    // A CPU that the node does not have: the shares are not changed either.
    let before = node.containers.inspect(id).unwrap().config;
    let change = ContainerUpdate {
        cgroup: CgroupSettings { cpu_shares: 300, cpus: "4000".into(), ..CgroupSettings::default() },
        ..ContainerUpdate::default()
    };
    assert!(node.containers.update(id, change).await.unwrap_err().to_string().contains("not available"));
    assert_eq!((of("cpu", "cpu.shares"), node.containers.inspect(id).unwrap().config), ("100".into(), before));
    node.containers.remove(id, true).await.unwrap();
}

#[tokio::test]
#[ignore = "needs root"]
async fn a_memory_reservation_either_reaches_the_kernel_or_causes_a_warning() {
    let node = Node::new().await;
    let cgroup = CgroupSettings { memory_reservation: 32 << 20, ..CgroupSettings::default() };
    let (config, warnings) = node.containers.check_limits(limited(&node, 0, cgroup)).await.unwrap();
    let id = node.create(config).await;
    node.start(id).await;
    let file = if node.cgroups().version() == 1 { "memory.soft_limit_in_bytes" } else { "memory.low" };
    let limit = value(&node, id, "memory", file);
    assert_eq!(limit == (32 << 20).to_string(), warnings.is_empty(), "{limit}, {warnings:?}");

    let update = |cgroup| node.containers.update(id, ContainerUpdate { cgroup, ..ContainerUpdate::default() });
    let other = CgroupSettings { cpu_shares: 100, ..CgroupSettings::default() };
    assert_eq!(update(other).await.unwrap(), [""; 0]);
    let larger = CgroupSettings { memory_reservation: 64 << 20, ..CgroupSettings::default() };
    assert_eq!(update(larger).await.unwrap(), warnings);
    node.containers.remove(id, true).await.unwrap();
}

#[tokio::test]
#[ignore = "needs root"]
async fn a_limit_that_the_kernel_refuses_stops_the_start() {
    let node = Node::new().await;
    let mut config = node.config(&["true"]);
    config.cgroup.block_io.read_bytes =
        vec![skep_proto::model::cgroup::DeviceValue { path: "/dev/none".into(), value: 1 }];
    let id = node.create(config).await;
    let error = node.containers.start(id, Node::start_with()).await.unwrap_err().to_string();
    assert!(error.contains("stat /dev/none: no such file or directory"), "{error}");
    node.containers.remove(id, true).await.unwrap();
}

#[tokio::test]
#[ignore = "needs root"]
async fn a_container_can_have_another_parent_cgroup() {
    let node = Node::new().await;
    let parent = format!("{}/batch", node.config.cgroup_parent);
    let mut config = node.config(&["sleep", "1000"]);
    config.cgroup.parent.clone_from(&parent);
    let id = node.create(config).await;
    node.start(id).await;
    let below = node.cgroups().below(&parent);
    assert_eq!(below.pids(&id.to_string()).len(), 1);
    node.containers.pause(id, true).await.unwrap();
    node.containers.pause(id, false).await.unwrap();
    node.containers.remove(id, true).await.unwrap();
    assert_eq!(below.pids(&id.to_string()).len(), 0);
    below.remove("").unwrap();
}

/// The next measurement with an earlier one.
async fn measured(containers: &Containers, id: ContainerId) -> Measured {
    let mut latest = containers.stats(id).unwrap();
    let is_complete = |reading: &Reading| matches!(reading, Reading::Measured(measured) if measured.before.is_some());
    let reading = within(latest.wait_for(is_complete)).await.unwrap().clone();
    let Reading::Measured(measured) = reading else { panic!("not measured") };
    measured
}

#[tokio::test]
#[ignore = "needs root"]
async fn a_running_container_is_measured_while_somebody_watches() {
    let node = Node::new().await;
    let mut config = limited(&node, 64 << 20, CgroupSettings::default());
    config.spec.args = ["sh", "-c", "while :; do :; done"].map(str::to_owned).into();
    let id = node.create(config).await;
    let mut latest = node.containers.stats(id).unwrap();
    within(latest.wait_for(|reading| *reading == Reading::NotRunning)).await.unwrap();
    node.start(id).await;
    let Measured { before, now } = measured(&node.containers, id).await;
    let before = before.unwrap();
    let used = now.cpu.total - before.cpu.total;
    let of_all = now.cpu.node - before.cpu.node;
    assert!(used > 0 && used <= of_all, "{used} of {of_all}");
    assert_eq!((now.memory.limit, now.pids, now.pids_limit), (64 << 20, 1, 50));
    assert!(now.memory.used > 0 && now.memory.details.iter().any(|(key, _)| key.ends_with("inactive_file")));
    assert!(now.cpu.online > 0 && now.at_nanos > before.at_nanos);
    let first = node.containers.stats(id).unwrap().borrow().clone();
    assert!(matches!(first, Reading::Measured(_)), "watchers share the measurements: {first:?}");
    drop(latest);
    let mut latest = node.containers.stats(id).unwrap();
    let next = within(latest.wait_for(|reading| *reading != Reading::Pending)).await.unwrap().clone();
    assert!(
        matches!(next, Reading::Measured(Measured { before: None, .. })),
        "a lone watcher gets a new one: {next:?}"
    );
    node.containers.remove(id, true).await.unwrap();
    within(async { while latest.changed().await.is_ok() {} }).await;
}

#[tokio::test]
#[ignore = "needs root"]
async fn containers_share_processes_and_memory() {
    let node = Node::new().await;
    let with = |isolation: Isolation, script: &str| {
        let mut config = node.config(&["sh", "-c", script]);
        config.isolation = isolation;
        config
    };
    let private = node.create(with(Isolation::default(), "sleep 1000")).await;
    let donor = Isolation { shareable_ipc: true, shm_size: 1 << 20, ..Isolation::default() };
    let donor = node.create(with(donor, "echo here > /dev/shm/note; echo ready; sleep 1000")).await;
    let joins = |of| Isolation { pid_of: Some(of), ipc_of: Some(of), ..Isolation::default() };
    let joined = with(
        joins(donor),
        "cat /dev/shm/note; df -k /dev/shm | tail -1 | awk '{print $2}'; tr '\\0' ' ' < /proc/1/cmdline",
    );
    let early = node.create(joined.clone()).await;
    let refused = async |id| node.containers.start(id, Node::start_with()).await.unwrap_err().to_string();
    assert!(refused(early).await.contains(&format!("container {donor} is not running")));
    node.start(donor).await;
    node.start(private).await;
    node.has_logged(donor, 1).await;
    node.containers.remove(early, false).await.unwrap();
    let (_, out, err) = node.run(joined).await;
    let lines: Vec<&str> = out.lines().collect();
    assert_eq!(lines[..2], ["here", "1024"], "{out}{err}");
    assert!(lines[2].contains("sleep 1000"), "{out}{err}");
    let wrong = node.create(with(joins(private), "true")).await;
    assert!(refused(wrong).await.contains("non-shareable IPC"));
    for id in [private, donor, wrong] {
        node.containers.remove(id, true).await.unwrap();
    }
}

#[tokio::test]
#[ignore = "needs root"]
async fn a_container_of_a_pod_starts_whether_or_not_its_neighbour_has_just_ended() {
    let node = Node::new().await;
    let neighbour = node.create(node.config(&["sleep", "1000"])).await;
    node.start(neighbour).await;
    let namespace = |id| std::fs::read_link(format!("/proc/{}/ns/ipc", node.containers.inspect(id).unwrap().state.pid));
    let beside = async || {
        let id = node.create(node.config(&["sleep", "1000"])).await;
        let options = skep_engine::containers::StartOptions { ipc_of: Some(neighbour), ..Node::start_with() };
        node.containers.start(id, options).await.unwrap();
        let own = namespace(id).unwrap();
        node.containers.remove(id, true).await.unwrap();
        own
    };
    assert_eq!(beside().await, namespace(neighbour).unwrap());
    node.containers.remove(neighbour, true).await.unwrap();
    assert_ne!(beside().await, std::fs::read_link("/proc/self/ns/ipc").unwrap());
}

#[tokio::test]
#[ignore = "needs root"]
async fn a_profile_of_ones_own_decides_which_calls_are_allowed() {
    let node = Node::new().await;
    let profile = r#"seccomp={"defaultAction":"SCMP_ACT_ALLOW","syscalls":[{"names":["mkdir","mkdirat"],"action":"SCMP_ACT_ERRNO"}]}"#;
    let mut config =
        node.config(&["sh", "-c", "mkdir /x || echo refused; grep Seccomp: /proc/self/status; exec sleep 1000"]);
    config.isolation.security_options = vec![profile.to_owned()];
    let id = node.create(config).await;
    node.start(id).await;
    node.has_logged(id, 3).await;
    let exec = skep_proto::model::engine::ExecConfig {
        command: ["mkdir", "/y"].map(str::to_owned).into(),
        ..Default::default()
    };
    let (code, _, err) = node.exec(id, exec).await;
    assert!(code != 0 && err.contains("not permitted"), "{err}");
    node.containers.remove(id, true).await.unwrap();
}
