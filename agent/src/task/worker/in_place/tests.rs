//! The whole agent with a node in memory, on a paused clock.

use skep_proto::model::awaited_ports::AwaitedPorts;
use skep_proto::model::container::{Mount, MountKind};
use skep_proto::model::session::{AssignedTask, AssignmentChange, Assignments, ManagerMessage};
use skep_proto::model::standby::PrimaryOrder;
use skep_proto::model::task::{RestartCondition, RestartPolicy};
use skep_proto::model::transfer::VolumeOrders;
use skep_proto::model::view::EndpointView;
use skep_proto::model::{TaskId, TaskState};
use tokio::time::sleep;

use super::*;
use crate::executor::fake::Op;
use crate::session::tests::World;
use crate::test_support::{NODE, address, spec, task};

const ID: TaskId = TaskId(1);
const LONG: Duration = Duration::from_secs(90);

fn world(condition: RestartCondition, max_attempts: Option<u64>) -> World {
    let world = World::new(Duration::from_millis(10));
    let mut spec = Arc::unwrap_or_clone(spec());
    spec.task.restarts_in_place = true;
    spec.task.restart = Some(RestartPolicy { condition, max_attempts, ..RestartPolicy::default() });
    spec.task.containers[0].mounts.push(Mount {
        kind: MountKind::Volume,
        source: "data".into(),
        target: "/data".into(),
        read_only: false,
        consistency: String::new(),
        bind: None,
        volume: None,
        tmpfs: None,
    });
    world.managers.inner().spec = Some(Arc::new(spec));
    world
}

async fn running(condition: RestartCondition, max_attempts: Option<u64>) -> World {
    let world = world(condition, max_attempts);
    world.managers.assign(task(1, TaskState::Running));
    sleep(LONG).await;
    world
}

async fn end(world: &World, code: i32, cause: Cause) {
    world.node.end(ID, Exit { code, cause: Some(cause), ..Exit::default() });
    sleep(LONG).await;
}

async fn send(world: &World, change: AssignmentChange) {
    world.managers.change(|inner| {
        let set = Assignments { index: inner.index, changes: vec![change], ..Assignments::default() };
        inner.broadcast.push(ManagerMessage::Assignments(set));
    });
    sleep(LONG).await;
}

fn lose_managers(world: &World) {
    world.managers.change(|inner| inner.down.extend([address(1), address(2)]));
}

/// State, phase, and the number of starts.
fn reported(world: &World) -> (TaskState, TaskPhase, u32) {
    let status = world.managers.inner().last[&ID].clone();
    (status.state, status.pod.unwrap().phase, world.node.starts()[&ID])
}

#[tokio::test(start_paused = true)]
async fn the_policy_decides_on_restarts_without_a_manager() {
    use RestartCondition::{Any, OnFailure};
    for (condition, most, code, state, starts) in [
        (Any, None, 0, TaskState::Running, 4),
        (OnFailure, None, 1, TaskState::Running, 4),
        (OnFailure, None, 0, TaskState::Complete, 1),
        (OnFailure, Some(2), 1, TaskState::Failed, 3),
        (RestartCondition::None, None, 1, TaskState::Failed, 1),
    ] {
        let world = running(condition, most).await;
        lose_managers(&world);
        for _ in 0..3 {
            end(&world, code, Cause::Exited).await;
        }
        assert_eq!(world.node.starts()[&ID], starts, "{condition:?} {most:?} {code}");
        world.managers.change(|inner| inner.down.clear());
        sleep(LONG).await;
        assert_eq!(world.managers.observed(1), Some(state));
    }
}

#[tokio::test(start_paused = true)]
async fn a_stop_outlasts_the_daemon() {
    let mut world = running(RestartCondition::Any, None).await;
    end(&world, 137, Cause::Stopped).await;
    world.crash().await;
    world.start();
    sleep(LONG).await;
    assert_eq!(reported(&world), (TaskState::Running, TaskPhase::Stopped, 1));
}

#[tokio::test(start_paused = true)]
async fn a_slow_start_outlasts_its_health_check_and_the_time_for_its_ports() {
    let world = world(RestartCondition::Any, None);
    world.node.set_closed(ID, 80, true);
    let awaited = Some(AwaitedPorts { ports: vec![80], timeout: LONG / 2, published: vec![80], pages: Vec::new() });
    world.managers.assign(AssignedTask { awaited, ..task(1, TaskState::Running) });
    sleep(LONG).await;
    assert!(matches!(world.managers.inner().last[&ID].reason, Some(Reason::NotListening { .. })));
    world.node.set_health(ID, HealthStatus::Unhealthy);
    sleep(LONG).await;
    assert_eq!(reported(&world), (TaskState::Starting, TaskPhase::Unready, 1));
    world.node.set_health(ID, HealthStatus::Healthy);
    world.node.set_closed(ID, 80, false);
    sleep(LONG).await;
    assert_eq!(reported(&world), (TaskState::Running, TaskPhase::Ready, 1));
    assert_eq!(world.managers.inner().last[&ID].reason, None);
}

#[tokio::test(start_paused = true)]
async fn an_unhealthy_container_is_restarted_only_while_another_replica_serves() {
    for (serving, phase, starts) in [(false, TaskPhase::Unready, 1), (true, TaskPhase::Ready, 2)] {
        let world = running(RestartCondition::Any, None).await;
        let other = EndpointView {
            task: TaskId(2),
            service: Some(spec().key.service),
            node: NODE,
            name: "web.2".into(),
            addresses: Vec::new(),
            mesh: None,
            serving,
            is_canary: false,
            is_starting: true,
            spec_version: 0,
        };
        send(&world, AssignmentChange::PutEndpoint(other)).await;
        world.node.set_health(ID, HealthStatus::Unhealthy);
        sleep(LONG).await;
        assert_eq!(reported(&world), (TaskState::Running, phase, starts));
    }
}

#[tokio::test(start_paused = true)]
async fn after_a_reboot_a_task_starts_unless_it_was_replaced() {
    for desired in [TaskState::Running, TaskState::Shutdown] {
        let mut world = running(RestartCondition::None, None).await;
        world.suspend().await;
        end(&world, 255, Cause::Reboot).await;
        world.managers.desire(1, desired);
        world.start();
        sleep(LONG).await;
        assert_eq!(world.node.log(1).contains(&Op::Restart), desired == TaskState::Running);
    }
}

#[tokio::test(start_paused = true)]
async fn after_a_reboot_without_managers_a_task_starts_unless_its_volume_has_a_standby() {
    for (mirrored, starts) in [("other", true), ("data", false)] {
        let mut world = running(RestartCondition::Any, None).await;
        let order =
            PrimaryOrder { volumes: vec![mirrored.into()], standbys: Vec::new(), is_leased: false, max_pause: LONG };
        let orders = VolumeOrders { primaries: vec![order], ..VolumeOrders::default() };
        send(&world, AssignmentChange::SetVolumes(orders.into())).await;
        lose_managers(&world);
        world.crash().await;
        end(&world, 255, Cause::Reboot).await;
        world.start();
        sleep(LONG).await;
        assert_eq!(world.node.is_running(1), starts);
    }
}

#[tokio::test(start_paused = true)]
async fn after_a_reboot_a_task_waits_for_the_condition_of_its_dependency_but_not_for_ever() {
    for (condition, health, starts_at_once, starts_in_time) in [
        ("service_started", HealthStatus::Starting, true, true),
        ("service_healthy", HealthStatus::Healthy, false, true),
        ("service_healthy", HealthStatus::Unhealthy, false, true),
        ("service_healthy", HealthStatus::Starting, false, false),
    ] {
        let mut world = running(RestartCondition::None, None).await;
        let mut spec = Arc::unwrap_or_clone(world.managers.inner().spec.clone().unwrap());
        spec.key.service.0 = 6;
        spec.service_name = "client".into();
        spec.service_labels.insert(skep_proto::labels::DEPENDS_ON_LABEL.into(), format!("web:{condition}"));
        let client = AssignedTask { spec: spec.key, ..task(2, TaskState::Running) };
        send(&world, AssignmentChange::PutSpec(Arc::new(spec))).await;
        send(&world, AssignmentChange::PutTask(client)).await;
        lose_managers(&world);
        world.crash().await;
        for task in [ID, TaskId(2)] {
            world.node.end(task, Exit { code: 255, cause: Some(Cause::Reboot), ..Exit::default() });
        }
        world.node.start_with_health(ID, HealthStatus::Starting);
        world.start();
        sleep(LONG / 2).await;
        assert_eq!((world.node.is_running(1), world.node.is_running(2)), (true, starts_at_once), "{condition}");
        world.node.set_health(ID, health);
        sleep(LONG / 2).await;
        assert_eq!(world.node.is_running(2), starts_in_time, "{condition} {health:?}");
        sleep(LONG * 2).await;
        assert!(world.node.is_running(2));
    }
}

#[tokio::test(start_paused = true)]
async fn a_task_with_data_is_not_stopped_for_being_late_with_the_life_cycle_of_swarm_either() {
    let world = world(RestartCondition::Any, None);
    Arc::make_mut(world.managers.inner().spec.as_mut().unwrap()).task.restarts_in_place = false;
    world.node.set_closed(ID, 80, true);
    let awaited = Some(AwaitedPorts { ports: vec![80], timeout: LONG / 2, published: vec![80], pages: Vec::new() });
    world.managers.assign(AssignedTask { awaited, ..task(1, TaskState::Running) });
    sleep(LONG).await;
    let status = world.managers.inner().last[&ID].clone();
    assert!(matches!((status.state, status.reason), (TaskState::Starting, Some(Reason::NotListening { .. }))));
    world.node.set_closed(ID, 80, false);
    sleep(LONG).await;
    assert_eq!((world.managers.observed(1), world.node.starts()[&ID]), (Some(TaskState::Running), 1));
}
