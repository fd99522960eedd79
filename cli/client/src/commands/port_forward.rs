//! `skep port-forward`.

use std::net::IpAddr;
use std::str::FromStr;

use anyhow::Context;
use bytes::Bytes;
use clap::Args;
use futures_util::stream::{self, StreamExt};
use tokio::io::AsyncWriteExt;
use tokio::net::{TcpListener, TcpStream};

use super::service::one_off::TaskChoice;
use crate::client::Client;
use crate::output::chain;

/// Reach ports of a service from this machine, through the daemon, until Ctrl-C
#[derive(Debug, Args)]
pub struct ForwardFlags {
    /// Address of this machine to listen on
    #[arg(long, default_value = "127.0.0.1")]
    address: IpAddr,
    #[command(flatten)]
    task: TaskChoice,
    #[command(flatten)]
    stack: super::project::StackFlag,
    /// The service
    service: String,
    /// TCP port of the service's tasks, preceded by the local port if that differs; :PORT picks a free local port
    #[arg(required = true, value_name = "[LOCAL:]PORT")]
    ports: Vec<Ports>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Ports {
    /// 0 for a free one.
    local: u16,
    remote: u16,
}

impl FromStr for Ports {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let (local, remote) = text.split_once(':').unwrap_or((text, text));
        let local = if local.is_empty() { Some(0) } else { local.parse().ok() };
        let ports = local.zip(remote.parse().ok().filter(|port| *port > 0));
        ports.map(|(local, remote)| Self { local, remote }).ok_or("write 5432, 15432:5432 or :5432")
    }
}

pub async fn run(mut flags: ForwardFlags, client: &Client) -> anyhow::Result<()> {
    super::project::qualify_services(client, vec![&mut flags.service], &flags.stack).await?;
    let container = flags.task.container(client, &flags.service).await?;
    // Nothing listens on port 0, so this only asks for the permission.
    let asked = client.hijack(&format!("/containers/{container}/dial?port=0"), Bytes::new()).await;
    asked.err().filter(crate::client::is_forbidden).map_or(Ok(()), Err)?;
    let mut listeners = Vec::new();
    for Ports { local, remote } in &flags.ports {
        let listener = TcpListener::bind((flags.address, *local)).await;
        let listener =
            listener.with_context(|| format!("port {local} cannot be used: name another, or write :{remote}"))?;
        println!("Forwarding from {} -> {remote}", listener.local_addr()?);
        let accept = |listener: TcpListener| async { Some(((listener.accept().await, *remote), listener)) };
        listeners.push(stream::unfold(listener, accept).boxed_local());
    }
    let serve = async |(accepted, port): (std::io::Result<(TcpStream, _)>, u16)| {
        let forwarded = async { forward(&flags, client, accepted?.0, port).await };
        if let Err(error) = forwarded.await {
            eprintln!("skep: a connection to port {port} failed: {}", chain(&error));
        }
    };
    stream::select_all(listeners).for_each_concurrent(MAX_CONNECTIONS, serve).await;
    Ok(())
}

/// Further ones wait. Each takes two descriptors, of the 256 that a process has on macOS.
const MAX_CONNECTIONS: usize = 100;

/// The task is chosen for each connection, so the command outlasts updates.
async fn forward(flags: &ForwardFlags, client: &Client, mut local: TcpStream, port: u16) -> anyhow::Result<()> {
    local.set_nodelay(true)?;
    let container = flags.task.container(client, &flags.service).await?;
    let remote = client.hijack(&format!("/containers/{container}/dial?port={port}"), Bytes::new()).await?;
    let (mut pieces, mut to_remote) = remote.split(true);
    let (mut from_local, mut to_local) = local.split();
    // The local program may hang up at any time, which is not worth a message.
    let hung_up = |_| None;
    let download = async {
        while let Some(piece) = pieces.next().await {
            to_local.write_all(&piece.map_err(Some)?.bytes).await.map_err(hung_up)?;
        }
        to_local.shutdown().await.map_err(hung_up)
    };
    let upload = async {
        // The other direction reports a connection that has broken.
        let _ = tokio::io::copy(&mut from_local, &mut to_remote).await;
        let _ = to_remote.shutdown().await;
        Ok(())
    };
    let Err(Some(error)) = tokio::try_join!(download, upload) else { return Ok(()) };
    // A reset, so that the local program does not take this for the end of the data.
    local.set_zero_linger()?;
    Err(error)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// As `kubectl port-forward` reads them.
    #[test]
    fn the_local_port_is_the_same_another_or_any() {
        let read = |text: &str| text.parse().ok().map(|Ports { local, remote }| (local, remote));
        assert_eq!(["5432", "8080:80", ":80"].map(read), [Some((5432, 5432)), Some((8080, 80)), Some((0, 80))]);
        assert_eq!(["", "0", "80:", "a:80", "1:2:3", "70000"].map(read), [None; 6]);
    }
}
