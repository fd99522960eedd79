//! Processes that the kernel kills for lack of memory.

#![allow(clippy::unwrap_used)] // A test may panic.

use skep_engine::containers::EventKind;
use skep_engine::history::History;
use skep_proto::model::engine::ExecConfig;
use skep_proto::model::history::{HistoryQuery, Origin};
use skep_proto::model::task::Limits;
use skep_test_support::eventually_async;

use crate::support::{Node, within};

#[tokio::test]
#[ignore = "needs root"]
async fn each_killed_child_is_one_event_and_one_failure_also_across_a_restart_of_the_daemon() {
    let mut node = Node::new().await;
    let mut config = node.config(&["sleep", "1000"]);
    config.resources.limits = Some(Limits { nano_cpus: 0, memory: 16 << 20, pids: 0 });
    config.origin = Some(Origin { service_id: "web".into(), task_id: "1".into(), ..Origin::default() }.into());
    let id = node.create(config).await;
    node.start(id).await;
    for kills in [1, 2] {
        node.reopen().await;
        node.containers.keep_history(History::new(&node.dir.path().join("history"), Default::default()));
        let history = node.containers.history().unwrap();
        let mut events = node.containers.events();
        let command = ["dd", "if=/dev/zero", "of=/dev/null", "bs=200M", "count=1"].map(str::to_owned).into();
        assert_eq!(node.exec(id, ExecConfig { command, ..ExecConfig::default() }).await.0, 137);
        while within(events.recv()).await.unwrap().kind != EventKind::Oom {}
        let state = node.containers.inspect(id).unwrap().state;
        assert!(state.oom_killed && state.pid != 0);
        let failures = || history.failures(&HistoryQuery::default(), None).unwrap().failures;
        eventually_async("the failure is recorded", async || failures().len() >= kills).await;
        let causes: Vec<_> = failures().iter().map(|failure| failure.cause()).collect();
        assert_eq!(causes, vec!["out of memory (a process was killed, and the container continued)"; kills]);
        assert!(std::iter::from_fn(|| events.try_recv().ok()).all(|event| event.kind != EventKind::Oom));
    }
    node.containers.remove(id, true).await.unwrap();
}
