//! Reads a branch of a repository that a stack follows.

use std::collections::BTreeMap;
use std::path::Path;

use skep_proto::git::GitAddress;

use super::git::{Fetch, GitAccess};
use super::git_command::{GitError, MAX_OUTPUT};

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
    Ok(find(address, access, work).await?.commit)
}

/// The commits of all branches but the address's own, by their names.
///
/// # Errors
/// [`GitError`], also for a list that is too long to be read whole.
pub async fn other_branches(
    address: &GitAddress,
    access: &GitAccess,
    work: &Path,
) -> Result<BTreeMap<String, String>, GitError> {
    let git = Fetch::new(address, access, work).await?.open(address, work).await?;
    let listed = git.run(&["ls-remote", "--symref", "origin", "HEAD", "refs/heads/*"]).await?;
    if listed.len() as u64 >= MAX_OUTPUT {
        return Err(GitError::Invalid("it has too many branches to list: delete those that are merged".into()));
    }
    let entries = listed.lines().filter_map(|line| line.split_once('\t'));
    let default =
        entries.clone().filter(|(_, name)| *name == "HEAD").find_map(|(target, _)| target.strip_prefix("ref: "));
    let own = if address.reference.is_empty() { default } else { Some(&*address.reference) };
    let others = entries.filter(|(commit, name)| Some(*name) != own && !commit.starts_with("ref: "));
    Ok(others
        .filter_map(|(commit, name)| Some((name.strip_prefix("refs/heads/")?.to_owned(), commit.to_owned())))
        .collect())
}

/// A branch or a tag of a remote repository.
struct RemoteReference {
    commit: String,
    full_name: String,
}

/// Finds the branch, or else the tag with its name, as `git clone --branch` does.
async fn find(address: &GitAddress, access: &GitAccess, work: &Path) -> Result<RemoteReference, GitError> {
    let git = Fetch::new(address, access, work).await?.open(address, work).await?;
    let (names, missing) = match address.reference.strip_prefix("refs/heads/") {
        // `^{}` is the commit of an annotated tag.
        Some(name) => (
            vec![address.reference.clone(), format!("refs/tags/{name}^{{}}"), format!("refs/tags/{name}")],
            format!("it has no branch or tag {name}"),
        ),
        None => (vec!["HEAD".into()], "it has no commit on its default branch: push one, or name a branch".into()),
    };
    let arguments: Vec<_> = ["ls-remote", "origin"].into_iter().chain(names.iter().map(String::as_str)).collect();
    let listed = git.run(&arguments).await?;
    let entries: Vec<_> = listed.lines().filter_map(|line| line.split_once('\t')).collect();
    let found = names.iter().find_map(|wanted| entries.iter().find(|(_, name)| name == wanted));
    let (commit, name) = found.ok_or(GitError::Invalid(missing))?;
    Ok(RemoteReference { commit: (*commit).to_owned(), full_name: name.trim_end_matches("^{}").to_owned() })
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
    let reference =
        if address.reference.is_empty() { String::new() } else { find(address, access, work).await?.full_name };
    let address = &GitAddress { reference, ..address.clone() };
    let git = Fetch::new(address, access, work).await?.repository(address, tree, 0).await?;
    let described = git.run(&["log", "-1", "--format=%H%x00%an%x00%s", "HEAD"]).await?;
    let mut parts = described.trim_end().splitn(3, '\0').map(str::to_owned);
    let mut next = || parts.next().unwrap_or_default();
    Ok(Checkout { commit: next(), author: next(), subject: next() })
}
