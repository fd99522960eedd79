//! Followed repositories that cannot be read, and commits that were not deployed.

use skep_backend::state::ClusterState;
use skep_proto::model::Timestamp;
use skep_proto::model::doctor::Outcome;
use skep_proto::model::document::Kind;
use skep_proto::model::finding::{Advice, Code, Finding, Object};
use skep_proto::model::follow::Follow;

use crate::overview::Overview;

/// Each stack, the time of its document's last change, and the content.
pub fn stored(state: &dyn ClusterState) -> Vec<(String, Timestamp, Follow)> {
    let all = state.documents(&Kind::Follow.prefix());
    all.iter().filter_map(|one| Some((one.namespace().to_owned(), one.meta.updated_at, one.read().ok()?))).collect()
}

pub fn find(overview: &Overview) -> Vec<Finding> {
    let mut found = Vec::new();
    for (stack, changed_at, follow) in &overview.follows {
        found.extend(follow.unreachable.iter().map(|why| Finding {
            outcome: Outcome::Warning,
            topic: format!("repository-{stack}"),
            problem: format!("The stack {stack} gets no commits: {} cannot be read", follow.source.url),
            cause: format!("{}. The leader keeps trying.", why.trim_end_matches('.')),
            advice: vec![Advice::command("Show its key and its state", format!("skep stack following {stack}"))],
            since: *changed_at,
            ..Finding::new(Code::RepositoryUnreadable, Object::Stack(stack.clone()))
        }));
        let failed = follow.last.iter().filter_map(|last| Some((last, last.failure.as_ref()?)));
        found.extend(failed.map(|(last, failure)| Finding {
            outcome: Outcome::Failed,
            topic: format!("commit-{stack}"),
            problem: format!("Commit {} of the stack {stack} was not deployed", last.commit.short_id()),
            cause: format!(
                "{}. It is not tried again.",
                failure.lines().next().unwrap_or_default().trim_end_matches(['.', ':'])
            ),
            output: failure.lines().map(str::to_owned).collect(),
            advice: vec![Advice::text(
                "Push a commit that mends it, or run `skep stack follow` again to repeat this one",
            )],
            since: last.at,
            ..Finding::new(Code::CommitNotDeployed, Object::Stack(stack.clone()))
        }));
    }
    found
}
