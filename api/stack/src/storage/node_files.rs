//! Files that have been a node's own since the first apply, which ran there. An edit elsewhere is not sent to them.

use std::collections::BTreeSet;

use skep_backend::state::ClusterState;
use skep_operations::Surveys;
use skep_plan::{Loss, Wanted};
use skep_proto::command_line::quote;
use skep_proto::digest::Digest;
use skep_proto::model::NodeId;
use skep_proto::model::survey::SurveyQuery;

use crate::revisions::History;

#[derive(Debug, Clone)]
pub struct NodeFile {
    /// As the Compose file has it.
    pub path: String,
    /// Of the client's file.
    pub digest: Digest,
    /// A service that mounts it.
    pub service: String,
    /// The file on its nodes; without nodes if that is the client's.
    pub source: String,
    pub nodes: BTreeSet<NodeId>,
}

/// Records the client's files for the next revision. Returns a loss for each that was edited since the last one, and
/// that its node does not have. That a container has written the node's file is no reason.
pub async fn compare(
    files: Vec<NodeFile>,
    wanted: &mut Wanted,
    surveys: &dyn Surveys,
    state: &dyn ClusterState,
) -> Vec<Loss> {
    if files.is_empty() {
        return Vec::new();
    }
    let last = History::of(state, &wanted.name).ok().and_then(|mut history| history.revisions.pop());
    let known = &mut wanted.directives.node_files;
    *known = last.map(|last| last.wanted.directives.node_files).unwrap_or_default();
    let is_edited =
        |file: &NodeFile| known.insert(file.path.clone(), file.digest).is_some_and(|last| last != file.digest);
    let edited = Vec::from_iter(files.into_iter().filter(is_edited));
    let nodes = BTreeSet::from_iter(edited.iter().flat_map(|file| file.nodes.iter().copied()));
    let query =
        SurveyQuery { digests: edited.iter().map(|file| file.source.clone()).collect(), ..SurveyQuery::default() };
    let found = surveys.survey(nodes.into_iter().collect(), &query).await;
    let loss = |NodeFile { path, digest, service, source, nodes }: NodeFile| {
        let differs = |node: &NodeId| {
            found.get(node).and_then(|survey| survey.digests.get(&source)).is_some_and(|its| *its != digest)
        };
        let (node, word) = (state.node(nodes.into_iter().find(differs)?)?, quote(&path));
        let text = format!(
            "your edit of {path} would not arrive, because it is {source} on {}: copy it with `skep stack files put {word} \
             {word}`, or have applies send it with `--import {word}`",
            node.description.hostname
        );
        Some(Loss { name: path, text, about: service })
    };
    edited.into_iter().filter_map(loss).collect()
}
