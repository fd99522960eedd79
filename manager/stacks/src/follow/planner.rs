//! The jobs of followed stacks, and when each is due. Pure.
//!
//! Each stack has up to three jobs, which share nothing but its document. A look reads the repository, and decides which
//! deployment is current. Another job runs that deployment, and the third sends its status to the repository. Webhooks
//! and requests reach the jobs through the document, so any manager can receive them.

use std::collections::BTreeSet;
use std::time::Duration;

use skep_control::duties::{AT_ONCE, Runs};
use skep_core::view::View;
use skep_proto::digest::Digest;
use skep_proto::model::document::Kind;
use skep_proto::model::follow::{CommitStatus, Follow, Phase};
use skep_proto::model::{DocumentId, Timestamp};

use super::deployment;
use super::verdict::{self, Awaited, Verdict};

/// Pause after a run whose result could not be recorded.
const RETRY: Duration = Duration::from_secs(2);
/// Pause after a status that the repository's server has not taken.
const STATUS_RETRY: Duration = Duration::from_secs(30);

/// The number of the release whose verdict a deployment waits for. A look notes nothing.
pub type AwaitedRelease = Option<u64>;

/// A change of the source replaces all jobs of a stack, which cancels their runs.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct FollowJob {
    pub stack: String,
    document: DocumentId,
    source: Digest,
    /// The look has neither of these.
    pub deployment: Option<Attempt>,
    pub status: Option<CommitStatus>,
}

/// Identifies a deployment. The number of an abandoned one may be used again.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Attempt {
    number: u64,
    begun_at: Timestamp,
}

impl Attempt {
    /// The deployment in progress.
    pub fn of(follow: &Follow) -> Option<Self> {
        follow.current.as_ref().map(|current| Self { number: current.number, begun_at: current.at })
    }
}

pub fn jobs(state: &View) -> BTreeSet<FollowJob> {
    let mut jobs = BTreeSet::new();
    for document in state.documents(&Kind::Follow.prefix()) {
        // One that cannot be read is a finding.
        let Ok(follow) = document.read::<Follow>() else { continue };
        let source = Digest::of(&serde_json::to_vec(&follow.source).expect("it was read from JSON"));
        let stack = document.namespace().to_owned();
        let look = FollowJob { stack, document: document.id, source, deployment: None, status: None };
        if let Some(status) = super::status::unreported(&follow) {
            jobs.insert(FollowJob { status: Some(status), ..look.clone() });
        }
        if let Some(attempt) = Attempt::of(&follow) {
            jobs.insert(FollowJob { deployment: Some(attempt), ..look.clone() });
        }
        jobs.insert(look);
    }
    jobs
}

pub fn due_at(state: &View, job: &FollowJob, runs: Runs<AwaitedRelease>) -> Option<Timestamp> {
    if job.status.is_some() {
        return runs.done.is_none().then(|| runs.retry_at(STATUS_RETRY));
    }
    // A new leader looks at every repository, and continues every deployment.
    let Some(done) = runs.done else { return Some(runs.retry_at(RETRY)) };
    let follow: Follow = state.document(&Follow::path(&job.stack))?.read().ok()?;
    let at = if job.deployment.is_none() {
        done.at.after(deployment::pause(&follow, done.at)?)
    } else if let Some(current) = follow.current.as_ref().filter(|current| current.phase == Phase::Releasing) {
        match verdict::of(state, &job.stack, current, awaited(runs)) {
            Verdict::Open { until, .. } => until?,
            Verdict::Succeeded | Verdict::Failed(_) => AT_ONCE,
        }
    } else {
        AT_ONCE
    };
    Some(at.max(runs.retry_at(RETRY)))
}

/// The wait for a verdict begins with the end of the run that has found the release open.
pub fn awaited(runs: Runs<AwaitedRelease>) -> Option<Awaited> {
    let done = runs.done?;
    Some(Awaited { release: done.note?, since: done.at })
}

#[cfg(test)]
mod tests {
    use skep_control::duties::Outcome;
    use skep_core::stacks::{Draft, Step};
    use skep_proto::model::follow::{ApplyFlags, Deployment, NAME, Source};

    use super::*;
    use crate::release::StoredRelease;
    use crate::testing::{Cluster, STACK};

    fn put(cluster: &mut Cluster, follow: &Follow) -> Vec<FollowJob> {
        let stored = cluster.state().document(&Follow::path(STACK));
        let draft = match stored {
            Some(stored) => Draft::update(&stored, follow),
            None => Draft::create(STACK, NAME, follow),
        };
        cluster.execute(Step::Put(draft).into()).unwrap();
        jobs(&cluster.state()).into_iter().collect()
    }

    #[test]
    fn a_look_is_due_under_a_new_leader_after_its_interval_and_on_request() {
        let mut cluster = Cluster::new();
        let now = cluster.world.now;
        let mut follow = Follow { source: Source { interval: 60, ..Source::default() }, ..Follow::default() };
        let look = put(&mut cluster, &follow).remove(0);
        let looked = Runs::default().with(Outcome::Done(None), now);
        assert_eq!(due_at(&cluster.state(), &look, Runs::default()), Some(AT_ONCE));
        assert_eq!(due_at(&cluster.state(), &look, looked), Some(now.after(Duration::from_secs(60))));

        follow.requests += 1;
        assert_eq!(put(&mut cluster, &follow), std::slice::from_ref(&look));
        assert_eq!(due_at(&cluster.state(), &look, looked), Some(now));
        assert_eq!(due_at(&cluster.state(), &look, looked.with(Outcome::Failed, now)), Some(now.after(RETRY)));

        follow.served = follow.requests;
        follow.source.interval = 0;
        let by_webhook = put(&mut cluster, &follow).remove(0);
        assert_ne!(by_webhook, look);
        assert_eq!(due_at(&cluster.state(), &by_webhook, looked), None);
    }

    #[test]
    fn a_deployment_waits_for_the_verdict_or_its_timeout() {
        let mut cluster = Cluster::new();
        cluster.store(&cluster.request("services: {web: {image: 'web:1'}}"));
        let release = StoredRelease::all(&cluster.state(), STACK).remove(0).release;
        let flags = Some(ApplyFlags { timeout: Some("90s".into()), ..ApplyFlags::default() });
        let revision = Some(release.revision);
        let current = Deployment { phase: Phase::Releasing, revision, flags, ..Deployment::default() };
        let job = put(&mut cluster, &Follow { current: Some(current), ..Follow::default() }).remove(1);
        let now = cluster.world.now;
        let waiting = Runs::default().with(Outcome::Done(Some(release.number)), now);
        assert_eq!(due_at(&cluster.state(), &job, Runs::default()), Some(AT_ONCE));
        assert_eq!(due_at(&cluster.state(), &job, waiting), Some(now.after(Duration::from_secs(90))));
        cluster.settle();
        assert_eq!(due_at(&cluster.state(), &job, waiting), Some(AT_ONCE));
    }
}
