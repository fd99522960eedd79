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
//! | Which services must a task be beside, or apart from? | [`relations`] |
//! | Which pods does a pod prefer to avoid? | `distance` |
//! | Where is the data of a task? | [`location`], [`mounts`] |
//! | Does a removed service still write to that data? | `writers` |
//! | May an earlier task of the same member still be running? | `holder` |
//! | Which node would take tasks that are not pending yet? | [`targets`] |
//! | Which running tasks would be better on another node? | `moves` |
//! | Does the next task of a slot need the room of the present one? | `succession` |
//! | Would the tasks of a node find room without it? | [`spare_room`] |
//! | Which node has room for services that share storage? | [`groups`] |
//! | Must a task leave its node, and may it? | [`eviction`], `budget` |

pub(crate) mod affinity;
mod bits;
pub(crate) mod budget;
pub(crate) mod columns;
pub mod distance;
pub mod eviction;
pub mod filter;
pub mod groups;
pub mod holder;
pub mod location;
pub mod mounts;
pub(crate) mod moves;
pub mod rank;
pub mod relations;
pub(crate) mod service_tasks;
pub(crate) mod settings;
pub mod spare_room;
pub(crate) mod succession;
pub mod targets;
#[cfg(test)]
mod tests;
pub(crate) mod writers;

use self::affinity::{Candidate, Neighbours};
use self::columns::{Bits, Refused};
use crate::store::TaskRow;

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
