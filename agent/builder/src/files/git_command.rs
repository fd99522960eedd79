//! Runs `git` for a repository that is not trusted.

use std::io;
use std::path::PathBuf;
use std::process::Stdio;
use std::sync::atomic::{AtomicUsize, Ordering};

use rustix::process::{Pid, Resource, Rlimit, Signal, kill_process_group, prlimit};
use tokio::io::{AsyncRead, AsyncReadExt};
use tokio::process::Command;

use crate::web::WebError;

/// Limit on the output of one command that is kept, in bytes. A `.gitmodules` is far smaller.
pub(super) const MAX_OUTPUT: u64 = 4 << 20;
/// How ssh and git begin the message about an address that does not accept the connection.
const NOT_CONNECTED: [&str; 2] = ["ssh: connect to host ", "unable to connect to "];

type Settings = Vec<(&'static str, String)>;

#[derive(Debug, thiserror::Error)]
pub enum GitError {
    #[error("this node has no git, which it needs to fetch repositories: install the package git")]
    Missing,
    #[error("{0}")]
    Invalid(String),
    #[error("the commit has more than {} MiB, or too many files", .0 >> 20)]
    TooLarge(u64),
    /// What git wrote.
    #[error("{0}")]
    Failed(String),
    /// Of a submodule, or a file of Git LFS.
    #[error("{0}: {1}")]
    Part(String, Box<GitError>),
    #[error("fetching a git repository: {0}")]
    Io(#[from] io::Error),
}

impl From<WebError> for GitError {
    fn from(error: WebError) -> Self {
        Self::Invalid(error.to_string())
    }
}

impl GitError {
    pub(super) fn of_part(self, part: String) -> Self {
        match self {
            Self::Invalid(_) | Self::Failed(_) | Self::Part(..) => Self::Part(part, Box::new(self)),
            Self::Missing | Self::TooLarge(_) | Self::Io(_) => self,
        }
    }

    /// Names the repository in what git wrote.
    pub(super) fn about(self, address: &impl std::fmt::Display) -> Self {
        match self {
            Self::Failed(text) => {
                let hint = match text.contains("Host key verification failed") {
                    true => " (add the key of the host to /etc/ssh/ssh_known_hosts of the node)",
                    false => "",
                };
                Self::Failed(format!("git cannot fetch {address}: {text}{hint}"))
            }
            other => other,
        }
    }
}

/// A repository, and the settings with which git runs. They are passed by the environment: arguments are visible to all
/// users of the node, and some of the settings are secrets.
pub struct Git {
    /// The repository itself.
    pub dir: PathBuf,
    tree: PathBuf,
    env: Vec<(&'static str, String)>,
    settings: Settings,
    /// Further settings for each address of the server, and the position of those in use.
    ways: Vec<Settings>,
    way: AtomicUsize,
    /// Of each file that git writes.
    max_bytes: Option<u64>,
}

impl Git {
    pub fn new(dir: PathBuf, tree: PathBuf) -> Self {
        let env = [
            ("GIT_CONFIG_NOSYSTEM", "1"),
            ("GIT_CONFIG_GLOBAL", "/dev/null"),
            ("GIT_ATTR_NOSYSTEM", "1"),
            ("GIT_TERMINAL_PROMPT", "0"),
            ("GIT_LITERAL_PATHSPECS", "1"),
            ("HOME", "/nonexistent"),
            ("LC_ALL", "C"),
        ];
        let settings = [
            ("core.hooksPath", "/dev/null"),
            ("core.fsmonitor", "false"),
            ("gc.auto", "0"),
            ("maintenance.auto", "false"),
            // Another host was not checked. This also covers alternates of servers that only have files.
            ("http.followRedirects", "false"),
            // A server that sends nothing for a minute.
            ("http.lowSpeedLimit", "1"),
            ("http.lowSpeedTime", "60"),
        ];
        let env = env.map(|(name, value)| (name, value.to_owned())).into();
        Self {
            dir,
            tree,
            env,
            settings: settings.map(|(name, value)| (name, value.to_owned())).into(),
            ways: Vec::new(),
            way: AtomicUsize::new(0),
            max_bytes: None,
        }
    }

    pub fn set(&mut self, key: &'static str, value: impl Into<String>) {
        self.settings.push((key, value.into()));
    }

    /// Adds the settings for one more address of the server. It is used if the earlier ones refuse the connection.
    pub fn add_way(&mut self, settings: Settings) {
        self.ways.push(settings);
    }

    pub fn env(&mut self, name: &'static str, value: impl Into<String>) {
        self.env.push((name, value.into()));
    }

    /// Ends a fetch that brings more bytes.
    pub fn limit(&mut self, bytes: u64) {
        // What arrives stays one file.
        self.set("fetch.unpackLimit", "1");
        self.max_bytes = Some(bytes);
    }

    /// The bytes that the files of a commit take on a disk. Enough to exceed any limit if they are too many to list.
    pub async fn size_of(&self, commit: &str) -> Result<u64, GitError> {
        const BLOCK: u64 = 4096;
        let listed = self.run(&["ls-tree", "-r", "-t", "--format=%(objectsize)", commit]).await?;
        if listed.len() as u64 >= MAX_OUTPUT {
            return Ok(u64::from(u32::MAX) << 20);
        }
        Ok(listed.lines().map(|size| size.parse().unwrap_or(0).max(BLOCK)).fold(0, u64::saturating_add))
    }

    /// The only protocol that may be used.
    pub fn allow(&mut self, protocol: &str) {
        self.env("GIT_ALLOW_PROTOCOL", protocol);
    }

    /// Refuses an older git.
    pub async fn require(&self, (major, minor): (u32, u32)) -> Result<(), GitError> {
        let text = self.run(&["version"]).await?;
        let version = text.split_whitespace().nth(2).unwrap_or_default();
        let mut numbers = version.split('.').map(|number| number.parse::<u32>().unwrap_or_default());
        if (numbers.next().unwrap_or_default(), numbers.next().unwrap_or_default()) < (major, minor) {
            let text = format!("this node has git {version}, and building from web addresses needs {major}.{minor}");
            return Err(GitError::Invalid(text));
        }
        Ok(())
    }

    /// Runs a command; returns its output.
    pub async fn run(&self, arguments: &[&str]) -> Result<String, GitError> {
        loop {
            let way = self.way.load(Ordering::Relaxed);
            match self.run_by(self.ways.get(way), arguments).await {
                Err(GitError::Failed(text))
                    if way + 1 < self.ways.len() && NOT_CONNECTED.iter().any(|start| text.starts_with(start)) =>
                {
                    self.way.store(way + 1, Ordering::Relaxed);
                }
                result => return result,
            }
        }
    }

    async fn run_by(&self, way: Option<&Settings>, arguments: &[&str]) -> Result<String, GitError> {
        let mut command = Command::new("git");
        command.args(arguments).env_clear().current_dir("/").process_group(0);
        command.envs(std::env::var_os("PATH").map(|path| ("PATH", path)));
        command.env("GIT_DIR", &self.dir).envs(self.env.iter().map(|(name, value)| (name, value)));
        if arguments.first() == Some(&"checkout") {
            command.env("GIT_WORK_TREE", &self.tree);
        }
        let settings: Vec<_> = self.settings.iter().chain(way.into_iter().flatten()).collect();
        command.env("GIT_CONFIG_COUNT", settings.len().to_string());
        for (number, (key, value)) in settings.into_iter().enumerate() {
            command.env(format!("GIT_CONFIG_KEY_{number}"), key).env(format!("GIT_CONFIG_VALUE_{number}"), value);
        }
        let spawned = command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn();
        let mut child = spawned.map_err(|error| match error.kind() {
            io::ErrorKind::NotFound => GitError::Missing,
            _ => error.into(),
        })?;
        let group = Group(child.id().and_then(|id| Pid::from_raw(i32::try_from(id).ok()?)));
        if let (Some(pid), Some(bytes)) = (group.0, self.max_bytes) {
            // The program that writes the pack starts only when the server has answered, and inherits this.
            let _ = prlimit(Some(pid), Resource::Fsize, Rlimit { current: Some(bytes), maximum: Some(bytes) });
        }
        let output = child.stdout.take();
        let errors = child.stderr.take();
        let (output, errors) = tokio::try_join!(read(output), read(errors))?;
        let status = child.wait().await?;
        group.ended();
        if status.success() {
            return Ok(output);
        }
        if let Some(limit) = self.max_bytes.filter(|limit| self.has_pack_of(*limit)) {
            return Err(GitError::TooLarge(limit));
        }
        let lines = errors.lines().map(|line| line.trim_start_matches("fatal: ").trim_start_matches("error: "));
        let text: Vec<&str> = lines.filter(|line| !line.trim().is_empty()).take(5).collect();
        Err(GitError::Failed(if text.is_empty() { format!("it ends with {status}") } else { text.join("; ") }))
    }

    fn has_pack_of(&self, bytes: u64) -> bool {
        let mut files = std::fs::read_dir(self.dir.join("objects/pack")).into_iter().flatten().flatten();
        files.any(|file| file.metadata().is_ok_and(|found| found.len() >= bytes))
    }
}

/// Ends git and the programs that it runs when a build is cancelled.
struct Group(Option<Pid>);

impl Group {
    fn ended(mut self) {
        self.0 = None;
    }
}

impl Drop for Group {
    fn drop(&mut self) {
        if let Some(leader) = self.0 {
            // An error means that all have ended.
            let _ = kill_process_group(leader, Signal::KILL);
        }
    }
}

/// Reads to the end, so that the writer never waits, and keeps the beginning.
async fn read(stream: Option<impl AsyncRead + Unpin>) -> io::Result<String> {
    let Some(mut stream) = stream else { return Ok(String::new()) };
    let mut kept = Vec::new();
    (&mut stream).take(MAX_OUTPUT).read_to_end(&mut kept).await?;
    tokio::io::copy(&mut stream, &mut tokio::io::sink()).await?;
    Ok(String::from_utf8_lossy(&kept).into_owned())
}
