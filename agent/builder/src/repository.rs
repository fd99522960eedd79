//! Git repositories as build contexts and sources of `ADD`.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use crate::files::{GitAccess, GitError, fetch_git};
use skep_backend::build::{BuildClient, BuildError, BuildErrorKind};
use skep_proto::git::{GitAddress, GitScheme};

use super::errors;
use super::mounts::AgentSocket;

/// SSH agent of the client that repositories are fetched with, as with BuildKit.
const AGENT: &str = "default";

/// What to fetch.
pub struct Repository<'a> {
    pub url: &'a str,
    /// The commit that it must have; empty for any.
    pub commit: &'a str,
    pub keeps_git: bool,
}

/// Fetches a repository below `work`; returns the folder with its files.
pub async fn fetch(client: &Arc<dyn BuildClient>, wanted: &Repository<'_>, work: &Path) -> Result<PathBuf, BuildError> {
    let invalid = |text: String| BuildError::new(BuildErrorKind::Invalid, text);
    let address = GitAddress::parse(wanted.url);
    let mut address = address.map_err(|text| invalid(format!("the address of the git repository is wrong: {text}")))?;
    if !wanted.commit.is_empty() {
        wanted.commit.clone_into(&mut address.commit);
    }
    let failed = |error| errors::io("making a directory for a git repository", &error);
    std::fs::create_dir_all(work).map_err(failed)?;
    let mut access = GitAccess::default();
    let mut agent = None;
    match address.scheme {
        GitScheme::Https | GitScheme::Http => access.authorization = authorization(client, &address.host).await?,
        GitScheme::Ssh if given(client.ssh_agent(AGENT).await)?.is_some() => {
            let socket = work.join("agent");
            agent = Some(AgentSocket::open(&socket, client.clone(), AGENT).map_err(failed)?);
            access.ssh_agent = Some(socket);
        }
        GitScheme::Ssh | GitScheme::Git => {}
    }
    let fetched = fetch_git(&address, &access, wanted.keeps_git, work).await;
    drop(agent);
    fetched.map_err(|error| {
        let kind = match &error {
            GitError::Missing => BuildErrorKind::Unsupported,
            GitError::Invalid(_) | GitError::TooLarge(_) => BuildErrorKind::Invalid,
            GitError::Failed(_) | GitError::Part(..) => BuildErrorKind::Failed,
            GitError::Io(error) => return errors::io("fetching a git repository", error),
        };
        BuildError::new(kind, error.to_string())
    })
}

/// The header that the client's secrets give for a server, by BuildKit's names.
async fn authorization(client: &Arc<dyn BuildClient>, host: &str) -> Result<Option<String>, BuildError> {
    for (name, is_token) in [("GIT_AUTH_HEADER", false), ("GIT_AUTH_TOKEN", true)] {
        for id in [format!("{name}.{host}"), name.to_owned()] {
            if let Some(secret) = given(client.secret(&id).await)? {
                let text = String::from_utf8_lossy(&secret).trim().to_owned();
                return Ok(Some(if is_token { GitAccess::token(&text) } else { text }));
            }
        }
    }
    Ok(None)
}

/// Clients of the classic builder have no secrets, which is no error here: most repositories are public.
fn given<T>(answer: Result<Option<T>, BuildError>) -> Result<Option<T>, BuildError> {
    match answer {
        Err(error) if error.kind == BuildErrorKind::Unsupported => Ok(None),
        answer => answer,
    }
}
