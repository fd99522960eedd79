//! Marks the updates of workloads that a release up to 0.5.0 has held back for a missing ConfigMap or Secret.
//!
//! Today's planner rolls such an update out, and its pods wait on their nodes. An upgrade must replace no pod, so the
//! workload's problem gets [`WorkloadProblem::held`]. The planner then holds the update until the data exists or the
//! workload changes again.
//!
//! The model of a workload's pods needs no migration, because the spec of its service says which one it has.

use std::collections::BTreeSet;
use std::sync::Arc;

use skep_core::stacks::{Draft, Step};
use skep_core::view::View;
use skep_kubernetes::{AwaitedData, awaited_data};
use skep_proto::model::document::records::WorkloadProblem;
use skep_proto::model::document::{DOCUMENT_BYTES, Kind, Stored};

#[cfg(test)]
mod tests;

/// Reads the manifests of a namespace only if one of its workloads has a problem that is not marked.
pub fn next(state: &Arc<View>) -> Vec<Step> {
    let mut namespaces = BTreeSet::new();
    for document in state.documents(&Kind::Problem.prefix()) {
        if document.read::<WorkloadProblem>().is_ok_and(|problem| problem.held.is_none()) {
            namespaces.insert(document.namespace().to_owned());
        }
    }
    let awaited = namespaces.iter().flat_map(|namespace| awaited_data(state, namespace));
    awaited.filter_map(|awaited| hold(state, awaited)).collect()
}

/// The update was held if the recorded problem names data that is still missing. Today's planner records no such
/// problem without the mark.
fn hold(state: &View, awaited: AwaitedData) -> Option<Step> {
    let document = state.document(&awaited.problem_path)?;
    let mut problem: WorkloadProblem = document.read().ok()?;
    let names_missing_data = awaited.messages.iter().any(|message| problem.message.contains(message));
    if problem.held.is_some() || !names_missing_data {
        return None;
    }
    problem.held = Some(awaited.generation);
    let content = problem.content();
    if content.0.len() > DOCUMENT_BYTES {
        return None;
    }
    Some(Step::Put(Draft::new(Some(&document), awaited.problem_path, content)))
}
