use skep_proto::model::status::{Filter, FilterCount, PodContainerState, PodContainerStatus, Rejections, TaskPhase};
use skep_proto::model::{ServiceId, ServiceMode};

use super::*;
use crate::store::digest::{self, Domain};
use crate::store::snapshot;
use crate::world::World;
use crate::world::pods::details;

/// A pod on a node that reports nothing by itself, and one that finds no node.
fn world() -> (World, ServiceId) {
    let mut world = World::new();
    world.add_node("n1", |_| {});
    let id = world.add_service("web", ServiceMode::Replicated { replicas: 2 }, |spec| {
        details(spec);
        spec.task.placement.max_replicas = 1;
    });
    world.agents_run = false;
    world.settle();
    (world, id)
}

fn placed(world: &World, id: ServiceId) -> skep_proto::model::Task {
    world.tasks(id).into_iter().find(|task| task.node.is_some()).unwrap()
}

fn report(world: &mut World, id: ServiceId, status: &TaskStatus) -> Option<Change> {
    let state = world.view();
    let change = state.report_status(state.reference(placed(world, id).id).unwrap(), status)?;
    world.apply(change.clone());
    Some(change)
}

fn running(phase: TaskPhase, started_at: u64) -> TaskStatus {
    let state = Some(PodContainerState::Running { started_at: Timestamp(started_at) });
    let pod = PodStatus { phase, containers: vec![PodContainerStatus { state, ..Default::default() }] };
    TaskStatus { pod: Some(pod), ..TaskStatus::new(TaskState::Running, Timestamp(1)) }
}

fn is_ready(world: &World, id: ServiceId) -> bool {
    let state = world.view();
    let task = placed(world, id);
    assert_eq!(state.is_ready(state.reference(task.id).unwrap().handle()), task.is_ready());
    task.is_ready()
}

#[test]
fn codes_are_stored_and_are_in_snapshots() {
    let (mut world, id) = world();
    let reason = Reason::ImageUnavailable { image: "web:2".into(), detail: "the line is busy".into() };
    let status = TaskStatus { reason: Some(reason), ..running(TaskPhase::Unready, 5) };
    assert!(report(&mut world, id, &status).is_some());
    assert_eq!(report(&mut world, id, &status), None);
    // Its sentence is the same.
    let later = running(TaskPhase::Unready, 6);
    report(&mut world, id, &later);
    let restored = snapshot::read(&mut &world.snapshot()[..]).unwrap();
    restored.check().unwrap();
    let stored = restored.task(placed(&world, id).id).unwrap().status;
    assert_eq!((stored.reason, stored.pod), (status.reason, later.pod));
    let waiting = restored.tasks_of_service(id).into_iter().find(|task| task.node.is_none()).unwrap();
    let counts = vec![FilterCount { filter: Filter::MaxReplicas, nodes: 1, drivers: Vec::new() }];
    assert_eq!(waiting.status.reason, Some(Reason::NoSuitableNode { rejections: Rejections { counts } }));
    report(&mut world, id, &TaskStatus::new(TaskState::Shutdown, Timestamp(2)));
    let ended = placed(&world, id).status;
    assert_eq!((ended.reason, ended.pod), (None, None));
}

#[test]
fn a_pod_whose_status_is_absent_or_unreadable_is_not_ready() {
    for message in ["", "ready; restarts: many"] {
        let (mut world, id) = world();
        let status = TaskStatus { message: message.into(), ..TaskStatus::new(TaskState::Running, Timestamp(1)) };
        report(&mut world, id, &status);
        assert!(!is_ready(&world, id), "{message:?}");
        report(&mut world, id, &running(TaskPhase::Ready, 5));
        assert!(is_ready(&world, id));
    }
}

#[test]
fn without_codes_digests_and_records_are_those_of_0_3_0() {
    let extra = TaskExtra { start_ms: 1, message: "ready".into(), error: "no".into(), ..TaskExtra::default() };
    let no_times = Vec::<u64>::new();
    let none = Vec::<HostPort>::new();
    let fields = (1u64, 0u64, &no_times, "ready", "no", &none, &none);
    assert_eq!(digest::of(Domain::Extra, 7u32, &extra), digest::of(Domain::Extra, 7u32, fields));
    assert_eq!(postcard::to_vec(&extra).unwrap(), postcard::to_vec(&fields).unwrap());
    let explanation = Explanation::without_code("no");
    assert_eq!(digest::of(Domain::Blocked, 7u32, explanation), digest::of(Domain::Blocked, 7u32, "no"));
}
