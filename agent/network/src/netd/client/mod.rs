//! The daemon's client: starts `skep net` if it is not running, starts it again when it dies, and sends it what to
//! serve.

use std::ffi::OsString;
use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::time::Duration;

use tokio::io::AsyncReadExt;
use tokio::net::UnixStream;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::{CancellationToken, DropGuard};

use self::zone_sync::ZoneSync;
use crate::dns::patch::ZonesPatch;
use crate::dns::zone::Zones;
use crate::netd::protocol::{self, Reply, Request};
use crate::netd::{NetdClient, SandboxDns};
use crate::netd::{NetdError, socket};
use crate::spec::DnsPorts;
use crate::spec::SandboxId;
use crate::sys::detach;
use crate::tunnel::{Tunnel, TunnelStatus, Tunnels};

mod zone_sync;

/// Time limit for a call. A process that died is replaced long before.
const CALL_TIMEOUT: Duration = Duration::from_secs(10);
/// A small machine that boots may take long to load the program.
const START_TIMEOUT: Duration = Duration::from_secs(30);
/// Time limit for one attempt.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(5);
const RETRY_INTERVAL: Duration = Duration::from_millis(10);
/// Shortest time between two starts of the process, so that a process that fails at once does not use up a CPU.
const MIN_RESTART_INTERVAL: Duration = Duration::from_millis(500);

#[derive(Debug, Clone)]
pub struct ClientConfig {
    /// Folder of the process: control socket and records.
    pub dir: PathBuf,
    /// The program, called as `EXE net --dir DIR ARGS…`.
    pub exe: PathBuf,
    /// Additional arguments.
    pub args: Vec<OsString>,
}

impl ClientConfig {
    /// Settings without additional arguments.
    pub fn new(dir: impl Into<PathBuf>, exe: impl Into<PathBuf>) -> Self {
        Self { dir: dir.into(), exe: exe.into(), args: Vec::new() }
    }
}

/// Connects to `skep net` and keeps it running while this value exists. The process itself continues to run afterwards.
#[derive(Debug)]
pub struct Client {
    shared: Arc<Shared>,
    supervising: CancellationToken,
    _end: DropGuard,
}

#[derive(Debug)]
struct Shared {
    config: ClientConfig,
    zone_sync: ZoneSync,
}

impl Client {
    /// Connects to the running process of the folder, or starts one.
    ///
    /// # Errors
    /// [`NetdError::Io`] when the program cannot be started, [`NetdError::NoAnswer`] when it does not answer.
    pub async fn start(config: ClientConfig) -> Result<Self, NetdError> {
        let shared = Arc::new(Shared { config, zone_sync: ZoneSync::new() });
        let (watch, _) = shared.ensure().await?;
        let supervising = CancellationToken::new();
        let task = shared.clone();
        let token = supervising.clone();
        skep_io::task::spawn(async move {
            tokio::select! {
                // Checked first, so that a process that ends because of the cancellation is not started again.
                biased;
                () = token.cancelled() => (),
                () = task.supervise(watch) => (),
            }
        });
        Ok(Self { shared, _end: supervising.clone().drop_guard(), supervising })
    }

    /// Serves a sandbox, or changes its settings. Repeated calls return the same ports, unless the namespace was
    /// created again.
    ///
    /// # Errors
    /// [`NetdError::Refused`] when the namespace cannot be used; [`NetdError::NoAnswer`].
    pub async fn put_sandbox(&self, sandbox: SandboxDns) -> Result<DnsPorts, NetdError> {
        match self.shared.call(&Request::PutSandbox(sandbox)).await? {
            Reply::Ports(ports) => Ok(ports),
            other => Err(self.shared.unexpected(&other)),
        }
    }

    /// Closes the sockets of a sandbox, if there are any.
    pub async fn remove_sandbox(&self, id: &SandboxId) -> Result<(), NetdError> {
        self.done(Request::RemoveSandbox(id.clone())).await
    }

    /// The sandboxes that are served, with their ports.
    pub async fn served(&self) -> Result<Vec<(SandboxDns, DnsPorts)>, NetdError> {
        match self.shared.call(&Request::Sandboxes).await? {
            Reply::Sandboxes(served) => Ok(served.into_iter().map(|served| (served.dns, served.ports)).collect()),
            other => Err(self.shared.unexpected(&other)),
        }
    }

    /// Process id of the running process.
    pub async fn process_id(&self) -> Result<u32, NetdError> {
        match self.shared.call(&Request::Watch).await? {
            Reply::Process(id) => Ok(id),
            other => Err(self.shared.unexpected(&other)),
        }
    }

    /// Replaces the process with a new one of the configured program, which takes over the open sockets. Returns its
    /// process id.
    ///
    /// # Errors
    /// [`NetdError::Io`] when the program cannot be started, [`NetdError::NoAnswer`] when it does not take over.
    pub async fn replace(&self) -> Result<u32, NetdError> {
        let before = self.process_id().await?;
        self.shared.spawn().await?;
        let deadline = Instant::now() + CALL_TIMEOUT;
        loop {
            let now = self.process_id().await?;
            if now != before {
                return Ok(now);
            }
            if Instant::now() > deadline {
                return Err(self.shared.no_answer(CALL_TIMEOUT, io::ErrorKind::TimedOut.into()));
            }
            sleep(RETRY_INTERVAL).await;
        }
    }

    /// Replaces the process if it runs another file than the configured program, as it does after an upgrade.
    ///
    /// # Errors
    /// As [`Self::replace`].
    pub async fn replace_if_outdated(&self) -> Result<(), NetdError> {
        if !runs(self.process_id().await?, &self.shared.config.exe) {
            tracing::info!("skep net runs another program and is replaced");
            self.replace().await?;
        }
        Ok(())
    }

    /// Stops the process and does not start it again. Its records stay.
    pub async fn stop(&self) -> Result<(), NetdError> {
        self.supervising.cancel();
        self.done(Request::Stop).await
    }

    async fn done(&self, request: Request) -> Result<(), NetdError> {
        match self.shared.call(&request).await? {
            Reply::Done => Ok(()),
            other => Err(self.shared.unexpected(&other)),
        }
    }
}

#[async_trait::async_trait]
impl NetdClient for Client {
    async fn put_sandbox(&self, sandbox: SandboxDns) -> io::Result<DnsPorts> {
        Client::put_sandbox(self, sandbox).await.map_err(io::Error::other)
    }

    async fn remove_sandbox(&self, id: &SandboxId) -> io::Result<()> {
        Client::remove_sandbox(self, id).await.map_err(io::Error::other)
    }

    async fn put_zones(&self, zones: Zones) -> io::Result<()> {
        Client::put_zones(self, zones).await.map_err(io::Error::other)
    }

    async fn patch_zones(&self, patch: ZonesPatch) -> io::Result<bool> {
        Client::patch_zones(self, patch).await.map_err(io::Error::other)
    }

    async fn sandboxes(&self) -> io::Result<Vec<SandboxId>> {
        let served = self.served().await.map_err(io::Error::other)?;
        Ok(served.into_iter().map(|(sandbox, _)| sandbox.id).collect())
    }
}

#[async_trait::async_trait]
impl Tunnels for Client {
    async fn put_tunnel(&self, tunnel: Tunnel) -> io::Result<TunnelStatus> {
        let status = self.of_tunnel(Request::PutTunnelWithKeepalive(tunnel)).await?;
        status.ok_or_else(|| io::Error::other("the process did not report a WireGuard link"))
    }

    async fn remove_tunnel(&self) -> io::Result<()> {
        self.of_tunnel(Request::RemoveTunnel).await.map(drop)
    }

    async fn tunnel(&self) -> io::Result<Option<TunnelStatus>> {
        self.of_tunnel(Request::Tunnel).await
    }
}

impl Client {
    /// Sends a request about the WireGuard link.
    async fn of_tunnel(&self, request: Request) -> io::Result<Option<TunnelStatus>> {
        match self.shared.call(&request).await {
            Err(NetdError::Refused { reason }) => Err(io::Error::new(io::ErrorKind::Unsupported, reason)),
            Err(error) => Err(io::Error::other(error)),
            Ok(Reply::Tunnel(status)) => Ok(status),
            Ok(other) => Err(io::Error::other(self.shared.unexpected(&other))),
        }
    }
}

fn runs(process: u32, program: &Path) -> bool {
    let identity = |path: &Path| fs::metadata(path).ok().map(|file| (file.dev(), file.ino()));
    identity(Path::new(&format!("/proc/{process}/exe"))).is_some_and(|running| Some(running) == identity(program))
}

impl Shared {
    /// Starts the process again whenever it ends.
    async fn supervise(&self, mut watch: UnixStream) {
        loop {
            // The process sends nothing more on this connection; the read returns when it closes.
            let _ = watch.read_u8().await;
            tracing::debug!("skep net has ended or is being replaced");
            watch = loop {
                match self.ensure().await {
                    Ok((watch, pid)) => {
                        tracing::info!(pid, "connected to skep net");
                        break watch;
                    }
                    Err(error) => {
                        tracing::error!(%error, source = ?std::error::Error::source(&error),
                            "names are not served in containers; trying again");
                        sleep(MIN_RESTART_INTERVAL).await;
                    }
                }
            };
        }
    }

    /// Connects to the process, and starts it if it is not running. Returns the connection and the process id.
    async fn ensure(&self) -> Result<(UnixStream, u32), NetdError> {
        let deadline = Instant::now() + START_TIMEOUT;
        let mut next_start = Instant::now();
        let mut pause = MIN_RESTART_INTERVAL;
        loop {
            let error = match timeout(ATTEMPT_TIMEOUT, self.watch()).await.map_err(io::Error::from).flatten() {
                Ok(connected) => return Ok(connected),
                Err(error) => error,
            };
            let missing = matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::ConnectionRefused);
            if missing && Instant::now() >= next_start {
                self.spawn().await?;
                // On a slow machine the last one may still be starting, and each further one slows it down.
                next_start = Instant::now() + pause;
                pause *= 4;
            }
            if Instant::now() > deadline {
                return Err(self.no_answer(START_TIMEOUT, error));
            }
            sleep(RETRY_INTERVAL).await;
        }
    }

    async fn watch(&self) -> io::Result<(UnixStream, u32)> {
        let mut stream = socket::connect(&self.config.dir).await?;
        protocol::write(&mut stream, &Request::Watch).await?;
        match protocol::read(&mut stream).await? {
            Reply::Process(id) => Ok((stream, id)),
            _ => Err(io::Error::new(io::ErrorKind::InvalidData, "the reply is not a process id")),
        }
    }

    async fn spawn(&self) -> Result<(), NetdError> {
        let config = self.config.clone();
        let path = config.exe.display().to_string();
        let spawned = skep_io::task::spawn_blocking(move || {
            let exe = std::path::absolute(&config.exe)?;
            let dir = std::path::absolute(&config.dir)?;
            fs::create_dir_all(&dir)?;
            let log = fs::OpenOptions::new().create(true).append(true).open(dir.join("netd.log"))?;
            let mut command = Command::new(exe);
            command.arg("net").arg("--dir").arg(&dir).args(&config.args).current_dir("/");
            command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log);
            detach::spawn(&mut command)
        });
        spawned.await.map_err(io::Error::other).flatten().map_err(|source| NetdError::Io {
            step: "start",
            path,
            source,
        })
    }

    /// Sends a request and returns the reply. The request may be sent more than once, so it must be idempotent.
    async fn call(&self, request: &Request) -> Result<Reply, NetdError> {
        let deadline = Instant::now() + CALL_TIMEOUT;
        loop {
            let error = match timeout(ATTEMPT_TIMEOUT, self.attempt(request)).await.map_err(io::Error::from).flatten() {
                Ok(Reply::Refused { retry: true, reason }) => io::Error::other(reason),
                Ok(Reply::Refused { retry: false, reason }) => return Err(NetdError::Refused { reason }),
                Ok(reply) => return Ok(reply),
                Err(error) if error.kind() == io::ErrorKind::InvalidData => {
                    return Err(NetdError::Protocol { path: self.path(), detail: error.to_string() });
                }
                Err(error) => error,
            };
            if Instant::now() > deadline {
                return Err(self.no_answer(CALL_TIMEOUT, error));
            }
            sleep(RETRY_INTERVAL).await;
        }
    }

    async fn attempt(&self, request: &Request) -> io::Result<Reply> {
        let mut stream = socket::connect(&self.config.dir).await?;
        protocol::write(&mut stream, request).await?;
        protocol::read(&mut stream).await
    }

    fn path(&self) -> String {
        socket::path(&self.config.dir).display().to_string()
    }

    fn no_answer(&self, waited: Duration, source: io::Error) -> NetdError {
        NetdError::NoAnswer { path: self.path(), seconds: waited.as_secs(), source }
    }

    fn unexpected(&self, reply: &Reply) -> NetdError {
        let detail = match reply {
            Reply::Process(_) => "it sent its process id",
            Reply::Ports(_) => "it sent ports",
            Reply::Done => "it sent \"done\"",
            Reply::Sandboxes(_) => "it sent its sandboxes",
            Reply::Handover { .. } | Reply::HandoverAll { .. } => "it handed over",
            Reply::Refused { .. } => "it refused",
            Reply::Tunnel(_) => "it sent its WireGuard link",
            Reply::OtherZones => "it has other zones",
        };
        NetdError::Protocol { path: self.path(), detail: detail.into() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_process_runs_only_the_file_that_it_was_started_from() {
        assert!(runs(std::process::id(), &std::env::current_exe().unwrap()));
        assert!(!runs(std::process::id(), Path::new("/bin/sh")));
        assert!(!runs(0, Path::new("/nonexistent")));
    }
}
