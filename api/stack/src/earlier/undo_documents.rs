//! What a release has replaced, in one document for each object: `undo.skep/STACK/NUMBER.POSITION`.

use skep_backend::apply::{Change, Object};
use skep_backend::release::{Replaced, StoredRelease};
use skep_backend::stacks::Step;
use skep_backend::state::ClusterState;
use skep_proto::model::document::{Kind, Stored};

use crate::release::replaced::Form;

impl Stored for Form {
    const KIND: Kind = Kind::Undo;
}

fn prefix(stack: &str, number: u64) -> String {
    Kind::Undo.path(stack, &format!("{number}."))
}

pub fn read(state: &dyn ClusterState, of: &StoredRelease) -> Vec<Replaced> {
    let documents = state.documents(&prefix(of.stack(), of.release.number));
    documents.iter().filter_map(|document| document.read::<Form>().ok()).map(Replaced::from).collect()
}

/// The changes after which the release `number` has these documents and no others.
pub fn store(state: &dyn ClusterState, stack: &str, number: u64, replaced: Vec<Replaced>) -> Vec<Change> {
    let (prefix, count) = (prefix(stack, number), replaced.len());
    let is_overwritten = |path: &str| path[prefix.len()..].parse().is_ok_and(|at: usize| at < count);
    let stale = state.documents(&prefix).into_iter().filter(|one| !is_overwritten(&one.path));
    let write = |(at, one)| Change::new(format!("{prefix}{at}"), Object::Document(Form::from(one).content()));
    let removals = stale.map(|one| Change::new(&*one.path, Object::NoDocument));
    removals.chain(replaced.into_iter().enumerate().map(write)).collect()
}

/// For a stack without an open release.
pub fn remove(state: &dyn ClusterState, stack: &str) -> Vec<Step> {
    state.documents(&Kind::Undo.path(stack, "")).iter().map(|document| Step::remove(document)).collect()
}
