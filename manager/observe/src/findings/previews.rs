//! A broken branch is no outage, so what fails in a preview is only a warning, and wakes nobody.

use std::collections::BTreeSet;

use skep_core::view::View;
use skep_proto::model::doctor::Outcome;
use skep_proto::model::document::Kind;
use skep_proto::model::finding::{Finding, Object, Subject};
use skep_proto::model::stack::previews::Previews;

use crate::overview::Overview;

/// A document that cannot be read is a finding of its own.
pub fn stacks(state: &View) -> BTreeSet<String> {
    let all = state.documents(&Kind::Previews.prefix()).into_iter().filter_map(|one| one.read::<Previews>().ok());
    all.flat_map(|previews| previews.stacks.into_keys()).collect()
}

pub fn soften(overview: &Overview, finding: &mut Finding) {
    if overview.previews.is_empty() {
        return;
    }
    let stack = match (&finding.subject, &finding.object) {
        (Subject::Service(name), _) => overview.service(name).map(|service| service.stack()),
        (_, Object::Stack(name)) => Some(name.as_str()),
        _ => None,
    };
    if stack.is_some_and(|stack| overview.previews.contains(stack)) {
        finding.outcome = finding.outcome.min(Outcome::Warning);
    }
}
