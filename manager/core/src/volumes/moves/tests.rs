use std::time::Duration;

use skep_proto::labels::{LEAVE_VOLUMES_LABEL, VOLUME_POLICY_LABEL};
use skep_proto::model::kube::placement::PodTerm;
use skep_proto::model::kube::selector::Selector;
use skep_proto::model::task::Reservations;
use skep_proto::model::transfer::{MovePhase, TransferReport, TransferStage, VolumeRole};
use skep_proto::model::volume::STAY;
use skep_proto::model::{Availability, ClusterVolume, NodeState, ServiceId, ServiceMode, TaskState};

use super::request::{self, MoveError};
use crate::placement::mounts;
use crate::volumes::orders;
use crate::volumes::tests::{claim, mount};
use crate::world::World;
use crate::world::pods::{app, at_most_one_missing, details};

const MINUTE: Duration = Duration::from_secs(60);
const NODES: [&str; 3] = ["n1", "n2", "n3"];

pub(crate) fn world() -> World {
    World::new().nodes(3).with_manager()
}

/// A service on n1 with the volume `data`.
fn database() -> (World, ServiceId) {
    let mut world = world();
    let id = world.deploy("db", 1, mount("data", None));
    assert_eq!(world.homes(id), ["n1"]);
    (world, id)
}

impl World {
    pub(in crate::volumes) fn ask(&mut self, volume: &str, to: &str) -> Result<(), MoveError> {
        let state = self.view();
        let accepted =
            request::begin(&state, volume, None, state.nodes().get(self.named(to)).unwrap(), &mut rand::rng());
        self.propose(accepted?.changes.into_iter().collect::<Vec<_>>());
        self.settle();
        Ok(())
    }

    fn cancel(&mut self) -> Result<(), MoveError> {
        self.propose(request::cancel(&self.view(), "data", None)?.changes.into_iter().collect::<Vec<_>>());
        self.settle();
        Ok(())
    }

    pub(in crate::volumes) fn set_availability(&mut self, node: &str, availability: Availability) {
        self.update_node(self.named(node), |node| node.spec.availability = availability);
        self.settle();
    }

    pub(in crate::volumes) fn set_state(&mut self, node: &str, state: NodeState) {
        self.update_node(self.named(node), |node| node.state = state);
        self.settle();
    }

    pub(in crate::volumes) fn record(&self) -> ClusterVolume {
        (*self.view().volumes_named("data")[0]).clone()
    }

    fn phase(&self) -> Option<MovePhase> {
        self.record().moving.map(|moving| moving.phase)
    }

    fn roles(&self) -> [Vec<VolumeRole>; 3] {
        NODES.map(|node| orders::of_node(&self.view(), self.named(node)).volumes.iter().map(|v| v.role).collect())
    }

    /// Each node does the next thing that it is assigned. With `error`, receivers fail.
    fn nodes_report(&mut self, error: Option<&str>) {
        for node in NODES.map(|node| self.named(node)) {
            let assigned = orders::of_node(&self.view(), node).volumes;
            self.update_node(node, |node| {
                let description = &mut node.description;
                description.transfers.clear();
                for volume in assigned {
                    let stage = match volume.role {
                        VolumeRole::Own | VolumeRole::Send | VolumeRole::Seal => continue,
                        VolumeRole::Receive if error.is_some() => TransferStage::Failed,
                        VolumeRole::Receive if volume.is_last => TransferStage::Received,
                        VolumeRole::Receive => TransferStage::CaughtUp,
                        VolumeRole::Retire | VolumeRole::Discard | VolumeRole::SetAside => TransferStage::Retired,
                    };
                    description.local_volumes.retain(|name| *name != volume.name);
                    if stage == TransferStage::Received {
                        description.local_volumes.push(volume.name.clone());
                    }
                    let error = error.unwrap_or_default().to_owned();
                    description
                        .transfers
                        .push(TransferReport { error, ..TransferReport::new(&volume.name, volume.epoch, stage) });
                }
            });
        }
        self.settle();
    }

    pub(in crate::volumes) fn finish_moves(&mut self) {
        (0..12).for_each(|_| self.nodes_report(None));
    }
}

#[test]
fn a_task_runs_while_its_volume_is_copied_and_follows_after_the_last_pass() {
    use VolumeRole::{Own, Receive, Retire, Send};
    let (mut world, id) = database();
    let before = world.running(id);
    world.ask("data", "n3").unwrap();
    assert_eq!((world.roles(), world.running(id)), ([vec![Send], vec![], vec![Receive]], before));
    let receiver = orders::of_node(&world.view(), world.named("n3")).volumes.remove(0);
    assert_eq!(receiver.images[0].reference, world.running(id)[0].spec.containers[0].image);

    world.nodes_report(None);
    assert_eq!(world.running(id), []);
    assert_eq!(world.waits(id), "the volume data is moving from node n1 to node n3");
    world.nodes_report(None);
    assert_eq!((world.roles(), world.homes(id)), ([vec![Retire], vec![], vec![Own]], vec!["n3".into()]));
    assert!(world.record().epoch > receiver.epoch);
    world.nodes_report(None);
    assert_eq!(world.roles(), [vec![], vec![], vec![Own]]);
    assert_eq!(*world.reopened().volumes_named("data")[0], world.record());
}

#[test]
fn a_drain_and_a_constraint_take_the_volume_along() {
    let (mut world, id) = database();
    world.set_availability("n1", Availability::Drain);
    assert_eq!(world.waits(id), "the volume data is moving from node n1 to node n2");
    world.finish_moves();
    assert_eq!(world.homes(id), ["n2"]);
    world.update_service(id, |service| service.spec.task.placement.constraints = vec!["node.hostname==n3".into()]);
    world.finish_moves();
    assert_eq!(world.homes(id), ["n3"]);
}

#[test]
fn a_disruption_budget_lets_one_volume_leave_a_drained_node_at_a_time() {
    let mut world = world();
    ["n2", "n3"].into_iter().for_each(|node| world.set_availability(node, Availability::Pause));
    let ids = ["a", "b"].map(|name| world.add_workload(&format!("shop/db-{name}"), 1, claim(name)));
    world.change_namespace("shop", |namespace| namespace.budgets.push(at_most_one_missing()));
    world.settle();
    ["a", "b"].into_iter().for_each(|name| world.create_volume(world.named("n1"), name));
    world.set_availability("n2", Availability::Active);
    world.set_availability("n1", Availability::Drain);
    for _ in 0..12 {
        assert!(world.view().volumes().values().filter(|record| record.moving.is_some()).count() <= 1);
        assert!(ids.iter().any(|id| !world.running(*id).is_empty()));
        world.nodes_report(None);
    }
    assert_eq!(ids.map(|id| world.nodes_of(id)), ["n2"; 2]);
}

#[test]
fn a_volume_moves_only_to_where_the_affinity_of_its_pod_allows() {
    let mut world = world();
    let id = world.add_workload("shop/db", 1, |spec| {
        claim("data")(spec);
        let pods = Some(Selector::of_labels(app("web")));
        let topology_key = "kubernetes.io/hostname".into();
        let term = PodTerm { pods, namespaces: vec!["shop".into()], topology_key, ..PodTerm::default() };
        details(spec).pod_anti_affinity.push(term);
    });
    world.settle();
    world.create_volume(world.named("n1"), "data");
    let only = |node: &str| vec![format!("node.hostname=={node}")];
    world.add_workload("shop/web", 1, |spec| spec.task.placement.constraints = only("n2"));
    world.add_workload("shop/other", 3, |spec| spec.task.placement.constraints = only("n3"));
    world.settle();
    world.set_availability("n1", Availability::Drain);
    world.finish_moves();
    assert_eq!(world.nodes_of(id), "n3");
}

#[test]
fn a_paused_node_keeps_the_volume_as_long_as_the_task_runs() {
    let (mut world, id) = database();
    world.set_availability("n1", Availability::Pause);
    assert_eq!(world.phase(), None);
    world.end(&world.running(id)[0], TaskState::Failed, "x");
    world.pass(MINUTE);
    world.finish_moves();
    assert_eq!(world.homes(id), ["n2"]);
}

#[test]
fn a_label_of_the_service_or_of_the_node_keeps_the_volume() {
    for on_service in [true, false] {
        let (mut world, id) = database();
        if on_service {
            world.update_service(id, |s| {
                s.spec.annotations.labels = [(VOLUME_POLICY_LABEL.into(), STAY.into())].into_iter().collect()
            });
        } else {
            let label = (LEAVE_VOLUMES_LABEL.into(), "true".into());
            world.update_node(world.named("n1"), |node| node.spec.annotations.labels = [label].into());
        }
        world.set_availability("n1", Availability::Drain);
        assert_eq!((world.phase(), world.homes(id)), (None, vec!["n1".into()]));
        world.ask("data", "n2").unwrap();
        world.finish_moves();
        assert_eq!(world.homes(id), ["n2"], "an operator can still move it");
    }
}

#[test]
fn the_volumes_of_a_task_and_the_tasks_of_a_volume_move_together() {
    let mut world = world();
    let db = world.deploy("db", 1, |spec| ["data", "log"].into_iter().for_each(|name| claim(name)(spec)));
    let shipper = world.deploy("shipper", 2, |spec| ["log", "spool"].into_iter().for_each(|name| claim(name)(spec)));
    world.ask("data", "n3").unwrap();
    assert_eq!(world.roles()[2].len(), 3);
    world.nodes_report(None);
    // One of them is late.
    let late = orders::of_node(&world.view(), world.named("n3")).volumes.remove(0);
    world.update_node(world.named("n3"), |node| {
        node.description.local_volumes = vec![late.name];
        node.description.transfers[0].stage = TransferStage::Received;
    });
    world.settle();
    assert_eq!(world.phase(), Some(MovePhase::Stopping));
    world.finish_moves();
    assert_eq!([world.homes(db), world.homes(shipper)], [["n3"], ["n3"]]);
}

#[test]
fn a_slot_keeps_its_number_and_so_its_volume() {
    let mut world = world();
    let id = world.deploy("db", 3, claim("data-{{.Task.Slot}}"));
    world.set_availability("n1", Availability::Drain);
    world.finish_moves();
    let mut slots: Vec<u32> = world.running(id).iter().map(|task| task.slot).collect();
    slots.sort_unstable();
    assert_eq!((slots, world.homes(id)), (vec![1, 2, 3], vec!["n2".into(), "n3".into()]));
}

#[test]
fn after_a_failed_last_pass_the_task_returns_to_its_drained_node_and_another_target_is_tried() {
    let (mut world, id) = database();
    world.set_availability("n1", Availability::Drain);
    world.nodes_report(None);
    world.nodes_report(Some("no space left"));
    assert_eq!(world.homes(id), ["n1"]);
    assert!(world.waits(id).contains("and it was not moved: node n2: no space left;"), "{}", world.waits(id));
    assert_eq!(world.roles(), [vec![VolumeRole::Own], vec![VolumeRole::Discard], vec![]]);
    world.pass(MINUTE);
    world.finish_moves();
    assert_eq!((world.homes(id), world.record().failure), (vec!["n3".into()], None));
}

#[test]
fn a_move_that_always_fails_is_given_up() {
    let (mut world, id) = database();
    world.set_availability("n1", Availability::Drain);
    let mut attempts = 0;
    for _ in 0..30 {
        attempts += u32::from(world.phase().is_some());
        world.nodes_report(Some("broken"));
        world.nodes_report(None);
        world.pass(MINUTE);
    }
    assert_eq!((attempts, world.homes(id)), (super::ATTEMPTS, vec!["n1".into()]));
    world.set_availability("n1", Availability::Active);
    assert_eq!(world.record().failure, None);
}

#[test]
fn a_copy_that_is_completed_after_its_move_was_cancelled_is_never_used() {
    let (mut world, id) = database();
    world.ask("data", "n2").unwrap();
    world.nodes_report(None);
    let epoch = world.record().epoch;
    world.cancel().unwrap();
    assert_eq!(world.homes(id), ["n1"]);
    world.update_node(world.named("n2"), |node| {
        let stage = TransferStage::Received;
        node.description.transfers = vec![TransferReport::new("data", epoch, stage)];
        node.description.local_volumes = vec!["data".into()];
    });
    world.settle();
    assert_eq!((world.homes(id), world.cancel()), (vec!["n1".into()], Err(MoveError::AtRest("data".into()))));
    world.ask("data", "n2").unwrap();
    assert_eq!((world.phase(), &world.roles()[1]), (Some(MovePhase::Waiting), &vec![VolumeRole::Discard]));
    world.nodes_report(None);
    assert_eq!(world.phase(), Some(MovePhase::Copying));
}

#[test]
fn a_requested_move_waits_for_a_target_that_is_down_while_the_task_runs() {
    let (mut world, id) = database();
    world.ask("data", "n2").unwrap();
    world.nodes_report(None);
    world.set_state("n2", NodeState::Down);
    assert_eq!((world.phase(), world.homes(id)), (Some(MovePhase::Waiting), vec!["n1".into()]));
    world.pass(10 * MINUTE);
    world.set_state("n2", NodeState::Ready);
    assert_eq!(world.roles()[1], [VolumeRole::Retire], "it keeps what it has received");
    world.finish_moves();
    assert_eq!(world.homes(id), ["n2"]);
}

#[test]
fn a_complete_copy_is_used_although_its_source_is_lost() {
    let (mut world, id) = database();
    world.ask("data", "n2").unwrap();
    world.nodes_report(None);
    world.set_state("n1", NodeState::Down);
    world.nodes_report(None);
    assert_eq!(world.homes(id), ["n2"]);
}

#[test]
fn the_end_of_a_drain_ends_its_moves_and_only_that_does() {
    let (mut world, id) = database();
    let before = world.running(id);
    world.set_availability("n1", Availability::Drain);
    assert!(matches!(world.cancel(), Err(MoveError::Follows { .. })));
    world.set_availability("n1", Availability::Active);
    assert_eq!((world.phase(), world.record().failure, world.running(id)), (None, None, before));
}

#[test]
fn a_node_sends_two_at_a_time_and_targets_have_room_for_all_that_come() {
    let mut world = world();
    ["n2", "n3"].into_iter().for_each(|node| world.set_availability(node, Availability::Pause));
    let memory = world.view().nodes().get(world.named("n1")).unwrap().description.memory;
    let id = world.deploy("db", 4, |spec| {
        claim("data-{{.Task.Slot}}")(spec);
        spec.task.resources.reservations = Some(Reservations { memory: memory / 4, ..Reservations::default() });
    });
    for node in ["n2", "n3"].map(|node| world.named(node)) {
        world.update_node(node, |node| {
            node.spec.availability = Availability::Active;
            node.description.memory = memory / 2;
        });
    }
    world.set_availability("n1", Availability::Drain);
    assert_eq!(world.roles()[0].iter().filter(|role| **role == VolumeRole::Send).count(), 2);
    world.finish_moves();
    assert_eq!(world.spread(id), [("n2".into(), 2), ("n3".into(), 2)].into());
}

#[test]
fn requests_that_cannot_work_are_refused_with_the_reason() {
    let (mut world, _) = database();
    assert_eq!(world.ask("dada", "n2"), Err(MoveError::Unknown("dada".into())));
    assert_eq!((world.ask("data", "n1"), world.phase()), (Ok(()), None));
    let unfit = MoveError::Unfit("no suitable node (1 node not available for new tasks)".into());
    assert_eq!(world.ask("data", "manager"), Err(unfit));
    world.create_volume(world.named("n3"), "data");
    assert_eq!(world.ask("data", "n3"), Err(MoveError::Taken { volume: "data".into(), node: "n3".into() }));
    world.add_service("agent", ServiceMode::Global, mount("data", None));
    world.settle();
    assert_eq!(world.ask("data", "n3"), Err(MoveError::Global("agent".into())));
}

#[test]
fn requests_that_were_decided_on_one_state_stay_apart() {
    let mut world = world();
    ["a", "b"].into_iter().for_each(|name| world.create_volume(world.named("n1"), name));
    let state = world.view();
    let begin = |(name, to)| {
        let to = state.nodes().get(world.named(to)).unwrap();
        request::begin(&state, name, None, to, &mut rand::rng()).unwrap().changes.unwrap()
    };
    let requests = [("a", "n2"), ("b", "n3")].map(begin);
    world.propose(requests.into());
    world.settle();
    world.finish_moves();
    assert_eq!(["a", "b"].map(|name| world.view().volumes_named(name)[0].owner_name.clone()), ["n2", "n3"]);
}

#[test]
fn of_two_copies_that_were_sent_to_one_node_at_once_one_stays() {
    let mut world = world();
    let id = world.deploy("db", 2, mount("data", None));
    let state = world.view();
    let node = |name| &**state.nodes().get(world.named(name)).unwrap();
    let begin = |from| request::begin(&state, "data", Some(node(from)), node("n3"), &mut rand::rng());
    let requests = ["n1", "n2"].map(|from| begin(from).unwrap().changes.unwrap());
    world.propose(requests.into());
    world.settle();
    world.finish_moves();
    assert_eq!(world.spread(id).into_values().collect::<Vec<_>>(), [1, 1]);
    assert!(world.homes(id).contains(&"n3".into()) && world.view().volumes().values().all(|v| v.moving.is_none()));
}

#[test]
fn the_constraints_of_a_service_count_before_its_volume_is_recorded() {
    let mut world = world();
    world.add_service("db", ServiceMode::Replicated { replicas: 1 }, |spec| {
        mount("data", None)(spec);
        spec.task.placement.constraints = vec!["node.hostname==n1".into()];
    });
    world.settle();
    world.create_volume(world.named("n1"), "data");
    assert!(matches!(world.ask("data", "n2"), Err(MoveError::Unfit(_))));
}

#[test]
fn a_volume_without_a_service_moves_on_request() {
    let mut world = world();
    world.create_volume(world.named("n1"), "data");
    world.ask("data", "n2").unwrap();
    world.finish_moves();
    assert_eq!(world.record().owner_name, "n2");
}

#[test]
fn a_task_that_was_placed_before_a_move_does_not_create_the_volume_again() {
    let (mut world, id) = database();
    let first = world.running(id)[0].id;
    world.ask("data", "n2").unwrap();
    world.finish_moves();
    let state = world.view();
    assert_eq!(mounts::recorded(&state, state.row(state.reference(first).unwrap()).unwrap()), ["data"]);
}
