//! What the jobs of recovery points wait for. Pure.

use std::sync::Arc;

use skep_control::duties::AT_ONCE;
use skep_core::exposure::data::Copies;
use skep_core::namespace_objects::NamespaceObjects;
use skep_core::view::View;
use skep_proto::model::transfer::TransferStage;
use skep_proto::model::{ClusterVolume, NodeId, NodeState, Timestamp};

use crate::protection::services;
use crate::release::{self, StoredRelease};

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Wait {
    Time(Timestamp),
    /// Nothing is being written to the stack, and its volumes are at rest. Until `verdict_by`, a release must also have
    /// its verdict.
    Rest {
        verdict_by: Timestamp,
    },
    /// The nodes have ended the backup run with this sequence, with or without success.
    SavedParts {
        sequence: u64,
    },
    /// The nodes have fetched the data of all these records, or one of the restores has ended.
    FetchedParts {
        records: Vec<String>,
    },
    /// The planner of the namespace has removed the services of its pods. Their tasks may still run.
    StoppedPods,
    /// The tasks of the stack's removed services have ended, except on lost nodes.
    EndedTasks,
    /// The nodes have ended the replacing of the data, or the lost node among them is no longer `lost_node`. A lost
    /// node may have the only good copy by now, so it is waited for until the user replaces the job.
    ReplacedParts {
        lost_node: Option<String>,
    },
    /// Nothing is being written to the stack. Until `pods_by`, the services of its pods must also exist.
    NextApply {
        pods_by: Timestamp,
    },
}

/// How far the nodes are with putting a stack's fetched data in place.
pub struct Replacement {
    pub has_ended: bool,
    /// The host name of a node that has not done its share, and is down.
    pub lost_node: Option<String>,
}

impl Wait {
    /// When the wait is over if the state stays as it is. `None` if only a change of the state ends it.
    pub fn ends_at(&self, state: &Arc<View>, stack: &str, objects: Option<&dyn NamespaceObjects>) -> Option<Timestamp> {
        let are_pods_planned = || objects.is_none_or(|objects| objects.is_planned(state, stack));
        let at_once_if = |is_over: bool| is_over.then_some(AT_ONCE);
        match self {
            Self::Time(at) => Some(*at),
            Self::Rest { .. } | Self::NextApply { .. } if release::is_changing(state, stack) => None,
            Self::Rest { .. } if has_busy_volume(state, stack) => None,
            Self::Rest { verdict_by } => {
                let has_rollout = objects.is_some_and(|objects| objects.is_changing(state, stack));
                let has_release = StoredRelease::all(state, stack).iter().any(|one| one.release.state.is_open());
                Some(if has_rollout || has_release { *verdict_by } else { AT_ONCE })
            }
            Self::SavedParts { sequence } => {
                let is_saving = |record: &Arc<ClusterVolume>| {
                    record.backup_run.as_ref().is_some_and(|run| run.sequence == *sequence)
                };
                at_once_if(!state.volumes().iter().any(is_saving))
            }
            Self::FetchedParts { records } => at_once_if(has_fetching_ended(state, records)),
            Self::StoppedPods => at_once_if(are_pods_planned()),
            Self::EndedTasks => at_once_if(!has_ending_task(state, stack)),
            Self::ReplacedParts { lost_node } => {
                let replacement = Replacement::of(state, stack);
                at_once_if(replacement.has_ended || replacement.lost_node != *lost_node)
            }
            Self::NextApply { pods_by } => Some(if are_pods_planned() { AT_ONCE } else { *pods_by }),
        }
    }
}

impl Replacement {
    pub fn of(state: &View, stack: &str) -> Self {
        let recoveries = state.volumes().into_iter().filter_map(|record| record.recovery.clone());
        let own: Vec<_> = recoveries.filter(|recovery| recovery.held_for.as_deref() == Some(stack)).collect();
        let mut nodes = own.iter().filter_map(|recovery| state.node(recovery.to?));
        let lost = nodes.find(|node| matches!(node.state, NodeState::Down | NodeState::Disconnected));
        Self { has_ended: own.is_empty(), lost_node: lost.map(|node| node.description.hostname.clone()) }
    }
}

/// The record with this name that is being restored, and the node that fetches its data.
pub fn fetching<'a>(records: &'a [Arc<ClusterVolume>], name: &str) -> Option<(&'a ClusterVolume, NodeId)> {
    let mut named = records.iter().filter(|record| record.name() == name);
    named.find_map(|record| Some((&**record, record.recovery.as_ref()?.to?)))
}

fn has_fetching_ended(state: &View, names: &[String]) -> bool {
    let records = state.volumes();
    let mut is_complete = true;
    for name in names {
        let Some((record, to)) = fetching(&records, name) else { return true };
        is_complete &= state.node(to).is_some_and(|node| {
            let report = node.description.transfer(name, record.epoch);
            report.is_some_and(|report| report.stage == TransferStage::CaughtUp)
        });
    }
    is_complete
}

fn has_busy_volume(state: &View, stack: &str) -> bool {
    let data = Copies::of(state).data(stack, services(state, stack).iter().map(|service| &service.spec));
    let is_own = |name: &str| data.iter().any(|one| one.place.source().is_some_and(|(own, _)| own == name));
    state.volumes().iter().any(|record| (record.is_busy() || record.backup_run.is_some()) && is_own(record.name()))
}

fn has_ending_task(state: &View, stack: &str) -> bool {
    let removed = state.services_being_removed().into_iter().filter(|service| service.spec.annotations.is_of(stack));
    let mut tasks = removed.flat_map(|service| state.tasks_of(service.id));
    let is_up = |node| state.node(node).is_some_and(|node| node.state == NodeState::Ready);
    tasks.any(|task| !task.status.state.is_terminal() && task.node.is_some_and(is_up))
}
