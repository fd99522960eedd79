//! What the leader runs for applied stacks: the core's planner of releases, behind the readers of stored formats.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use skep_core::release::{NeedsReplaced, ReleaseSteps, ReplacedByRelease};
use skep_core::stacks::{Action, Failure, Resolve, StackPlan, StackPlanner};
use skep_core::view::View;
use skep_proto::model::Timestamp;
use skep_proto::model::document::Kind;
use skep_proto::model::stack::Stack;

use crate::kept_images;
use crate::release::{StoredRelease, replaced, upkeep};
use crate::values::unreleased::{self, Upkeep};

/// Plans the stacks that have releases.
pub struct Releases;

impl StackPlanner for Releases {
    fn fingerprints(&self, state: &Arc<View>) -> BTreeMap<String, u64> {
        let kinds = [Kind::Release, Kind::ReleasePart];
        let mut sums = BTreeMap::<String, u64>::new();
        for document in kinds.iter().flat_map(|kind| state.documents(&kind.prefix())) {
            // With the id, since a sum of versions alone can repeat.
            let sum = sums.entry(document.namespace().to_owned()).or_default();
            *sum = sum.wrapping_add(document.meta.version.0).wrapping_add(document.id.0 as u64);
        }
        // The stack's own document has its variables.
        for (stack, sum) in &mut sums {
            let version = state.document(&Stack::path(stack)).map_or(0, |document| document.meta.version.0);
            *sum = sum.wrapping_add(version);
        }
        sums
    }

    /// A task that has crashed during the election would count as stable.
    fn warm_up(&self) -> Duration {
        Duration::from_secs(3)
    }

    fn plan(&self, state: &Arc<View>, stack: &str, now: Timestamp) -> StackPlan {
        if let Some(step) = crate::values::undo::plan(state, stack) {
            return StackPlan { actions: vec![step.into()], recheck_at: Some(now), resolve: Resolve::Never };
        }
        let ReleaseSteps { mut actions, mut recheck_at } = plan_open_releases(state, stack, now);
        if recheck_at.is_none() {
            let (steps, next) = upkeep::plan(state, stack, now);
            actions = steps.into_iter().map(Action::from).collect();
            recheck_at = next;
            match unreleased::plan(state, stack, now) {
                Upkeep::Write(step) if actions.is_empty() => actions.push((*step).into()),
                Upkeep::WaitUntil(at) => recheck_at = Some(at),
                Upkeep::Write(_) | Upkeep::Done => {}
            }
        }
        // An apply has pinned its images.
        StackPlan { actions, recheck_at, resolve: Resolve::Never }
    }

    fn kept_images(&self, state: &View) -> BTreeSet<String> {
        kept_images::of_revisions(state)
    }

    fn report(&self, state: &Arc<View>, stack: &str, failures: &[Failure], now: Timestamp) -> Vec<Action> {
        let Some(failure) = failures.first() else { return Vec::new() };
        let why = failure.error.to_string();
        let changing = StoredRelease::all(state, stack).into_iter().find(StoredRelease::is_changing);
        changing.and_then(|one| one.give_up(state, &why, now)).into_iter().map(Action::from).collect()
    }
}

/// Unpacks only what the core asks for, because an open release is planned several times a second.
fn plan_open_releases(state: &View, stack: &str, now: Timestamp) -> ReleaseSteps {
    let mut unpacked = ReplacedByRelease::new();
    loop {
        match skep_core::release::plan(state, stack, &unpacked, now) {
            Ok(steps) => return steps,
            Err(NeedsReplaced(one)) => {
                unpacked.insert(one.release.number, replaced::read(&one));
            }
        }
    }
}
