//! Workers against a node in memory, on a paused clock.

use std::sync::Arc;
use std::time::Duration;

use proptest::prelude::*;
use skep_io::thread::Workers;
use skep_proto::model::mount_source::MountSource;
use skep_proto::model::status::Reason;
use skep_proto::model::{HealthStatus, TaskId, TaskState};
use tokio::sync::watch;

use super::step::Goal;
use super::worker::{Deps, Worker};
use crate::executor::fake::{FakeNode, Op};
use crate::executor::{Containers, Executor, ExecutorError, Exit, Writer};
use crate::reports::Reports;
use crate::session::tests::World;
use crate::state::OpenedState;
use crate::state::desired::Desired;
use crate::test_support::{NODE, address, database, noon, task, unit};

const SLOW: Duration = Duration::from_secs(30);

fn temporary(times: usize) -> Vec<ExecutorError> {
    (0..times).map(|_| ExecutorError::temporary("registry.example: connection refused".into())).collect()
}

fn permanent() -> [ExecutorError; 1] {
    [ExecutorError::permanent("No such image: nosuch:latest".into())]
}

async fn reaches(world: &World, state: TaskState) {
    world.eventually(state.as_str(), |w| w.managers.observed(1) == Some(state)).await;
}

#[tokio::test(start_paused = true)]
async fn a_ready_task_waits_and_starts_when_its_goal_is_running() {
    let world = World::new(Duration::from_millis(10));
    world.managers.assign(task(1, TaskState::Ready));
    reaches(&world, TaskState::Ready).await;
    tokio::time::sleep(Duration::from_secs(60)).await;
    assert_eq!(world.node.log(1), [Op::Prepare, Op::Create]);
    world.managers.desire(1, TaskState::Running);
    reaches(&world, TaskState::Running).await;
    assert_eq!(world.node.log(1), [Op::Prepare, Op::Create, Op::Start]);
}

#[tokio::test(start_paused = true)]
async fn a_shutdown_stops_reports_and_releases_but_keeps_the_ended_containers() {
    let world = World::new(Duration::from_millis(10));
    world.managers.assign(task(1, TaskState::Running));
    reaches(&world, TaskState::Running).await;
    world.managers.desire(1, TaskState::Shutdown);
    reaches(&world, TaskState::Shutdown).await;
    world.eventually("released", |w| w.node.task(1).is_some_and(|task| !task.sandbox)).await;
    assert!(matches!(world.node.task(1).unwrap().containers, Containers::Ended(_)));
    world.managers.forget(1);
    world.eventually("removed", |w| w.node.task(1).is_none()).await;
    assert_eq!(world.node.log(1), [Op::Prepare, Op::Create, Op::Start, Op::Stop, Op::Release, Op::Remove]);
}

#[tokio::test(start_paused = true)]
async fn a_task_starts_only_beside_writers_that_are_meant_to_run() {
    let world = World::new(Duration::from_millis(10));
    let writer = |task| vec![Writer { task, name: "db".into(), source: MountSource::Path("/srv".into()) }];
    world.node.set_writers(writer(None));
    for (id, desired) in [(1, TaskState::Running), (2, TaskState::Running), (3, TaskState::Shutdown)] {
        world.managers.assign(task(id, desired));
    }
    for other in [None, Some(TaskId(3)), Some(TaskId(4))] {
        world.node.set_writers(writer(other));
        tokio::time::sleep(SLOW).await;
        assert_eq!(world.node.log(1), [Op::Prepare, Op::Create]);
    }
    assert_eq!(
        world.managers.inner().last[&TaskId(1)].error(),
        "waiting for the container db to stop: it writes to /srv"
    );
    world.node.set_writers(writer(Some(TaskId(2))));
    reaches(&world, TaskState::Running).await;
}

#[tokio::test(start_paused = true)]
async fn the_exit_code_decides_between_complete_and_failed() {
    let world = World::new(Duration::from_millis(10));
    for (id, code, state) in [(1, 0, TaskState::Complete), (2, 9, TaskState::Failed)] {
        world.managers.assign(task(id, TaskState::Running));
        world.eventually("running", |w| w.managers.observed(id) == Some(TaskState::Running)).await;
        world.node.end(TaskId(id), Exit { code, ..Exit::default() });
        world.eventually("ended", |w| w.managers.observed(id) == Some(state)).await;
        assert_eq!(world.managers.inner().last[&TaskId(id)].exit_code, Some(code));
    }
}

#[tokio::test(start_paused = true)]
async fn an_unhealthy_task_is_stopped_and_has_failed() {
    let world = World::new(Duration::from_millis(10));
    world.managers.assign(task(1, TaskState::Running));
    reaches(&world, TaskState::Running).await;
    world.node.set_health(TaskId(1), HealthStatus::Healthy);
    world.node.set_health(TaskId(1), HealthStatus::Unhealthy);
    reaches(&world, TaskState::Failed).await;
    assert_eq!(world.managers.inner().last[&TaskId(1)].error(), "task: unhealthy container");
    assert!(world.node.log(1).contains(&Op::Stop));
}

#[tokio::test(start_paused = true)]
async fn a_routed_task_runs_once_all_its_ports_accept_and_fails_if_they_never_do() {
    let world = World::new(Duration::from_millis(10));
    let assign = |id, ports: &[u16]| {
        let mut routed = task(id, TaskState::Running);
        routed.awaited = Some(skep_proto::model::awaited_ports::AwaitedPorts {
            pages: Vec::new(),
            ports: ports.to_vec(),
            timeout: 2 * SLOW,
            published: Vec::new(),
        });
        world.managers.assign(routed);
    };
    (1..=3).for_each(|id| world.node.set_closed(TaskId(id), 81, true));
    (1..=3).for_each(|id| assign(id, &[80, 81]));
    tokio::time::sleep(SLOW + SLOW / 2).await;
    assert_eq!([1, 2, 3].map(|id| world.managers.observed(id)), [Some(TaskState::Starting); 3]);
    world.node.set_closed(TaskId(1), 81, false);
    // The route is corrected.
    assign(2, &[80]);
    tokio::time::sleep(SLOW).await;
    let expected = [TaskState::Running, TaskState::Running, TaskState::Failed].map(Some);
    assert_eq!(([1, 2, 3].map(|id| world.managers.observed(id)), world.node.is_running(3)), (expected, false));
    assert!(world.managers.inner().last[&TaskId(3)].error().starts_with("nothing listened on port 81 within 60 s"));
}

#[tokio::test(start_paused = true)]
async fn a_failed_preparation_is_rejected_and_a_failed_start_has_failed() {
    let world = World::new(Duration::from_millis(10));
    for (id, op, state) in
        [(1, Op::Prepare, TaskState::Rejected), (2, Op::Create, TaskState::Rejected), (3, Op::Start, TaskState::Failed)]
    {
        world.node.fail(id, op, permanent());
        world.managers.assign(task(id, TaskState::Running));
        world.eventually("ended", |w| w.managers.observed(id) == Some(state)).await;
        assert_eq!(world.managers.inner().last[&TaskId(id)].error(), "No such image: nosuch:latest");
        world.eventually("released", |w| w.node.log(id).ends_with(&[op, Op::Release])).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_temporary_failure_is_retried_and_reported_meanwhile() {
    let world = World::new(Duration::from_millis(10));
    world.node.fail(1, Op::Prepare, temporary(6));
    world.managers.assign(task(1, TaskState::Running));
    world
        .eventually("reported", |w| w.managers.inner().last.values().any(|s| s.error().contains("connection refused")))
        .await;
    reaches(&world, TaskState::Running).await;
    assert_eq!(world.node.log(1).iter().filter(|op| **op == Op::Prepare).count(), 7);
    assert_eq!(world.managers.inner().last[&TaskId(1)].error(), "");
}

#[tokio::test(start_paused = true)]
async fn a_lasting_temporary_failure_ends_the_task() {
    let world = World::new(Duration::from_millis(10));
    world.node.fail(1, Op::Prepare, temporary(1000));
    world.managers.assign(task(1, TaskState::Running));
    reaches(&world, TaskState::Rejected).await;
}

#[tokio::test(start_paused = true)]
async fn a_task_waits_for_its_secret_without_a_limit() {
    let world = World::new(Duration::from_millis(10));
    let reason = Reason::DataMissing { is_secret: true, name: "redis".into(), key: None };
    world.node.fail(1, Op::Prepare, (0..40).map(|_| ExecutorError::Temporary(reason.clone())));
    world.managers.assign(task(1, TaskState::Running));
    tokio::time::sleep(Duration::from_secs(300)).await;
    assert_eq!(world.managers.observed(1), Some(TaskState::Preparing));
    assert_eq!(world.managers.inner().last[&TaskId(1)].reason, Some(reason));
    tokio::time::sleep(Duration::from_secs(60)).await;
    reaches(&world, TaskState::Running).await;
}

#[tokio::test(start_paused = true)]
async fn a_slow_pull_is_cancelled_when_the_task_is_to_end() {
    let world = World::new(SLOW);
    world.managers.assign(task(1, TaskState::Running));
    world.eventually("preparing", |w| w.node.log(1) == [Op::Prepare]).await;
    world.managers.desire(1, TaskState::Shutdown);
    let began = tokio::time::Instant::now();
    reaches(&world, TaskState::Shutdown).await;
    assert!(began.elapsed() < Duration::from_secs(2));
    assert_eq!(world.node.starts().len(), 0);
}

#[tokio::test(start_paused = true)]
async fn a_start_in_progress_is_completed_and_then_stopped() {
    let world = World::new(SLOW);
    world.managers.assign(task(1, TaskState::Running));
    world.eventually("starting", |w| w.node.log(1).last() == Some(&Op::Start)).await;
    world.managers.desire(1, TaskState::Shutdown);
    reaches(&world, TaskState::Shutdown).await;
    assert_eq!(world.node.log(1)[2..4], [Op::Start, Op::Stop]);
    assert!(!world.node.is_running(1));
}

#[tokio::test(start_paused = true)]
async fn a_failed_stop_is_retried_until_it_succeeds() {
    let world = World::new(Duration::from_millis(10));
    world.managers.assign(task(1, TaskState::Running));
    reaches(&world, TaskState::Running).await;
    world.node.fail(1, Op::Stop, permanent());
    world.node.fail(1, Op::Stop, temporary(5));
    world.managers.desire(1, TaskState::Shutdown);
    reaches(&world, TaskState::Shutdown).await;
    assert!(!world.node.is_running(1));
}

#[tokio::test(start_paused = true)]
async fn a_task_that_the_managers_replaced_is_stopped() {
    let world = World::new(Duration::from_millis(10));
    world.managers.assign(task(1, TaskState::Running));
    reaches(&world, TaskState::Running).await;
    world.managers.change(|inner| inner.tasks.get_mut(&TaskId(1)).unwrap().observed = TaskState::Orphaned);
    world.eventually("stopped", |w| !w.node.is_running(1)).await;
}

#[tokio::test(start_paused = true)]
async fn unknown_tasks_are_removed_once_the_assignments_are_complete() {
    let mut world = World::new(Duration::from_millis(10));
    world.managers.change(|inner| inner.down.extend([address(1), address(2)]));
    world.crash().await;
    world.node.prepare(&unit(8)).await.unwrap();
    world.start();
    tokio::time::sleep(Duration::from_secs(600)).await;
    assert!(world.node.task(8).is_some());
    world.managers.change(|inner| inner.down.clear());
    world.eventually("removed", |w| w.node.task(8).is_none()).await;
}

/// An event on a node.
#[derive(Debug, Clone)]
enum Event {
    Assign(u128),
    Desire(u128, TaskState),
    Forget(u128),
    End(u128, i32),
    Lose(u128),
    Crash,
    ManagersDown,
    ManagersUp,
    Pass(u64),
}

fn events() -> impl Strategy<Value = Vec<Event>> {
    let id = 1..4u128;
    let desired =
        prop::sample::select(vec![TaskState::Ready, TaskState::Running, TaskState::Shutdown, TaskState::Remove]);
    let event = prop_oneof![
        3 => id.clone().prop_map(Event::Assign),
        3 => (id.clone(), desired).prop_map(|(id, state)| Event::Desire(id, state)),
        1 => id.clone().prop_map(Event::Forget),
        1 => id.clone().prop_map(Event::Lose),
        1 => (id, 0..3i32).prop_map(|(id, code)| Event::End(id, code)),
        3 => Just(Event::Crash),
        1 => Just(Event::ManagersDown),
        2 => Just(Event::ManagersUp),
        6 => (0..150u64).prop_map(Event::Pass),
    ];
    prop::collection::vec(event, 1..30)
}

async fn happen(world: &mut World, event: Event, used: &mut std::collections::BTreeSet<u128>) {
    match event {
        // Ids are never reused.
        Event::Assign(id) if used.insert(id) => world.managers.assign(task(id, TaskState::Ready)),
        Event::Assign(_) => {}
        Event::Desire(id, state) => world.managers.desire(id, state),
        Event::Forget(id) => world.managers.forget(id),
        Event::End(id, code) => world.node.end(TaskId(id), Exit { code, ..Exit::default() }),
        Event::Lose(id) => world.node.lose(TaskId(id)),
        Event::Crash => {
            world.crash().await;
            world.start();
        }
        Event::ManagersDown => world.managers.change(|inner| inner.down.extend([address(1), address(2)])),
        Event::ManagersUp => world.managers.change(|inner| inner.down.clear()),
        Event::Pass(milliseconds) => tokio::time::sleep(Duration::from_millis(milliseconds)).await,
    }
}

fn check(world: &World, used: &std::collections::BTreeSet<u128>) -> Result<(), TestCaseError> {
    prop_assert_eq!(world.node.overlaps(), 0, "two operations of one task at a time");
    for (task, starts) in world.node.starts() {
        prop_assert!(starts <= 1, "{} was started {} times", task, starts);
    }
    for (task, states) in &world.managers.inner().reported {
        prop_assert!(states.is_sorted(), "{} went backwards: {:?}", task, states);
    }
    for &id in used {
        let task = world.managers.inner().tasks.get(&TaskId(id)).cloned();
        let Some(task) = task else {
            prop_assert!(world.node.task(id).is_none(), "{} is no longer assigned and still exists", id);
            continue;
        };
        let running = world.node.is_running(id);
        match task.desired {
            _ if task.observed.is_terminal() => prop_assert!(!running, "{} has ended and runs", id),
            TaskState::Ready => prop_assert_eq!((task.observed, running), (TaskState::Ready, false)),
            TaskState::Running => prop_assert_eq!((task.observed, running), (TaskState::Running, true)),
            _ => prop_assert!(false, "{} shall be {:?} and is {:?}", id, task.desired, task.observed),
        }
    }
    Ok(())
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(200))]
    #[test]
    fn after_any_events_a_node_converges_without_going_backwards_or_starting_twice(events in events()) {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().start_paused(true).build().unwrap();
        runtime.block_on(async {
            let mut world = World::new(Duration::from_millis(40));
            let mut used = std::collections::BTreeSet::new();
            for event in events {
                happen(&mut world, event, &mut used).await;
            }
            world.managers.change(|inner| inner.down.clear());
            tokio::time::sleep(Duration::from_secs(400)).await;
            check(&world, &used)
        })?;
    }
}

/// The writer of the local state never runs, as with a disk that does not answer.
#[tokio::test(start_paused = true)]
async fn containers_are_not_started_before_that_is_on_disk() {
    let OpenedState { state, loaded, writer: _writer } =
        crate::state::with_database(database(), "memory", Workers::INLINE).unwrap();
    let node = FakeNode::new(Duration::from_millis(10));
    let reports = Arc::new(Reports::new(state.clone(), []));
    let desired = Arc::new(Desired::new((&loaded).into(), state, Arc::clone(&reports), Default::default()));
    let deps = Deps { node: NODE, executor: Arc::clone(&node) as _, clock: Arc::new(noon), reports, desired };
    let (_goal, goal) = watch::channel(Goal::Running);
    let worker = Worker::new(Arc::new(deps), unit(1), goal, None);
    assert!(tokio::time::timeout(Duration::from_secs(60), worker.run()).await.is_err());
    assert_eq!(node.log(1), [Op::Prepare, Op::Create]);
}
