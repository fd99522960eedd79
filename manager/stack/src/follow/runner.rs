//! The leader's part: it looks at each repository when that is due, deploys a new commit, and records the result.
//!
//! A commit counts as deployed only once that is recorded. So the next leader repeats an interrupted deployment, which
//! changes what is still missing and waits for the rest.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use futures_util::StreamExt;
use skep_backend::state::{Changed, Followed, ObjectId};
use skep_backend::{ControlError, ControlPlane};
use skep_operations::Backend;
use skep_operations::documents::change;
use skep_proto::model::DocumentId;
use skep_proto::model::document::Kind;
use skep_proto::model::follow::{Commit, Deployment, Follow, NAME, Source};
use skep_proto::text::clip;
use tokio::sync::{Semaphore, watch};
use tokio::time::{Instant, sleep, sleep_until};
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

/// Time between two looks for followed stacks while there is none.
const IDLE: Duration = Duration::from_secs(2);
/// Time between two looks at who leads.
const TICK: Duration = Duration::from_millis(250);
/// The longest pause after a repository could not be read.
const RETRY: Duration = Duration::from_secs(60);
/// Deployments at a time. Each may build images on the leader.
const MAX_PARALLEL: usize = 4;

/// Reaches repositories, and applies their files.
#[async_trait]
pub trait Deployer: Send + Sync + 'static {
    /// # Errors
    /// Why the branch cannot be read.
    async fn head(&self, follow: &Follow) -> Result<Head, String>;

    /// Deploys the branch, which may have moved beyond `head`. Returns the commit, and why it has failed.
    ///
    /// # Errors
    /// Why it cannot be fetched, if that may pass.
    async fn deploy(&self, stack: &str, follow: &Follow, head: &str) -> Result<(Commit, Option<String>), String>;
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Head {
    pub commit: String,
    /// See [`Follow::known_hosts`].
    pub known_hosts: String,
}

/// The task of one stack, which ends when this is dropped.
struct Job {
    of: (DocumentId, Source),
    follow: watch::Sender<Follow>,
    _task: AbortOnDropHandle<()>,
}

/// Runs until `stop`. Without followed stacks it does nothing but look for them.
pub async fn run(backend: Backend, deployer: Arc<dyn Deployer>, stop: CancellationToken) {
    let looker = Looker { backend, deployer, slots: Arc::new(Semaphore::new(MAX_PARALLEL)) };
    let supervise = async {
        loop {
            match looker.backend.control() {
                Ok(control) if !control.state().documents(&Kind::Follow.prefix()).is_empty() => {
                    looker.supervise(&*control).await;
                }
                _ => {}
            }
            sleep(IDLE).await;
        }
    };
    stop.run_until_cancelled(supervise).await;
}

#[derive(Clone)]
struct Looker {
    backend: Backend,
    deployer: Arc<dyn Deployer>,
    slots: Arc<Semaphore>,
}

impl Looker {
    /// Keeps a job for each followed stack while this manager leads. Returns when there is none.
    async fn supervise(&self, control: &dyn ControlPlane) {
        let Followed { changes, .. } = control.follow();
        let mut documents = changes.filter(|change| {
            std::future::ready(match &change.changed {
                Changed::All => true,
                Changed::Some(objects) => objects.iter().any(|object| matches!(object, ObjectId::Document(_))),
            })
        });
        let (mut jobs, mut leads, mut ticks) = (BTreeMap::<String, Job>::new(), false, tokio::time::interval(TICK));
        ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                _ = ticks.tick() => leads = self.leads().await,
                Some(_) = documents.next() => {}
            }
            let Ok(control) = self.backend.control() else { return };
            let stored = control.state().documents(&Kind::Follow.prefix());
            if stored.is_empty() {
                return;
            }
            let mut earlier = std::mem::take(&mut jobs);
            for document in stored.iter().filter(|_| leads) {
                let (stack, Ok(follow)) = (document.namespace().to_owned(), document.read::<Follow>()) else {
                    continue;
                };
                let of = (document.id, follow.source.clone());
                let job = earlier.remove(&stack).filter(|job| job.of == of).unwrap_or_else(|| {
                    let (follow, current) = watch::channel(follow.clone());
                    let task = skep_io::task::spawn(self.clone().keep_current(stack.clone(), current));
                    Job { of, follow, _task: AbortOnDropHandle::new(task) }
                });
                job.follow.send_replace(follow);
                jobs.insert(stack, job);
            }
        }
    }

    async fn leads(&self) -> bool {
        let Ok(control) = self.backend.control() else { return false };
        control.managers().await.iter().any(|(id, manager)| manager.leader && Some(*id) == self.backend.node())
    }

    async fn keep_current(self, stack: String, mut current: watch::Receiver<Follow>) {
        loop {
            let (requests, pause) = match self.look(&stack).await {
                Ok(follow) => (follow.served, pause(&follow)),
                Err(error) => {
                    tracing::warn!(stack, %error, "the result of a deployment is not recorded; it is repeated");
                    (u64::MAX, Some(IDLE))
                }
            };
            let due = async {
                match pause.and_then(|pause| Instant::now().checked_add(pause)) {
                    Some(at) => sleep_until(at).await,
                    None => std::future::pending().await,
                }
            };
            tokio::select! {
                () = due => {}
                Ok(()) = async { current.wait_for(|follow| follow.requests > requests).await.map(drop) } => {}
            }
        }
    }

    /// Returns the document as it is afterwards.
    async fn look(&self, stack: &str) -> Result<Follow, ControlError> {
        let control = self.backend.control()?;
        let stored = control.current_state().await?.document(&Follow::path(stack));
        let before: Follow = stored.and_then(|stored| stored.read().ok()).ok_or_else(|| super::not_followed(stack))?;
        let after = check(&*self.deployer, &self.slots, stack, before.clone(), &self.backend.clock).await;
        if after == before {
            return Ok(after);
        }
        // A failure may be that of a manager which has lost its majority, and no fault of the commit.
        if !self.leads().await {
            return Err(ControlError::NoLeader);
        }
        change(&*control, (stack, NAME), |now| Ok(merged(now.ok_or_else(|| super::not_followed(stack))?, &after))).await
    }
}

/// One look at a repository. Returns `follow` with its result.
pub(super) async fn check(
    deployer: &dyn Deployer,
    slots: &Semaphore,
    stack: &str,
    mut follow: Follow,
    clock: &skep_proto::model::Clock,
) -> Follow {
    let looked = async {
        let Head { commit, known_hosts } = deployer.head(&follow).await?;
        follow.known_hosts = known_hosts;
        if follow.last.as_ref().is_none_or(|last| last.commit.id != commit) {
            let _slot = slots.acquire().await;
            let (commit, failure) = deployer.deploy(stack, &follow, &commit).await?;
            follow.last = Some(Deployment { commit, at: clock(), failure });
        }
        Ok(())
    };
    let unreachable = looked.await.err().map(|why: String| clip(&why).to_owned());
    Follow { served: follow.requests, unreachable, ..follow }
}

/// Merges the result of a look with concurrent changes by clients.
pub(super) fn merged(now: Follow, looked: &Follow) -> Follow {
    if now.source != looked.source {
        return now;
    }
    let Follow { served, unreachable, last, known_hosts, .. } = looked.clone();
    let known_hosts = if now.known_hosts.is_empty() { known_hosts } else { now.known_hosts.clone() };
    Follow { served, unreachable, last, known_hosts, ..now }
}

/// The time until the next look; `None` to wait for the webhook.
pub(super) fn pause(follow: &Follow) -> Option<Duration> {
    let interval = (follow.source.interval > 0).then(|| Duration::from_secs(follow.source.interval));
    interval.into_iter().chain(follow.unreachable.as_ref().map(|_| RETRY)).min()
}
