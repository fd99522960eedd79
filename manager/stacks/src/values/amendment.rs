//! Composes the request that gives a stack its stored variables, without a checkout. Pure.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use skep_core::view::View;
use skep_proto::model::stack::wanted::Wanted;
use skep_proto::model::stack::wanted::sources::Variables;
use skep_proto::text::listed;

use super::interpolation::{self, Interpolated};
use crate::{Request, Revision, StackError, settings};

/// It holds secrets, and so has no `Debug`.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Amendment {
    /// `None` if the stack has no release yet, or no service would change.
    pub request: Option<Request>,
    /// The changed variables that the files use.
    pub used: BTreeSet<String>,
    /// Those that the files do not use.
    pub unused: BTreeSet<String>,
    pub warnings: Vec<String>,
}

pub(crate) fn of(state: &View, stack: &str) -> Result<Amendment, StackError> {
    with_values(state, stack, &settings::values(state, stack)?.variables)
}

/// The amendment if the stack's stored variables were these.
pub(super) fn with_values(state: &View, stack: &str, stored: &Variables) -> Result<Amendment, StackError> {
    let history = crate::revisions::history(state, stack)?;
    let Some((last, present)) = history.last().zip(history.last_wanted()) else { return Ok(Amendment::default()) };
    // The files of a release that was undone have made none of the services.
    let sources = history.in_force().unwrap_or(last).wanted.sources.clone();
    let mut wanted = Wanted { sources, ..present.clone() };
    // A variable brings back no service that an undo or a user has removed.
    wanted.services.retain(|name, _| state.service_named(name).is_some());
    let mut request = Request::of_rollback(&Revision { wanted, ..Revision::default() }, last);
    // A service may have the values of any release since the last good one.
    let since_good = history.since_last_good().iter().filter_map(|one| one.wanted.sources.as_deref());
    let mut earlier: Vec<_> = since_good.map(|sources| &sources.stored).collect();
    earlier.dedup();
    let Interpolated { used, unused, warnings, has_changes, .. } =
        interpolation::update(&mut request, &earlier, stored, &history.revisions, state)?;
    request.source = format!("variables: {}", listed(&used.iter().cloned().collect::<Vec<_>>(), "and"));
    request.wanted.is_amendment = true;
    Ok(Amendment { request: has_changes.then_some(request), used, unused, warnings })
}

#[cfg(test)]
mod tests {
    use skep_proto::model::document::Stored;
    use skep_proto::model::repository::Confidential;

    use super::*;
    use crate::testing::Cluster;

    /// The files of a token passed its limits with the values of then, and an admin's apply is not checked at all.
    #[test]
    fn a_variable_gives_the_files_of_a_token_no_rights() {
        let amended = |is_limited, name: &str| {
            let mut cluster = Cluster::new();
            let file = "services: {web: {image: x, privileged: '${ROOT:-false}', environment: {A: '${A:-}'}}}";
            let mut request = cluster.request(file);
            request.wanted.sources.as_mut().unwrap().is_limited = is_limited;
            let stack = request.wanted.name.clone();
            cluster.run(request);
            let state = cluster.state();
            let path = skep_proto::model::stack::Stack::path(&stack);
            let mut stored = state.stack(&stack).unwrap();
            stored.variables.insert(name.into(), Confidential("true".into()));
            cluster.put(&path, stored.content());
            of(&cluster.state(), &stack).map(|amendment| amendment.request.is_some())
        };
        assert!(amended(false, "ROOT").unwrap() && amended(true, "A").unwrap());
        assert!(amended(true, "ROOT").unwrap_err().to_string().contains("privileged"));
    }
}
