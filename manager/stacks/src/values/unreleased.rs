//! Records in a stack's last release which stored values its services lack. A finding reports them. Pure.

use std::collections::BTreeSet;
use std::time::Duration;

use skep_core::stacks::Step;
use skep_core::view::View;
use skep_proto::model::Timestamp;
use skep_proto::model::stack::Stack;
use skep_proto::model::stack::release::Release;
use skep_proto::model::stack::wanted::sources::Sources;

use super::amendment;
use super::interpolation::{differing, used_by};
use crate::release::StoredRelease;
use crate::{Amendment, StackError, revisions, settings};

/// `skep env set` stores a value before it begins the release, so a younger change is no difference yet.
const GRACE: Duration = Duration::from_secs(10);

pub(crate) enum Upkeep {
    Done,
    WaitUntil(Timestamp),
    Write(Box<Step>),
}

/// For a stack without an open release.
pub(crate) fn plan(state: &View, stack: &str, now: Timestamp) -> Upkeep {
    let Some(document) = state.document(&Stack::path(stack)) else { return Upkeep::Done };
    let Some(last) = StoredRelease::last(state, stack) else { return Upkeep::Done };
    let unreleased = names(state, stack).unwrap_or_default();
    if unreleased == last.release.unreleased {
        return Upkeep::Done;
    }
    let due = document.meta.updated_at.after(GRACE);
    if now < due && !unreleased.is_empty() {
        return Upkeep::WaitUntil(due);
    }
    Upkeep::Write(Box::new(last.with(Release { unreleased, ..last.release.clone() })))
}

fn names(state: &View, stack: &str) -> Result<BTreeSet<String>, StackError> {
    let stored = settings::values(state, stack)?.variables;
    let history = revisions::history(state, stack)?;
    let inputs = history.since_last_good().iter().filter_map(|one| one.wanted.sources.as_deref());
    let differing_inputs: Vec<_> = inputs.filter(|sources| sources.stored != stored).collect();
    if differing_inputs.is_empty() {
        return Ok(BTreeSet::new());
    }
    Ok(match amendment::of(state, stack) {
        Ok(Amendment { request: Some(_), used, .. }) => used,
        Ok(Amendment { request: None, .. }) => BTreeSet::new(),
        // Only an apply can bring these values in.
        Err(_) => {
            let changed =
                |sources: &Sources| &differing(&sources.stored, &stored).collect::<BTreeSet<_>>() & &used_by(sources);
            differing_inputs.into_iter().flat_map(changed).collect()
        }
    })
}
