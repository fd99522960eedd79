//! Makes a release of a commit: git checks it out, and a process of its own reads it, has it built, and proposes it.
//!
//! That process has the checkout as its root directory, no privileges and no environment, so a repository can name no
//! file and no variable of the manager. It reaches the cluster through a socket that has the stack's rights. It
//! reads an [`Order`] on its standard input, and writes lines of JSON: each a [`Report`], the last perhaps a [`Failure`].

use std::collections::BTreeMap;
use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use async_trait::async_trait;
use axum::Router;
use skep_builder::files::{Checkout, GitAccess, GitError, SshKey, branch_head, fetch_branch, other_branches};
use skep_operations::Backend;
use skep_proto::git::{GitAddress, GitScheme};
use skep_proto::model::follow::{ApplyFlags, Cause, Commit, Follow};
use skep_proto::text::printable;
use skep_stack::follow::{
    Deployer, Failure, Head, LookError, Order, Report, StatusError, StatusRequest, address, deploy_key,
};
use tokio::io::{AsyncBufReadExt, AsyncRead, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::UnixListener;
use tokio::process::Command;
use tokio::sync::mpsc::Sender;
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
/// Bytes from the end of a failed build's output that are recorded.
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
        let checkouts = root.join("checkouts");
        let keys = run_dir.join("checkouts");
        [&checkouts, &keys].into_iter().for_each(|folder| drop(fs::remove_dir_all(folder)));
        Self { checkouts, keys, api, backend }
    }

    async fn read(
        &self,
        follow: &Follow,
        order: &Order,
        root: &Path,
        reports: &Sender<Report>,
    ) -> io::Result<Option<Failure>> {
        let tree = root.to_owned();
        skep_io::task::spawn_blocking(move || make_readable(&tree)).await??;
        // The path of a socket has at most 107 bytes.
        let directory = fs::File::open(root)?;
        let socket = format!("/proc/self/fd/{}/{SOCKET}", std::os::fd::AsRawFd::as_raw_fd(&directory));
        let listener = UnixListener::bind(&socket)?;
        fs::set_permissions(&socket, Permissions::from_mode(0o666))?;
        let api =
            skep_docker::for_repository(self.api.clone(), self.backend.clone(), &order.stack, follow.source.is_admin);
        let stop = CancellationToken::new();
        let _stopping = stop.clone().drop_guard();
        skep_io::task::spawn(skep_docker::serve(listener, api, stop, Duration::ZERO));

        let mut command = Command::new("/proc/self/exe");
        command.arg0("skep").arg("propose-commit").arg("--root").arg(root);
        command.env_clear().stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).kill_on_drop(true);
        let mut child = command.spawn()?;
        child.stdin.take().expect("it is piped").write_all(&serde_json::to_vec(order)?).await?;
        let (lines, errors) = child.stdout.take().zip(child.stderr.take()).expect("they are piped");
        let (failure, output, status) = tokio::try_join!(forward(lines, reports), last_output(errors), child.wait())?;
        Ok(match failure {
            Some(Failure { cause: cause @ Cause::Build { .. }, text }) => Some(Failure::new(cause, output + &text)),
            None if !status.success() => {
                Some(Failure::new(Cause::Interrupted, format!("{output}the process that reads it ended with {status}")))
            }
            failure => failure,
        })
    }
}

/// Passes on the reports of the process, and returns its failure.
async fn forward(output: impl AsyncRead + Unpin, reports: &Sender<Report>) -> io::Result<Option<Failure>> {
    let mut lines = BufReader::new(output).lines();
    let mut failure = None;
    while let Some(line) = lines.next_line().await? {
        match serde_json::from_str(&line)? {
            Ok(report) => reports.send(report).await.map_err(io::Error::other)?,
            Err(reported) => failure = Some(reported),
        }
    }
    Ok(failure)
}

#[async_trait]
impl Deployer for Repositories {
    async fn set_status(&self, follow: &Follow, request: StatusRequest) -> Result<(), StatusError> {
        crate::commit_status::send(&follow.source, request).await
    }

    async fn head(&self, follow: &Follow) -> Result<Head, LookError> {
        let address = address(&follow.source)?;
        let keys = Scratch::below(&self.keys)?;
        let access = access(follow, &address, &keys.0)?;
        let commit = timeout(HEAD_TIMEOUT, branch_head(&address, &access, &keys.0)).await;
        let commit = commit.map_err(|_| LookError::Silent)?.map_err(|error| LookError::Git(explained(&error)))?;
        Ok(Head { commit, known_hosts: fs::read_to_string(keys.0.join("known_hosts"))? })
    }

    async fn other_branches(&self, follow: &Follow) -> Result<BTreeMap<String, String>, LookError> {
        let address = address(&follow.source)?;
        let keys = Scratch::below(&self.keys)?;
        let access = access(follow, &address, &keys.0)?;
        let listed = timeout(HEAD_TIMEOUT, other_branches(&address, &access, &keys.0)).await;
        listed.map_err(|_| LookError::Silent)?.map_err(|error| LookError::Git(explained(&error)))
    }

    async fn propose(&self, follow: &Follow, mut order: Order, reports: Sender<Report>) -> Result<(), Failure> {
        let of_leader = |error| Failure::new(Cause::Interrupted, LookError::Local(error).to_string());
        let too_long = |what: &str, limit: Duration| {
            Failure::new(Cause::Limit, format!("{what} took more than {} minutes", limit.as_secs() / 60))
        };
        let address = address(&follow.source).map_err(|why| Failure::new(Cause::Fetch, why.to_string()))?;
        let keys = Scratch::below(&self.keys).map_err(of_leader)?;
        let work = Scratch::below(&self.checkouts).map_err(of_leader)?;
        let access = access(follow, &address, &keys.0).map_err(of_leader)?;
        let root = work.0.join("root");
        fs::create_dir_all(root.join(CHECKOUT)).map_err(of_leader)?;
        let fetched = timeout(FETCH_TIMEOUT, fetch_branch(&address, &access, &work.0, &root.join(CHECKOUT))).await;
        let Checkout { commit, author, subject } = match fetched.map_err(|_| too_long("fetching it", FETCH_TIMEOUT))? {
            Ok(checkout) => checkout,
            Err(error @ GitError::TooLarge(_)) => return Err(Failure::new(Cause::Limit, error.to_string())),
            Err(error) => return Err(Failure::new(Cause::Fetch, explained(&error))),
        };
        drop(keys);
        // The user's consent was for the commit that the user saw.
        if commit != order.commit.id {
            order.flags = ApplyFlags::default();
        }
        order.commit = Commit { id: commit, author: short(&author), subject: short(&subject) };
        reports.send(Report::Fetched(order.commit.clone())).await.map_err(io::Error::other).map_err(of_leader)?;
        let applied = timeout(APPLY_TIMEOUT, self.read(follow, &order, &root, &reports)).await;
        let failure = applied.map_err(|_| too_long("its builds and its apply", APPLY_TIMEOUT))?.map_err(of_leader)?;
        failure.map_or(Ok(()), Err)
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
fn access(follow: &Follow, address: &GitAddress, folder: &Path) -> io::Result<GitAccess> {
    let write = |name: &str, content: &str| {
        let path = folder.join(name);
        let mut file = fs::File::options().write(true).create_new(true).mode(0o600).open(&path)?;
        io::Write::write_all(&mut file, content.as_bytes()).map(|()| path)
    };
    let source = &follow.source;
    let password = &follow.source.password.0;
    let key = SshKey {
        identity: write("identity", &deploy_key::private(follow).unwrap_or_default())?,
        known_hosts: write("known_hosts", &follow.known_hosts)?,
        trusts_first_key: follow.known_hosts.is_empty(),
    };
    let authorization = match if address.scheme == GitScheme::Ssh { "" } else { &*source.user } {
        // Its access tokens work with this user only.
        "" if address.host == "bitbucket.org" => GitAccess::login("x-token-auth", password),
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
        fetches_lfs: true,
    })
}

/// git has no error codes, so causes are matched by message.
fn explained(error: &GitError) -> String {
    if let GitError::Part(part, cause) = error {
        return format!("{part}: {}", explained(cause));
    }
    let text = error.to_string();
    let causes = [
        ("Permission denied", "the server refuses the stack's key: add it to the repository's deploy keys"),
        (
            "REMOTE HOST IDENTIFICATION",
            "the server's key is not the known one: if it has changed, run `skep stack follow` with --known-hosts",
        ),
        (
            "Host key verification failed",
            "the server's key is not the known one: if it has changed, run `skep stack follow` with --known-hosts",
        ),
        (
            "could not read Username",
            "the server refuses the login, or has no such repository: run `skep stack follow` with --password-stdin",
        ),
        ("Authentication failed", "the server refuses the login: check the user and the password"),
    ];
    match causes.iter().find(|(message, _)| text.contains(message)) {
        Some((_, cause)) => (*cause).to_owned(),
        None if text.contains("certificate") => format!("{text}: name the server's authority with --ca-file"),
        None => printable(&text).into_owned(),
    }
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
    let mut kept = Vec::new();
    let mut is_cut = false;
    while stream.read_buf(&mut kept).await? > 0 {
        is_cut |= kept.drain(..kept.len().saturating_sub(KEPT_OUTPUT)).len() > 0;
    }
    let text = String::from_utf8_lossy(&kept);
    let whole = text.split_once('\n').filter(|(_, rest)| is_cut && !rest.is_empty()).map_or(&*text, |(_, rest)| rest);
    // The builder colours what steps write to their standard error.
    Ok(whole.replace("\u{1b}[91m", "").replace("\u{1b}[0m", ""))
}
