//! The leader's shell for the jobs of `planner.rs`: it reaches repositories, and records the results.
//!
//! A deployment has two halves, each with a run of its own. The [`Deployer`] makes a release of the commit, and ends.
//! When the stored release has its verdict, a second run records that. The next leader repeats only the half that was
//! interrupted.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use skep_control::duties::{Duty, Outcome, Runs};
use skep_core::view::View;
use skep_operations::Backend;
use skep_operations::documents::change;
use skep_proto::ControlError;
use skep_proto::model::Timestamp;
use skep_proto::model::follow::{Cause, CommitStatus, Deployment, Follow, NAME, Phase};
use skep_proto::model::stack::previews::PREFIX;
use tokio::sync::{Semaphore, mpsc};

use super::deployment::{self, Failure, Head, Order, Report};
use super::planner::{self, Attempt, AwaitedRelease, FollowJob};
use super::status::{self, StatusRequest};
use super::verdict::{self, Awaited, Verdict};
use crate::sealed::Vault;
use crate::{StackError, previews};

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

    /// # Errors
    /// Why the repository's server has not taken the status.
    async fn set_status(&self, follow: &Follow, request: StatusRequest) -> Result<(), StatusError>;
}

#[derive(Debug, thiserror::Error)]
pub enum StatusError {
    #[error("{0}")]
    Temporary(String),
    /// Another attempt would get the same answer.
    #[error("{0}")]
    Refused(String),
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

/// The leader's duty to keep followed stacks current.
pub struct Follower {
    backend: Backend,
    deployer: Arc<dyn Deployer>,
    slots: Semaphore,
}

#[async_trait]
impl Duty for Follower {
    type Job = FollowJob;
    type Note = AwaitedRelease;
    const NAME: &'static str = "repositories";
    /// Clients wait for these jobs.
    const PLAN_INTERVAL: Duration = Duration::from_millis(200);

    fn jobs(&self, state: &Arc<View>) -> BTreeSet<FollowJob> {
        planner::jobs(state)
    }

    fn due_at(&self, state: &Arc<View>, job: &FollowJob, runs: Runs<AwaitedRelease>) -> Option<Timestamp> {
        planner::due_at(state, job, runs)
    }

    async fn run(self: Arc<Self>, job: FollowJob, runs: Runs<AwaitedRelease>) -> Outcome<AwaitedRelease> {
        let stack = job.stack.as_str();
        if let Some(status) = &job.status {
            return if self.report(stack, status).await.unwrap_or(false) {
                Outcome::Done(None)
            } else {
                Outcome::Failed
            };
        }
        match job.deployment {
            None => match self.look(stack).await {
                Ok(()) => return Outcome::Done(None),
                Err(error) => tracing::warn!(stack, %error, "a look at a repository is not recorded; it is repeated"),
            },
            Some(own) => match self.deploy(stack, own, planner::awaited(runs)).await {
                Ok(awaited) => return Outcome::Done(awaited),
                Err(error) => {
                    tracing::warn!(stack, %error, "the result of a deployment is not recorded; it is repeated");
                }
            },
        }
        Outcome::Failed
    }
}

impl Follower {
    pub fn new(backend: Backend, deployer: Arc<dyn Deployer>) -> Self {
        Self { backend, deployer, slots: Semaphore::new(MAX_PARALLEL) }
    }

    async fn look(&self, stack: &str) -> Result<(), ControlError> {
        let before = self.update(stack, |follow| follow).await?;
        let head = self.deployer.head(&before).await.map_err(|error| error.to_string());
        let control = self.backend.control()?;
        let now = control.state().now();
        let follow = self.update(stack, |follow| deployment::looked(follow, &before, head.clone(), now)).await?;
        if head.is_ok() && follow.source == before.source {
            let looked = previews::branches::look(&*control, &*self.deployer, stack, &follow).await;
            looked.unwrap_or_else(|error| tracing::warn!(stack, %error, "previews wait for the next look"));
        }
        Ok(())
    }

    /// Sends a status to the repository, and records the result. Returns false if it is to be sent again.
    async fn report(&self, stack: &str, status: &CommitStatus) -> Result<bool, ControlError> {
        let follow = self.update(stack, |follow| follow).await?;
        let Some(forge) = follow.source.forge else { return Ok(true) };
        let site = status::site(&self.backend.control()?.state(), stack);
        let sent = match status::request(&follow, forge, stack, status, site.as_deref()) {
            Ok(request) => self.deployer.set_status(&follow, request).await,
            Err(error) => Err(StatusError::Refused(error.to_string())),
        };
        let is_final = !matches!(sent, Err(StatusError::Temporary(_)));
        let problem = sent.err().map(|error| error.to_string());
        let next = |follow: Follow| {
            let reported = if is_final { Some(status.clone()) } else { follow.reported };
            Follow { reported, status_problem: problem.clone(), ..follow }
        };
        self.update(stack, next).await?;
        Ok(is_final)
    }

    /// Takes the deployment to its end, or to a release that is still open.
    async fn deploy(
        &self,
        stack: &str,
        own: Attempt,
        awaited: Option<Awaited>,
    ) -> Result<AwaitedRelease, ControlError> {
        let mut outcome = Ok(());
        if self.current(stack, own).await?.is_some_and(|(_, one)| one.phase != Phase::Releasing) {
            let _slot = self.slots.acquire().await;
            let Some((follow, current)) = self.current(stack, own).await? else { return Ok(None) };
            outcome = self.begin_release(stack, own, &follow, &current).await?;
        }
        let Some((_, current)) = self.current(stack, own).await? else { return Ok(None) };
        let control = self.backend.control()?;
        if current.phase == Phase::Releasing {
            let state = control.state();
            let verdict = verdict::of(&state, stack, &current, awaited);
            outcome = match verdict {
                Verdict::Open { release, .. } => return Ok(Some(release)),
                Verdict::Succeeded => Ok(()),
                Verdict::Failed(reason) => Err(verdict::failure(&self.backend, &state, stack, reason).await),
            };
        }
        let failure = outcome.err();
        let now = control.state().now();
        self.record(stack, own, |follow| deployment::ended(follow, failure.clone(), now)).await?;
        Ok(None)
    }

    /// The document and its deployment, unless another deployment has replaced this one.
    async fn current(&self, stack: &str, own: Attempt) -> Result<Option<(Follow, Deployment)>, ControlError> {
        let follow = self.update(stack, |follow| follow).await?;
        if Attempt::of(&follow) != Some(own) {
            return Ok(None);
        }
        Ok(follow.current.clone().map(|current| (follow, current)))
    }

    /// Runs the deployer, and records its reports. Returns its outcome.
    async fn begin_release(
        &self,
        stack: &str,
        own: Attempt,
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
                self.record(stack, own, next).await?;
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
            vault: Vault::of(&state, stack).map_err(|error| Failure::new(Cause::Refused, error.to_string()))?,
            held: deployment::held(follow, super::replaced_by(&state, stack, follow).is_some()),
        })
    }

    /// Changes the document unless another deployment has replaced this one.
    async fn record(
        &self,
        stack: &str,
        own: Attempt,
        next: impl Fn(Follow) -> Follow + Send + Sync,
    ) -> Result<(), ControlError> {
        self.update(stack, |follow| if Attempt::of(&follow) == Some(own) { next(follow) } else { follow })
            .await
            .map(drop)
    }

    async fn update(&self, stack: &str, next: impl Fn(Follow) -> Follow + Send + Sync) -> Result<Follow, ControlError> {
        // A failure may be that of a manager which has lost its majority, and no fault of the commit.
        if !self.backend.leads().await {
            return Err(ControlError::NoLeader);
        }
        let next = |stored: Option<Follow>| stored.map(&next).ok_or_else(|| super::not_followed(stack));
        change(&*self.backend.control()?, (stack, NAME), next).await
    }
}
