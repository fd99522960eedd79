//! `skep attach` and `skep start`, and the code that they share with `skep run`.

use std::future::pending;
use std::process::ExitCode;

use anyhow::{Context, bail, ensure};
use bytes::Bytes;
use clap::Args;
use futures_util::stream::{FuturesUnordered, StreamExt};
use http::{Method, Response};
use hyper::body::Incoming;
use skep_docker_json::types::container::{ContainerInspect, WaitResult};
use tokio::signal::unix::{SignalKind, signal};

use super::flags::Attach;
use super::run::Switch;
use crate::client::{self, Client, Hijacked, encode, whole};
use crate::commands::each;
use crate::terminal::session::{End, Session};

/// Connect to a container's input and output
#[derive(Debug, Args)]
pub struct AttachFlags {
    /// Keys that detach from the container, such as ctrl-a,d
    #[arg(long, default_value = "")]
    detach_keys: String,
    /// Do not connect standard input
    #[arg(long)]
    no_stdin: bool,
    /// Forward signals to the container
    #[arg(long, default_value = "true", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    sig_proxy: Switch,
    /// The container
    container: String,
}

/// Start containers
#[derive(Debug, Args)]
pub struct StartFlags {
    /// Print the output, and forward signals
    #[arg(short, long)]
    attach: bool,
    /// Connect standard input
    #[arg(short, long)]
    interactive: bool,
    /// Keys that detach from the container, such as ctrl-a,d
    #[arg(long, default_value = "")]
    detach_keys: String,
    /// The containers
    #[arg(required = true)]
    containers: Vec<String>,
}

/// Signals to forward, by Docker's names. SIGCHLD, SIGPIPE and SIGURG only concern the client itself.
const FORWARDED_SIGNALS: [(&str, i32); 6] = [
    ("INT", libc::SIGINT),
    ("TERM", libc::SIGTERM),
    ("HUP", libc::SIGHUP),
    ("QUIT", libc::SIGQUIT),
    ("USR1", libc::SIGUSR1),
    ("USR2", libc::SIGUSR2),
];

pub fn session<'a>(path: &str, tty: bool, stdin: bool, detach_keys: &'a str) -> Session<'a> {
    Session { tty, stdin, detach_keys, object: path.to_owned() }
}

/// Connects to a container, which need not run yet.
pub async fn connect(client: &Client, session: &Session<'_>, attach: &Attach) -> anyhow::Result<Hijacked> {
    let flag = |set: bool| u8::from(set);
    let path = format!(
        "{}/attach?stream=1&stdin={}&stdout={}&stderr={}&detachKeys={}",
        session.object,
        flag(attach.stdin),
        flag(attach.stdout),
        flag(attach.stderr),
        encode(session.detach_keys)
    );
    client.hijack(&path, Bytes::new()).await
}

/// A request that ends when the container does.
pub struct ExitWaiter(Response<Incoming>);

impl ExitWaiter {
    /// Returns once the daemon waits, so that a later exit is not missed.
    pub async fn begin(client: &Client, path: &str, condition: &str) -> anyhow::Result<Self> {
        let path = format!("{path}/wait?condition={condition}");
        Ok(Self(client.open(Method::POST, &path, &[], whole(Bytes::new())).await?))
    }

    /// The container's exit code, for this process.
    pub async fn end(self) -> anyhow::Result<ExitCode> {
        let code = self.code().await?;
        Ok(ExitCode::from(u8::try_from(code).unwrap_or(u8::MAX)))
    }

    pub async fn code(self) -> anyhow::Result<i64> {
        let ended: WaitResult =
            client::parse(&client::collect(self.0).await?).context("the daemon did not say how the container ended")?;
        if let Some(message) = ended.error.map(|error| error.message).filter(|message| !message.is_empty()) {
            bail!("error waiting for container: {message}");
        }
        Ok(ended.status_code.into())
    }
}

/// Forwards signals to the container. Returns only when signals cannot be received.
pub async fn forward_signals(client: &Client, path: &str, wanted: bool) -> anyhow::Error {
    if !wanted {
        return pending().await;
    }
    let mut streams = Vec::new();
    for (name, number) in FORWARDED_SIGNALS {
        match signal(SignalKind::from_raw(number)) {
            Ok(stream) => streams.push((name, stream)),
            Err(error) => return anyhow::Error::from(error).context("watching for signals"),
        }
    }
    loop {
        let arrived = streams.iter_mut().map(|(name, stream)| async { stream.recv().await.map(|()| *name) });
        let mut arrived: FuturesUnordered<_> = arrived.collect();
        if let Some(Some(name)) = arrived.next().await {
            // Errors are ignored: the container may have just ended.
            let _ = client.call(Method::POST, &format!("{path}/kill?signal={name}"), None).await;
        }
    }
}

/// The exit code is the container's.
pub async fn run(flags: AttachFlags, client: &Client) -> anyhow::Result<ExitCode> {
    let found: ContainerInspect = client.get(&format!("/containers/{}/json", encode(&flags.container))).await?;
    let state = &found.state;
    ensure!(state.running, "You cannot attach to a stopped container, start it first");
    ensure!(!state.paused, "You cannot attach to a paused container, unpause it first");
    ensure!(!state.restarting, "You cannot attach to a restarting container, wait until it is running");
    let path = format!("/containers/{}", found.id);
    let tty = found.config.tty;
    let stdin = !flags.no_stdin && found.config.open_stdin;
    ensure!(
        !(tty && stdin) || crate::terminal::is_input_a_terminal(),
        "the input device is not a TTY: --no-stdin needs none"
    );
    let session = session(&path, tty, stdin, &flags.detach_keys);
    let connection = connect(client, &session, &Attach { stdin, stdout: true, stderr: true }).await?;
    // Also returns at once for a container that has ended since.
    let waiting = ExitWaiter::begin(client, &path, "not-running").await?;
    let end = tokio::select! {
        end = session.run(client, connection) => end?,
        error = forward_signals(client, &path, flags.sig_proxy && !tty) => return Err(error),
    };
    match end {
        End::Detached => bail!("read escape sequence"),
        End::Output => waiting.end().await,
    }
}

/// With `-a` or `-i`, the exit code is the container's.
pub async fn start(flags: StartFlags, client: &Client) -> anyhow::Result<ExitCode> {
    if !flags.attach && !flags.interactive {
        each(&flags.containers, async |name| {
            client.call(Method::POST, &format!("/containers/{}/start", encode(name)), None).await?;
            println!("{name}");
            Ok(())
        })
        .await?;
        return Ok(ExitCode::SUCCESS);
    }
    let [name] = flags.containers.as_slice() else { bail!("you cannot start and attach multiple containers at once") };
    let found: ContainerInspect = client.get(&format!("/containers/{}/json", encode(name))).await?;
    let path = format!("/containers/{}", found.id);
    let tty = found.config.tty;
    let stdin = flags.interactive && found.config.open_stdin;
    ensure!(!(tty && stdin) || crate::terminal::is_input_a_terminal(), "the input device is not a TTY");
    let session = session(&path, tty, stdin, &flags.detach_keys);
    let connection = connect(client, &session, &Attach { stdin, stdout: true, stderr: true }).await?;
    let condition = if found.host_config.auto_remove { "removed" } else { "next-exit" };
    let waiting = ExitWaiter::begin(client, &path, condition).await?;
    client.call(Method::POST, &format!("{path}/start"), None).await?;
    let end = tokio::select! {
        end = session.run(client, connection) => end?,
        error = forward_signals(client, &path, !tty) => return Err(error),
    };
    match end {
        End::Detached => bail!("read escape sequence"),
        End::Output => waiting.end().await,
    }
}
