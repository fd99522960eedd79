//! Relative paths that have been a node's own since the first apply, which ran there. An edit elsewhere is not sent to
//! them.

use std::collections::BTreeSet;

use skep_core::apply::{History, NodePath};
use skep_core::view::View;
use skep_operations::Surveys;
use skep_proto::command_line::quote;
use skep_proto::digest::Digest;
use skep_proto::model::stack::plan::{Loss, LossKind};
use skep_proto::model::stack::wanted::Wanted;
use skep_proto::model::survey::{Survey, SurveyQuery};
use skep_proto::text::listed;

/// A file by the rest of its path, and its content; `None` if it was deleted.
type Edit = (String, Option<Digest>);

/// Records the client's files for the next revision. Returns a loss for each path that was edited since the last one,
/// and whose node lacks the edit. That a container has written the node's files is no reason.
pub async fn compare(
    paths: Vec<NodePath>,
    wanted: &mut Wanted,
    history: &History,
    surveys: &dyn Surveys,
    state: &View,
) -> Vec<Loss> {
    if paths.is_empty() {
        return Vec::new();
    }
    let known = &mut wanted.directives.node_paths;
    *known = history.last().map(|last| last.wanted.directives.node_paths.clone()).unwrap_or_default();
    let mut losses = Vec::new();
    for own in paths {
        let Some(earlier) = known.insert(own.path.clone(), own.digests.clone()) else { continue };
        let edits: Vec<_> = own.digests.edits(&earlier).map(|(name, digest)| (name.clone(), digest)).collect();
        if edits.is_empty() {
            continue;
        }
        let files: BTreeSet<_> = edits.iter().map(|(name, _)| format!("{}{name}", own.source)).collect();
        let query = SurveyQuery { paths: files.clone(), digests: files, ..SurveyQuery::default() };
        let found = surveys.survey(own.nodes.iter().copied().collect(), &query).await;
        losses.extend(found.iter().find_map(|(node, survey)| {
            // Without git, a file of a folder that containers have rewritten is data.
            let is_data = |(name, _): &Edit| {
                let present = survey.digests.get(&format!("{}{name}", own.source));
                !own.digests.are_tracked && !name.is_empty() && present != earlier.files.get(name)
            };
            let lacking: Vec<_> =
                edits.iter().filter(|edit| lacks(survey, &own.source, edit) && !is_data(edit)).collect();
            loss(&own, &lacking, survey, &state.node(*node)?.description.hostname)
        }));
    }
    losses
}

/// Without a digest from the node, only a missing or a remaining file shows.
fn lacks(survey: &Survey, source: &str, (name, digest): &Edit) -> bool {
    let file = format!("{source}{name}");
    survey.paths.contains_key(&file) != digest.is_some()
        || survey.digests.get(&file).is_some_and(|its| Some(*its) != *digest)
}

fn loss(own: &NodePath, edits: &[&Edit], survey: &Survey, node: &str) -> Option<Loss> {
    let NodePath { path, service, source, .. } = own;
    let is_there = |name: &str| survey.paths.contains_key(&format!("{source}{name}"));
    let files: Vec<_> = edits.iter().map(|(name, _)| format!("{path}{name}")).collect();
    let way_out = match edits {
        [] => return None,
        [(name, Some(_))] if is_there(name) => format!("copy it with `skep stack files put {0} {0}`", quote(&files[0])),
        _ => "make the change there".to_owned(),
    };
    let local = if own.digests.are_tracked { "" } else { "; name files of a local run in .skepignore" };
    let text = format!(
        "your change of {} would not arrive, because {path} is {source} on {node}: {way_out}, and restart {service} if \
         it reads its files only once{local}",
        listed(&files, "and")
    );
    Some(Loss::new(LossKind::Data, path, service, text))
}
