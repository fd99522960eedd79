//! Followed repositories that cannot be read, and commits that were not deployed.

use std::time::Duration;

use skep_core::view::View;
use skep_proto::git::{GitAddress, GitScheme};
use skep_proto::model::Timestamp;
use skep_proto::model::doctor::{LeaderNeeds, Outcome};
use skep_proto::model::document::Kind;
use skep_proto::model::finding::{Advice, Code, Finding, Object};
use skep_proto::model::follow::Deployment;

use crate::overview::{FollowedStack, Overview};

/// A fault that outlasts this is no outage, but something like an expired token: somebody must be notified.
const PATIENCE: Duration = Duration::from_secs(15 * 60);

pub fn stored(state: &View) -> Vec<FollowedStack> {
    let all = state.documents(&Kind::Follow.prefix());
    all.iter()
        .filter_map(|one| {
            let follow = one.read().ok()?;
            Some(FollowedStack { stack: one.namespace().to_owned(), changed_at: one.meta.updated_at, follow })
        })
        .collect()
}

pub fn leader_needs(state: &View) -> LeaderNeeds {
    let followed = stored(state);
    let is_by_ssh = |url: &str| GitAddress::parse(url).is_ok_and(|address| address.scheme == GitScheme::Ssh);
    LeaderNeeds { git: !followed.is_empty(), ssh: followed.iter().any(|one| is_by_ssh(&one.follow.source.url)) }
}

pub fn find(overview: &Overview) -> Vec<Finding> {
    let mut found = Vec::new();
    for FollowedStack { stack, changed_at, follow } in &overview.follows {
        let since = follow.unreachable_since.unwrap_or(*changed_at);
        found.extend(follow.unreachable.iter().map(|why| Finding {
            outcome: while_trying(since, overview.now),
            topic: format!("repository-{stack}"),
            problem: format!("The stack {stack} gets no commits: {} cannot be read", follow.source.url),
            cause: format!("{}. The leader keeps trying.", why.trim_end_matches('.')),
            advice: vec![Advice::command("Show its key and its state", format!("skep stack following {stack}"))],
            since,
            ..Finding::new(Code::RepositoryUnreadable, Object::Stack(stack.clone()))
        }));
        let failed = follow.last.iter().filter(|last| last.failure.is_some());
        found.extend(failed.map(|last| not_deployed(stack, last, overview.now)));
    }
    found
}

/// Viewers read findings, so it has the cause and not the failure's text.
fn not_deployed(stack: &str, last: &Deployment, now: Timestamp) -> Finding {
    let cause = last.cause.as_ref().map_or("its apply has failed".to_owned(), ToString::to_string);
    let (outcome, next, since) = match last.retry_at {
        Some(_) => (while_trying(last.since, now), "The leader tries again", last.since),
        None => (Outcome::Failed, "The next commit is deployed as usual", last.at),
    };
    Finding {
        outcome,
        topic: format!("commit-{stack}"),
        problem: format!("Commit {} of the stack {stack} was not deployed", last.commit.short_id()),
        cause: format!("{}{}. {next}.", cause[..1].to_uppercase(), &cause[1..]),
        advice: vec![
            Advice::command("Show its plan, the failure and what mends it", format!("skep stack following {stack}")),
            Advice::command("Deploy it again", format!("skep stack retry {stack}")),
        ],
        since,
        ..Finding::new(Code::CommitNotDeployed, Object::Stack(stack.to_owned()))
    }
}

fn while_trying(since: Timestamp, now: Timestamp) -> Outcome {
    if now.since(since) < PATIENCE { Outcome::Warning } else { Outcome::Failed }
}

#[cfg(test)]
mod tests {
    use skep_proto::model::follow::{Cause, Follow};

    use super::*;

    fn finding(follow: Follow, after: Duration) -> Finding {
        let mut overview = Overview::default();
        overview.follows = vec![FollowedStack { stack: "shop".to_owned(), changed_at: Timestamp(0), follow }];
        overview.now = Timestamp(0).after(after);
        find(&overview).remove(0)
    }

    #[test]
    fn a_failed_commit_has_its_cause_and_nothing_of_the_files() {
        let cause = Some(Cause::Files { places: vec!["compose.yml:3".into()] });
        let last = Some(Deployment { cause, failure: Some("3 | PASSWORD=planted".into()), ..Deployment::default() });
        let found = finding(Follow { last, ..Follow::default() }, Duration::ZERO);
        assert_eq!(found.cause, "Its files have mistakes: compose.yml:3. The next commit is deployed as usual.");
        assert!(found.outcome == Outcome::Failed && !format!("{found:?}").contains("planted"));
    }

    #[test]
    fn a_repository_that_stays_unreadable_is_a_failure() {
        let follow = Follow { unreachable: Some("the server refuses the login".into()), ..Follow::default() };
        let outcomes = [Duration::ZERO, PATIENCE].map(|after| finding(follow.clone(), after).outcome);
        assert_eq!(outcomes, [Outcome::Warning, Outcome::Failed]);
    }
}
