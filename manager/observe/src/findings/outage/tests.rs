use skep_proto::model::NodeState;
use skep_proto::model::node::NodeHealth;
use skep_proto::model::pre_deploy::Clearance;
use skep_proto::model::service::PreviousSpec;
use skep_proto::model::status::TaskPhase;

use super::*;
use crate::findings::{self, Outputs};
use crate::overview::testing::{Observed, Sample};

/// The findings about services.
fn problems(world: &Sample) -> Vec<String> {
    let found = findings::find(&world.overview(), &Outputs::new());
    let of_services = found.into_iter().filter(|one| matches!(one.subject, findings::Subject::Service(_)));
    of_services.map(|finding| finding.problem).collect()
}

fn pass(world: &mut Sample, seconds: u64) {
    world.now.0 += seconds * 1000;
}

fn web(node: &str, state: TaskState) -> Sample {
    let mut world = Sample::new(&["m1", "w1"]);
    world.add_service("web", 1).task(1, node, state);
    world
}

/// Ends the newest task now. Returns its replacement.
fn replace(world: &mut Sample, state: TaskState) -> &mut Task {
    let now = world.now;
    let old = world.tasks.last_mut().unwrap();
    let mut new = old.clone();
    old.desired = TaskState::Shutdown;
    old.status.state = state;
    old.status.at = now;
    old.meta.updated_at = now;
    new.id.0 += 1;
    new.status.state = TaskState::Starting;
    new.status.at = now;
    new.meta.created_at = now;
    new.meta.updated_at = now;
    world.tasks.push(new);
    world.tasks.last_mut().unwrap()
}

#[test]
fn a_task_that_is_stuck_in_any_state_is_named_after_a_minute() {
    for state in TaskState::ALL.into_iter().filter(|state| *state < TaskState::Running) {
        let mut world = web("w1", state);
        pass(&mut world, 59);
        assert_eq!(problems(&world), [""; 0], "{state:?}");
        assert_eq!(findings::summary(&world.overview(), &[]), "1 of 1 service is not running");
        pass(&mut world, 1);
        assert!(problems(&world)[0].starts_with("web is not running: its task on w1"), "{state:?}");
    }
}

#[test]
fn the_late_stop_of_a_task_on_a_lost_node_does_not_restart_the_minute() {
    let mut world = Sample::new(&["m1", "w1"]);
    let web = world.add_service("web", 1).with(|service| service.spec.task.restarts_in_place = true);
    web.task(1, "w1", TaskState::Running);
    pass(&mut world, 600);
    world.node("w1").state = NodeState::Down;
    replace(&mut world, TaskState::Running).node = Some(world.nodes[0].id);
    pass(&mut world, 59);
    world.tasks[0].status.pod = Some(TaskPhase::Ready.into());
    world.tasks[0].meta.updated_at = world.now;
    assert_eq!(problems(&world), [""; 0]);
    pass(&mut world, 1);
    assert!(problems(&world)[0].starts_with("web is not running: its task on m1"));
}

#[test]
fn a_failed_attempt_does_not_restart_the_minute_and_an_update_does() {
    let stopped = (TaskState::Shutdown, Some(0), 0);
    let never_started = (TaskState::Shutdown, None, 1);
    for (end, exit_code, findings) in [(TaskState::Failed, Some(1), 1), stopped, never_started] {
        let mut world = web("w1", TaskState::Starting);
        pass(&mut world, 50);
        replace(&mut world, end);
        world.tasks[0].status.exit_code = exit_code;
        pass(&mut world, 10);
        assert_eq!(problems(&world).len(), findings, "{end:?}");
    }
}

fn update(world: &mut Sample, replicas_before: u64) {
    let web = &mut world.services[0];
    let mut spec = web.spec.clone();
    spec.mode = ServiceMode::Replicated { replicas: replicas_before };
    web.previous = Some(Box::new(PreviousSpec { spec, spec_version: 0 }));
    web.meta.updated_at = world.now;
}

#[test]
fn an_update_does_not_restart_the_minute_of_a_service_that_was_down() {
    for (end, replicas, findings) in [(TaskState::Failed, 1, 1), (TaskState::Failed, 0, 0), (TaskState::Complete, 1, 0)]
    {
        let mut world = web("w1", TaskState::Starting);
        replace(&mut world, end).meta.created_at.0 += 90_000;
        pass(&mut world, 90);
        update(&mut world, replicas);
        assert_eq!(problems(&world).len(), findings, "{end:?}, {replicas} replicas");
    }
}

#[test]
fn the_update_of_a_service_that_was_up_has_a_minute() {
    let mut world = web("w1", TaskState::Running);
    pass(&mut world, 3600);
    update(&mut world, 1);
    replace(&mut world, TaskState::Shutdown);
    world.tasks[0].status.exit_code = Some(0);
    pass(&mut world, 59);
    assert_eq!(problems(&world), [""; 0]);
}

#[test]
fn specs_that_are_held_one_after_the_other_are_one_outage() {
    let mut world = web("w1", TaskState::Ready);
    pass(&mut world, 90);
    world.services[0].meta.updated_at = world.now;
    world.tasks[0].meta.created_at = world.now;
    world.services[0].clearance = Some(Clearance::default());
    assert_eq!(problems(&world).len(), 1);
}

#[test]
fn a_spare_task_that_is_withdrawn_does_not_restart_the_minute() {
    let mut world = web("w1", TaskState::Starting);
    pass(&mut world, 90);
    replace(&mut world, TaskState::Failed);
    replace(&mut world, TaskState::Shutdown);
    world.tasks[1].desired = TaskState::Remove;
    assert_eq!(problems(&world).len(), 1);
}

#[test]
fn one_crash_after_a_long_life_and_old_failures_are_no_outage() {
    let mut world = web("w1", TaskState::Running);
    pass(&mut world, 3600);
    replace(&mut world, TaskState::Failed);
    assert_eq!(problems(&world), [""; 0]);

    let mut world = Sample::new(&["m1"]);
    world.add_service("web", 1).failed(1, "m1", 1, 7200).task(1, "m1", TaskState::Starting);
    assert_eq!(problems(&world), [""; 0]);
}

#[test]
fn a_program_that_exits_at_once_with_success_is_named() {
    let mut world = web("w1", TaskState::Starting);
    for _ in 0..ATTEMPTS {
        pass(&mut world, 5);
        replace(&mut world, TaskState::Complete);
    }
    assert_eq!(problems(&world), ["web is not running: its tasks end soon after their start, exit code 0"]);
}

#[test]
fn a_completed_task_is_a_fault_only_if_it_should_have_been_restarted_or_has_a_route() {
    let mut world = web("w1", TaskState::Complete);
    pass(&mut world, 60);
    assert_eq!(problems(&world), ["web is not running: its last task is not replaced, exit code 0"]);
    let once = RestartPolicy { condition: RestartCondition::OnFailure, ..RestartPolicy::default() };
    world.services[0].spec.task.restart = Some(once);
    assert_eq!(problems(&world), [""; 0]);
    world.services[0].spec.annotations.labels.insert("skep.route".into(), "http://a.test -> 80".into());
    let found = findings::find(&world.overview(), &Outputs::new());
    assert_eq!(found[0].cause, "No task answers the requests for a.test.");
}

#[test]
fn the_pause_of_a_periodic_service_and_zero_replicas_are_no_fault() {
    let mut world = web("w1", TaskState::Running);
    let hourly = RestartPolicy { delay: Some(Duration::from_secs(3600)), ..RestartPolicy::default() };
    world.services[0].spec.task.restart = Some(hourly);
    let next = replace(&mut world, TaskState::Complete);
    next.desired = TaskState::Ready;
    next.status.state = TaskState::Ready;
    world.add_service("idle", 0);
    pass(&mut world, 1800);
    assert_eq!(problems(&world), [""; 0]);
}

#[test]
fn tasks_that_are_all_unready_are_named() {
    let mut world = web("w1", TaskState::Running);
    pass(&mut world, 60);
    assert_eq!(problems(&world), [""; 0]);
    let unready = vec![world.tasks[0].id];
    world.node("w1").description.health = Some(NodeHealth { unready, ..NodeHealth::default() });
    assert_eq!(problems(&world), ["web is not running: its task on w1 has started, but is not ready"]);
}

#[test]
fn tasks_on_nodes_without_heartbeats_are_named() {
    let unknown = "web may not be running: its tasks are on w1, without heartbeats";
    for (state, host_answers, problem) in [
        (NodeState::Down, false, "web is not running: its tasks are on w1, which is down"),
        (NodeState::Down, true, unknown),
        (NodeState::Unknown, false, unknown),
    ] {
        let mut world = web("w1", TaskState::Running);
        pass(&mut world, 60);
        world.node("w1").state = state;
        world.node("w1").description.health = Some(NodeHealth { host_answers, ..NodeHealth::default() });
        assert_eq!(problems(&world), [problem]);
        let overview = world.overview();
        let summary = findings::summary(&overview, &findings::find(&overview, &Outputs::new()));
        assert!(summary.starts_with("1 of 1 service"), "{summary}");
    }
}

#[test]
fn a_global_service_is_named_when_its_nodes_are_down_but_not_when_they_are_drained() {
    let mut world = web("w1", TaskState::Running);
    world.services[0].spec.mode = ServiceMode::Global;
    world.tasks[0].slot = 0;
    world.tasks[0].desired = TaskState::Shutdown;
    world.node("w1").state = NodeState::Down;
    pass(&mut world, 60);
    assert_eq!(problems(&world), ["web is not running: its tasks are on w1, which is down"]);
    world.node("w1").spec.availability = Availability::Drain;
    assert_eq!(problems(&world), [""; 0]);
}

#[test]
fn an_update_of_tasks_without_a_node_does_not_interrupt_the_finding() {
    let mut world = web("w1", TaskState::Pending);
    pass(&mut world, 90);
    let now = world.now;
    let task = &mut world.tasks[0];
    task.node = None;
    task.meta.created_at = now;
    task.meta.updated_at = now;
    assert_eq!(problems(&world), [""; 0]);
    let state = UpdateState::Updating;
    let message = String::new();
    let status = skep_proto::model::service::UpdateStatus { state, started_at: now, completed_at: None, message };
    world.services[0].update_status = Some(status);
    assert_eq!(problems(&world), ["web is not running: its task is still pending"]);
}

#[test]
fn a_late_task_with_data_is_reported_as_still_starting_and_its_log_comes_first() {
    let mount = r#"{"kind": "Volume", "source": "data", "target": "/d", "read_only": false, "consistency": ""}"#;
    let mut world = Sample::new(&["m1"]);
    let db = world
        .add_service("db", 1)
        .updated(|spec| spec.task.containers[0].mounts.push(serde_json::from_str(mount).unwrap()));
    db.task(1, "m1", TaskState::Starting);
    world.tasks[0].status.reason = Some(Reason::NotListening { port: 80, seconds: 180, has_ended: false });
    assert_eq!(problems(&world), ["db is still starting: nothing listened on port 80"]);
    let found = findings::find(&world.overview(), &Outputs::new());
    let advice = &found.iter().find(|one| one.code == Code::ServiceCannotStart).unwrap().advice;
    assert_eq!((&advice[0], &*advice[1].command), (&Advice::logs("db"), "skep service rollback db"));
}
