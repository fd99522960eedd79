//! Installs and upgrades skep on servers by SSH: `skep cluster create`, `skep node add` and `skep cluster upgrade`.
//!
//! Each command looks at all servers, shows a plan, and then changes them. What is left to do follows from what the
//! servers have, so a second run continues an interrupted one.

mod addresses;
mod data_path;
pub mod join;
mod packages;
mod programs;
mod server;
pub mod upgrade;
mod xfs;

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{bail, ensure};
use clap::Args;
use futures_util::{StreamExt, stream};
use programs::Sources;
use server::Server;
use tokio::time::Instant;

use crate::client::ssh::Destination;
use crate::output::chain;
use crate::output::table::Table;

/// The label of a node with its destination for ssh.
const SSH_LABEL: &str = skep_proto::labels::SSH_LABEL;
/// Servers that are worked on at a time.
const PARALLEL: usize = 8;
/// How long a node may take to be ready.
const READY_TIMEOUT: Duration = Duration::from_secs(120);

#[derive(Debug, Args)]
struct Flags {
    /// Archive of a release (.tar.gz); may be repeated, for each architecture [default: this machine's programs]
    #[arg(long, value_name = "FILE")]
    programs: Vec<PathBuf>,
    /// Show the plan, and change nothing
    #[arg(long)]
    dry_run: bool,
    /// Do not ask for confirmation
    #[arg(short, long)]
    yes: bool,
}

impl Flags {
    /// Prints the plan. Returns whether to carry it out.
    fn approve(&self, plan: &Table) -> anyhow::Result<bool> {
        plan.print();
        ensure!(self.dry_run || self.yes || super::confirm("")?, "nothing was changed");
        Ok(!self.dry_run)
    }
}

/// Looks at all servers, and fails with everything that is wrong with any of them.
async fn inspect(
    destinations: &[Destination],
    sources: &Sources,
    obstacles: impl Fn(&Server) -> Vec<String>,
) -> anyhow::Result<Vec<Server>> {
    let (mut servers, mut problems): (Vec<Server>, Vec<String>) = Default::default();
    // One at a time, because ssh may ask questions.
    for destination in destinations {
        eprintln!("{destination}: checking");
        let found = match Server::inspect(destination).await {
            Ok(server) => {
                let mut found = [server.obstacles(sources), obstacles(&server)].concat();
                let twin = servers.iter().find(|other| other.hostname() == server.hostname());
                found.extend(twin.map(|twin| {
                    format!("it has the host name of {}: name it once, or use hostnamectl", twin.destination)
                }));
                servers.push(server);
                found
            }
            Err(error) => vec![chain(&error)],
        };
        problems.extend(found.iter().map(|problem| format!("  {destination}: {problem}")));
    }
    ensure!(problems.is_empty(), "nothing was changed:\n{}", problems.join("\n"));
    Ok(servers)
}

/// Fails with the obstacles of all servers.
fn refuse(servers: &[Server], obstacle: impl Fn(&Server) -> Option<&'static str>) -> anyhow::Result<()> {
    let line = |server: &Server| Some(format!("\n  {}: {}", server.destination, obstacle(server)?));
    let problems: String = servers.iter().filter_map(line).collect();
    ensure!(problems.is_empty(), "not all servers are ready:{problems}");
    Ok(())
}

/// Calls `act` for several servers at a time. A failure does not stop the others.
async fn on_all<'a>(
    servers: impl IntoIterator<Item = &'a Server>,
    act: impl AsyncFn(&Server) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    on_several(PARALLEL, servers, act).await
}

async fn on_several<'a>(
    at_a_time: usize,
    servers: impl IntoIterator<Item = &'a Server>,
    act: impl AsyncFn(&Server) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    let act = async |server: &Server| Some(format!("  {}: {}", server.destination, chain(&act(server).await.err()?)));
    let failures: Vec<Option<String>> = stream::iter(servers).map(act).buffered(at_a_time).collect().await;
    let failures: Vec<_> = failures.into_iter().flatten().collect();
    ensure!(failures.is_empty(), "run the command again when the reason is gone:\n{}", failures.join("\n"));
    Ok(())
}

/// Repeats `check` until it succeeds; fails with its last error after [`READY_TIMEOUT`].
async fn wait_until<T>(check: impl AsyncFn() -> anyhow::Result<T>) -> anyhow::Result<T> {
    let end = Instant::now() + READY_TIMEOUT;
    loop {
        match check().await {
            Ok(found) => return Ok(found),
            Err(error) if Instant::now() > end => bail!("after {} s: {}", READY_TIMEOUT.as_secs(), chain(&error)),
            Err(_) => tokio::time::sleep(Duration::from_secs(1)).await,
        }
    }
}
