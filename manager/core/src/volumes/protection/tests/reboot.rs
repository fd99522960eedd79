//! A failover restarts the stack in order, and repeats the work that the copy lacks.

use skep_proto::labels::{RUN_OF_LABEL, STACK_LABEL};
use skep_proto::model::dependency::{Condition, Dependency};
use skep_proto::model::pre_deploy::{self, Clearance, PreDeployRun, PreDeployStep};
use skep_proto::model::task::{RestartCondition, RestartPolicy};
use skep_proto::model::{TaskId, TaskState};

use super::*;

const SECOND: Duration = Duration::from_secs(1);

/// With the database on n1.
fn shop() -> World {
    let mut world = world().with_manager();
    world.deploy("db", 1, |spec| {
        spec.annotations.labels.insert(STACK_LABEL.into(), "shop".into());
        labelled("data", AUTO)(spec);
    });
    world
}

fn add(world: &mut World, name: &str, change: impl FnOnce(&mut ServiceSpec)) -> ServiceId {
    world.deploy(name, 1, |spec| {
        spec.annotations.labels.insert(STACK_LABEL.into(), "shop".into());
        spec.task.placement.constraints = vec!["node.hostname==n3".into()];
        change(spec);
    })
}

fn once(spec: &mut ServiceSpec) {
    spec.task.restart = Some(RestartPolicy { condition: RestartCondition::None, ..RestartPolicy::default() });
}

fn end(world: &mut World, service: ServiceId, state: TaskState) {
    world.end(&world.running(service)[0], state, "");
    world.settle();
}

/// With a copy that is a minute old.
fn fail_over(world: &mut World) {
    world.set_state("n1", NodeState::Down);
    world.is_fenced("n2", MINUTE);
    world.has_sealed("n2", &["data"]);
}

fn running(world: &World, service: ServiceId) -> Vec<TaskId> {
    world.running(service).iter().map(|task| task.id).collect()
}

#[test]
fn the_services_of_the_stack_restart_and_those_of_others_do_not() {
    let mut world = shop();
    let own = add(&mut world, "worker", |_| {});
    let other = add(&mut world, "blog", |spec| _ = spec.annotations.labels.insert(STACK_LABEL.into(), "blog".into()));
    let by_hand = add(&mut world, "run", |spec| _ = spec.annotations.labels.insert(RUN_OF_LABEL.into(), "db".into()));
    let before = [own, other, by_hand].map(|id| running(&world, id));
    fail_over(&mut world);
    let after = [own, other, by_hand].map(|id| running(&world, id));
    assert!(after[0].len() == 1 && after[0] != before[0]);
    assert_eq!(after[1..], before[1..]);
}

#[test]
fn a_migration_that_the_copy_lacks_runs_again_after_the_database_and_before_its_clients() {
    let mut world = shop();
    let seed = add(&mut world, "seed", once);
    end(&mut world, seed, TaskState::Complete);
    world.pass(2 * MINUTE);
    let migrate = add(&mut world, "migrate", once);
    end(&mut world, migrate, TaskState::Complete);
    let web = add(&mut world, "web", |spec| {
        let condition = Condition::CompletedSuccessfully;
        spec.set_dependencies(&[Dependency { service: "migrate".into(), condition, is_required: true }]);
    });
    let counts = |world: &World| [seed, migrate, web].map(|id| world.running(id).len());
    assert_eq!(counts(&world), [0, 0, 1]);
    fail_over(&mut world);
    world.pass(9 * SECOND);
    assert_eq!(counts(&world), [0, 0, 0], "the database has no health check");
    world.pass(2 * MINUTE);
    assert_eq!(counts(&world), [0, 1, 0]);
    end(&mut world, migrate, TaskState::Failed);
    assert_eq!(counts(&world), [0, 0, 0], "the database still recovers");
    world.pass(6 * SECOND);
    assert_eq!(counts(&world), [0, 1, 0]);
    end(&mut world, migrate, TaskState::Complete);
    assert_eq!(counts(&world), [0, 0, 1]);
}

#[test]
fn a_worker_without_a_restart_policy_that_has_lost_its_database_returns() {
    let mut world = shop();
    let worker = add(&mut world, "worker", once);
    end(&mut world, worker, TaskState::Failed);
    fail_over(&mut world);
    world.pass(11 * SECOND);
    assert_eq!(world.running(worker).len(), 1);
    world.pass(5 * MINUTE);
    end(&mut world, worker, TaskState::Failed);
    world.pass(MINUTE);
    assert_eq!(world.running(worker).len(), 0, "its policy holds again");
}

/// Whether each running task is a pre-deploy step.
fn steps(world: &World, service: ServiceId) -> Vec<bool> {
    world.running(service).iter().map(|task| pre_deploy::is_step(task.spec_version)).collect()
}

fn add_step(world: &mut World, service: ServiceId) {
    world.update_service(service, |service| {
        service.spec.task.pre_deploy = vec![PreDeployStep::default()];
        service.clearance = Some(Clearance { pre_deploy: Some(PreDeployRun::default()), ..Clearance::default() });
    });
    world.settle();
}

fn end_step(world: &mut World, service: ServiceId, state: TaskState) {
    let step = world.running(service).into_iter().find(|task| pre_deploy::is_step(task.spec_version)).unwrap();
    world.end(&step, state, "");
    world.pass(20 * SECOND);
}

#[test]
fn pre_deploy_steps_that_the_copy_lacks_run_again_before_their_service() {
    let mut world = shop();
    let web = add(&mut world, "web", |_| {});
    add_step(&mut world, web);
    end_step(&mut world, web, TaskState::Complete);
    let version = world.service(web).unwrap().spec_version;
    fail_over(&mut world);
    world.pass(11 * SECOND);
    assert_eq!(steps(&world, web), [true]);
    end_step(&mut world, web, TaskState::Failed);
    assert_eq!(steps(&world, web), [true], "the database was still recovering");
    end_step(&mut world, web, TaskState::Complete);
    assert_eq!(world.running(web).iter().map(|task| task.spec_version).collect::<Vec<_>>(), [version]);
}

#[test]
fn a_step_that_was_lost_with_the_data_runs_again_at_once() {
    let mut world = shop();
    let db = world.view().services().named("db").unwrap().id;
    add_step(&mut world, db);
    fail_over(&mut world);
    assert!(
        world
            .running(db)
            .iter()
            .any(|task| pre_deploy::is_step(task.spec_version) && task.node == Some(world.named("n2")))
    );
}

#[test]
fn the_failover_of_one_replica_restarts_nothing() {
    let mut world = world().with_manager();
    let db = world.deploy("db", 2, |spec| {
        spec.annotations.labels.insert(STACK_LABEL.into(), "shop".into());
        labelled("data{{.Task.Slot}}", AUTO)(spec);
    });
    let web = add(&mut world, "web", |_| {});
    let state = world.view();
    let before = running(&world, web);
    let record = &state.volumes_named("data1")[0];
    let standby = state.nodes().get(record.standbys[0].node).unwrap().description.hostname.clone();
    world.set_state(&record.owner_name, NodeState::Down);
    let epoch = world.view().volumes_named("data1")[0].epoch;
    let copy = Some(StandbyCopy { epoch: record.standbys[0].epoch, ..StandbyCopy::default() });
    world.reports(&standby, TransferReport { copy, ..TransferReport::new("data1", epoch, TransferStage::Fenced) });
    world.create_volume(world.named(&standby), "data1");
    world.reports(&standby, TransferReport::new("data1", epoch, TransferStage::Received));
    assert_eq!((world.running(db).len(), running(&world, web)), (2, before));
}
