//! Reads a branch of a repository that a stack follows.

use std::path::Path;

use skep_dockerfile::GitAddress;

use super::git::{Fetch, GitAccess};
use super::git_command::GitError;

pub struct Checkout {
    pub commit: String,
    pub author: String,
    pub subject: String,
}

/// The commit of the address's branch, without fetching it. `work` is a directory for temporary files.
///
/// # Errors
/// [`GitError`].
pub async fn branch_head(address: &GitAddress, access: &GitAccess, work: &Path) -> Result<String, GitError> {
    let git = Fetch::new(address, access, work).open(address, work).await?;
    let wanted = if address.reference.is_empty() { "HEAD" } else { &address.reference };
    let listed = git.run(&["ls-remote", "origin", wanted]).await?;
    let found = listed.lines().filter_map(|line| line.split_once('\t')).find(|(_, name)| *name == wanted);
    let (commit, _) = found.ok_or_else(|| match wanted.strip_prefix("refs/heads/") {
        Some(branch) => GitError::Invalid(format!("it has no branch {branch}")),
        None => GitError::Invalid("it has no commit on its default branch: push one, or name a branch".to_owned()),
    })?;
    Ok(commit.to_owned())
}

/// Checks the branch out into the empty directory `tree`, with its submodules and without its history.
///
/// # Errors
/// [`GitError`].
pub async fn fetch_branch(
    address: &GitAddress,
    access: &GitAccess,
    work: &Path,
    tree: &Path,
) -> Result<Checkout, GitError> {
    let git = Fetch::new(address, access, work).repository(address, tree, 0).await?;
    let described = git.run(&["log", "-1", "--format=%H%x00%an%x00%s", "HEAD"]).await?;
    let mut parts = described.trim_end().splitn(3, '\0').map(str::to_owned);
    let mut next = || parts.next().unwrap_or_default();
    Ok(Checkout { commit: next(), author: next(), subject: next() })
}
