//! The process: takes over from a predecessor or loads the records, then serves the control socket.

use std::fs;
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use rustix::fs::{FlockOperation, flock};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use skep_wireguard::Handover;
use tokio::net::{UnixListener, UnixStream};
use tokio::sync::{mpsc, oneshot};
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::dns::forward::Forwarder;
use crate::dns::server::{BoundSockets, IDLE_TIMEOUT};
use crate::dns::upstream::NodeServers;
use crate::netd::protocol::{self, Reply, Request, TunnelHandoverMessage};
use crate::netd::records::{InitialState, Records};
use crate::netd::server::{Command, NetdServer};
use crate::netd::tunnel_owner::{TunnelHandover, TunnelOwner};
use crate::netd::{NetdError, fd_passing, socket};

/// Time limit for each side of a handover.
const HANDOVER_TIMEOUT: Duration = Duration::from_secs(10);
/// Commands in the server's queue; further connections wait.
const MAX_QUEUED_COMMANDS: usize = 64;

/// Settings of `skep net`.
#[derive(Debug, Clone)]
pub struct NetdConfig {
    /// Folder of the control socket and the records.
    pub dir: PathBuf,
    /// File that lists the node's name servers.
    pub resolv_conf: PathBuf,
    /// Port of external name servers.
    pub server_port: u16,
}

impl NetdConfig {
    /// The default settings for a folder.
    pub fn new(dir: impl Into<PathBuf>) -> Self {
        Self { dir: dir.into(), resolv_conf: "/etc/resolv.conf".into(), server_port: 53 }
    }
}

/// Serves until a successor has taken over or a client sends a stop request. Takes over from a running process of the
/// same folder. One thread is enough: run it on a current-thread runtime with I/O and time enabled.
///
/// # Errors
/// When the folder, its records or the control socket cannot be used, or a running process does not hand over.
pub async fn run(config: NetdConfig) -> Result<(), NetdError> {
    let failed = |step| {
        let path = config.dir.display().to_string();
        move |source| NetdError::Io { step, path, source }
    };
    fs::create_dir_all(&config.dir).map_err(failed("create"))?;
    fs::set_permissions(&config.dir, fs::Permissions::from_mode(0o700)).map_err(failed("protect"))?;
    raise_file_limit();

    // If two processes start at the same time, the lock makes the second one wait, and it then takes over from the
    // first.
    let starting = fs::File::create(config.dir.join("netd.lock")).map_err(failed("lock"))?;
    let starting = skep_io::task::spawn_blocking(move || {
        flock(&starting, FlockOperation::LockExclusive).map(|()| starting).map_err(io::Error::from)
    });
    let starting = starting.await.map_err(io::Error::other).flatten().map_err(failed("lock"))?;

    let records = Records::new(config.dir.clone());
    let (initial, mut predecessor) = match socket::connect(&config.dir).await {
        Ok(stream) => {
            let taken = timeout(HANDOVER_TIMEOUT, take_over(stream)).await.map_err(io::Error::from).flatten();
            let (initial, stream) = taken.map_err(failed("take over from the running process in"))?;
            (initial, Some(stream))
        }
        Err(error) if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::ConnectionRefused) => {
            (records.load(), None)
        }
        Err(error) => return Err(failed("look for a running process in")(error)),
    };

    let tasks = TaskTracker::new();
    let forwarder = Arc::new(Forwarder::new(NodeServers::new(config.resolv_conf.clone()), config.server_port));
    let server = NetdServer::start(records, initial, forwarder, tasks.clone()).await?;
    let listener = socket::listen(&config.dir).map_err(failed("listen in"))?;
    if let Some(stream) = &mut predecessor {
        // From here on both processes serve the same sockets, until the predecessor closes its own.
        let finished = timeout(HANDOVER_TIMEOUT, finish(stream)).await.map_err(io::Error::from).flatten();
        if let Err(error) = finished {
            tracing::warn!(%error, "the predecessor did not confirm that it ends");
        }
    }
    drop((starting, predecessor));
    tracing::info!(dir = %config.dir.display(), "serving names");

    let (sender, receiver) = mpsc::channel(MAX_QUEUED_COMMANDS);
    let gone = CancellationToken::new();
    let accepting = skep_io::task::spawn(accept(listener, sender, gone.clone(), tasks.clone()));
    server.run(receiver).await;
    gone.cancel();
    let _ = accepting.await;
    tasks.close();
    // Received queries are answered, and open TCP streams are served until they are idle.
    if timeout(IDLE_TIMEOUT, tasks.wait()).await.is_err() {
        tracing::info!("closing streams that are still open");
    }
    Ok(())
}

/// Each sandbox needs four file descriptors, and each stream and each forwarded query one more.
fn raise_file_limit() {
    let limit = getrlimit(Resource::Nofile);
    if let Err(error) = setrlimit(Resource::Nofile, Rlimit { current: limit.maximum, maximum: limit.maximum }) {
        tracing::warn!(%error, "cannot raise the limit of open files");
    }
}

async fn take_over(mut stream: UnixStream) -> io::Result<(InitialState, UnixStream)> {
    protocol::write(&mut stream, &Request::HandoverAll).await?;
    let (zones, sandboxes, open, tunnel) = match protocol::read(&mut stream).await? {
        Reply::HandoverAll { zones, sandboxes, open, tunnel } => (zones, sandboxes, open, tunnel),
        Reply::Refused { reason, .. } => return Err(io::Error::other(reason)),
        _ => return Err(io::Error::new(io::ErrorKind::InvalidData, "the reply is not a handover")),
    };
    let mut fds = fd_passing::receive(&stream, open.len() * 2).await?.into_iter();
    let pairs = std::iter::from_fn(|| Some(BoundSockets { udp: fds.next()?, tcp: fds.next()? }));
    let sockets = open.into_iter().zip(pairs).collect();
    let tunnel = match tunnel {
        None => TunnelOwner::default(),
        Some(TunnelHandoverMessage { wanted, device: None }) => {
            TunnelOwner::adopt(TunnelHandover { wanted, device: None })?
        }
        Some(TunnelHandoverMessage { wanted, device: Some((count, state)) }) => {
            let fds = fd_passing::receive(&stream, usize::try_from(count).unwrap_or(usize::MAX)).await?;
            TunnelOwner::adopt(TunnelHandover { wanted, device: Some(Handover { fds, state: state.0 }) })?
        }
    };
    Ok((InitialState { zones, sandboxes, sockets, tunnel }, stream))
}

async fn finish(stream: &mut UnixStream) -> io::Result<()> {
    protocol::write(stream, &Request::Finish).await?;
    protocol::read::<Reply>(stream).await.map(drop)
}

async fn accept(listener: UnixListener, server: mpsc::Sender<Command>, gone: CancellationToken, tasks: TaskTracker) {
    loop {
        let accepted = tokio::select! {
            () = gone.cancelled() => return,
            accepted = listener.accept() => accepted,
        };
        match accepted {
            Ok((stream, _)) => {
                let server = server.clone();
                let gone = gone.clone();
                tasks.spawn(async move {
                    if let Err(error) = converse(stream, &server, &gone).await {
                        tracing::debug!(%error, "a control connection ended early");
                    }
                });
            }
            Err(error) => {
                tracing::warn!(%error, "cannot accept a control connection");
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
        }
    }
}

/// Serves one connection until the client closes it, or this process ends.
async fn converse(mut stream: UnixStream, server: &mpsc::Sender<Command>, gone: &CancellationToken) -> io::Result<()> {
    loop {
        let request = tokio::select! {
            () = gone.cancelled() => return Ok(()),
            request = protocol::read::<Request>(&mut stream) => match request {
                Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => return Ok(()),
                Err(error) if error.kind() == io::ErrorKind::InvalidData => {
                    let reply = Reply::Refused { retry: false, reason: format!("not understood: {error}") };
                    return protocol::write(&mut stream, &reply).await;
                }
                request => request?,
            },
        };
        let reply = match request {
            Request::Watch => Reply::Process(std::process::id()),
            Request::Handover => Reply::Refused { retry: false, reason: "only everything is handed over".into() },
            Request::HandoverAll => return hand_over(stream, server).await,
            Request::Finish => Reply::Refused { retry: false, reason: "there was no handover".into() },
            request @ (Request::PutSandbox(_)
            | Request::RemoveSandbox(_)
            | Request::PutZones(_)
            | Request::PatchZones(_)
            | Request::Sandboxes
            | Request::PutTunnel(_)
            | Request::PutTunnelWithKeepalive(_)
            | Request::RemoveTunnel
            | Request::Tunnel
            | Request::Stop) => ask(server, |answer| Command::Ask(request, answer)).await.unwrap_or_else(going),
        };
        protocol::write(&mut stream, &reply).await?;
    }
}

fn going() -> Reply {
    Reply::Refused { retry: true, reason: "the process is ending".into() }
}

/// Sends a command to the server and returns the reply; `None` when the server has ended.
async fn ask<T>(server: &mpsc::Sender<Command>, command: impl FnOnce(oneshot::Sender<T>) -> Command) -> Option<T> {
    let (answer, reply) = oneshot::channel();
    server.send(command(answer)).await.ok()?;
    reply.await.ok()
}

async fn hand_over(mut stream: UnixStream, server: &mpsc::Sender<Command>) -> io::Result<()> {
    let Some(Some(frozen)) = ask(server, |answer| Command::Freeze { answer }).await else {
        let reply = Reply::Refused { retry: true, reason: "another successor is taking over".into() };
        return protocol::write(&mut stream, &reply).await;
    };
    let given = async {
        protocol::write(&mut stream, &frozen.reply).await?;
        fd_passing::send(&stream, &frozen.sockets).await?;
        fd_passing::send(&stream, &frozen.device).await?;
        protocol::read::<Request>(&mut stream).await
    };
    match timeout(HANDOVER_TIMEOUT, given).await.map_err(io::Error::from).flatten() {
        Ok(Request::Finish) => {
            let reply = ask(server, Command::Finish).await.unwrap_or_else(going);
            protocol::write(&mut stream, &reply).await
        }
        other => {
            tracing::warn!(error = ?other.err(), "a successor failed to take over; continuing to serve");
            let _ = server.send(Command::Thaw).await;
            Ok(())
        }
    }
}
