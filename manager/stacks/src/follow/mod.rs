//! Stacks that the cluster deploys from git repositories.
//!
//! ```text
//! any manager: skep stack follow, a webhook -> the stack's document
//! the leader:  planner.rs -> runner.rs -> Deployer -> a release -> verdict.rs
//! ```

pub mod deploy_key;
mod deployment;
pub mod hook;
mod planner;
mod runner;
mod source;
mod status;
#[cfg(test)]
mod tests;
mod verdict;

use serde::{Deserialize, Serialize};
use skep_manifest::reader::is_stack_name;
use skep_operations::documents::change;
use skep_proto::model::Version;
use skep_proto::model::document::Kind;
use skep_proto::model::follow::{Deployment, Follow, NAME, Retry, Source};
use skep_proto::model::repository::Confidential;
use skep_proto::model::stack::rights::Rights;

pub use deployment::{Failure, Head, Order, Report};
pub use runner::{Deployer, Follower, LookError, StatusError};
use skep_control::{ControlPlane, Documents};
use skep_core::view::View;
use skep_proto::ControlError;
pub use source::{AddressError, FollowOption, FollowRequest, MIN_INTERVAL, address};
pub use status::StatusRequest;
pub(crate) use status::site;

use crate::StackError;
use crate::settings::{self, Settings};

/// What the API shows of a followed stack. Viewers get the part that `skep_docker_json::visible` lists.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Following {
    pub stack: String,
    pub url: String,
    pub branch: String,
    pub files: Vec<String>,
    pub interval: u64,
    pub is_admin: bool,
    pub no_build: bool,
    /// The names of the stack's variables.
    pub variables: Vec<String>,
    pub rights: Rights,
    /// The line to add to the keys of the repository, or of a submodule, for SSH.
    pub deploy_key: Option<String>,
    pub known_hosts: String,
    /// A requested look at the repository, or a deployment, has not ended.
    pub is_pending: bool,
    pub unreachable: Option<String>,
    pub last: Option<Deployment>,
    pub current: Option<Deployment>,
    /// The revision that a rollback or another apply has put in place of the last release from git.
    pub replaced_by: Option<u64>,
    /// Why the newest commit lacks its status in the repository.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub status_problem: Option<String>,
}

#[derive(Clone, Serialize, Deserialize)]
pub struct Followed {
    pub following: Following,
    pub hook_secret: String,
}

/// Follows a repository, or changes how. Keys and the webhook's secret stay; the newest commit is deployed again.
///
/// # Errors
/// For an invalid request.
pub async fn follow(control: &dyn ControlPlane, stack: &str, request: FollowRequest) -> Result<Followed, StackError> {
    if !is_stack_name(stack) {
        return Err(StackError::Invalid(format!("{stack:?} is not a valid name of a stack")));
    }
    let state = control.current_state().await?;
    if !request.environment.is_empty() {
        check_environment(stack, &request.environment)?;
    }
    let next = |stored: Option<Follow>| -> Result<Follow, ControlError> {
        let source = source::changed(stored.as_ref().map(|old| &old.source), &request);
        Ok(with_source(stored, &source.map_err(ControlError::InvalidArgument)?, &request))
    };
    // A refused request must change no variables, and the deployment must find them.
    next(state.document(&Follow::path(stack)).and_then(|stored| stored.read().ok()))?;
    settings::change(control, stack, &request.settings).await?;
    let follow = change(control, (stack, NAME), next).await?;
    Ok(Followed {
        following: shown(&*control.current_state().await?, stack, &follow),
        hook_secret: follow.hook_secret.0,
    })
}

fn check_environment(stack: &str, environment: &str) -> Result<(), StackError> {
    if environment.starts_with(skep_proto::model::stack::previews::PREFIX) {
        return Err(StackError::Invalid("previews follow their branches by `skep preview set --branches`".into()));
    }
    if !stack.ends_with(&format!("-{environment}")) {
        return Err(StackError::Invalid(format!("the name of the stack {stack} does not end with -{environment}")));
    }
    Ok(())
}

fn with_source(stored: Option<Follow>, source: &Source, request: &FollowRequest) -> Follow {
    let known_hosts = &request.known_hosts;
    let random = || Confidential(hex::encode(rand::random::<[u8; 32]>()));
    let old = stored.unwrap_or_else(|| Follow { deploy_key: random(), hook_secret: random(), ..Follow::default() });
    let old = deployment::abandon(old);
    let server = |source: &Source| address(source).ok().map(|address| (address.host, address.port));
    let keeps_hosts = known_hosts.is_empty() && server(&old.source) == server(source);
    Follow {
        known_hosts: if keeps_hosts { old.known_hosts.clone() } else { known_hosts.clone() },
        source: source.clone(),
        requests: old.requests + 1,
        retry: Some(Retry { commit: String::new(), flags: request.flags.clone().unwrap_or_default() }),
        unreachable: None,
        unreachable_since: None,
        ..old
    }
}

/// Stops following. The stack keeps running.
///
/// # Errors
/// When the stack follows no repository.
pub async fn unfollow(control: &dyn ControlPlane, stack: &str) -> Result<(), StackError> {
    let stored = control.current_state().await?.document(&Follow::path(stack));
    let stored = stored.ok_or_else(|| StackError::NotFound(format!("the stack {stack} follows no repository")))?;
    Ok(control.remove_document(stored.id, Version(0)).await?)
}

/// Has the leader deploy the newest commit again, also after a failure or a rollback.
///
/// # Errors
/// When the stack follows no repository.
pub async fn retry(control: &dyn ControlPlane, stack: &str, retry: Retry) -> Result<(), StackError> {
    let next = |stored: Option<Follow>| {
        let follow = stored.ok_or_else(|| not_followed(stack))?;
        Ok(Follow { requests: follow.requests + 1, retry: Some(retry.clone()), ..follow })
    };
    Ok(change(control, (stack, NAME), next).await.map(drop)?)
}

/// Has the leader look at the repository now.
///
/// # Errors
/// When the stack follows no repository.
pub async fn wake(control: &dyn Documents, stack: &str) -> Result<(), ControlError> {
    let next = |stored: Option<Follow>| {
        let follow = stored.ok_or_else(|| not_followed(stack))?;
        Ok(Follow { requests: follow.requests + 1, ..follow })
    };
    change(control, (stack, NAME), next).await.map(drop)
}

fn not_followed(stack: &str) -> ControlError {
    ControlError::NotFound { kind: "followed stack", reference: stack.to_owned() }
}

/// By stack. One that cannot be read is a finding.
pub fn list(state: &View) -> Vec<Following> {
    let all = state.documents(&Kind::Follow.prefix());
    all.iter().filter_map(|stored| Some(shown(state, stored.namespace(), &stored.read().ok()?))).collect()
}

fn shown(state: &View, stack: &str, follow: &Follow) -> Following {
    let Source { url, branch, files, interval, is_admin, no_build, ssh_key, .. } = follow.source.clone();
    let Settings { variables, rights } = settings::show(state, stack).unwrap_or_default();
    // A weak secret could be guessed from the hash.
    let without_hash = |one: &Deployment| Deployment { result: None, ..one.clone() };
    let is_pending = follow.requests > follow.served || follow.current.is_some();
    Following {
        stack: stack.to_owned(),
        url,
        branch,
        files,
        interval,
        is_admin,
        no_build,
        variables,
        rights,
        deploy_key: if ssh_key.0.is_empty() { deploy_key::public(follow, stack) } else { None },
        known_hosts: follow.known_hosts.clone(),
        is_pending,
        status_problem: follow.source.forge.and(follow.status_problem.clone()),
        unreachable: follow.unreachable.clone(),
        last: follow.last.as_ref().map(without_hash),
        current: follow.current.as_ref().map(without_hash),
        replaced_by: if is_pending { None } else { replaced_by(state, stack, follow) },
    }
}

/// See [`Following::replaced_by`].
fn replaced_by(state: &View, stack: &str, follow: &Follow) -> Option<u64> {
    let own = follow.released.as_ref()?.revision?;
    let history = crate::revisions::history(state, stack).ok()?;
    history.revisions.iter().rfind(|one| !one.is_amendment).map(|last| last.number).filter(|last| *last > own)
}
