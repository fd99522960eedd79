use std::collections::BTreeSet;
use std::time::Duration;

use skep_proto::labels::{VOLUME_POLICY_LABEL, VOLUME_WRITERS_LABEL};
use skep_proto::model::container::{Driver, Mount, MountKind, VolumeOptions};
use skep_proto::model::service::{UpdateConfig, UpdateOrder};
use skep_proto::model::volume::{MANY, MOVE, STAY, VolumeChoice};
use skep_proto::model::{Availability, NodeId, NodeState, ServiceId, ServiceMode, ServiceSpec, TaskState};

use super::choice::{self, ChoiceError};
use crate::placement::mounts;
use crate::reconcile::Planner;
use crate::store::Change;
use crate::world::World;

const MINUTE: Duration = Duration::from_secs(60);

pub(super) fn world() -> World {
    World::new().nodes(3).with_manager()
}

pub(crate) fn mount(source: &str, volume: Option<VolumeOptions>) -> impl FnOnce(&mut ServiceSpec) + use<> {
    let target = format!("/{source}");
    let source = source.to_owned();
    let mount = Mount {
        kind: MountKind::Volume,
        source,
        target,
        read_only: false,
        consistency: String::new(),
        bind: None,
        volume,
        tmpfs: None,
    };
    move |spec| spec.task.containers[0].mounts.push(mount)
}

pub(super) fn claim(source: &str) -> impl FnOnce(&mut ServiceSpec) + use<> {
    mount(source, Some(VolumeOptions { pinned: true, ..VolumeOptions::default() }))
}

impl World {
    /// Creates a service, whose nodes then report its volumes.
    pub(super) fn deploy(&mut self, name: &str, replicas: u64, change: impl FnOnce(&mut ServiceSpec)) -> ServiceId {
        let id = self.add_service(name, ServiceMode::Replicated { replicas }, change);
        self.settle();
        self.report(id);
        id
    }

    pub(super) fn report(&mut self, id: ServiceId) {
        for task in self.running(id) {
            let state = self.view();
            for volume in mounts::of_task(&state, state.row(state.reference(task.id).unwrap()).unwrap()) {
                self.create_volume(task.node.unwrap(), &volume.name);
            }
        }
        self.settle();
    }

    pub(super) fn create_volume(&mut self, node: NodeId, name: &str) {
        self.update_node(node, |node| {
            node.description.local_volumes.retain(|known| known != name);
            node.description.local_volumes.push(name.into());
        });
    }

    pub(super) fn named(&self, name: &str) -> NodeId {
        self.view().nodes().values().find(|node| node.description.hostname == name).unwrap().id
    }

    pub(super) fn homes(&self, id: ServiceId) -> Vec<String> {
        self.spread(id).into_keys().collect()
    }

    pub(super) fn waits(&self, id: ServiceId) -> String {
        self.tasks(id).into_iter().find(|t| t.node.is_none() && t.desired <= TaskState::Running).unwrap().status.error()
    }

    pub(super) fn scale(&mut self, id: ServiceId, replicas: u64) {
        self.update_service(id, |service| service.spec.mode = ServiceMode::Replicated { replicas });
        self.settle();
    }

    pub(super) fn remove_node(&mut self, id: NodeId) {
        let state = self.view();
        let node = state.nodes().get(id).unwrap();
        let mut changes = choice::before_removal(&state, node, &mut rand::rng());
        changes.push(Change::delete(&**node));
        self.propose(vec![changes.into()]);
        self.pass(MINUTE);
    }

    pub(super) fn choose(&mut self, node: &str, empty: bool, instead_of: &str) -> Result<(), ChoiceError> {
        let state = self.view();
        let choice = VolumeChoice { node: node.into(), empty, instead_of: instead_of.into() };
        let node = state.nodes().get(self.named(node)).unwrap();
        let changes = choice::choose(&state, "data", node, &choice, &mut rand::rng())?;
        self.propose(vec![changes.into()]);
        self.settle();
        Ok(())
    }

    /// Runs planners and agents step by step, and returns the most tasks of a service that ran at the same time.
    fn most_running(&mut self) -> usize {
        let mut most = 0;
        for _ in 0..30 {
            let mut groups = self.plans().groups;
            // Stopping takes longer than everything else.
            let (stops, others): (Vec<_>, Vec<_>) = self
                .agent_reports()
                .into_iter()
                .partition(|group| matches!(group.changes[0], Change::Status { state: TaskState::Shutdown, .. }));
            groups.extend(others);
            self.propose(if groups.is_empty() { stops } else { groups });
            most = most.max(self.view().rows().filter(|(_, row)| row.state == TaskState::Running).count());
        }
        most
    }
}

#[test]
fn tasks_that_share_a_claim_run_together_and_others_do_not_have_to() {
    let mut world = world();
    let shared = world.deploy("shared", 3, claim("data"));
    assert_eq!(world.spread(shared).into_values().collect::<Vec<_>>(), [3]);
    let own = world.deploy("own", 3, claim("data-{{.Task.Slot}}"));
    assert_eq!(world.spread(own).len(), 3);
}

#[test]
fn replicas_return_to_their_own_copies() {
    let mut world = world();
    world.add_node("n4", |_| {});
    let id = world.deploy("db", 3, mount("data", None));
    let homes = |world: &World| world.running(id).iter().map(|t| (t.slot, t.node)).collect::<BTreeSet<_>>();
    let before = homes(&world);
    assert_eq!(world.spread(id).len(), 3, "as in Docker, each node has a volume of the name");
    for _ in 0..4 {
        world.running(id).iter().for_each(|task| world.end(task, TaskState::Failed, "x"));
        world.pass(MINUTE);
        assert_eq!(homes(&world), before);
    }
    world.scale(id, 0);
    world.scale(id, 3);
    assert_eq!(homes(&world), before);
    world.view().check().unwrap();
    assert_eq!(world.reopened().volumes().len(), 3);
}

#[test]
fn a_task_waits_for_the_volume_of_a_removed_node_until_an_operator_agrees() {
    for is_claim in [false, true] {
        let mut world = world();
        let id = world.deploy("db", 1, |spec| if is_claim { claim("data")(spec) } else { mount("data", None)(spec) });
        assert_eq!(world.homes(id), ["n1"]);
        world.remove_node(world.named("n1"));
        assert!(world.waits(id).starts_with("the volume data is on node n1, which was removed from the cluster; "));
        assert!(matches!(world.choose("n3", false, ""), Err(ChoiceError::NoCopy { .. })));
        world.choose("n3", true, "").unwrap();
        assert_eq!(world.homes(id), ["n3"]);
        world.report(id);
        assert!(!world.view().volume_on("data", world.named("n3")).unwrap().may_be_empty);
    }
}

#[test]
fn data_on_which_no_task_has_run_is_waited_for_too() {
    let mut world = world();
    world.create_volume(world.named("n2"), "data");
    let id = world.deploy("db", 0, mount("data", None));
    world.remove_node(world.named("n2"));
    world.scale(id, 1);
    assert!(world.waits(id).contains("n2, which was removed"), "{}", world.waits(id));
    assert_eq!(choice::forget(&world.view(), "dada").unwrap_err(), ChoiceError::Unknown("dada".into()));
    let awaited = ChoiceError::Awaited { volume: "data".into(), service: "db".into() };
    assert_eq!(choice::forget(&world.view(), "data").unwrap_err(), awaited);
    world.scale(id, 0);
    world.propose(vec![choice::forget(&world.view(), "data").unwrap().into()]);
    world.scale(id, 1);
    assert_eq!(world.running(id).len(), 1);
}

#[test]
fn a_volume_that_its_node_has_lost_is_not_created_again() {
    let mut world = world();
    let id = world.deploy("db", 1, mount("data", None));
    let task = world.running(id).remove(0);
    let state = world.view();
    assert_eq!(mounts::recorded(&state, state.row(state.reference(task.id).unwrap()).unwrap()), ["data"]);
    world.update_node(world.named("n1"), |node| node.description.local_volumes.clear());
    world.end(&task, TaskState::Failed, "x");
    world.pass(MINUTE);
    assert!(world.waits(id).starts_with("the volume data was on node n1, which no longer has it"));
}

#[test]
fn a_service_that_is_deployed_again_gets_the_copy_that_was_used_last() {
    for name in ["db", "renamed"] {
        let mut world = world();
        ["n1", "n3"].into_iter().for_each(|node| world.create_volume(world.named(node), "data"));
        let first = world.deploy("db", 1, |spec| {
            mount("data", None)(spec);
            spec.task.placement.constraints = vec!["node.hostname==n3".into()];
        });
        world.update_service(first, |service| service.pending_delete = true);
        world.settle();
        let second = world.deploy(name, 1, mount("data", None));
        assert_eq!(world.homes(second), ["n3"]);
    }
}

#[test]
fn of_several_unrecorded_copies_only_a_single_one_with_data_is_taken() {
    let mut world = world();
    ["n1", "n2", "n3"].into_iter().for_each(|node| world.create_volume(world.named(node), "data"));
    let empty = |world: &mut World, node| {
        world.update_node(world.named(node), |node| node.description.empty_volumes = vec!["data".into()]);
    };
    empty(&mut world, "n1");
    let id = world.deploy("db", 1, mount("data", None));
    assert!(
        world.waits(id).starts_with("the volume data has copies on nodes n2, n3, and which"),
        "{}",
        world.waits(id)
    );
    empty(&mut world, "n2");
    world.settle();
    assert_eq!(world.homes(id), ["n3"]);
}

#[test]
fn all_services_of_a_volume_follow_a_choice_once_they_have_stopped() {
    let mut world = world();
    let ids = ["db", "backup"].map(|name| world.deploy(name, 1, mount("data", None)));
    world.create_volume(world.named("n2"), "data");
    assert!(matches!(world.choose("n2", false, ""), Err(ChoiceError::InUse { .. })));
    ids.into_iter().for_each(|id| world.scale(id, 0));
    assert!(matches!(world.choose("n2", true, ""), Err(ChoiceError::NotEmpty { .. })));
    world.choose("n2", false, "").unwrap();
    for id in ids {
        world.scale(id, 1);
        assert_eq!(world.homes(id), ["n2"]);
    }
}

#[test]
fn a_choice_among_the_copies_of_replicas_names_the_one_to_give_up() {
    let mut world = world();
    let id = world.deploy("db", 2, mount("data", None));
    world.update_node(world.named("n2"), |node| node.state = NodeState::Down);
    world.settle();
    assert!(matches!(world.choose("n3", true, ""), Err(ChoiceError::SeveralCopies { .. })));
    world.choose("n3", true, "n2").unwrap();
    assert_eq!(world.homes(id), ["n1", "n3"]);
}

#[test]
fn a_task_with_volumes_on_two_nodes_waits() {
    let mut world = world();
    world.create_volume(world.named("n1"), "a");
    world.create_volume(world.named("n2"), "b");
    let id = world.deploy("db", 1, |spec| ["a", "b"].into_iter().for_each(|name| mount(name, None)(spec)));
    assert!(world.waits(id).starts_with("the volume a is on node n1, but the volume b is on node n2"));
}

#[test]
fn a_task_that_nothing_can_replace_outlasts_the_loss_and_the_drain_of_its_node() {
    let away = [(NodeState::Down, Availability::Active), (NodeState::Ready, Availability::Drain)];
    for (state, availability) in away {
        let mut world = world();
        let id = world.deploy("db", 1, |spec| {
            mount("data", None)(spec);
            spec.annotations.labels.insert(VOLUME_POLICY_LABEL.into(), STAY.into());
        });
        let before = world.running(id);
        let home = world.named("n1");
        world.update_node(home, |node| {
            node.state = state;
            node.spec.availability = availability;
        });
        world.pass(MINUTE);
        assert_eq!(
            world.waits(id),
            "the volume data is on node n1: no suitable node (1 node not available for new tasks); `skep volume use \
             data NODE` chooses another copy; the label skep.volume-policy=empty lets the service start elsewhere \
             without its data"
        );
        world.update_node(home, |node| {
            node.state = NodeState::Ready;
            node.spec.availability = Availability::Active;
        });
        world.pass(MINUTE);
        assert_eq!(world.tasks(id), before);
    }
}

#[test]
fn a_task_whose_only_possible_node_is_lost_is_stopped_once_there_is_another() {
    let mut world = World::new().nodes(1);
    let id = world.deploy("web", 1, |_| {});
    let before = world.running(id);
    world.update_node(world.named("n1"), |node| node.state = NodeState::Down);
    world.pass(MINUTE);
    assert_eq!(world.running(id), before);
    world.add_node("n2", |_| {});
    world.settle();
    assert_eq!(world.homes(id), ["n2"]);
}

#[test]
fn the_label_lets_a_waiting_task_move_and_its_new_copy_becomes_the_current_one() {
    let mut world = world();
    let id = world.deploy("db", 1, mount("data", None));
    let home = world.named("n1");
    world.update_node(home, |node| node.spec.availability = Availability::Drain);
    world.settle();
    world.update_service(id, |service| {
        service.spec.annotations.labels = [(VOLUME_POLICY_LABEL.into(), MOVE.into())].into_iter().collect()
    });
    world.settle();
    assert_eq!(world.homes(id), ["n2"]);
    world.report(id);
    assert_eq!(world.view().volumes().values().map(|v| v.owner_name.clone()).collect::<Vec<_>>(), ["n2"]);
}

#[test]
fn a_volume_has_one_writer_unless_the_service_allows_many() {
    for (labels, most) in [(vec![], 1), (vec![(VOLUME_WRITERS_LABEL.to_owned(), MANY.to_owned())], 2)] {
        let mut world = world();
        let id = world.deploy("db", 1, |spec| {
            mount("data", None)(spec);
            spec.annotations.labels = labels.into_iter().collect();
            spec.update = Some(UpdateConfig { order: UpdateOrder::StartFirst, ..UpdateConfig::default() });
        });
        world.pass(MINUTE);
        world.update_service(id, |service| service.spec.task.force_update += 1);
        assert_eq!(world.most_running(), most);
        assert_eq!(world.running(id)[0].spec.force_update, 1);
    }
}

#[test]
fn an_update_of_a_task_that_waits_for_its_node_leaves_one_writer() {
    let mut world = world();
    let id = world.deploy("db", 1, |spec| {
        mount("data", None)(spec);
        spec.update = Some(UpdateConfig { order: UpdateOrder::StartFirst, ..UpdateConfig::default() });
    });
    let home = world.running(id)[0].node.unwrap();
    world.scale(id, 0);
    world.update_node(home, |node| node.spec.availability = Availability::Drain);
    world.scale(id, 1);
    world.pass(MINUTE);
    world.update_service(id, |service| service.spec.task.force_update += 1);
    world.settle();
    world.update_node(home, |node| node.spec.availability = Availability::Active);
    assert_eq!(world.most_running(), 1);
}

#[test]
fn a_new_service_waits_for_the_task_of_a_removed_one() {
    let mut world = world();
    let first = world.deploy("db", 1, mount("data", None));
    world.update_service(first, |service| service.pending_delete = true);
    let second = world.add_service("db", ServiceMode::Replicated { replicas: 1 }, mount("data", None));
    assert_eq!(world.most_running(), 1);
    assert_eq!(world.homes(second), ["n1"]);
}

#[test]
fn a_volume_that_other_nodes_can_access_does_not_bind_its_tasks() {
    let mut world = world();
    let driver = Some(Driver { name: "local".into(), options: [("type".to_owned(), "nfs".to_owned())].into() });
    let id = world.deploy("web", 1, mount("share", Some(VolumeOptions { driver, ..VolumeOptions::default() })));
    world.update_node(world.named("n1"), |node| node.state = NodeState::Down);
    world.settle();
    assert_eq!(world.homes(id), ["n2"]);
}

#[test]
fn a_prune_keeps_the_volumes_of_services_without_tasks() {
    let mut world = world();
    let id = world.deploy("db", 3, mount("data-{{.Task.Slot}}", None));
    world.add_service("log", ServiceMode::Global, mount("log-{{.Node.Hostname}}", None));
    world.scale(id, 0);
    let state = world.view();
    let names = ["data-1", "data-3", "data-4", "log-n3", "log-n1", "other"].map(String::from).to_vec();
    let needed = choice::needed(&state, state.nodes().get(world.named("n3")).unwrap(), names);
    assert_eq!(needed, ["data-1", "data-3", "log-n3"]);
}

#[test]
fn a_volume_is_recorded_although_its_node_went_down_first() {
    let mut world = world();
    world.paused.push(super::recorder::Recorder::NAME);
    world.deploy("db", 1, mount("data", None));
    world.update_node(world.named("n1"), |node| node.state = NodeState::Down);
    world.settle();
    world.paused.clear();
    let mut world = world.under_new_leader();
    world.settle();
    assert!(world.view().volume_on("data", world.named("n1")).is_some());
}
