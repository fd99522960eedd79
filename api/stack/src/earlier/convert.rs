//! Moves the revisions of a stack from their configs into its releases, which get their numbers. Pure.
//!
//! One transaction converts the whole stack, so nobody sees both numberings mixed, and it touches no service. A history
//! that cannot be converted stays as it is, until later applies have displaced it.

#[cfg(test)]
mod tests;

use std::time::Duration;

use skep_backend::release::{Field, StoredRelease, as_configs};
use skep_backend::stacks::{Draft, Step};
use skep_backend::state::ClusterState;
use skep_proto::model::Timestamp;
use skep_proto::model::document::Stored;
use skep_proto::model::feature::Feature;
use skep_proto::model::stack::packed::Specs;
use skep_proto::model::stack::release::{Release, State};

use super::configs::{self, Configs};

/// How long a stack must be unchanged. A client may still ask for a verdict by its old number, or write further parts.
pub const QUIET: Duration = Duration::from_secs(60);
/// Of the documents in the transaction. An entry of the log has room for 3 MiB.
const MAX_BYTES: usize = 2 << 20;

/// `all` are the releases of the stack, of which none is open.
pub fn step(
    state: &dyn ClusterState,
    stack: &str,
    all: &[StoredRelease],
    found: &Configs,
    now: Timestamp,
) -> Option<Step> {
    let of_configs = found.revisions.values().flatten().map(|config| config.meta.updated_at);
    let changed = of_configs.chain(all.iter().map(|one| one.document.meta.updated_at)).max()?;
    let is_due = now >= changed.after(QUIET) && state.managers_support(Feature::WholeReleases);
    let is_taken =
        all.iter().any(|one| one.release.specs.is_some() && found.revisions.contains_key(&one.release.number));
    // The next apply needs an attempt, and removes it.
    if !is_due || is_taken || found.revisions.is_empty() || !found.attempts.is_empty() {
        return None;
    }
    let last_of = |revision| all.iter().rfind(|one| one.release.revision == revision && one.release.has_begun());
    let (mut converted, mut steps) = (Vec::new(), Vec::new());
    for (number, own) in &found.revisions {
        steps.extend(own.iter().map(|config| Step::RemoveConfig(config.id)));
        let Some(bytes) = configs::join(own).bytes else { continue };
        let (packed, parts) = Field::Specs.pack(stack, *number, &bytes);
        steps.extend(parts.iter().filter_map(|part| part.step(state).ok().flatten()));
        converted.push((*number, Specs { packed, config: as_configs::for_converted(&own[0]) }, last_of(*number)));
    }
    // The other releases were retries, or have left the history. Their numbers may be needed.
    let has_specs = |revision| {
        converted.iter().any(|(number, ..)| *number == revision)
            || all.iter().any(|one| one.release.revision == revision && one.release.specs.is_some())
    };
    let is_last = |one: &StoredRelease| last_of(one.release.revision).is_some_and(|last| last.document == one.document);
    let is_kept =
        |one: &&StoredRelease| one.release.specs.is_some() || (is_last(one) && has_specs(one.release.revision));
    steps.extend(all.iter().filter(|one| !is_kept(one)).map(|one| Step::remove(&one.document)));

    let newest = all.iter().rfind(|one| one.release.has_begun()).map(|last| last.release.number);
    let after_newest = all.iter().rfind(is_kept).map(|last| last.release.revision + 1);
    // Each moves to a number that is free by then: first those that move down, from the lowest on.
    let old_number = |one: Option<&StoredRelease>| one.map(|one| one.release.number);
    converted.sort_by_key(|(new, _, one)| match old_number(*one) {
        Some(old) if old >= *new => (0, *new),
        Some(_) => (1, u64::MAX - *new),
        None => (2, *new),
    });
    for (number, specs, one) in converted {
        let unjudged = || Release { is_unjudged: true, state: State::Succeeded, ..Release::default() };
        let mut release = one.map_or_else(unjudged, |one| one.release.clone());
        if let State::Undone(failure) | State::Failed(failure) = &mut release.state {
            // All that still counts is whether any release was planned after the undo.
            failure.undo.apply =
                failure.undo.apply.and_then(|next| if Some(next) > newest { after_newest } else { Some(number) });
        }
        let release = Release { number, revision: number, specs: Some(specs), supersedes: [].into(), ..release };
        steps.push(Step::Put(Draft::new(
            one.map(|one| &*one.document),
            Release::path(stack, number),
            release.content(),
        )));
    }
    // It is refused if a service mounts one of the configs.
    let is_possible = |step: &Step| step.document_bytes() <= MAX_BYTES && state.trial().execute(step.clone()).is_ok();
    Some(Step::Together(steps)).filter(is_possible)
}
