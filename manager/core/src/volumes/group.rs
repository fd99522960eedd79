//! Volumes that are moved and copied together, and the nodes that can take them.

use std::collections::{BTreeMap, BTreeSet};

use skep_proto::labels::LEAVE_VOLUMES_LABEL;
use skep_proto::model::kube::placement::labels;
use skep_proto::model::standby::Standby;
use skep_proto::model::transfer::{MovePhase, TaskImage, VolumeMove};
use skep_proto::model::volume::STAY;
use skep_proto::model::{Availability, ClusterVolume, Node, NodeId, NodeState, Service, Timestamp};

use super::moves::request::MoveError;
use crate::placement::distance::{self, Avoided, Pod};
use crate::placement::filter::allows_staying;
use crate::placement::targets::Targets;
use crate::placement::{budget, location, mounts};
use crate::store::{Change, Group, ServiceRef, State, TaskRow};

/// The volumes on one node that belong together: the volumes of a task, the other volumes of the tasks that use them,
/// and so on. All volumes of a protected stack on that node are in one group.
pub(super) struct VolumeGroup<'a> {
    pub state: &'a State,
    /// At least one.
    pub records: Vec<&'a ClusterVolume>,
}

/// What the pods of a group avoid.
pub(super) struct Nearness(Vec<Avoided>);

impl Nearness {
    pub fn has_sibling(&self, node: NodeId) -> bool {
        self.0.iter().any(|avoided| avoided.siblings.contains_key(&node))
    }

    /// Ranks a node as the target of the group. The lowest rank is best.
    pub fn rank(&self, node: &Node) -> (bool, u32) {
        (self.has_sibling(node.id), self.0.iter().map(|avoided| avoided.weight(&labels(node))).sum())
    }
}

/// A slot whose task needs a volume.
#[derive(Clone, Copy)]
struct User<'a> {
    service: &'a Service,
    slot: u32,
}

/// Returns the recorded users of a volume that still need it according to the present specs of their services.
fn users<'a>(state: &'a State, record: &'a ClusterVolume) -> impl Iterator<Item = User<'a>> {
    let known = record.users.iter().filter_map(|user| {
        let service = state.services().named(&user.service).filter(|service| !service.pending_delete)?;
        Some(User { service, slot: user.slot })
    });
    known.filter(|user| user.volumes().any(|name| name == record.name()))
}

impl User<'_> {
    fn volumes(&self) -> impl Iterator<Item = String> {
        let volumes = mounts::of_slot(&self.service.spec.task, self.service, self.slot).into_iter();
        volumes.filter(|volume| volume.binds(self.service)).map(|volume| volume.name)
    }

    fn is_unwanted_on(&self, state: &State, node: &Node) -> bool {
        let is_refused = match node.spec.availability {
            // Data that has arrived on a full node, as after a failover, moves on. Data that has filled its own node
            // stays, because it would only fill the next node.
            Availability::Active => {
                node.is_full() && self.waits_for_node(state) && self.comes_from_elsewhere(state, node)
            }
            // `kubectl drain` pauses a node and stops its tasks one by one.
            Availability::Pause => self.waits_for_node(state),
            Availability::Drain => true,
        };
        (is_refused && !node.spec.annotations.labels.contains_key(LEAVE_VOLUMES_LABEL))
            || !allows_staying(node, &self.service.spec.task)
            || self.destination(state, node.id).is_some()
    }

    /// Returns the node to which the slot's volumes on `owner` must move before its task can run: the node with its
    /// host paths, or with its other volumes.
    fn destination(&self, state: &State, owner: NodeId) -> Option<NodeId> {
        let storage = mounts::storage(self.service)?;
        let home = storage.home.filter(|home| *home != owner)?;
        let is_elsewhere = |name: String| matches!(&state.volumes_named(&name)[..], [only] if only.owner != owner);
        (!storage.allows(owner) || self.volumes().any(is_elsewhere)).then_some(home)
    }

    /// Whether the slot's last assigned task was on a node other than `node`.
    fn comes_from_elsewhere(&self, state: &State, node: &Node) -> bool {
        let service = state.services().reference(self.service.id);
        let rows = service.into_iter().flat_map(|service| state.rows_in_slot(service, self.slot));
        let last = rows.filter(|(_, row)| row.node.is_some()).max_by_key(|(_, row)| row.created_index);
        last.is_some_and(|(_, row)| row.node != state.nodes().reference(node.id))
    }

    /// Whether the slot has a task, but none on a node.
    fn waits_for_node(&self, state: &State) -> bool {
        let service = state.services().reference(self.service.id);
        let rows = service.into_iter().flat_map(|service| state.rows_in_slot(service, self.slot));
        let mut live = rows.filter(|(_, row)| row.is_live()).peekable();
        live.peek().is_some() && live.all(|(_, row)| row.node.is_none())
    }
}

impl<'a> VolumeGroup<'a> {
    pub fn of(state: &'a State, first: &'a ClusterVolume) -> Self {
        let mut records = vec![first];
        let mut known = BTreeSet::from([first.name().to_owned()]);
        let mut next = 0;
        let mut stacks = BTreeSet::new();
        while let Some(record) = records.get(next).copied() {
            next += 1;
            if let Some(stack) = record.gathered_with()
                && stacks.insert(stack)
            {
                let others = state
                    .volumes()
                    .values()
                    .filter(|other| other.owner == first.owner && other.gathered_with() == Some(stack));
                records.extend(others.filter(|other| known.insert(other.name().to_owned())).map(|other| &**other));
            }
            let names = users(state, record).flat_map(|user| user.volumes().collect::<Vec<_>>());
            let new = names.filter(|name| known.insert(name.clone()));
            records.extend(new.filter_map(|name| state.volume_on(&name, first.owner)).map(|record| &**record));
        }
        Self { state, records }
    }

    /// The group of a record, if it has to leave a node that can send it.
    pub fn leaving(state: &'a State, record: &'a ClusterVolume) -> Option<Self> {
        let node = state.nodes().get(record.owner).filter(|node| node.state == NodeState::Ready)?;
        let is_candidate = users(state, record).any(|user| user.is_unwanted_on(state, node));
        let group = is_candidate.then(|| Self::of(state, record))?;
        (group.is_unwanted() && group.records.iter().all(|record| !record.is_busy())).then_some(group)
    }

    pub fn owner(&self) -> NodeId {
        self.records[0].owner
    }

    fn users(&self) -> impl Iterator<Item = User<'a>> {
        self.records.iter().flat_map(|record| users(self.state, record))
    }

    pub fn services(&self) -> impl Iterator<Item = &'a Service> {
        let by_id: BTreeMap<_, _> = self.users().map(|user| (user.service.id, user.service)).collect();
        by_id.into_values()
    }

    /// Whether a task cannot stay on the node, all services let their volumes follow, and budgets let the tasks stop.
    pub fn is_unwanted(&self) -> bool {
        self.state
            .nodes()
            .get(self.owner())
            .is_some_and(|node| self.users().any(|user| user.is_unwanted_on(self.state, node)))
            && self.users().all(|user| mounts::policy(user.service) != STAY)
            && !self
                .live_tasks()
                .any(|row| row.service.is_some_and(|of| budget::kept(self.state, of).contains_key(&row.id)))
    }

    /// Returns the service of each task that needs room on the target: every live task, and at least one task for each
    /// service.
    pub fn tasks(&self) -> Vec<ServiceRef> {
        let mut slots: BTreeMap<ServiceRef, BTreeSet<u32>> = BTreeMap::new();
        for User { service, slot } in self.users() {
            let Some(service) = self.state.services().reference(service.id) else { continue };
            let is_live = self.state.rows_in_slot(service, slot).any(|(_, row)| row.is_live());
            let live_slots = slots.entry(service).or_default();
            if is_live {
                live_slots.insert(slot);
            }
        }
        slots.into_iter().flat_map(|(service, slots)| std::iter::repeat_n(service, slots.len().max(1))).collect()
    }

    /// Returns the service of each task that should run, and that needs one of the volumes. Tasks of global services
    /// and plain containers are left out, because they do not follow their volumes.
    pub fn dependent_tasks(&self) -> Vec<ServiceRef> {
        let state = self.state;
        let is_member = |name: String| self.records.iter().any(|record| record.name() == name);
        let owner = state.nodes().reference(self.owner());
        let is_stranded =
            |row: &TaskRow| row.node.is_none_or(|node| Some(node) == owner || state.nodes().lookup(node).is_none());
        let mut tasks = Vec::new();
        // The records do not name a service that has yet to run with the volumes.
        for (reference, service) in state.services().iter().filter(|(_, one)| mounts::is_bound(&one.spec.task, one)) {
            let live = state.rows_of_service(reference).map(|(_, row)| row).filter(|row| row.is_live());
            let slots: BTreeSet<u32> =
                live.filter(|row| row.slot > 0 && is_stranded(row)).map(|row| row.slot).collect();
            let needs = |slot: &u32| User { service, slot: *slot }.volumes().any(is_member);
            tasks.extend(slots.into_iter().filter(needs).map(|_| reference));
        }
        tasks
    }

    /// The users that are pods.
    pub fn pods(&self) -> Vec<Pod> {
        let users = self.users().filter(|user| distance::concerns(user.service));
        let pod =
            |user: User<'_>| Some(Pod { service: self.state.services().reference(user.service.id)?, slot: user.slot });
        users.filter_map(pod).collect::<BTreeSet<_>>().into_iter().collect()
    }

    pub fn nearness(&self, targets: &mut Targets<'_>) -> Nearness {
        Nearness(self.pods().into_iter().map(|pod| targets.avoided_by(pod)).collect())
    }

    pub fn images(&self) -> Vec<TaskImage> {
        let containers = self.users().flat_map(|user| &user.service.spec.task.containers);
        let images: BTreeMap<&str, TaskImage> = containers.map(|spec| (&*spec.image, spec.into())).collect();
        images.into_values().collect()
    }

    /// The tasks on the owner that mount one of the volumes, and are not being stopped.
    pub fn live_tasks(&self) -> impl Iterator<Item = &'a TaskRow> {
        let state = self.state;
        let rows = state.nodes().reference(self.owner()).into_iter().flat_map(|node| state.rows_on_node(node));
        let is_member = |name: &str| self.records.iter().any(|record| record.name() == name);
        rows.map(|(_, row)| row)
            .filter(move |row| row.is_live() && mounts::of_task(state, row).iter().any(|v| is_member(&v.name)))
    }

    /// Whether the owner can give the volumes away.
    pub fn check_source(&self) -> Result<(), MoveError> {
        for record in &self.records {
            let volume = record.name().to_owned();
            if record.folder.is_some() {
                return Err(MoveError::Unknown(volume));
            }
            location::owner(self.state, record)
                .map_err(|why| MoveError::Lost { volume: volume.clone(), why: why.to_string() })?;
        }
        self.state.nodes().get(self.owner()).map_or(Ok(()), |node| check_node(node))?;
        match self.live_tasks().find(|row| row.slot == 0).and_then(|row| self.state.spec_of(row)) {
            Some(spec) => Err(MoveError::Global(spec.service.spec.annotations.name.clone())),
            None => Ok(()),
        }
    }

    /// Chooses the best of `nodes` for the volumes and their tasks.
    pub fn choose_target(
        &self,
        targets: &mut Targets<'_>,
        nodes: impl Iterator<Item = &'a Node>,
    ) -> Result<NodeId, MoveError> {
        let mut able = BTreeMap::<_, Vec<NodeId>>::new();
        let mut refusal = None;
        let nearness = self.nearness(targets);
        let destination = self.users().find_map(|user| user.destination(self.state, self.owner()));
        for node in nodes.filter(|node| destination.is_none_or(|destination| destination == node.id)) {
            match self.check_target(node) {
                Ok(()) => able.entry(nearness.rank(node)).or_default().push(node.id),
                Err(error) => refusal = refusal.or(Some(error)),
            }
        }
        if able.is_empty() {
            return Err(refusal.unwrap_or(MoveError::NoOtherNode));
        }
        let tasks = self.tasks();
        let best = able.values().find_map(|nodes| targets.best(nodes, &tasks).ok());
        // If no node fits, ask again with all nodes together, so that the explanation counts all of them.
        best.map_or_else(|| targets.best(&able.into_values().flatten().collect::<Vec<_>>(), &tasks), Ok)
            .map_err(MoveError::Unfit)
    }

    /// Refuses to move a member that is alone on its node to a node with a sibling, if it can wait for its own node. A
    /// drain is usually temporary, and nothing would move the member back.
    pub fn check_distance(&self, targets: &mut Targets<'_>, to: NodeId) -> Result<(), MoveError> {
        let owner = self.state.nodes().get(self.owner());
        let nearness = self.nearness(targets);
        let may_return = owner.is_some_and(|node| {
            node.spec.availability != Availability::Active
                && self.users().all(|user| allows_staying(node, &user.service.spec.task))
        });
        if may_return && nearness.has_sibling(to) && !nearness.has_sibling(self.owner()) {
            return Err(MoveError::BesideSibling(self.records[0].name().to_owned()));
        }
        Ok(())
    }

    pub fn check_target(&self, node: &Node) -> Result<(), MoveError> {
        check_node(node)?;
        self.check_not_owned(node)?;
        let has_leftover = |record: &ClusterVolume| record.leftovers.iter().any(|left| left.node == node.id);
        let is_concerned =
            |other: &ClusterVolume| has_leftover(other) || other.moving.as_ref().is_some_and(|m| m.to == node.id);
        let is_taken = |record: &&&ClusterVolume| {
            node.description.has_volume(record.name())
                || self.state.volumes_named(record.name()).iter().any(|other| is_concerned(other))
        };
        // A leftover of the same copy is no obstacle: the move waits until the node has cleaned it up.
        match self.records.iter().filter(|record| !has_leftover(record)).find(is_taken) {
            Some(taken) => {
                Err(MoveError::Taken { volume: taken.name().to_owned(), node: node.description.hostname.clone() })
            }
            None => Ok(()),
        }
    }

    /// Refuses a target that owns another copy of one of the volumes, because a node has only one volume of each name.
    pub fn check_not_owned(&self, target: &Node) -> Result<(), MoveError> {
        match self.records.iter().find_map(|record| self.state.volume_on(record.name(), target.id)) {
            Some(own) => Err(MoveError::Owned { volume: own.name().to_owned(), node: own.owner_name.clone() }),
            None => Ok(()),
        }
    }

    pub fn begin(&self, to: NodeId, requested: bool, epoch: u64, now: Timestamp) -> Group {
        self.change(|record| {
            record.epoch = epoch;
            let group = self.records[0].id;
            record.moving = Some(VolumeMove { group, to, phase: MovePhase::Waiting, since: now, requested });
            // Earlier failed attempts keep counting until a move succeeds, or until an operator requests one.
            record.failure.take_if(|failure| requested || failure.attempts == 0);
        })
    }

    /// Changes all records together.
    pub fn change(&self, change: impl Fn(&mut ClusterVolume)) -> Group {
        let changed = |record: &&ClusterVolume| {
            let mut record = (*record).clone();
            change(&mut record);
            if record.meta.version.0 == 0 { Change::create(&record) } else { Change::update(&record) }
        };
        self.records.iter().map(changed).collect::<Vec<_>>().into()
    }
}

/// Which data the new owner of a volume has.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Data {
    /// The former owner's data, or a recent copy of it. The standbys' copies remain earlier states of this data.
    Continued,
    Replaced,
}

/// Makes `to` the owner. The standbys get new epochs from their planner.
pub(super) fn hand_over(state: &State, record: &mut ClusterVolume, to: NodeId, epoch: u64, data: Data) {
    record.path = ClusterVolume::path(record.name(), to);
    record.owner_name = state.nodes().get(to).map(|node| node.description.hostname.clone()).unwrap_or_default();
    record.owner = to;
    record.epoch = epoch;
    record.may_be_empty = record.folder.is_some();
    record.standbys.retain(|standby| standby.node != to);
    for standby in &mut record.standbys {
        let earliest = if data == Data::Continued { standby.earliest } else { 0 };
        *standby = Standby { earliest, ..Standby::new(standby.node, 0) };
    }
}

pub(super) fn is_lost(node: &Node) -> bool {
    matches!(node.state, NodeState::Down | NodeState::Disconnected)
}

fn check_node(node: &Node) -> Result<(), MoveError> {
    let name = node.description.hostname.clone();
    match node.state {
        NodeState::Ready => Ok(()),
        NodeState::Unknown | NodeState::Down | NodeState::Disconnected => Err(MoveError::NotReady(name)),
    }
}
