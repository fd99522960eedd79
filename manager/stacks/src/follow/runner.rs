//! The leader's part. Two loops run for each stack, and share nothing but its document: one looks at the repository and
//! decides which deployment is current, the other runs that one for as long as it is.
//!
//! A deployment has two halves. The [`Deployer`] makes a release of the commit, and ends. Then the runner takes the verdict
//! from the stored release. The next leader repeats only the half that was interrupted.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use futures_util::StreamExt;
use skep_backend::state::{Changed, Followed, ObjectId};
use skep_backend::{ControlError, ControlPlane};
use skep_operations::Backend;
use skep_operations::documents::change;
use skep_proto::model::document::Kind;
use skep_proto::model::follow::{Cause, Deployment, Follow, NAME, Phase, Source};
use skep_proto::model::stack::previews::PREFIX;
use skep_proto::model::{DocumentId, Timestamp};
use tokio::sync::{Semaphore, mpsc, watch};
use tokio::time::{Instant, sleep, sleep_until};
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

use super::deployment::{self, Failure, Head, Order, Report};
use super::verdict;
use crate::sealed::Vault;
use crate::{StackError, previews};

/// Time between two looks for followed stacks while there is none.
const IDLE: Duration = Duration::from_secs(2);
/// Time between two looks at who leads.
const TICK: Duration = Duration::from_millis(250);
/// Reports that are recorded in one write.
const MAX_REPORTS: usize = 16;
/// Deployments that fetch or build at a time.
const MAX_PARALLEL: usize = 4;

/// Reaches repositories, and reads their files.
#[async_trait]
pub trait Deployer: Send + Sync + 'static {
    /// # Errors
    /// Why the branch cannot be read.
    async fn head(&self, follow: &Follow) -> Result<Head, LookError>;

    /// The commits of all branches but the followed one, by their names.
    ///
    /// # Errors
    /// Why they cannot be listed completely.
    async fn other_branches(&self, follow: &Follow) -> Result<BTreeMap<String, String>, LookError>;

    /// Reads and builds the branch, which may have moved beyond the order's commit, and proposes it as a release.
    ///
    /// # Cancel safety
    /// A dropped call ends its builds. An apply that was accepted is the leader's, and continues.
    async fn propose(&self, follow: &Follow, order: Order, reports: mpsc::Sender<Report>) -> Result<(), Failure>;
}

/// Why a repository cannot be read.
#[derive(Debug, thiserror::Error)]
pub enum LookError {
    #[error(transparent)]
    Address(#[from] super::AddressError),
    #[error("the leader cannot check it out: {0}")]
    Local(#[from] std::io::Error),
    #[error("the server does not answer")]
    Silent,
    /// git has no error codes.
    #[error("{0}")]
    Git(String),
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
        let mut jobs = BTreeMap::<String, Job>::new();
        let mut leads = false;
        let mut ticks = tokio::time::interval(TICK);
        ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                _ = ticks.tick() => leads = self.backend.leads().await,
                Some(_) = documents.next() => {}
            }
            let Ok(control) = self.backend.control() else { return };
            let stored = control.state().documents(&Kind::Follow.prefix());
            if stored.is_empty() {
                return;
            }
            let mut earlier = std::mem::take(&mut jobs);
            if !leads {
                continue;
            }
            for document in &stored {
                let stack = document.namespace().to_owned();
                let Ok(follow) = document.read::<Follow>() else {
                    continue;
                };
                let of = (document.id, follow.source.clone());
                let job = earlier.remove(&stack).filter(|job| job.of == of).unwrap_or_else(|| {
                    let (follow, current) = watch::channel(follow.clone());
                    let task = skep_io::task::spawn(self.clone().keep_current(stack.clone(), current));
                    Job { of, follow, _task: AbortOnDropHandle::new(task) }
                });
                if *job.follow.borrow() != follow {
                    job.follow.send_replace(follow);
                }
                jobs.insert(stack, job);
            }
        }
    }

    async fn keep_current(self, stack: String, document: watch::Receiver<Follow>) {
        tokio::join!(self.keep_looking(&stack, document.clone()), self.keep_deploying(&stack, document));
    }

    async fn keep_looking(&self, stack: &str, mut document: watch::Receiver<Follow>) {
        loop {
            let mut follow = match self.look(stack).await {
                Ok(follow) => follow,
                Err(error) => {
                    tracing::warn!(stack, %error, "a look at a repository is not recorded; it is repeated");
                    sleep(IDLE).await;
                    continue;
                }
            };
            let start = Instant::now();
            let looked_at = self.now();
            loop {
                let due = deployment::pause(&follow, looked_at).and_then(|pause| start.checked_add(pause));
                tokio::select! {
                    () = sleep_until(due.unwrap_or(start)), if due.is_some() => break,
                    Ok(()) = document.changed() => {}
                    else => return,
                }
                // The channel may still have the document from before the look.
                follow = self.stored(stack).unwrap_or(follow);
            }
        }
    }

    /// Returns the document as it is afterwards.
    async fn look(&self, stack: &str) -> Result<Follow, ControlError> {
        let before = self.update(stack, |follow| follow).await?;
        let head = self.deployer.head(&before).await.map_err(|error| error.to_string());
        let follow = self.update(stack, |follow| deployment::looked(follow, &before, head.clone(), self.now())).await?;
        if head.is_ok() && follow.source == before.source {
            let looked = previews::branches::look(&*self.backend.control()?, &*self.deployer, stack, &follow).await;
            looked.unwrap_or_else(|error| tracing::warn!(stack, %error, "previews wait for the next look"));
        }
        Ok(follow)
    }

    async fn keep_deploying(&self, stack: &str, mut document: watch::Receiver<Follow>) {
        loop {
            let begun = document.wait_for(|follow| follow.current.is_some()).await.map(|follow| attempt(&follow));
            let Ok(own) = begun else { return };
            let work = async {
                while let Err(error) = self.deploy(stack, own).await {
                    tracing::warn!(stack, %error, "the result of a deployment is not recorded; it is repeated");
                    sleep(IDLE).await;
                }
                std::future::pending().await
            };
            // Its own end replaces it too.
            let replaced = async { document.wait_for(|follow| attempt(follow) != own).await.is_ok() };
            let is_followed: bool = tokio::select! {
                never = work => never,
                is_followed = replaced => is_followed,
            };
            if !is_followed {
                return;
            }
        }
    }

    async fn deploy(&self, stack: &str, own: Attempt) -> Result<(), ControlError> {
        let mut outcome = Ok(());
        if self.current(stack, own).await?.is_some_and(|(_, one)| one.phase != Phase::Releasing) {
            let _slot = self.slots.acquire().await;
            let Some((follow, current)) = self.current(stack, own).await? else { return Ok(()) };
            outcome = self.begin_release(stack, &follow, &current).await?;
        }
        let current = self.current(stack, own).await?;
        let control = self.backend.control()?;
        let Some((_, current)) = current else {
            return Ok(());
        };
        if current.phase == Phase::Releasing {
            outcome = verdict::of(&self.backend, &*control, stack, &current).await;
        }
        let failure = outcome.err();
        self.record(stack, own, |follow| deployment::ended(follow, failure.clone(), self.now())).await
    }

    /// The document and its deployment, unless another deployment has replaced this one.
    async fn current(&self, stack: &str, own: Attempt) -> Result<Option<(Follow, Deployment)>, ControlError> {
        let follow = self.update(stack, |follow| follow).await?;
        if attempt(&follow) != own {
            return Ok(None);
        }
        Ok(follow.current.clone().map(|current| (follow, current)))
    }

    /// Runs the deployer, and records its reports. Returns its outcome.
    async fn begin_release(
        &self,
        stack: &str,
        follow: &Follow,
        current: &Deployment,
    ) -> Result<Result<(), Failure>, ControlError> {
        let (sender, mut receiver) = mpsc::channel(MAX_REPORTS);
        let proposing = async {
            let order = self.order(stack, follow, current).await?;
            let vault = order.vault.clone();
            let proposed = self.deployer.propose(follow, order, sender).await;
            proposed.map_err(|failure| Failure::new(failure.cause, vault.concealed(&failure.text)))
        };
        let recording = async {
            let mut reports = Vec::new();
            while receiver.recv_many(&mut reports, MAX_REPORTS).await > 0 {
                let next = |follow| reports.iter().cloned().fold(follow, deployment::reported);
                self.record(stack, attempt(follow), next).await?;
                reports.clear();
            }
            Ok::<_, ControlError>(())
        };
        tokio::try_join!(async { Ok(proposing.await) }, recording).map(|(outcome, ())| outcome)
    }

    async fn order(&self, stack: &str, follow: &Follow, current: &Deployment) -> Result<Order, Failure> {
        let interrupted = |error: StackError| Failure::new(Cause::Interrupted, error.to_string());
        let control = self.backend.control().map_err(|error| interrupted(error.into()))?;
        if follow.source.environment.starts_with(PREFIX) {
            previews::open(&*control, stack).await.map_err(interrupted)?;
        }
        let state = control.state();
        Ok(Order {
            stack: stack.to_owned(),
            environment: follow.source.environment.clone(),
            commit: current.commit.clone(),
            files: follow.source.files.clone(),
            no_build: follow.source.no_build,
            flags: current.flags.clone().unwrap_or_default(),
            is_requested: current.flags.is_some(),
            vault: Vault::of(&*state, stack).map_err(|error| Failure::new(Cause::Refused, error.to_string()))?,
            held: deployment::held(follow, super::replaced_by(&*state, stack, follow).is_some()),
        })
    }

    /// Changes the document unless another deployment has replaced this one.
    async fn record(
        &self,
        stack: &str,
        own: Attempt,
        next: impl Fn(Follow) -> Follow + Send + Sync,
    ) -> Result<(), ControlError> {
        self.update(stack, |follow| if attempt(&follow) == own { next(follow) } else { follow }).await.map(drop)
    }

    async fn update(&self, stack: &str, next: impl Fn(Follow) -> Follow + Send + Sync) -> Result<Follow, ControlError> {
        // A failure may be that of a manager which has lost its majority, and no fault of the commit.
        if !self.backend.leads().await {
            return Err(ControlError::NoLeader);
        }
        let next = |stored: Option<Follow>| stored.map(&next).ok_or_else(|| super::not_followed(stack));
        change(&*self.backend.control()?, (stack, NAME), next).await
    }

    fn stored(&self, stack: &str) -> Option<Follow> {
        self.backend.control().ok()?.state().document(&Follow::path(stack))?.read().ok()
    }

    fn now(&self) -> Timestamp {
        (self.backend.clock)()
    }
}

/// Identifies the deployment in progress. The number of an abandoned one may be used again.
type Attempt = Option<(u64, Timestamp)>;

fn attempt(follow: &Follow) -> Attempt {
    follow.current.as_ref().map(|current| (current.number, current.at))
}
