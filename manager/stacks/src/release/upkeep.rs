//! Removes what a stack no longer needs of its releases. Pure.

use std::collections::BTreeSet;
use std::time::Duration;

use skep_core::stacks::Step;
use skep_core::view::View;
use skep_proto::model::Timestamp;
use skep_proto::model::document::Kind;

use super::StoredRelease;

/// A release whose specs were removed is kept this long for its clients, if it is among the `KEPT` newest.
const KEPT_FOR: Duration = Duration::from_secs(3600);
const KEPT: usize = 20;

/// Returns the steps for a stack without an open release, and when to look again.
pub fn plan(state: &View, stack: &str, now: Timestamp) -> (Vec<Step>, Option<Timestamp>) {
    let all: Vec<StoredRelease> = StoredRelease::each(state, stack).flatten().collect();
    let with_specs = all.iter().filter(|one| one.release.specs.is_some());
    let mut without_verdict: BTreeSet<u64> = with_specs.map(|one| one.release.number).collect();
    let mut steps = Vec::new();
    for (newer, StoredRelease { document, release, .. }) in all.iter().rev().enumerate() {
        let is_needed = !release.is_unjudged && without_verdict.remove(&release.revision);
        let is_expired = newer >= KEPT || now >= document.meta.updated_at.after(KEPT_FOR);
        if release.specs.is_none() && !is_needed && is_expired {
            steps.push(Step::remove(document));
        }
    }
    // An apply has displaced their release, or an admin has removed a damaged one.
    let has_release =
        |name: &str| state.document(&Kind::Release.path(stack, name.split('.').next().unwrap_or(name))).is_some();
    let parts = state.documents(&Kind::ReleasePart.path(stack, ""));
    steps.extend(parts.iter().filter(|part| !has_release(part.name())).map(|part| Step::remove(part)));
    (steps, (!all.is_empty()).then(|| now.after(KEPT_FOR)))
}
