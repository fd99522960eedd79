//! Fetches git repositories for build contexts and `ADD`, with the node's own `git`.
//!
//! Strangers write both the address and the repository. So git runs without any configuration, hook, filter, helper or
//! prompt, speaks only the address's own protocol, and connects only to addresses that were checked. Submodules are
//! fetched here, one by one, because `git submodule` would connect to wherever they point.

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use skep_proto::git::{GitAddress, GitScheme};

use super::git_command::{Git, GitError};
use super::git_lfs;
use crate::web::{Network, Web};

/// Submodules of submodules that are fetched.
const MAX_DEPTH: usize = 5;
/// Digits of an id in a repository with SHA-256.
const SHA256_DIGITS: usize = 64;

/// What a client gives for private repositories.
#[derive(Default)]
pub struct GitAccess {
    /// Value of the header `Authorization` for web servers.
    pub authorization: Option<String>,
    /// Socket of the client's SSH agent.
    pub ssh_agent: Option<PathBuf>,
    pub ssh_key: Option<SshKey>,
    /// A file of PEM certificates that replace the node's.
    pub certificates: Option<PathBuf>,
    /// For what is fetched, and again for what is checked out, submodules included.
    pub max_bytes: Option<u64>,
    /// Replace the pointers of Git LFS by their content, which BuildKit does not do for a build.
    pub fetches_lfs: bool,
}

/// Files whose paths have no quotation marks.
pub struct SshKey {
    pub identity: PathBuf,
    /// If it is empty, the server's key is added to it.
    pub known_hosts: PathBuf,
    pub trusts_first_key: bool,
}

impl GitAccess {
    pub fn login(user: &str, password: &str) -> String {
        basic(&format!("{user}:{password}"))
    }

    /// The header for an access token, in the form that GitHub, GitLab and others take.
    pub fn token(token: &str) -> String {
        Self::login("x-access-token", token)
    }
}

/// Fetches a repository, one commit deep, into the empty directory `work`. Returns the folder with its files.
///
/// # Errors
/// [`GitError`].
pub async fn fetch_git(
    address: &GitAddress,
    access: &GitAccess,
    keeps_git: bool,
    work: &Path,
) -> Result<PathBuf, GitError> {
    let tree = work.join("tree");
    tokio::fs::create_dir_all(&tree).await?;
    let git = Fetch::new(address, access, work).await?.repository(address, &tree, 0).await?;
    if keeps_git {
        git.run(&["config", "core.bare", "false"]).await?;
        git.run(&["config", "remote.origin.url", &address.to_string()]).await?;
        tokio::fs::rename(&git.dir, tree.join(".git")).await?;
    }
    let mut folder = tree;
    for part in address.folder.split('/').filter(|part| !matches!(*part, "" | ".")) {
        folder.push(part);
        // A link could lead out of the repository.
        if !tokio::fs::symlink_metadata(&folder).await.is_ok_and(|found| found.is_dir()) {
            return Err(GitError::Invalid(format!("{address} has no folder {:?}", address.folder)));
        }
    }
    Ok(folder)
}

pub(super) struct Fetch<'a> {
    pub(super) access: &'a GitAccess,
    pub(super) web: Web,
    work: &'a Path,
    /// The outermost repository. Only its host gets what the client gave.
    top: &'a GitAddress,
    /// Bytes that are checked out so far.
    bytes: AtomicU64,
}

impl<'f> Fetch<'f> {
    pub(super) async fn new(address: &'f GitAddress, access: &'f GitAccess, work: &'f Path) -> Result<Self, GitError> {
        let mut web = Web::new(Network::of_node());
        if let Some(path) = &access.certificates {
            web = web.trusting(&tokio::fs::read(path).await?)?;
        }
        Ok(Self { access, web, work, top: address, bytes: AtomicU64::new(0) })
    }

    pub(super) fn is_top_host(&self, address: &GitAddress) -> bool {
        address.host == self.top.host
    }

    /// An empty repository whose remote is the address.
    pub(super) async fn open(&self, address: &GitAddress, tree: &Path) -> Result<Git, GitError> {
        self.open_with(address, tree, &[]).await
    }

    async fn open_with(&self, address: &GitAddress, tree: &Path, options: &[&str]) -> Result<Git, GitError> {
        let dir = self.work.join(format!("git-{:016x}", rand::random::<u64>()));
        let mut git = Git::new(dir, tree.to_owned());
        git.run(&[&["init", "-q", "--bare", "--template="], options].concat()).await?;
        self.connect(address, &mut git).await?;
        if let Some(bytes) = self.access.max_bytes {
            git.limit(bytes);
        }
        Ok(git)
    }

    /// Counts bytes before they are checked out.
    pub(super) fn spend(&self, bytes: u64) -> Result<(), GitError> {
        let Some(limit) = self.access.max_bytes else { return Ok(()) };
        if self.bytes.fetch_add(bytes, Ordering::Relaxed).saturating_add(bytes) > limit {
            return Err(GitError::TooLarge(limit));
        }
        Ok(())
    }

    /// The client's header, if this web server may get it. A repository cannot have it sent in the clear.
    pub(super) fn authorization(&self, server: &GitAddress) -> Option<String> {
        let is_safe = server.scheme == GitScheme::Https || self.top.scheme == GitScheme::Http;
        if self.is_top_host(server) && is_safe { self.access.authorization.clone() } else { None }
    }

    /// Fetches the address's commit into a new repository, which must have the hash function of the remote one.
    async fn commit(&self, address: &GitAddress, tree: &Path) -> Result<(Git, String), GitError> {
        let git = self.open(address, tree).await?;
        let error = match fetch_commit(&git, address).await {
            Err(error @ GitError::Failed(_)) => error,
            fetched => return fetched.map(|commit| (git, commit)),
        };
        if !git.run(&["ls-remote", "origin"]).await.is_ok_and(|listed| listed.find('\t') == Some(SHA256_DIGITS)) {
            return Err(error);
        }
        let git = self.open_with(address, tree, &["--object-format=sha256"]).await?;
        fetch_commit(&git, address).await.map(|commit| (git, commit))
    }

    /// A submodule on the same host, by the protocol for which there are credentials. Its commit is pinned, so another
    /// repository under that path cannot stand in for it.
    fn other_way(&self, module: &GitAddress) -> Option<GitAddress> {
        let top = self.top;
        let (scheme, port, login) = match (top.scheme, module.scheme) {
            _ if module.host != top.host => return None,
            (GitScheme::Ssh, GitScheme::Https) | (GitScheme::Https, GitScheme::Ssh) => {
                (top.scheme, top.port, top.login.clone())
            }
            // GitHub takes a deploy key for one repository only.
            (GitScheme::Ssh, GitScheme::Ssh) if self.access.authorization.is_some() => {
                (GitScheme::Https, None, String::new())
            }
            _ => return None,
        };
        let root = if top.path.starts_with('/') { "/" } else { "" };
        let path = format!("{root}{}", module.path.trim_start_matches('/'));
        Some(GitAddress { scheme, port, login, path, ..module.clone() })
    }

    /// Fetches a repository and its submodules.
    pub(super) fn repository<'a>(
        &'a self,
        address: &'a GitAddress,
        tree: &'a Path,
        depth: usize,
    ) -> BoxFuture<'a, Result<Git, GitError>> {
        async move {
            let (address, (git, commit)) = match (self.commit(address, tree).await, self.other_way(address)) {
                (Err(error), Some(other)) if depth > 0 => {
                    let fetched = self.commit(&other, tree).await.or(Err(error))?;
                    (other, fetched)
                }
                (fetched, _) => (address.clone(), fetched?),
            };
            let address = &address;
            if !commit.starts_with(&address.commit.to_ascii_lowercase()) {
                let text = format!("{address} has the commit {commit}, expected: {}", address.commit);
                return Err(GitError::Invalid(text));
            }
            // A small pack can hold files that fill a disk.
            if self.access.max_bytes.is_some() {
                self.spend(git.size_of(&commit).await?)?;
            }
            git.run(&["checkout", "-q", "--force", "--detach", &commit]).await?;
            if self.access.fetches_lfs {
                git_lfs::fetch(self, &git, address, tree).await?;
            }
            for (path, module) in submodules(&git, address, &commit).await? {
                if depth == MAX_DEPTH {
                    return Err(GitError::Invalid(format!("{address} has submodules in more than {MAX_DEPTH} levels")));
                }
                // git has made the directory, and all above it: the commit has them as such.
                let fetched = self.repository(&module, &tree.join(&path), depth + 1).await;
                fetched.map_err(|error| error.of_part(format!("the submodule {path}")))?;
            }
            Ok(git)
        }
        .boxed()
    }
}

pub(super) fn basic(login: &str) -> String {
    format!("Basic {}", BASE64_STANDARD.encode(login))
}

/// Fetches what the address names; returns its commit.
async fn fetch_commit(git: &Git, address: &GitAddress) -> Result<String, GitError> {
    const FETCH: [&str; 4] = ["fetch", "-q", "--no-tags", "--no-recurse-submodules"];
    let wanted = if address.reference.is_empty() { "HEAD" } else { &address.reference };
    let is_commit = wanted.len() >= 4 && wanted.chars().all(|c| c.is_ascii_hexdigit());
    let mut fetched = git.run(&[&FETCH[..], &["--depth=1", "origin", wanted]].concat()).await;
    // Web servers that only have files cannot send a part of the history.
    if matches!(&fetched, Err(GitError::Failed(text)) if text.contains("shallow")) {
        fetched = git.run(&[&FETCH[..], &["origin", wanted]].concat()).await;
    }
    let found = match fetched {
        Ok(_) => "FETCH_HEAD",
        // Not all servers send a commit by its id, and none by a part of it.
        Err(GitError::Failed(_)) if is_commit => {
            let all = ["origin", "+refs/heads/*:refs/heads/*", "+refs/tags/*:refs/tags/*"];
            git.run(&[&FETCH[..], &all].concat()).await.map_err(|error| error.about(address))?;
            wanted
        }
        Err(error) => return Err(error.about(address)),
    };
    let commit = git.run(&["rev-parse", "--verify", &format!("{found}^{{commit}}")]).await;
    Ok(commit.map_err(|error| error.about(address))?.trim().to_owned())
}

/// The submodules of a commit: their paths and repositories.
async fn submodules(git: &Git, address: &GitAddress, commit: &str) -> Result<Vec<(String, GitAddress)>, GitError> {
    let file = format!("{commit}:.gitmodules");
    if git.run(&["cat-file", "-e", &file]).await.is_err() {
        return Ok(Vec::new());
    }
    let listed = git.run(&["config", "-z", "--blob", &file, "--list"]).await.map_err(|error| error.about(address))?;
    let value = |wanted: &str| {
        let mut entries = listed.split('\0').filter_map(|entry| entry.split_once('\n'));
        entries.find(|(key, _)| *key == wanted).map(|(_, value)| value)
    };
    let names = listed.split('\0').filter_map(|entry| entry.split_once('\n')?.0.strip_suffix(".path"));
    let mut found = Vec::new();
    for name in names {
        let (Some(path), Some(url)) = (value(&format!("{name}.path")), value(&format!("{name}.url"))) else { continue };
        // git skips these too (gitmodules(5)).
        if value(&format!("{name}.update")) == Some("none") {
            continue;
        }
        let entry = git.run(&["ls-tree", "-z", "--full-tree", commit, "--", path]).await?;
        let Some((pin, at)) =
            entry.trim_end_matches('\0').strip_prefix("160000 commit ").and_then(|e| e.split_once('\t'))
        else {
            continue;
        };
        if at != path {
            continue;
        }
        let module = address.submodule(url, pin);
        let wrong = |text| GitError::Invalid(format!("the submodule {path} of {address} cannot be fetched: {text}"));
        found.push((path.to_owned(), module.map_err(wrong)?));
    }
    Ok(found)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn credentials_stay_with_their_host_and_are_never_sent_in_the_clear() {
        let address = |text| GitAddress::parse(text).unwrap();
        let access = GitAccess { authorization: Some("token".into()), ..GitAccess::default() };
        let top = address("ci@a.test:team/shop.git");
        let fetch = Fetch::new(&top, &access, Path::new("/")).await.unwrap();
        let servers = ["https://a.test/lib", "http://a.test/lib", "https://b.test/lib"];
        assert_eq!(servers.map(|server| fetch.authorization(&address(server)).is_some()), [true, false, false]);

        let other = |module| fetch.other_way(&address(module));
        assert_eq!(other("https://a.test/team/lib.git").unwrap().ssh_remote(), "ci@a.test:team/lib.git");
        assert_eq!(other("git@a.test:team/lib.git").unwrap().to_string(), "https://a.test/team/lib.git");
        assert_eq!(other("https://b.test/team/lib.git"), None);
    }
}
