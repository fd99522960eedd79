//! Stacks that the cluster deploys from git repositories.
//!
//! ```text
//! skep stack follow, a webhook -> the stack's document -> runner.rs on the leader -> Deployer -> an ordinary apply
//! ```

pub mod deploy_key;
pub mod hook;
mod runner;
#[cfg(test)]
mod tests;

use std::path::{Component, Path};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use skep_backend::state::ClusterState;
use skep_backend::{ControlError, ControlPlane};
use skep_dockerfile::{GitAddress, GitScheme};
use skep_manifest::reader::is_stack_name;
use skep_operations::documents::{change, require_version};
use skep_proto::model::Version;
use skep_proto::model::document::Kind;
use skep_proto::model::follow::{Deployment, Follow, NAME, Source};
use skep_proto::model::repository::Confidential;

pub use runner::{Deployer, Head, run};

use crate::StackError;

/// Hosts of repositories limit their requests.
pub const MIN_INTERVAL: Duration = Duration::from_secs(5);
const MAX_FILES: usize = 100;

/// It holds a password, and so has no `Debug`.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct FollowRequest {
    /// It may have a user and a password.
    pub url: String,
    pub branch: String,
    pub files: Vec<String>,
    /// Seconds; 0 for the webhook alone.
    pub interval: u64,
    pub is_admin: bool,
    /// A password or token for HTTPS.
    pub password: String,
    pub certificates: String,
    pub known_hosts: String,
}

/// What anybody may see of a followed stack.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Following {
    pub stack: String,
    pub url: String,
    pub branch: String,
    pub files: Vec<String>,
    pub interval: u64,
    pub is_admin: bool,
    /// For SSH: the line to add to the repository's keys.
    pub deploy_key: Option<String>,
    pub known_hosts: String,
    /// A requested look at the repository has not ended.
    pub is_pending: bool,
    pub unreachable: Option<String>,
    pub last: Option<Deployment>,
}

#[derive(Clone, Serialize, Deserialize)]
pub struct Followed {
    pub following: Following,
    pub hook_secret: String,
}

/// Follows a repository, or changes how. Keys and the webhook's secret stay; the newest commit is deployed again.
///
/// # Errors
/// For an invalid request, and while a manager runs an earlier release.
pub async fn follow(control: &dyn ControlPlane, stack: &str, request: FollowRequest) -> Result<Followed, StackError> {
    if !is_stack_name(stack) {
        return Err(StackError::Invalid(format!("{stack:?} is not a valid name of a stack")));
    }
    let known_hosts = request.known_hosts.clone();
    let source = source(request).map_err(StackError::Invalid)?;
    require_version(&*control.current_state().await?, "following a repository")?;
    let follow = change(control, (stack, NAME), |stored| Ok(with_source(stored, &source, &known_hosts))).await?;
    Ok(Followed { following: shown(stack, &follow), hook_secret: follow.hook_secret.0 })
}

fn with_source(stored: Option<Follow>, source: &Source, known_hosts: &str) -> Follow {
    let random = || Confidential(hex::encode(rand::random::<[u8; 32]>()));
    let old = stored.unwrap_or_else(|| Follow { deploy_key: random(), hook_secret: random(), ..Follow::default() });
    let server = |source: &Source| address(source).ok().map(|address| (address.host, address.port));
    let keeps_hosts = known_hosts.is_empty() && server(&old.source) == server(source);
    Follow {
        known_hosts: if keeps_hosts { old.known_hosts.clone() } else { known_hosts.to_owned() },
        source: source.clone(),
        requests: old.requests + 1,
        unreachable: None,
        last: None,
        ..old
    }
}

fn source(request: FollowRequest) -> Result<Source, String> {
    let FollowRequest { url, branch, files, interval, is_admin, password, certificates, known_hosts: _ } = request;
    let is_remote =
        ["https://", "http://", "ssh://", "git://", "github.com/"].iter().any(|start| url.starts_with(start))
            || (!url.contains("://") && url.split_once(':').is_some_and(|(host, _)| host.contains('@')));
    if !is_remote || url.contains(['#', '?']) {
        return Err("the address is https://HOST/PATH or git@HOST:PATH; name a branch with --branch".to_owned());
    }
    let parsed = GitAddress::parse(&url).map_err(|why| format!("the address cannot be used: {why}"))?;
    let (user, own) = parsed.login.split_once(':').unwrap_or((&parsed.login, ""));
    let decoded = |text: &str| skep_proto::percent::decode(text).unwrap_or_else(|| text.to_owned());
    let password = Confidential(if password.is_empty() { decoded(own) } else { password });
    if !password.0.is_empty() && parsed.scheme != GitScheme::Https {
        return Err("a password or token is sent only over https://; for SSH the cluster makes a key".to_owned());
    }
    // A token in place of the user is a password too.
    let (user, password) = match (parsed.scheme, password.0.is_empty()) {
        (GitScheme::Https, true) => (String::new(), Confidential(decoded(user))),
        _ => (decoded(user), password),
    };
    if interval > 0 && interval < MIN_INTERVAL.as_secs() {
        return Err(format!("the interval is at least {}s, or 0s for the webhook alone", MIN_INTERVAL.as_secs()));
    }
    let is_inside = |file: &&String| {
        !file.is_empty()
            && Path::new(file).components().all(|part| matches!(part, Component::Normal(_) | Component::CurDir))
    };
    if let Some(file) = files.iter().find(|file| !is_inside(file) || *file == "-") {
        return Err(format!("--file {file}: write a path from the root of the repository"));
    }
    if files.len() > MAX_FILES {
        return Err(format!("at most {MAX_FILES} files are applied: name their directory"));
    }
    let login = if parsed.login.is_empty() { String::new() } else { format!("{}@", parsed.login) };
    let source =
        Source { url: url.replacen(&login, "", 1), user, branch, files, interval, is_admin, password, certificates };
    address(&source).map(|_| source)
}

/// The branch of a source. For SSH it has the user; a password is not part of it.
///
/// # Errors
/// What is wrong with the address or the branch.
pub fn address(source: &Source) -> Result<GitAddress, String> {
    if source.branch.contains(['#', '&', '?', '=']) {
        return Err(format!("{:?} is no branch", source.branch));
    }
    let branch = if source.branch.is_empty() { String::new() } else { format!("?branch={}", source.branch) };
    let address = GitAddress::parse(&format!("{}{branch}", source.url))?;
    let is_user = source.user.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte));
    match address.scheme {
        GitScheme::Ssh if !is_user || source.user.starts_with('-') => {
            Err("the name of its user is not valid".to_owned())
        }
        GitScheme::Ssh => Ok(GitAddress { login: source.user.clone(), ..address }),
        GitScheme::Https | GitScheme::Http | GitScheme::Git => Ok(address),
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

/// Has the leader look at the repository now.
///
/// # Errors
/// When the stack follows no repository.
pub async fn wake(control: &dyn ControlPlane, stack: &str) -> Result<(), ControlError> {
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
pub fn list(state: &dyn ClusterState) -> Vec<Following> {
    let all = state.documents(&Kind::Follow.prefix());
    all.iter().filter_map(|stored| Some(shown(stored.namespace(), &stored.read().ok()?))).collect()
}

fn shown(stack: &str, follow: &Follow) -> Following {
    let Source { url, branch, files, interval, is_admin, .. } = follow.source.clone();
    let is_ssh = address(&follow.source).is_ok_and(|address| address.scheme == GitScheme::Ssh);
    Following {
        stack: stack.to_owned(),
        url,
        branch,
        files,
        interval,
        is_admin,
        deploy_key: is_ssh.then(|| deploy_key::public(follow, stack)).flatten(),
        known_hosts: follow.known_hosts.clone(),
        is_pending: follow.requests > follow.served,
        unreachable: follow.unreachable.clone(),
        last: follow.last.clone(),
    }
}
