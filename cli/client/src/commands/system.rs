//! `skep version`, `skep info` and `skep system`.

use anyhow::{Context, bail};
use clap::{Args, Subcommand};
use serde_json::{Value, json};
use skep_docker_json::types::swarm::SwarmInfo;
use skep_docker_json::types::system::{SystemInfo, SystemVersion};
use tokio::io::AsyncWriteExt;
use tokio::net::UnixStream;

use crate::client::{API_VERSION, Client, Endpoint};
use crate::commands::prune::{PruneFlags, Unused};
use crate::output::format::Format;
use crate::output::human::{binary_size, size};
use crate::output::table::Table;

#[derive(Debug, Args)]
pub struct FormatFlags {
    /// json, or a text with fields
    #[arg(short, long)]
    format: Option<String>,
}

#[derive(Debug, Subcommand)]
pub enum SystemCommand {
    /// Show the disk usage of this node
    Df(FormatFlags),
    /// Remove stopped containers, and unused networks, images and build cache
    Prune {
        /// Also remove images with a name
        #[arg(short, long)]
        all: bool,
        /// Also remove unused anonymous volumes
        #[arg(long)]
        volumes: bool,
        #[command(flatten)]
        flags: PruneFlags,
    },
    /// Connect standard input and output to the daemon's socket; clients run this for ssh://
    #[command(hide = true)]
    DialStdio,
}

pub async fn run(command: SystemCommand, client: &Client) -> anyhow::Result<()> {
    match command {
        SystemCommand::Df(flags) => disk_usage(flags, client).await,
        SystemCommand::Prune { all, volumes, flags } => {
            let mut kinds = vec![Unused::Containers, Unused::Networks];
            if volumes {
                kinds.push(Unused::Volumes { all: false });
            }
            kinds.extend([Unused::Images { all }, Unused::BuildCache { all }]);
            flags.run(client, &kinds).await
        }
        SystemCommand::DialStdio => dial_stdio(client).await,
    }
}

async fn disk_usage(flags: FormatFlags, client: &Client) -> anyhow::Result<()> {
    let sums = skep_docker_json::disk_usage::sums(&client.get("/system/df").await?);
    let mut table = Table::new(&["TYPE", "TOTAL", "ACTIVE", "SIZE", "RECLAIMABLE"]);
    for (kind, (sum, _)) in ["Images", "Containers", "Local Volumes", "Build Cache"].into_iter().zip(sums) {
        let [total, active] = [sum.total_count, sum.active_count].map(|count| count.to_string());
        table.row([kind.to_owned(), total, active, size(sum.total_size), size(sum.reclaimable)]);
    }
    table.print_as(flags.format.as_deref().map(Format::parse).transpose()?.as_ref())
}

/// Ends when the daemon closes the connection.
async fn dial_stdio(client: &Client) -> anyhow::Result<()> {
    let Endpoint::Unix(path) = client.endpoint() else { bail!("dial-stdio needs a Unix socket") };
    let stream = UnixStream::connect(path).await.with_context(|| {
        format!("connecting to {}: does the daemon run, and is this user in the group skep?", path.display())
    })?;
    let (mut from_daemon, mut to_daemon) = stream.into_split();
    // The daemon may answer without reading all of a request.
    skep_io::task::spawn(async move { tokio::io::copy(&mut tokio::io::stdin(), &mut to_daemon).await });
    let mut output = tokio::io::stdout();
    tokio::io::copy(&mut from_daemon, &mut output).await?;
    Ok(output.flush().await?)
}

pub async fn version(flags: FormatFlags, commit: &str, client: &Client) -> anyhow::Result<()> {
    let version = env!("CARGO_PKG_VERSION");
    let api = API_VERSION.trim_start_matches('v');
    if let Some(format) = flags.format {
        let format = Format::parse(&format)?;
        let own = json!({"Version": version, "ApiVersion": api, "GitCommit": commit});
        let server: Value = client.get("/version").await?;
        println!("{}", format.render(&json!({"Client": own, "Server": server}))?);
        return Ok(());
    }
    println!("Client:\n Version:     {version}\n API version: {api}\n Git commit:  {commit}");
    let server: SystemVersion = client.get("/version").await?;
    // `Version` is that of the Docker engine whose API the daemon serves.
    let own = server.components.iter().find(|component| component.name == "skep");
    println!("\nServer:\n Version:     {}", own.map_or(&server.version, |own| &own.version));
    println!(" API version: {} (minimum version {})", server.api_version, server.min_api_version);
    println!(" Git commit:  {}", server.git_commit);
    println!(" OS/Arch:     {}/{}\n Kernel:      {}", server.os, server.arch, server.kernel_version);
    Ok(())
}

pub async fn info(flags: FormatFlags, client: &Client) -> anyhow::Result<()> {
    if let Some(format) = flags.format {
        println!("{}", Format::parse(&format)?.render(&client.get::<Value>("/info").await?)?);
        return Ok(());
    }
    let info: SystemInfo = client.get("/info").await?;
    println!("Server:");
    println!(" Containers: {}", info.containers);
    println!("  Running: {}", info.containers_running);
    println!("  Paused: {}", info.containers_paused);
    println!("  Stopped: {}", info.containers_stopped);
    println!(" Images: {}", info.images);
    println!(" Server Version: {}", info.server_version);
    println!(" Storage Driver: {}", info.driver);
    println!(" Logging Driver: {}", info.logging_driver);
    println!(" Cgroup Driver: {}", info.cgroup_driver);
    println!(" Cgroup Version: {}", info.cgroup_version);
    swarm(&info.swarm);
    println!(" Kernel Version: {}", info.kernel_version);
    println!(" Operating System: {}", info.operating_system);
    println!(" OSType: {}", info.os_type);
    println!(" Architecture: {}", info.architecture);
    println!(" CPUs: {}", info.ncpu);
    println!(" Total Memory: {}", binary_size(info.mem_total));
    println!(" Name: {}", info.name);
    println!(" ID: {}", info.id);
    println!(" Docker Root Dir: {}", info.docker_root_dir);
    info.warnings.iter().flatten().for_each(|warning| eprintln!("{warning}"));
    Ok(())
}

fn swarm(swarm: &SwarmInfo) {
    println!(" Swarm: {}", swarm.local_node_state);
    if swarm.local_node_state == "inactive" {
        return;
    }
    println!("  NodeID: {}", swarm.node_id);
    if !swarm.error.is_empty() {
        println!("  Error: {}", swarm.error);
    }
    println!("  Is Manager: {}", swarm.control_available);
    if swarm.control_available {
        let id = swarm.cluster.as_ref().map_or("", |cluster| &cluster.id);
        println!("  ClusterID: {id}\n  Managers: {}\n  Nodes: {}", swarm.managers, swarm.nodes);
    }
    println!("  Node Address: {}", swarm.node_addr);
    let managers = swarm.remote_managers.as_deref().unwrap_or_default();
    if !managers.is_empty() {
        println!("  Manager Addresses:");
        managers.iter().for_each(|manager| println!("   {}", manager.addr));
    }
}
