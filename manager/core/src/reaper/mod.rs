//! Deletes what is no longer needed: removed tasks, the history of slots beyond its limit, and removed networks.
//!
//! A plan for a service deletes the oldest tasks of its history. A plan for the cluster deletes removed tasks and
//! networks, and marks the tasks of nodes that have been away for 24 hours as orphaned.
//!
//! Guarantees:
//! - Only a dead task is deleted, and only if it has not changed since the plan read it.
//! - A network is deleted only when none of its addresses is in use.
//! - The task of a member is never orphaned here, because no length of time proves that it has stopped.

use std::collections::BTreeMap;
use std::time::Duration;

use skep_proto::model::{Network, Node, NodeState, TaskState};

use crate::placement::holder;
use crate::reconcile::{Env, Plan, Planner};
use crate::store::{Change, Group, Kind, Matching, Reference, ServiceRef, State, TaskRow, Touched};

/// How long a node may be away before its tasks count as lost (swarmkit).
const ORPHAN_AFTER: Duration = Duration::from_secs(24 * 3600);
/// The maximum number of tasks that one round deletes.
const ROUND: usize = 2000;

#[derive(Debug, Default)]
pub struct Reaper {
    /// The networks that are being removed, as of the last plan for the cluster. Any change may release the last
    /// address of one of them.
    removed: Matching<Network>,
    away: Matching<Node>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Key {
    /// Removed tasks, networks and lost nodes.
    Cluster,
    /// The history of a service, by its handle.
    Service(u32),
}

impl Planner for Reaper {
    type Key = Key;
    const NAME: &'static str = "reaper";

    fn keys(&self, state: &State) -> Vec<Key> {
        let services = state.services().iter().map(|(reference, _)| Key::Service(reference.handle()));
        services.chain([Key::Cluster]).collect()
    }

    fn touched(&self, touched: &Touched, state: &State) -> Vec<Key> {
        let mut keys: Vec<Key> = touched.tasks.iter().filter_map(|t| t.service).map(Key::Service).collect();
        keys.sort_unstable();
        keys.dedup();
        let is_cluster = self.removed.values().next().is_some()
            || touched.objects.iter().any(|o| matches!(o.kind, Kind::Node | Kind::Network))
            || state.removable().next().is_some();
        if is_cluster {
            keys.push(Key::Cluster);
        }
        keys
    }

    fn plan(&mut self, state: &State, key: Key, env: &mut Env<'_>) -> Plan {
        self.deletions(state, key, env)
    }
}

impl Reaper {
    /// The deletions that are possible now.
    pub fn deletions(&mut self, state: &State, key: Key, env: &Env<'_>) -> Plan {
        let mut plan = Plan::default();
        match key {
            Key::Service(handle) => {
                let service = state.services().at(handle).and_then(|s| state.services().reference(s.id));
                let old = service.map(|s| history(state, s)).unwrap_or_default();
                plan.groups.extend(old.into_iter().map(|(handle, row)| delete(handle, row)).take(ROUND));
            }
            Key::Cluster => {
                self.removed.update(state.networks(), |network| network.pending_delete);
                self.away.update(state.nodes(), |node| is_away(node.state));
                plan.groups.extend(state.removable().map(|(handle, row)| delete(handle, row)).take(ROUND));
                for network in self.removed.values() {
                    if state.networks().reference(network.id).is_some_and(|r| state.addresses_used(r) == 0) {
                        plan.groups.push(Group::of(Change::delete(&**network)));
                    }
                }
                orphans(state, &self.away, env, &mut plan);
            }
        }
        plan
    }
}

/// A task's row with its handle.
type Row<'a> = (u32, &'a TaskRow);

fn delete(handle: u32, row: &TaskRow) -> Group {
    Group::of(Change::DeleteTask { task: row.reference(handle), if_version: row.version })
}

/// Dead tasks of each slot that exceed its history. As with Docker, the limit includes live tasks: with a limit of
/// five, `service ps` shows the running task and four earlier ones.
fn history(state: &State, service: ServiceRef) -> Vec<Row<'_>> {
    let limit = state.cluster().map_or(5, |c| usize::try_from(c.spec.task_history).unwrap_or(usize::MAX));
    let count = state.count(service);
    // If all tasks are live, there is no history.
    if count.tasks <= count.live {
        return Vec::new();
    }
    let mut slots: BTreeMap<u32, (usize, Vec<Row<'_>>)> = BTreeMap::new();
    for (handle, row) in state.rows_of_service(service) {
        let (all, past) = slots.entry(row.slot_key()).or_default();
        *all += 1;
        if row.is_dead() && row.desired > TaskState::Running && row.desired != TaskState::Remove {
            past.push((handle, row));
        }
    }
    let mut old = Vec::new();
    for (all, mut past) in slots.into_values() {
        past.sort_by_key(|(handle, row)| (row.created_index, *handle));
        old.extend(past.into_iter().take(all.saturating_sub(limit)));
    }
    old
}

fn is_away(state: NodeState) -> bool {
    matches!(state, NodeState::Down | NodeState::Disconnected)
}

/// Marks the tasks of nodes that have been away too long as orphaned. Members are exempt, because no length of time
/// proves that a member has stopped.
fn orphans(state: &State, away: &Matching<Node>, env: &Env<'_>, plan: &mut Plan) {
    for (reference, node) in away.values().filter_map(|node| Some((state.nodes().reference(node.id)?, node))) {
        let at = node.meta.updated_at.after(ORPHAN_AFTER);
        if at > env.now {
            plan.recheck(at);
            continue;
        }
        for (handle, row) in
            state.rows_on_node(reference).filter(|(_, row)| !row.is_dead() && !holder::is_member(state, row))
        {
            plan.groups.push(Group::of(Change::Status {
                task: row.reference(handle),
                state: TaskState::Orphaned,
                at_ms: env.now.0,
                exit: None,
            }));
        }
    }
}
