//! Migrates what earlier releases have stored in the state of a cluster. Nothing else knows those forms. Pure.

mod pods;
mod releases;

use std::sync::Arc;

use skep_core::stacks::Step;
use skep_core::view::View;
use skep_proto::model::Timestamp;

/// The next transactions of the migration, in their order. Empty once the state has only today's forms.
pub fn next(state: &Arc<View>, now: Timestamp) -> Vec<Step> {
    let mut steps = releases::next(state, now);
    steps.extend(pods::next(state));
    steps
}
