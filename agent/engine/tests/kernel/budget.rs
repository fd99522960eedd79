//! The limits of all containers together, on a real kernel.

#![allow(clippy::unwrap_used)] // A test may panic.

use skep_engine::containers::budget::{Kill, Owner};
use skep_engine::runtime::budget::{self, ALL, Reserve};
use skep_proto::model::ContainerId;

use crate::support::Node;

/// Starts a container that holds 150 MiB.
async fn database(node: &Node) -> ContainerId {
    let script = "dd if=/dev/zero bs=150M count=1 | { head -c 1; echo full; sleep 1000; }";
    let id = node.create(node.config(&["sh", "-c", script])).await;
    node.start(id).await;
    node.has_logged(id, 1).await;
    id
}

async fn leave_containers(node: &Node, mib: u64) {
    let total = node.containers.budget_use().unwrap().memory.total;
    node.containers.keep_budget(Reserve::Bytes(total - (mib << 20))).await.unwrap();
}

#[tokio::test]
#[ignore = "needs root"]
async fn a_build_is_killed_beside_a_larger_container() {
    let node = Node::new().await;
    leave_containers(&node, 256).await;
    database(&node).await;
    skep_test_support::eventually("the kernel has counted it", || {
        budget::demand(&node.cgroups(), ALL).held > 140 << 20
    });
    let mut step = node.config(&["dd", "if=/dev/zero", "of=/dev/null", "bs=140M", "count=1"]);
    step.cgroup.parent = node.containers.cgroup_of_builds().await.unwrap();
    assert_eq!(node.run(step).await.0, 137);
    let used = node.containers.budget_use().unwrap();
    assert_eq!(used.kills, [Kill { owner: Owner::Build, is_own_limit: false }]);
    let [database] = &node.containers.consumers()[..] else { panic!("one container runs") };
    assert!(database.memory > 140 << 20, "{database:?}");
    assert_eq!(database.processes.limit, Some(used.processes.limit.unwrap() / 3));
}

#[tokio::test]
#[ignore = "needs root"]
async fn a_new_budget_spares_what_runs_and_the_operators_own_limit() {
    let node = Node::new().await;
    let id = database(&node).await;
    std::fs::write(node.cgroups().parent_dir("pids").unwrap().join("pids.max"), "300").unwrap();
    leave_containers(&node, 128).await;
    assert_eq!(budget::memory_limit(&node.cgroups(), ALL), None);
    assert_eq!(node.containers.consumers()[0].processes.limit, Some(100));
    node.containers.remove(id, true).await.unwrap();
    skep_test_support::eventually_async("the limit is set", async || {
        node.containers.update_budget().await.unwrap();
        budget::memory_limit(&node.cgroups(), ALL) == Some(128 << 20)
    })
    .await;
    budget::enforce(&node.cgroups(), Reserve::Bytes(0)).unwrap();
    assert_eq!(budget::memory_limit(&node.cgroups(), ALL), None);
}

#[tokio::test]
#[ignore = "needs root"]
async fn a_failure_at_the_limit_of_processes_is_known_after_the_end() {
    let node = Node::new().await;
    for (script, expected) in [("for i in $(seq 30); do sleep 1000 & done; exit 1", true), ("exit 1", false)] {
        let mut config = node.config(&["sh", "-c", script]);
        config.resources.limits.get_or_insert_default().pids = 20;
        let id = node.create(config).await;
        node.start(id).await;
        assert_ne!(node.wait(id).await, 0);
        assert_eq!(node.containers.is_out_of_processes(id), expected, "{script}");
    }
}
