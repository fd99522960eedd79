//! Rollouts of Kubernetes' workloads. The number of available pods sets the pace, and only a missed deadline is
//! reported as a failure.
//!
//! | file | decides |
//! |---|---|
//! | [`surge`] | the steps of a Deployment whose new pods start beside the old ones |
//! | [`in_turn`] | the steps of all other workloads |
//! | [`progress`] | the status of the update |

pub mod in_turn;
mod progress;
pub mod surge;
#[cfg(test)]
mod tests;

use skep_proto::model::kube::order::Pace;
use skep_proto::model::{ServiceMode, Timestamp};

use super::{Input, MustMove, must_move};

/// Whether a rollout is under way in which a slot may have pods of several specs.
pub fn surges(input: &Input<'_>) -> bool {
    let service = input.service;
    let (Some(pace), ServiceMode::Replicated { replicas }) = (Pace::of(service), service.spec.mode) else {
        return false;
    };
    let rows = || input.rows().map(|(_, row)| row);
    pace.surge.rounded_up(replicas) > 0
        && !input.is_previous
        && rows().any(|row| row.is_wanted() && row.spec_version != service.spec_version)
        && !rows().any(|row| (row.is_wanted() || !row.is_dead()) && input.conflicts(row))
}

/// Whether a task is ready. A task of the spec in force must have been ready for `minReadySeconds`.
pub fn is_available(input: &Input<'_>, handle: u32) -> bool {
    let Input { state, service, .. } = *input;
    state.row_at(handle).is_some_and(|row| {
        row.is_running()
            && state.is_ready(handle)
            && must_move(state, row) != Some(MustMove::Lost)
            && (row.spec_version != service.spec_version
                || Pace::available_at(service, Timestamp(row.updated_ms)).is_none())
    })
}
