//! Reported statuses on their way into the store.

use super::*;
use crate::dispatcher::status;

#[tokio::test(start_paused = true)]
async fn a_node_may_report_only_its_own_tasks_and_states_only_move_forward() {
    let w = World::new().await;
    w.log.put_service(service(5, &[], None));
    w.log.add_task(task(1, 5, 1, &[]));
    w.log.add_task(task(2, 5, 2, &[]));
    w.log.add_task(NewTask { state: TaskState::Running, ..task(3, 5, 1, &[]) });
    w.log.add_task(task(4, 5, 1, &[]));
    let agent = w.agent(1).await;
    let reports = vec![
        status(1, TaskState::Running),
        status(2, TaskState::Failed),   // assigned to another node
        status(3, TaskState::Ready),    // backwards
        status(4, TaskState::Orphaned), // set by managers only
        status(9, TaskState::Running),  // no such task
    ];
    // The recorder would drop some of them too, and so hide that they were accepted.
    let accepted: Vec<_> = reports.iter().map(|report| status::accept(&w.log.view(), N1, report).is_ok()).collect();
    assert_eq!(accepted, [true, false, false, false, false]);
    agent.send(AgentMessage::Statuses(reports)).await;
    eventually(|| !w.statuses().is_empty()).await;
    tokio::time::sleep(Duration::from_secs(5)).await;
    assert_eq!(w.statuses(), [[(TaskId(1001), TaskState::Running)]]);
    // Vitals of the node's own tasks are recorded, even if their state is not new.
    let pids = [1, 2, 3, 4].map(|n| w.dispatcher.vitals(TaskId(1000 + n)).map(|vitals| vitals.pid));
    assert_eq!(pids, [Some(1), None, Some(3), None]);
}

#[tokio::test(start_paused = true)]
async fn a_fast_start_is_one_status_and_a_slow_one_reports_its_present_state() {
    let w = World::new().await;
    w.log.put_service(service(5, &[], None));
    w.log.add_task(task(1, 5, 1, &[]));
    w.log.add_task(task(2, 5, 1, &[]));
    let agent = w.agent(1).await;
    for state in [TaskState::Accepted, TaskState::Preparing, TaskState::Starting, TaskState::Running] {
        agent.send(AgentMessage::Statuses(vec![status(1, state)])).await;
    }
    agent.send(AgentMessage::Statuses(vec![status(2, TaskState::Preparing)])).await;
    eventually(|| w.statuses().len() == 2).await;
    assert_eq!(w.statuses(), [[(TaskId(1001), TaskState::Running)], [(TaskId(1002), TaskState::Preparing)]]);
}

#[tokio::test(start_paused = true)]
async fn an_error_is_reported_though_the_state_stays_the_same() {
    let mut queue = status::StatusQueue::default();
    let now = tokio::time::Instant::now();
    let update = |error: &str| {
        let mut status = status(1, TaskState::Preparing).status;
        status.reason = (!error.is_empty()).then(|| skep_proto::model::status::Reason::other(error));
        status::StatusUpdate { task: TaskId(1001), node: NodeId(1), status, mesh: None }
    };
    queue.push(update(""), now);
    queue.push(update("connection refused"), now + status::TRANSIENT_DELAY / 2);
    assert_eq!(queue.take(now + status::TRANSIENT_DELAY), [update("connection refused")]);
}

#[tokio::test(start_paused = true)]
async fn statuses_of_all_nodes_are_collected_into_one_proposal() {
    let w = World::new().await;
    w.log.put_service(service(5, &[], None));
    for slot in 1..=600 {
        w.log.add_task(task(slot, 5, 1 + u128::from(slot % 2), &[]));
    }
    let agents = [w.agent(1).await, w.agent(2).await];
    for (n, agent) in agents.iter().enumerate() {
        let own = (1..=600).filter(|slot| slot % 2 == n as u32).map(|slot| status(slot, TaskState::Running));
        agent.send(AgentMessage::Statuses(own.collect())).await;
    }
    eventually(|| w.statuses().iter().map(Vec::len).sum::<usize>() == 600).await;
    assert_eq!(w.statuses().iter().map(Vec::len).collect::<Vec<_>>(), [499, 101]);
}

#[tokio::test(start_paused = true)]
async fn a_status_that_could_not_be_proposed_is_proposed_again() {
    let w = World::new().await;
    w.log.put_service(service(5, &[], None));
    w.log.add_task(task(1, 5, 1, &[]));
    let agent = w.agent(1).await;
    w.log.refuses.store(true, std::sync::atomic::Ordering::SeqCst);
    agent.send(AgentMessage::Statuses(vec![status(1, TaskState::Running)])).await;
    tokio::time::sleep(Duration::from_secs(2)).await;
    assert!(w.statuses().is_empty());
    agent.send(AgentMessage::Statuses(vec![status(1, TaskState::Failed)])).await;
    w.log.refuses.store(false, std::sync::atomic::Ordering::SeqCst);
    eventually(|| !w.statuses().is_empty()).await;
    assert_eq!(w.statuses(), [[(TaskId(1001), TaskState::Failed)]]);
}
