//! The cluster as operators see it: services with the tasks in their slots, and nodes with what is reserved on them.
//!
//! A pure function of one version of the state. Findings, pages, metrics and `skep top` are functions of it.

mod documents;
mod slots;
mod tasks;
pub mod testing;

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use skep_proto::labels::SCHEDULE_LABEL;
use skep_proto::model::backup::{BackupTarget, Place, StateBackups, restored_path};
use skep_proto::model::certificate::{CertificateRecord, OrderFailure};
use skep_proto::model::document::Kind;
use skep_proto::model::follow::Follow;
use skep_proto::model::gateway::RouteStatus;
use skep_proto::model::node::NodeState;
use skep_proto::model::registry_auth::Logins;
use skep_proto::model::role::Role;
use skep_proto::model::service::{Service, ServiceMode, UpdateState};
use skep_proto::model::stack::release::Release;
use skep_proto::model::standby::{CopyDifference, Lag, Standby};
use skep_proto::model::transfer::{TransferReport, TransferStage};
use skep_proto::model::{
    Availability, ClusterVolume, Meta, Network, Node, NodeId, NodeRole, Task, TaskState, Timestamp,
};
use skep_proto::reference::without_digest;

pub use skep_proto::labels::STACK_LABEL;

pub use documents::DocumentChecks;
use skep_backend::swarm::ManagerStatus;
use skep_core::exposure::Exposure;
use skep_core::placement::distance::CrowdedMember;
use skep_core::placement::holder::HeldMember;
use skep_core::view::{TaskCounts, View};
pub use slots::{Slot, is_live, place_of};
pub use tasks::Tasks;

const ANNOTATED: [&str; 3] = ["persistentvolumeclaims/", "statefulsets.apps/", "ingresses.networking.k8s.io/"];

/// Who reads an overview, and all that is made of it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Audience {
    Admins,
    /// Also operators and webhooks. They get the codes of failures, but not their free text.
    Viewers,
}

impl From<Role> for Audience {
    fn from(role: Role) -> Self {
        if role == Role::Admin { Self::Admins } else { Self::Viewers }
    }
}

/// The condition of a task or service, in the order of attention that it needs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub enum Condition {
    Failing,
    /// Has no node.
    Waiting,
    Starting,
    #[default]
    Running,
    Completed,
    /// Nothing is to run.
    Off,
}

impl Condition {
    pub const ALL: [Self; 6] =
        [Self::Failing, Self::Waiting, Self::Starting, Self::Running, Self::Completed, Self::Off];

    pub fn as_str(self) -> &'static str {
        match self {
            Self::Failing => "failing",
            Self::Waiting => "waiting",
            Self::Starting => "starting",
            Self::Running => "running",
            Self::Completed => "completed",
            Self::Off => "off",
        }
    }

    /// The condition of a task by itself.
    pub fn of(state: TaskState) -> Self {
        match state {
            TaskState::New | TaskState::Pending => Self::Waiting,
            TaskState::Assigned
            | TaskState::Accepted
            | TaskState::Preparing
            | TaskState::Ready
            | TaskState::Starting => Self::Starting,
            TaskState::Running => Self::Running,
            TaskState::Complete => Self::Completed,
            TaskState::Failed | TaskState::Rejected => Self::Failing,
            TaskState::Shutdown | TaskState::Remove | TaskState::Orphaned => Self::Off,
        }
    }
}

#[derive(Debug, Clone, Default)]
pub struct Overview {
    /// Raft index of the state that it shows.
    pub index: u64,
    pub now: Timestamp,
    /// See [`View::ahead`].
    pub ahead: std::time::Duration,
    /// Managers first, then by name.
    pub nodes: Vec<NodeOverview>,
    /// By stack and name; those without a stack come last.
    pub services: Vec<ServiceOverview>,
    /// By name.
    pub networks: Vec<Arc<Network>>,
    /// The records of the current copies, by name.
    pub volumes: Vec<Arc<ClusterVolume>>,
    pub crowded: Vec<CrowdedMember>,
    pub together: Vec<skep_core::orchestrator::rebalance::Together>,
    pub unknown_neighbours: Vec<skep_core::placement::relations::UnknownNeighbour>,
    pub shortage: Option<skep_core::placement::spare_room::Shortage>,
    /// By the name of the stack.
    pub exposures: Vec<Exposure>,
    /// The stacks whose last restore has failed.
    pub failed_restores: Vec<FailedRestore>,
    pub state_backups: Option<StateBackups>,
    /// By name, with the node of a folder.
    pub backup_targets: BTreeMap<String, Option<NodeId>>,
    /// When the managers were restored from a backup, while the cluster writes to no target.
    pub restored_at: Option<Timestamp>,
    /// By host: the end of its certificate, and why both kinds of challenge have not brought a new one.
    pub failing_certificates: BTreeMap<String, (Timestamp, OrderFailure)>,
    /// By host.
    pub failing_revocations: BTreeMap<String, OrderFailure>,
    /// `None` unless the cluster keeps DNS records or a floating address.
    pub way_in: Option<crate::findings::way_in::WayInOverview>,
    pub documents: DocumentChecks,
    pub stale_logins: Vec<crate::findings::logins::StaleLogin>,
    /// The last release of each stack.
    pub releases: BTreeMap<String, (Meta, Release)>,
    /// The webhooks that do not get their messages, by the path of their document.
    pub undelivered: Vec<(String, skep_proto::model::document::records::Undelivered)>,
    pub conflicts: Vec<skep_core::ownership::Conflict>,
    pub follows: Vec<FollowedStack>,
    /// The stacks that are previews.
    pub previews: std::collections::BTreeSet<String>,
    /// The objects of Kubernetes whose settings do not all become labels of a service.
    pub annotated: Vec<Arc<skep_proto::model::Document>>,
    /// The documents with the routes of Ingresses.
    pub ingress_routes: Vec<Arc<skep_proto::model::Document>>,
    /// The records of the objects of Kubernetes that cannot be put into effect.
    pub problems: Vec<Arc<skep_proto::model::Document>>,
    /// The documents with the Services and workloads of namespaces.
    pub namespaces: Vec<Arc<skep_proto::model::Document>>,
    /// With their requests, which are not in the state: empty until the caller has asked the leader.
    pub routes: Vec<RouteStatus>,
    /// Positions of the nodes.
    positions: HashMap<NodeId, usize>,
}

/// A stack that follows a repository.
#[derive(Debug, Clone)]
pub struct FollowedStack {
    pub stack: String,
    /// The last change of its document.
    pub changed_at: Timestamp,
    pub follow: Follow,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct CpuAndMemory {
    pub nano_cpus: i64,
    /// In bytes.
    pub memory: i64,
}

#[derive(Debug, Clone)]
pub struct NodeOverview {
    pub node: Arc<Node>,
    /// `None` for a worker.
    pub manager: Option<ManagerStatus>,
    /// What live tasks reserve.
    pub reserved: CpuAndMemory,
    /// The number of live tasks on it.
    pub tasks: usize,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FailedRestore {
    pub stack: String,
    pub at: Timestamp,
    pub error: String,
}

#[derive(Debug, Clone)]
pub struct ServiceOverview {
    pub service: Arc<Service>,
    pub counts: TaskCounts,
    pub tasks: Arc<Tasks>,
    pub slots: Arc<[Slot]>,
    pub condition: Condition,
    pub held: Vec<HeldMember>,
}

impl NodeOverview {
    pub fn name(&self) -> &str {
        &self.node.description.hostname
    }

    pub fn is_ready(&self) -> bool {
        self.node.state == NodeState::Ready
    }

    /// What tasks can still reserve.
    pub fn free(&self) -> CpuAndMemory {
        let description = &self.node.description;
        CpuAndMemory {
            nano_cpus: (description.nano_cpus - self.reserved.nano_cpus).max(0),
            memory: (description.memory - self.reserved.memory).max(0),
        }
    }

    pub fn is_lost(&self) -> bool {
        self.node.state == NodeState::Down
    }

    /// It sends no heartbeats, but keeps its tasks. A node that is joining has no name yet.
    pub fn is_silent(&self) -> bool {
        self.node.state == NodeState::Unknown && !self.name().is_empty()
    }

    /// The managers refuse the release that it last reported.
    pub fn is_outdated(&self) -> bool {
        skep_proto::model::version::is_outdated(&self.node.description.engine_version)
    }

    pub fn is_manager(&self) -> bool {
        self.node.spec.role == NodeRole::Manager
    }

    /// Gets new tasks.
    pub fn is_available(&self) -> bool {
        self.is_ready() && self.node.spec.availability == Availability::Active
    }

    /// Why its standby copy is not updated.
    pub fn standby_error(&self, standby: &Standby) -> Option<&str> {
        self.report(standby).map(|report| &*report.error).filter(|error| !error.is_empty())
    }

    pub fn lag(&self, standby: &Standby) -> Option<Lag> {
        self.report(standby)?.lag
    }

    /// The latest difference between its standby copy and the volumes.
    pub fn difference(&self, standby: &Standby) -> Option<&CopyDifference> {
        self.report(standby)?.check.as_ref()?.difference.as_ref()
    }

    /// Whether it is up, and its standby copy is complete, undamaged and being updated.
    pub fn has_copy(&self, standby: &Standby) -> bool {
        let is_well = |report: &TransferReport| {
            report.stage == TransferStage::CaughtUp && report.error.is_empty() && report.damage().is_none()
        };
        self.is_ready() && self.report(standby).is_some_and(is_well)
    }

    /// A node reports for a whole group of volumes, under the first name.
    fn report(&self, standby: &Standby) -> Option<&TransferReport> {
        self.node.description.transfers.iter().find(|report| report.epoch == standby.epoch)
    }
}

impl ServiceOverview {
    pub fn name(&self) -> &str {
        &self.service.spec.annotations.name
    }

    /// Empty for a service without a stack.
    pub fn stack(&self) -> &str {
        self.service.spec.annotations.labels.get(STACK_LABEL).map_or("", String::as_str)
    }

    /// The name without that of the stack.
    pub fn short_name(&self) -> &str {
        let rest = self.name().strip_prefix(self.stack()).and_then(|rest| rest.strip_prefix('_'));
        rest.filter(|rest| !rest.is_empty()).unwrap_or(self.name())
    }

    /// The image of its first container, without the digest.
    pub fn image(&self) -> &str {
        self.service.spec.task.containers.first().map_or("", |c| without_digest(&c.image))
    }

    pub fn is_updating(&self) -> bool {
        let state = self.service.update_status.as_ref().map(|update| update.state);
        matches!(state, Some(UpdateState::Updating | UpdateState::RollbackStarted))
    }

    pub fn is_paused(&self) -> bool {
        let state = self.service.update_status.as_ref().map(|update| update.state);
        matches!(state, Some(UpdateState::Paused | UpdateState::RollbackPaused))
    }

    /// Tasks that run with the current spec, during an update.
    pub fn updated(&self) -> usize {
        let is_new = |task: &Task| {
            task.spec_version == self.service.spec_version
                && task.status.state == TaskState::Running
                && task.desired <= TaskState::Running
        };
        self.tasks.iter().filter(|task| is_new(task)).count()
    }

    /// Each slot with its task.
    pub fn slot_tasks(&self) -> impl Iterator<Item = (Slot, &Task)> {
        self.slots.iter().map(|slot| (*slot, &self.tasks[slot.task]))
    }
}

fn node_of(target: &BackupTarget) -> (String, Option<NodeId>) {
    (target.name.clone(), if let Place::Folder(folder) = &target.place { Some(folder.node) } else { None })
}

/// A name's text and final number, so that `w2` comes before `w10`.
fn natural(name: &str) -> (String, u64) {
    let stem = name.trim_end_matches(|c: char| c.is_ascii_digit());
    (stem.to_owned(), name[stem.len()..].parse().unwrap_or(0))
}

impl Overview {
    pub fn new(state: &View, managers: &BTreeMap<NodeId, ManagerStatus>) -> Self {
        Self::after(None, state, managers, Audience::Admins)
    }

    /// The same, without reading the tasks and documents again that have not changed since `earlier`, which had the same
    /// audience.
    pub fn after(
        earlier: Option<&Self>,
        state: &View,
        managers: &BTreeMap<NodeId, ManagerStatus>,
        audience: Audience,
    ) -> Self {
        let now = state.now();
        let mut nodes: Vec<NodeOverview> = state
            .nodes()
            .into_iter()
            .map(|node| NodeOverview {
                manager: managers.get(&node.id).copied(),
                node,
                reserved: CpuAndMemory::default(),
                tasks: 0,
            })
            .collect();
        nodes.sort_by_cached_key(|n| (!n.is_manager(), natural(n.name()), n.node.id));
        let positions: HashMap<NodeId, usize> = nodes.iter().enumerate().map(|(i, n)| (n.node.id, i)).collect();
        let logins = Logins::of(state.document(&Logins::path()).as_deref());
        let mut services = read_services(earlier, state, &positions, audience);
        for service in &services {
            let live = service.slots.iter().filter(|slot| slot.is_live);
            live.filter_map(|slot| slot.node).for_each(|node| nodes[node].tasks += 1);
            for tasks::Reservation { node, nano_cpus, memory } in &service.tasks.reserved {
                let Some(node) = positions.get(node).map(|position| &mut nodes[*position]) else { continue };
                node.reserved.nano_cpus += nano_cpus;
                node.reserved.memory += memory;
            }
        }
        services.sort_by(|a, b| {
            (a.stack().is_empty(), a.stack(), a.name()).cmp(&(b.stack().is_empty(), b.stack(), b.name()))
        });
        let mut networks = state.networks();
        networks.sort_by(|a, b| a.spec.annotations.name.cmp(&b.spec.annotations.name));
        let mut volumes = state.volumes();
        volumes.sort_by(|a, b| a.name().cmp(b.name()));
        let state_backups = state.cluster().and_then(|cluster| cluster.state_backups.clone());
        let mut failing_certificates = BTreeMap::new();
        let mut failing_revocations = BTreeMap::new();
        for document in state.documents(&Kind::Certificate.prefix()) {
            let Ok(CertificateRecord { expires, renew_at, failure, leaked, .. }) = document.read() else { continue };
            let Some(failure) = failure.filter(|failure| failure.count > 1 || failure.is_limited) else { continue };
            if !leaked.is_empty() {
                failing_revocations.insert(document.name().to_owned(), failure.clone());
            }
            if leaked.is_empty() || renew_at <= now {
                failing_certificates.insert(document.name().to_owned(), (expires, failure));
            }
        }
        Self {
            index: state.index(),
            now,
            ahead: state.ahead(),
            nodes,
            services,
            networks,
            volumes,
            crowded: state.crowded_members(),
            together: state.replicas_together(),
            unknown_neighbours: state.unknown_neighbours(),
            shortage: state.shortage(),
            exposures: Exposure::of_all(state),
            failed_restores: crate::findings::exposure::failed_restores(state),
            state_backups,
            failing_certificates,
            failing_revocations,
            way_in: crate::findings::way_in::stored(state),
            documents: DocumentChecks::new(state, earlier.map(|earlier| &earlier.documents)),
            stale_logins: crate::findings::logins::stale(logins, audience),
            annotated: ANNOTATED.iter().flat_map(|prefix| state.documents(prefix)).collect(),
            ingress_routes: state.documents(&Kind::Routes.prefix()),
            problems: state.documents(&Kind::Problem.prefix()),
            namespaces: state.documents(&Kind::Namespace.prefix()),
            releases: crate::findings::releases::last(state, audience),
            undelivered: crate::findings::alerts::undelivered(state),
            conflicts: skep_core::ownership::conflicts(state),
            follows: crate::findings::repositories::stored(state),
            previews: crate::findings::previews::stacks(state),
            backup_targets: state.cluster().iter().flat_map(|cluster| &cluster.backup_targets).map(node_of).collect(),
            restored_at: state.document(&restored_path()).map(|mark| mark.meta.created_at),
            routes: Vec::new(),
            positions,
        }
    }

    pub fn service(&self, name: &str) -> Option<&ServiceOverview> {
        self.services.iter().find(|service| service.name() == name)
    }

    /// Without one, the overview shows the last state that this manager has received.
    pub fn has_leader(&self) -> bool {
        self.nodes.iter().any(|node| node.manager.is_some_and(|manager| manager.leader))
    }

    pub fn services_of(&self, stack: &str) -> impl Iterator<Item = &ServiceOverview> {
        let is_before = |one: &ServiceOverview| (one.stack().is_empty(), one.stack()) < (stack.is_empty(), stack);
        self.services[self.services.partition_point(is_before)..].iter().take_while(move |one| one.stack() == stack)
    }

    pub fn node(&self, name: &str) -> Option<&NodeOverview> {
        self.nodes.iter().find(|node| node.name() == name)
    }

    /// The record of a volume that exists once.
    pub fn volume(&self, name: &str) -> Option<&ClusterVolume> {
        let mut named = self.volumes.iter().filter(|record| record.name() == name);
        let first = named.next()?;
        named.next().is_none().then_some(&**first)
    }

    pub fn node_of(&self, id: NodeId) -> Option<&NodeOverview> {
        self.positions.get(&id).map(|position| &self.nodes[*position])
    }

    /// The tasks of all services.
    pub fn tasks(&self) -> impl Iterator<Item = &Task> {
        self.services.iter().flat_map(|service| service.tasks.iter())
    }

    /// The name of a network by its id; other texts are names already.
    pub fn network_name<'a>(&'a self, target: &'a str) -> &'a str {
        let found = self.networks.iter().find(|network| network.id.to_string() == target);
        found.map_or(target, |network| &network.spec.annotations.name)
    }
}

fn read_services(
    earlier: Option<&Overview>,
    state: &View,
    positions: &HashMap<NodeId, usize>,
    audience: Audience,
) -> Vec<ServiceOverview> {
    let known = earlier.iter().flat_map(|earlier| &earlier.services);
    let known: HashMap<_, _> = known.map(|known| (known.service.id, known)).collect();
    let made_at = earlier.filter(|earlier| earlier.positions == *positions).map(|earlier| (earlier.now, earlier.ahead));
    let read = |service: Arc<Service>| {
        let counts = state.task_counts(service.id);
        let known = known.get(&service.id).filter(|known| known.tasks.is_current(state, service.id));
        let tasks =
            known.map_or_else(|| Arc::new(Tasks::read(state, service.id, audience)), |known| known.tasks.clone());
        // A global service counts only its live tasks, and has none between two attempts.
        let is_wanted = counts.desired > 0 || service.spec.mode == ServiceMode::Global;
        let is_settled = made_at.is_some_and(|(now, ahead)| slots::is_settled(&tasks, now, ahead));
        let slots = match known.filter(|known| is_settled && known.counts == counts) {
            Some(known) => known.slots.clone(),
            None => slots::of_service(&tasks, positions, is_wanted, state.now(), state.ahead()).into(),
        };
        let held = state.held_members(service.id);
        ServiceOverview { counts, tasks, held, condition: condition(&service, counts, &slots), slots, service }
    };
    state.services().into_iter().map(read).collect()
}

fn condition(service: &Service, counts: TaskCounts, slots: &[Slot]) -> Condition {
    let worst = slots.iter().map(|slot| slot.condition).min();
    let update = service.update_status.as_ref().map(|update| update.state);
    let is_stuck = matches!(update, Some(UpdateState::Paused | UpdateState::RollbackPaused));
    let is_updating = matches!(update, Some(UpdateState::Updating | UpdateState::RollbackStarted));
    let is_job = matches!(service.spec.mode, ServiceMode::ReplicatedJob { .. } | ServiceMode::GlobalJob);
    let has_all = counts.running >= counts.desired && !is_updating;
    match worst {
        _ if is_stuck => Condition::Failing,
        _ if service.clearance.is_some_and(|own| own.has_completed) => Condition::Completed,
        _ if !is_job && counts.desired == 0 && worst.is_none_or(|worst| worst > Condition::Waiting) => Condition::Off,
        Some(Condition::Running) if !is_job && !has_all => Condition::Starting,
        // The task that does not start is on a node that is down.
        Some(Condition::Starting) if has_all && service.spec.mode == ServiceMode::Global => Condition::Running,
        Some(worst) => worst,
        // It has not run yet.
        None if is_job && service.spec.annotations.labels.contains_key(SCHEDULE_LABEL) => Condition::Off,
        None if is_job => Condition::Completed,
        None => Condition::Waiting,
    }
}

#[cfg(test)]
mod tests {
    use super::testing::{Observed, Sample};
    use super::*;

    #[test]
    fn nodes_are_managers_first_and_sorted_as_people_count() {
        let overview = Sample::new(&["w10", "w2", "m1"]).overview();
        assert_eq!(overview.nodes.iter().map(NodeOverview::name).collect::<Vec<_>>(), ["m1", "w2", "w10"]);
    }

    #[test]
    fn the_services_of_a_stack_are_found_among_those_of_others() {
        let mut world = Sample::new(&["m1"]);
        world.add_service("alone", 1);
        for (name, stack) in [("z", "b"), ("y", "a"), ("x", "b"), ("w", "bb")] {
            world.add_service(name, 1).stack(stack);
        }
        let overview = world.overview();
        let names = |stack| overview.services_of(stack).map(ServiceOverview::name).collect::<String>();
        assert_eq!(["a", "ab", "b", "bb", "c", ""].map(names), ["y", "", "xz", "w", "", "alone"]);
    }

    #[test]
    fn a_service_is_as_well_as_its_worst_slot() {
        let mut world = Sample::new(&["m1"]);
        world.add_service("shop_web", 2).task(1, "m1", TaskState::Running).task(2, "m1", TaskState::Running);
        assert_eq!(world.overview().services[0].condition, Condition::Running);
        world.add_service("shop_db", 2).task(1, "m1", TaskState::Running).task(2, "", TaskState::Pending);
        assert_eq!(world.overview().service("shop_db").unwrap().condition, Condition::Waiting);
        world.add_service("idle", 0);
        assert_eq!(world.overview().service("idle").unwrap().condition, Condition::Off);
    }

    #[test]
    fn a_global_service_runs_without_its_task_on_a_lost_node() {
        let mut world = Sample::new(&["m1", "w1"]);
        let service = world.add_service("agent", 0).with(|service| service.spec.mode = ServiceMode::Global);
        service.task(0, "m1", TaskState::Running).task(0, "w1", TaskState::Assigned);
        let ServiceOverview { service, counts, slots, condition: with_both, .. } = &world.overview().services[0];
        assert_eq!(*with_both, Condition::Starting);
        assert_eq!(condition(service, TaskCounts { desired: 1, ..*counts }, slots), Condition::Running);
    }

    #[test]
    fn the_next_overview_reads_only_the_tasks_of_changed_services() {
        let mut world = Sample::new(&["m1", "w2"]);
        world.add_service("db", 1).task(1, "w2", TaskState::Running);
        world.add_service("mailer", 1).failed(1, "m1", 1, 40).failed(1, "m1", 1, 20).task(1, "m1", TaskState::Running);
        world.add_service("web", 1).task(1, "m1", TaskState::Starting);
        let mut earlier = world.overview();
        // The services whose tasks were read again, and those whose slots were made again.
        let mut next = |world: &Sample| {
            let next = Overview::after(Some(&earlier), &world.state(), &BTreeMap::new(), Audience::Admins);
            let fresh = world.overview();
            let shown = |overview: &Overview| {
                let of = |one: &ServiceOverview| (one.tasks.to_vec(), one.slots.clone(), one.condition);
                overview.services.iter().map(of).collect::<Vec<_>>()
            };
            assert_eq!(shown(&next), shown(&fresh));
            let new = |is_kept: fn(&ServiceOverview, &ServiceOverview) -> bool| {
                let pairs = next.services.iter().zip(&earlier.services).filter(|(a, b)| !is_kept(a, b));
                pairs.map(|(service, _)| service.name()).collect::<Vec<_>>().join(" ")
            };
            let new = [new(|a, b| Arc::ptr_eq(&a.tasks, &b.tasks)), new(|a, b| Arc::ptr_eq(&a.slots, &b.slots))];
            earlier = next;
            new
        };
        let started = world.tasks.last_mut().unwrap();
        started.status.state = TaskState::Running;
        started.meta.version.0 = 9;
        assert_eq!(next(&world), ["web", "mailer web"]);
        world.now.0 += 3_600_000;
        assert_eq!(next(&world), ["", "mailer"]);
        assert_eq!(next(&world), ["", ""]);
        world.nodes[1].description.hostname = "a".into();
        world.nodes[1].spec.role = NodeRole::Manager;
        assert_eq!(next(&world), ["", "db mailer web"]);
    }

    #[test]
    fn a_name_is_shown_without_its_stack() {
        let mut world = Sample::new(&["m1"]);
        world.add_service("shop_web", 1).stack("shop");
        world.add_service("alone", 1);
        let overview = world.overview();
        let names: Vec<_> = overview.services.iter().map(|s| (s.stack(), s.short_name())).collect();
        assert_eq!(names, [("shop", "web"), ("", "alone")]);
    }
}
