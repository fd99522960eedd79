//! The tasks and recent failures of one service on each node, which limit and rank the nodes for its next task.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use skep_proto::model::container::Mount;
use skep_proto::model::{Availability, Node, TaskState, Timestamp};

use super::columns::{Bits, Cache, Columns, Refused};
use super::eviction::must_move;
use super::filter::{Filter, suits};
use super::rank::{self, Key};
use super::settings;
use crate::store::{Reference, ServiceRef, SharedSpec, State, TaskRow};

/// The maximum number of placements of one spec in one round, so that a large service does not delay a small one.
pub(crate) const ROUND: usize = 500;
/// How long a failure counts against its node (swarmkit's value).
const FAILURE_MEMORY: Duration = Duration::from_secs(5 * 60);
/// The number of failures at which avoiding a node takes precedence over an even spread. swarmkit requires five. skep
/// counts failures in the history of tasks, so that a new leader knows them too, and by default the history contains
/// only four tasks of a slot.
const MIN_FAILURES: u32 = 3;

/// Tasks of the service that is being placed, by node. The columns are reset for each spec.
#[derive(Default)]
pub(crate) struct ServiceTasks {
    /// The tasks that stay: one for each slot, and none that is about to end.
    staying: Vec<u32>,
    /// The tasks that count against the service's limit for a node.
    present: Vec<u32>,
    failures: Vec<u32>,
    used: BTreeSet<u32>,
    /// The nodes of the services that are beside it.
    followers: Bits,
    packs: bool,
    max_skew: Option<u32>,
    needs_cluster_api: bool,
}

/// The number of a service's tasks that stay on a node.
#[derive(Debug, Clone, Copy)]
pub(crate) struct NodeTasks {
    pub node: u32,
    pub tasks: u32,
}

impl ServiceTasks {
    pub(crate) fn count(&mut self, state: &State, cache: &Cache, service: ServiceRef, version: u64, now: Timestamp) {
        self.reset(state.nodes().handles());
        let record = state.services().lookup(service);
        self.packs = record.is_some_and(|own| settings::packs(own));
        self.max_skew = record.and_then(|own| settings::max_skew(own));
        self.followers = record.map(|own| cache.relations.followers(state, own)).unwrap_or_default();
        let spec = state.spec(service, version);
        self.needs_cluster_api = spec.is_some_and(|spec| spec.service.spec.mounts().any(Mount::is_docker_socket));
        let mut newest = BTreeMap::<u32, &TaskRow>::new();
        for (_, row) in state.rows_of_service(service) {
            if row.is_live() && !row.is_step() {
                let known = newest.entry(row.slot_key()).or_insert(row);
                if row.created_index > known.created_index {
                    *known = row;
                }
            }
            let Some(node) = row.node.map(Reference::handle) else { continue };
            if row.is_live() && row.occupies_node() {
                self.present[node as usize] += 1;
                self.used.insert(node);
            } else if is_recent_failure(row, version, now) {
                self.failures[node as usize] += 1;
                self.used.insert(node);
            }
        }
        let has_domains = spec.is_some_and(|spec| !spec.task.placement.preferences.is_empty());
        for row in newest.into_values().filter(|row| row.occupies_node()) {
            // A node that its tasks must leave takes no new one, so these tasks only matter to its domains.
            if let Some(node) = row.node
                && !(has_domains && must_move(state, row).is_some())
            {
                self.staying[node.handle() as usize] += 1;
            }
        }
    }

    fn reset(&mut self, nodes: usize) {
        let used = std::mem::take(&mut self.used);
        for column in [&mut self.staying, &mut self.present, &mut self.failures] {
            used.iter().for_each(|node| column[*node as usize] = 0);
            column.resize(nodes, 0);
        }
    }

    pub(crate) fn take(&mut self, node: u32) {
        self.staying[node as usize] += 1;
        self.present[node as usize] += 1;
        self.used.insert(node);
    }

    /// Counts a task on the node as one that is about to end.
    pub(crate) fn leave(&mut self, node: u32) {
        self.staying[node as usize] = self.staying[node as usize].saturating_sub(1);
    }

    /// Undoes [`Self::leave`].
    pub(crate) fn stay(&mut self, node: u32) {
        self.staying[node as usize] += 1;
    }

    /// Whether the node may have another task of the service. `vacated` is the node of a task that stops before the new
    /// one starts.
    pub(crate) fn allows(&self, node: u32, spec: &SharedSpec, vacated: Option<u32>) -> bool {
        let most = spec.task.placement.max_replicas;
        let others = self.present[node as usize].saturating_sub(u32::from(vacated == Some(node)));
        most == 0 || u64::from(others) < most
    }

    /// Removes the nodes of the zones that another task would put too far ahead, and the nodes without a zone. A zone
    /// counts also while it is down or full, but not once all its nodes are drained.
    pub(crate) fn retain_even(&self, state: &State, spec: &SharedSpec, nodes: &mut Bits, refused: &mut Refused) {
        let (Some(max_skew), Some(preference)) = (self.max_skew, spec.task.placement.preferences.first()) else {
            return;
        };
        let mut zones = BTreeMap::<&str, u32>::new();
        for (reference, node) in state.nodes().iter() {
            let zone = rank::value(preference, node);
            if !zone.is_empty() && node.spec.availability != Availability::Drain && suits(node, &spec.task) {
                *zones.entry(zone).or_default() += self.staying[reference.handle() as usize];
            }
        }
        let Some(fewest) = zones.values().min() else { return };
        let tasks_near = |node| zones.get(rank::value(preference, state.nodes().at(node)?));
        refused.add(Filter::Skew, nodes.retain(|node| tasks_near(node).is_some_and(|tasks| tasks - fewest < max_skew)));
    }

    pub(crate) fn by_node(&self) -> Vec<NodeTasks> {
        self.used.iter().map(|node| NodeTasks { node: *node, tasks: self.staying[*node as usize] }).collect()
    }

    pub(crate) fn key(&self, state: &State, node: u32, spec: &SharedSpec, columns: &Columns) -> Key {
        // Under Swarm's life cycle, a host's own socket is as good as a manager's.
        let is_worker = |node: &Node| {
            node.manager.is_none() && (spec.task.restarts_in_place || node.description.lacks_docker_socket())
        };
        Key {
            failures: Some(self.failures[node as usize]).filter(|count| *count >= MIN_FAILURES).unwrap_or_default(),
            lacks_cluster_api: self.needs_cluster_api && state.nodes().at(node).is_some_and(|node| is_worker(node)),
            avoided: 0,
            own: self.staying[node as usize],
            lacks_followers: !self.followers.has(node),
            load: if self.packs { -columns.load_with(node, spec) } else { columns.measured_load_with(node, spec) },
            node,
        }
    }
}

fn is_recent_failure(row: &TaskRow, version: u64, now: Timestamp) -> bool {
    row.spec_version == version
        && matches!(row.state, TaskState::Failed | TaskState::Rejected)
        && now.since(Timestamp(row.updated_ms)) < FAILURE_MEMORY
}
