use skep_proto::labels::DEPENDS_ON_LABEL;
use skep_proto::model::pre_deploy::PreDeployStep;
use skep_proto::model::service::{UpdateConfig, UpdateOrder};
use skep_proto::model::task::{RestartCondition, RestartPolicy};
use skep_proto::model::{ServiceId, Task};

use super::*;
use crate::admission::services::{ServiceUpdate, changed_for};
use crate::volumes::moves::tests::world;
use crate::world::World;

const ONE: ServiceMode = ServiceMode::Replicated { replicas: 1 };
const MOMENT: Duration = Duration::from_secs(20);

/// `web` with the image `1`, which runs. A failed update of it has this action.
fn web(world: &mut World, failure_action: FailureAction, on: &str) -> ServiceId {
    let id = world.add_service("web", ONE, |spec| {
        spec.task.containers[0].image = "1".into();
        if !on.is_empty() {
            spec.annotations.labels.insert(DEPENDS_ON_LABEL.into(), on.into());
        }
        spec.update = Some(UpdateConfig { failure_action, order: UpdateOrder::StartFirst, ..UpdateConfig::default() });
    });
    world.settle();
    id
}

/// The one-off `migrate`, which has completed.
fn migration(world: &mut World, condition: RestartCondition) -> ServiceId {
    let id = world.add_service("migrate", ONE, |spec| {
        spec.task.restart = Some(RestartPolicy { condition, ..RestartPolicy::default() });
    });
    world.settle();
    end(world, id, |_| true, TaskState::Complete);
    id
}

/// Changes a service as an apply does.
fn write(world: &mut World, id: ServiceId, cause: Cause, change: impl FnOnce(&mut ServiceSpec)) {
    let old = world.service(id).unwrap();
    let mut spec = old.spec.clone();
    change(&mut spec);
    let update = ServiceUpdate::new(old.meta.version, spec);
    world.apply(Change::update(&changed_for(Some(cause), &old, update, &world.view()).unwrap()));
    world.settle();
}

fn deploy(world: &mut World, id: ServiceId, image: &str, steps: &[&str]) {
    write(world, id, Cause::Change, |spec| {
        spec.task.containers[0].image = image.into();
        let step = |word: &&str| PreDeployStep { args: vec![(*word).to_owned()], ..PreDeployStep::default() };
        spec.task.pre_deploy = steps.iter().map(step).collect();
    });
}

/// The image of each running task, and the command of a step.
fn running(world: &World, id: ServiceId) -> Vec<String> {
    let shown = |task: Task| [&*task.spec.containers[0].image, &task.spec.containers[0].args.concat()].join(" ");
    let mut all: Vec<_> = world.running(id).into_iter().map(|task| shown(task).trim().to_owned()).collect();
    all.sort();
    all
}

fn is_step(task: &Task) -> bool {
    pre_deploy::is_step(task.spec_version)
}

fn end(world: &mut World, id: ServiceId, is_it: fn(&Task) -> bool, state: TaskState) {
    let task = world.running(id).into_iter().find(is_it).unwrap();
    world.end(&task, state, "");
    world.settle();
}

fn state(world: &World, id: ServiceId) -> Option<UpdateState> {
    world.service(id).unwrap().update_status.as_ref().map(|status| status.state)
}

#[test]
fn steps_run_once_and_in_order_before_any_task_is_replaced() {
    let mut world = world();
    let id = web(&mut world, FailureAction::Rollback, "");
    deploy(&mut world, id, "2", &["migrate", "seed"]);
    world.pass(MOMENT);
    assert_eq!(running(&world, id), ["1", "2 migrate"]);
    assert_eq!(world.reopened().tasks_of_service(id), world.tasks(id), "a new leader knows the step");
    end(&mut world, id, |task| !is_step(task), TaskState::Failed);
    write(&mut world, id, Cause::Change, |spec| spec.mode = ServiceMode::Replicated { replicas: 2 });
    world.pass(MOMENT);
    assert_eq!(running(&world, id), ["1", "1", "2 migrate"], "the old release is restarted and scaled");
    end(&mut world, id, is_step, TaskState::Complete);
    assert_eq!(running(&world, id), ["1", "1", "2 seed"]);
    end(&mut world, id, is_step, TaskState::Complete);
    world.pass(MOMENT);
    assert_eq!((running(&world, id), state(&world, id)), (vec!["2".to_owned(); 2], Some(UpdateState::Completed)));

    write(&mut world, id, Cause::Change, |spec| spec.task.force_update += 1);
    write(&mut world, id, Cause::Change, |spec| spec.mode = ONE);
    world.pass(MOMENT);
    assert_eq!(running(&world, id), ["2"], "neither a restart nor a scale is a release");
    write(&mut world, id, Cause::Rollback { has_completed: false }, |spec| spec.task.containers[0].image = "0".into());
    world.pass(MOMENT);
    assert_eq!(running(&world, id), ["0"]);
}

#[test]
fn a_failed_step_leaves_the_old_release_restartable_and_runs_again_on_request() {
    use {FailureAction as Action, UpdateState as State};
    for (action, expected) in [
        (Action::Rollback, State::RollbackCompleted),
        (Action::Pause, State::Paused),
        (Action::Continue, State::Paused),
    ] {
        let mut world = world();
        let id = web(&mut world, action, "");
        let old = world.running(id);
        deploy(&mut world, id, "2", &["migrate"]);
        end(&mut world, id, is_step, TaskState::Failed);
        world.pass(MOMENT);
        assert_eq!((world.running(id), state(&world, id)), (old, Some(expected)));
        end(&mut world, id, |_| true, TaskState::Failed);
        world.pass(MOMENT);
        assert_eq!(running(&world, id), ["1"]);
        write(&mut world, id, Cause::Change, |spec| spec.task.force_update += 1);
        deploy(&mut world, id, "2", &["migrate"]);
        assert_eq!(running(&world, id), ["1", "2 migrate"]);
    }
}

#[test]
fn a_newer_release_lets_the_step_end_and_returns_to_the_one_that_ran() {
    let mut world = world();
    let id = web(&mut world, FailureAction::Rollback, "");
    deploy(&mut world, id, "2", &["migrate"]);
    deploy(&mut world, id, "3", &["migrate"]);
    world.pass(MOMENT);
    assert_eq!(running(&world, id), ["1", "2 migrate"]);
    end(&mut world, id, is_step, TaskState::Complete);
    assert_eq!(running(&world, id), ["1", "3 migrate"]);
    end(&mut world, id, is_step, TaskState::Failed);
    assert_eq!(world.service(id).unwrap().spec.task.containers[0].image, "1");
}

#[test]
fn a_newer_release_lets_a_one_off_end_that_others_wait_for() {
    let mut world = world();
    let migrate = migration(&mut world, RestartCondition::OnFailure);
    web(&mut world, FailureAction::Rollback, "migrate:service_completed_successfully");
    deploy(&mut world, migrate, "2", &[]);
    deploy(&mut world, migrate, "3", &[]);
    world.pass(MOMENT);
    assert_eq!(running(&world, migrate), ["2"]);
    end(&mut world, migrate, |_| true, TaskState::Complete);
    world.pass(MOMENT);
    assert_eq!(running(&world, migrate), ["3"]);
}

#[test]
fn the_third_failure_in_a_row_is_a_crash_loop() {
    let mut world = world();
    let id = web(&mut world, FailureAction::Rollback, "");
    let looping = [(); 3].map(|()| {
        world.pass(MOMENT);
        end(&mut world, id, |_| true, TaskState::Failed);
        let view = world.view();
        crate::orchestrator::rollout::of(&view, &world.service(id).unwrap(), view.now()).looping_at.is_some()
    });
    assert_eq!(looping, [false, false, true]);
}

#[test]
fn a_step_on_a_lost_node_is_not_repeated() {
    let mut world = world();
    let id = web(&mut world, FailureAction::Rollback, "");
    deploy(&mut world, id, "2", &["migrate"]);
    let node = world.running(id).into_iter().find(is_step).unwrap().node.unwrap();
    world.update_node(node, |node| node.state = skep_proto::model::NodeState::Down);
    world.pass(LOST_FOR / 2);
    assert_eq!(state(&world, id), Some(UpdateState::Updating));
    world.pass(LOST_FOR);
    assert_eq!((running(&world, id), world.tasks(id).into_iter().filter(is_step).count()), (vec!["1".to_owned()], 1));
}

#[test]
fn a_step_waits_for_the_dependencies() {
    let mut world = world();
    let migrate = migration(&mut world, RestartCondition::None);
    let id = web(&mut world, FailureAction::Rollback, "migrate:service_completed_successfully");
    deploy(&mut world, migrate, "2", &[]);
    deploy(&mut world, id, "2", &["seed"]);
    assert_eq!(running(&world, id), ["1"]);
    end(&mut world, migrate, |_| true, TaskState::Complete);
    assert_eq!(running(&world, id), ["1", "2 seed"]);
}

#[test]
fn a_failed_dependency_fails_the_update_and_does_not_keep_the_old_release_down() {
    let cases = [
        (FailureAction::Rollback, RestartCondition::None, 1, UpdateState::RollbackCompleted),
        (FailureAction::Rollback, RestartCondition::OnFailure, 3, UpdateState::RollbackCompleted),
        (FailureAction::Pause, RestartCondition::None, 1, UpdateState::Paused),
    ];
    for (action, condition, failures, expected) in cases {
        let mut world = world();
        let migrate = migration(&mut world, condition);
        let id = web(&mut world, action, "migrate:service_completed_successfully");
        deploy(&mut world, migrate, "2", &[]);
        deploy(&mut world, id, "2", &[]);
        for _ in 0..failures {
            assert_eq!(state(&world, id), Some(UpdateState::Updating));
            end(&mut world, migrate, |_| true, TaskState::Failed);
            world.pass(MOMENT);
        }
        assert_eq!(state(&world, id), Some(expected));
        end(&mut world, id, |_| true, TaskState::Failed);
        world.pass(MOMENT);
        assert_eq!(running(&world, id), ["1"]);

        deploy(&mut world, migrate, "3", &[]);
        if condition == RestartCondition::OnFailure {
            // The attempt that runs is left to end.
            end(&mut world, migrate, |_| true, TaskState::Failed);
            world.pass(MOMENT);
        }
        assert_eq!(running(&world, migrate), ["3"]);
        deploy(&mut world, id, "2", &[]);
        end(&mut world, migrate, |_| true, TaskState::Complete);
        world.pass(MOMENT);
        assert_eq!((running(&world, id), state(&world, id)), (vec!["2".to_owned()], Some(UpdateState::Completed)));
    }
}

#[test]
fn a_restart_waits_for_a_stopped_dependency_only_for_a_while() {
    let mut world = world();
    let db = world.add_service("db", ONE, |_| {});
    let id = web(&mut world, FailureAction::Pause, "db:service_healthy");
    write(&mut world, db, Cause::Change, |spec| spec.mode = ServiceMode::Replicated { replicas: 0 });
    end(&mut world, id, |_| true, TaskState::Failed);
    world.pass(dependency::RESTART_WAIT / 2);
    assert_eq!(running(&world, id), [""; 0]);
    world.pass(dependency::RESTART_WAIT);
    assert_eq!(running(&world, id), ["1"]);
}

#[test]
fn a_restored_one_off_counts_as_completed_until_it_changes() {
    let mut world = world();
    let migrate = migration(&mut world, RestartCondition::OnFailure);
    let id = web(&mut world, FailureAction::Rollback, "migrate:service_completed_successfully");
    let restore = |spec: &mut ServiceSpec| spec.task.containers[0].image = "0".into();
    write(&mut world, migrate, Cause::Rollback { has_completed: true }, restore);
    deploy(&mut world, id, "2", &[]);
    world.pass(MOMENT);
    assert_eq!((world.tasks(migrate), running(&world, id)), (Vec::new(), vec!["2".to_owned()]));
    write(&mut world, migrate, Cause::Change, |spec| {
        spec.task.containers[0].image = "3".into();
        spec.annotations.labels.insert(DEPENDS_ON_LABEL.into(), "db:service_started".into());
    });
    assert_eq!(world.tasks(migrate), [], "the restored spec does not run while the next one is held");
    world.add_service("db", ONE, |_| {});
    world.settle();
    assert_eq!(running(&world, migrate), ["3"]);
}
