//! Deploys a commit: git checks it out, and `skep apply` reads it in a process of its own.
//!
//! That process has the checkout as its root directory, no privileges and no environment, so a repository can name no
//! file and no variable of the manager. It reaches the cluster through a socket that has the stack's rights.

use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use async_trait::async_trait;
use axum::Router;
use skep_builder::files::{Checkout, GitAccess, GitError, SshKey, branch_head, fetch_branch};
use skep_operations::Backend;
use skep_proto::model::follow::{Commit, Follow};
use skep_proto::text::printable;
use skep_stack::follow::{Deployer, Head, address, deploy_key};
use tokio::io::{AsyncRead, AsyncReadExt};
use tokio::net::UnixListener;
use tokio::process::Command;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

/// The checkout and the socket, in the root directory of the process.
pub const CHECKOUT: &str = "repository";
pub const SOCKET: &str = "skep.sock";
const MAX_BYTES: u64 = 1 << 30;
const HEAD_TIMEOUT: Duration = Duration::from_secs(60);
const FETCH_TIMEOUT: Duration = Duration::from_secs(600);
/// Builds included.
const APPLY_TIMEOUT: Duration = Duration::from_secs(3600);
/// Bytes from the end of a failed apply's output that are recorded.
const KEPT_OUTPUT: usize = 4096;
/// Characters of an author or a subject.
const MAX_TEXT: usize = 100;

pub struct Repositories {
    /// Checkouts are on the disk of the daemon's root.
    checkouts: PathBuf,
    /// Keys are in the run directory, which is in memory.
    keys: PathBuf,
    api: Router,
    backend: Backend,
}

impl Repositories {
    /// Removes what a killed daemon has left.
    pub fn new(root: &Path, run_dir: &Path, api: Router, backend: Backend) -> Self {
        let (checkouts, keys) = (root.join("checkouts"), run_dir.join("checkouts"));
        [&checkouts, &keys].into_iter().for_each(|folder| drop(fs::remove_dir_all(folder)));
        Self { checkouts, keys, api, backend }
    }

    async fn apply(&self, stack: &str, follow: &Follow, commit: &Commit, root: &Path) -> io::Result<Option<String>> {
        let tree = root.to_owned();
        skep_io::task::spawn_blocking(move || make_readable(&tree)).await??;
        // The path of a socket has at most 107 bytes.
        let directory = fs::File::open(root)?;
        let socket = format!("/proc/self/fd/{}/{SOCKET}", std::os::fd::AsRawFd::as_raw_fd(&directory));
        let listener = UnixListener::bind(&socket)?;
        fs::set_permissions(&socket, Permissions::from_mode(0o666))?;
        let api = skep_docker::for_repository(self.api.clone(), self.backend.clone(), stack, follow.source.is_admin);
        let stop = CancellationToken::new();
        let _stopping = stop.clone().drop_guard();
        skep_io::task::spawn(skep_docker::serve(listener, api, stop, Duration::ZERO));

        let mut command = Command::new("/proc/self/exe");
        command.arg0("skep").arg("apply-commit").arg("--root").arg(root).arg(format!("--stack={stack}"));
        command.arg(format!("--source=commit {} by {}: {}", commit.short_id(), commit.author, commit.subject));
        command.args(follow.source.files.iter().map(|file| format!("--file={file}")));
        command.env_clear().stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::piped()).kill_on_drop(true);
        let mut child = command.spawn()?;
        let errors = child.stderr.take().expect("it is piped");
        let Ok(ended) = timeout(APPLY_TIMEOUT, async { tokio::try_join!(last_output(errors), child.wait()) }).await
        else {
            return Ok(Some(format!(
                "its builds and its apply took more than {} minutes",
                APPLY_TIMEOUT.as_secs() / 60
            )));
        };
        let (output, status) = ended?;
        Ok((!status.success())
            .then(|| if output.is_empty() { format!("its apply ended with {status}") } else { output }))
    }
}

#[async_trait]
impl Deployer for Repositories {
    async fn head(&self, follow: &Follow) -> Result<Head, String> {
        let (address, keys) = (address(&follow.source)?, Scratch::below(&self.keys).map_err(local)?);
        let access = access(follow, &keys.0).map_err(local)?;
        let commit = timeout(HEAD_TIMEOUT, branch_head(&address, &access, &keys.0)).await;
        let commit = commit.map_err(|_| "the server does not answer")?.map_err(|error| explained(&error))?;
        Ok(Head { commit, known_hosts: fs::read_to_string(keys.0.join("known_hosts")).map_err(local)? })
    }

    async fn deploy(&self, stack: &str, follow: &Follow, head: &str) -> Result<(Commit, Option<String>), String> {
        let (address, keys) = (address(&follow.source)?, Scratch::below(&self.keys).map_err(local)?);
        let (access, work) = (access(follow, &keys.0).map_err(local)?, Scratch::below(&self.checkouts).map_err(local)?);
        let root = work.0.join("root");
        fs::create_dir_all(root.join(CHECKOUT)).map_err(local)?;
        let failed = |why| Ok((Commit { id: head.to_owned(), ..Commit::default() }, Some(why)));
        let commit = match timeout(FETCH_TIMEOUT, fetch_branch(&address, &access, &work.0, &root.join(CHECKOUT))).await
        {
            Ok(Ok(Checkout { commit, author, subject })) => {
                Commit { id: commit, author: short(&author), subject: short(&subject) }
            }
            Ok(Err(error @ GitError::TooLarge(_))) => return failed(error.to_string()),
            Ok(Err(error)) => return Err(explained(&error)),
            Err(_) => return failed(format!("fetching it took more than {} minutes", FETCH_TIMEOUT.as_secs() / 60)),
        };
        drop(keys);
        let failure = self.apply(stack, follow, &commit, &root).await.map_err(local)?;
        Ok((commit, failure))
    }
}

/// A directory that only root can enter, and that is removed with this value.
struct Scratch(PathBuf);

impl Scratch {
    fn below(parent: &Path) -> io::Result<Self> {
        let path = parent.join(format!("{:016x}", rand::random::<u64>()));
        fs::DirBuilder::new().recursive(true).mode(0o700).create(&path).map(|()| Self(path))
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        let path = std::mem::take(&mut self.0);
        // What stays is removed at the next start.
        skep_io::task::spawn_blocking(move || fs::remove_dir_all(path));
    }
}

/// Writes the files that git and ssh need into `folder`.
fn access(follow: &Follow, folder: &Path) -> io::Result<GitAccess> {
    let write = |name: &str, content: &str| {
        let path = folder.join(name);
        let mut file = fs::File::options().write(true).create_new(true).mode(0o600).open(&path)?;
        io::Write::write_all(&mut file, content.as_bytes()).map(|()| path)
    };
    let (source, password) = (&follow.source, &follow.source.password.0);
    let key = SshKey {
        identity: write("identity", &deploy_key::private(follow).unwrap_or_default())?,
        known_hosts: write("known_hosts", &follow.known_hosts)?,
        trusts_first_key: follow.known_hosts.is_empty(),
    };
    let authorization = match &*source.user {
        "" => GitAccess::token(password),
        user => GitAccess::login(user, password),
    };
    let certificates = (!source.certificates.is_empty()).then(|| write("certificates", &source.certificates));
    Ok(GitAccess {
        authorization: (!password.is_empty()).then_some(authorization),
        ssh_agent: None,
        ssh_key: Some(key),
        certificates: certificates.transpose()?,
        max_bytes: Some(MAX_BYTES),
    })
}

/// git has no error codes, so causes are matched by message.
fn explained(error: &GitError) -> String {
    let text = error.to_string();
    let causes = [
        ("Permission denied", "the server refuses the stack's key: add it to the repository's deploy keys"),
        (
            "REMOTE HOST IDENTIFICATION",
            "the server's key is not the known one: if it has changed, follow with --known-hosts",
        ),
        (
            "Host key verification failed",
            "the server's key is not the known one: if it has changed, follow with --known-hosts",
        ),
        (
            "could not read Username",
            "the server refuses the login, or has no such repository: follow with --password-stdin",
        ),
        ("Authentication failed", "the server refuses the login: check the user and the password"),
    ];
    match causes.iter().find(|(message, _)| text.contains(message)) {
        Some((_, cause)) => (*cause).to_owned(),
        None if text.contains("certificate") => format!("{text}: name the server's authority with --ca-file"),
        None => printable(&text).into_owned(),
    }
}

#[allow(clippy::needless_pass_by_value, reason = "for map_err")]
fn local(error: io::Error) -> String {
    format!("the leader cannot check it out: {error}")
}

fn short(text: &str) -> String {
    printable(&text.chars().take(MAX_TEXT).collect::<String>()).into_owned()
}

/// Gives a checkout the modes that git records, whatever the daemon's umask is.
fn make_readable(root: &Path) -> io::Result<()> {
    let mut open = vec![root.to_owned()];
    while let Some(path) = open.pop() {
        let found = fs::symlink_metadata(&path)?;
        if found.is_dir() {
            fs::read_dir(&path)?.try_for_each(|entry| entry.map(|entry| open.push(entry.path())))?;
        }
        if !found.is_symlink() {
            let mode = if found.permissions().mode() & 0o100 == 0 { 0o644 } else { 0o755 };
            fs::set_permissions(&path, Permissions::from_mode(mode))?;
        }
    }
    Ok(())
}

/// Reads to the end, and returns the last lines.
async fn last_output(mut stream: impl AsyncRead + Unpin) -> io::Result<String> {
    let (mut kept, mut is_cut) = (Vec::new(), false);
    while stream.read_buf(&mut kept).await? > 0 {
        is_cut |= kept.drain(..kept.len().saturating_sub(KEPT_OUTPUT)).len() > 0;
    }
    let text = String::from_utf8_lossy(&kept);
    let whole = text.split_once('\n').filter(|(_, rest)| is_cut && !rest.is_empty()).map_or(&*text, |(_, rest)| rest);
    Ok(Vec::from_iter(whole.lines().map(|line| printable(line.strip_prefix("skep: ").unwrap_or(line)))).join("\n"))
}
