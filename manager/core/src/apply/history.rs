//! The revisions of a stack, as a plan reads them.

use std::collections::{BTreeMap, BTreeSet};

use skep_proto::model::ServiceSpec;
use skep_proto::model::stack::release::State;
use skep_proto::model::stack::revision::Revision;
use skep_proto::model::stack::wanted::sources::Sources;
use skep_proto::model::stack::wanted::{Wanted, file_key};

/// Older revisions are deleted.
const MAX_REVISIONS: usize = 10;

#[derive(Debug, Default)]
pub struct History {
    /// Complete revisions, oldest first.
    pub revisions: Vec<Revision>,
    /// The stack as it may be after an incomplete apply or an undo.
    pub left: Option<Wanted>,
    /// By service, its spec at the last apply, with the cluster's values in the [unsettled](Wanted::unsettled) fields.
    pub unsettled: BTreeMap<String, ServiceSpec>,
    /// Those of all revisions, also of incomplete ones.
    pub numbers: BTreeSet<u64>,
}

impl History {
    /// The stack at the last apply, complete or not.
    pub fn last_wanted(&self) -> Option<&Wanted> {
        self.left.as_ref().or(self.last().map(|last| &last.wanted))
    }

    /// 0 without a revision.
    pub fn last_number(&self) -> u64 {
        self.last().map_or(0, |last| last.number)
    }

    pub fn last(&self) -> Option<&Revision> {
        self.revisions.last()
    }

    /// The last revision that has not failed.
    pub fn last_good(&self) -> Option<&Revision> {
        self.revisions.iter().rfind(|one| !one.failed)
    }

    /// That revision and all later ones. Without a good one, all revisions.
    pub fn since_last_good(&self) -> &[Revision] {
        &self.revisions[self.revisions.iter().rposition(|one| !one.failed).unwrap_or(0)..]
    }

    /// The inputs of the last good release with the same main file as `given`, or else with any.
    pub fn last_sources(&self, given: &Sources) -> Option<&Sources> {
        let main_file = |sources: &Sources| sources.inputs.first().map(|input| file_key(&input.name));
        let good = self.revisions.iter().rev().filter(|one| !one.failed);
        let mut all = good.filter_map(|one| one.wanted.sources.as_deref());
        all.clone().find(|sources| main_file(sources) == main_file(given)).or_else(|| all.next())
    }

    /// The last revision that has not been undone completely.
    pub fn in_force(&self) -> Option<&Revision> {
        let is_undone = |one: &Revision| {
            !one.is_partly_replaced
                && matches!(&one.state, Some(State::Undone(failure)) if failure.undo.kept.is_empty())
        };
        self.revisions.iter().rfind(|one| !is_undone(one))
    }

    pub fn next_number(&self) -> u64 {
        self.numbers.last().map_or(1, |last| last.saturating_add(1))
    }

    /// Whether the variable had a value only in releases that have been undone completely.
    pub fn is_variable_undone(&self, name: &str) -> bool {
        let has_value = |one: Option<&Revision>| Some(one?.wanted.directives.variables.as_ref()?.set.contains(name));
        has_value(self.revisions.last()) == Some(true) && has_value(self.in_force()) == Some(false)
    }

    /// Adds a revision, and returns the numbers of the oldest revisions, which are dropped to make room. The last good
    /// revision is never dropped, nor is one whose release is open.
    pub fn push(&mut self, revision: Revision) -> Vec<u64> {
        let good =
            self.revisions.iter().rfind(|one| !one.failed && one.state != Some(State::Running)).map(|one| one.number);
        let excess = (self.numbers.len() + 1).saturating_sub(MAX_REVISIONS);
        let open = self.revisions.iter().filter(|one| one.state.as_ref().is_some_and(State::is_open));
        let kept: Vec<_> = open.map(|one| one.number).chain(good).collect();
        let oldest: Vec<_> =
            self.numbers.iter().copied().filter(|number| !kept.contains(number)).take(excess).collect();
        self.revisions.retain(|kept| !oldest.contains(&kept.number));
        self.revisions.push(revision);
        oldest
    }
}
