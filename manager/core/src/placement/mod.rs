//! Pure functions that decide where a task can run. The scheduler, the orchestrator and the planners of volumes all use
//! this module, and it imports none of them.
//!
//! A caller first filters the nodes by the spec, by free resources, by affinity and by the location of the data. It
//! then ranks the nodes that are left. Nothing is reserved in the store: an answer holds for the version of the state
//! that was read, and the store checks the node again when a task is assigned to it.
//!
//! | question | answer |
//! |---|---|
//! | Does a node suit a spec, whatever runs there? | [`filter`], [`skep_proto::model::constraint`] |
//! | Which nodes have room for a task now, and which is best? | `columns`, `affinity`, `service_tasks`, [`rank`] |
//! | Which pods does a pod prefer to avoid? | `distance` |
//! | Where is the data of a task? | [`location`], [`mounts`] |
//! | Does a removed service still write to that data? | `writers` |
//! | May an earlier task of the same member still be running? | `holder` |
//! | Which node would take tasks that are not pending yet? | [`targets`], [`preferred_node`] |
//! | Which node has room for services that share storage? | [`groups`] |
//! | Must a task leave its node, and may it? | [`eviction`], `budget` |

pub(crate) mod affinity;
pub(crate) mod budget;
pub(crate) mod columns;
pub mod distance;
pub mod eviction;
pub mod filter;
pub mod groups;
pub mod holder;
pub mod location;
pub mod mounts;
pub mod rank;
pub(crate) mod service_tasks;
pub mod targets;
#[cfg(test)]
mod tests;
pub(crate) mod writers;

use skep_proto::model::{TaskState, Timestamp};

use self::affinity::{Candidate, Neighbours};
use self::columns::{Bits, Cache, Columns, Refused};
use self::rank::Domain;
use self::service_tasks::ServiceTasks;
use crate::store::{Reference, ServiceRef, State, TaskRow};

/// The handle of the node that would get another task of the service now.
pub fn preferred_node(state: &State, service: ServiceRef, version: u64, now: Timestamp) -> Option<u32> {
    // A task with a volume does not move.
    let record = state.services().lookup(service)?;
    let spec = state.spec(service, version).filter(|spec| !mounts::is_bound(&spec.task, record))?;
    let mut cache = Cache::default();
    cache.refresh(state);
    let columns = Columns::of(state, &cache);
    let mut fitting = columns.fitting(state, &mut cache, spec, &mut Refused::default(), None);
    if let Some(neighbours) = Neighbours::of(state) {
        neighbours.retain(Candidate::of_spec(service, version), &[], &mut fitting, &mut Refused::default());
    }
    let mut own = ServiceTasks::default();
    own.count(state, service, version, now);
    let allowed = fitting.iter().filter(|handle| own.allows(*handle, spec));
    let keys = allowed.map(|node| own.key(node, &columns)).collect();
    Domain::of(keys, &cache.preferences(state, &spec.task.placement.preferences)).place(&mut |_| None)
}

/// Whether a task that finds no node would fit on the node of an earlier task of its slot if the earlier task stopped.
/// A task that runs beside the earlier task must find resources of its own, and can only take over the host-mode ports.
pub fn needs_room_of(
    state: &State,
    task: &TaskRow,
    earlier_handle: u32,
    earlier: &TaskRow,
    starts_after: bool,
) -> bool {
    let is_refused = task.state == TaskState::Pending
        && task.service.is_some_and(|service| {
            let of_task = state.reference(task.id).and_then(|task| state.reason(task.handle()));
            state.explanation(service, task.spec_version).is_some() || of_task.is_some()
        });
    let (Some(spec), Some(node), true) = (state.spec_of(task), earlier.node, is_refused) else { return false };
    let mut cache = Cache::default();
    cache.refresh(state);
    let mut columns = Columns::of(state, &cache);
    let only = Bits::one(node.handle());
    let mut neighbours = Neighbours::of(state);
    let mut fits = |columns: &Columns, neighbours: Option<&Neighbours<'_>>| {
        let mut fitting = columns.fitting(state, &mut cache, spec, &mut Refused::default(), Some(&only));
        filter_by_affinity(neighbours, task, &mut fitting, &mut Refused::default());
        !fitting.is_empty()
    };
    // The refusal may be out of date, as when the node has just become active again.
    if spec.task.placement.max_replicas == 0 && fits(&columns, neighbours.as_ref()) {
        return false;
    }
    let released = if starts_after { state.spec_of(earlier) } else { None };
    columns.without(node.handle(), earlier_handle, released);
    if let Some(all) = &mut neighbours {
        all.remove(earlier_handle);
    }
    fits(&columns, neighbours.as_ref())
}

pub(crate) fn filter_by_affinity(
    neighbours: Option<&Neighbours<'_>>,
    row: &TaskRow,
    nodes: &mut Bits,
    refused: &mut Refused,
) {
    if let Some((neighbours, service)) = neighbours.zip(row.service) {
        neighbours.retain(Candidate::of(service, row), &[], nodes, refused);
    }
}
