//! `skep cluster upgrade`. It reads the cluster through commands that every release has.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context, ensure};
use clap::Args;
use skep_docker_json::types::swarm::Node;

use super::programs::Sources;
use super::server::{self, Server};
use super::{Flags, SSH_LABEL, inspect, on_all, wait_until};
use crate::client::ssh::Destination;
use crate::client::{Client, Endpoint, parse};
use crate::output::chain;
use crate::output::table::Table;

/// Longer than managers take to notice a silent node, so that `ready` is about the new daemon.
const SETTLE: Duration = Duration::from_secs(10);

/// Running and wanted tasks by service.
type Counts = BTreeMap<String, (u64, u64)>;

/// Upgrade all nodes by SSH, one after the other and the managers last; containers keep running
///
/// The upgrade stops at the first node that does not come back healthy, and restores that node's previous programs. You
/// can run the command again after an interruption.
#[derive(Debug, Args)]
pub struct UpgradeFlags {
    /// SSH destinations of all nodes [default: each node's label skep.ssh, else root@ADDRESS]
    servers: Vec<Destination>,
    #[command(flatten)]
    flags: Flags,
}

pub async fn run(command: UpgradeFlags, client: impl FnOnce() -> anyhow::Result<Client>) -> anyhow::Result<()> {
    let UpgradeFlags { servers, flags } = command;
    let sources = Sources::read(&flags.programs)?;
    let destinations = if servers.is_empty() { destinations(&client()?).await? } else { servers };
    let servers = inspect(&destinations, &sources, |server| obstacle(server).into_iter().collect()).await?;
    let is_manager = |server: &&Server| server.facts.swarm().is_some_and(|swarm| swarm.control_available);
    let manager = &servers.iter().find(is_manager).context("none of the servers is a manager")?.destination;
    let well = async || healthy_nodes(manager).await;
    // An interrupted run may have restarted a daemon a moment ago.
    let is_continued = servers.iter().any(|server| server.is_current(&sources));
    let nodes = if is_continued { wait_until(well).await } else { well().await }.context("nothing was changed")?;
    let mut order = Vec::new();
    for node in &nodes {
        let server = servers.iter().find(|server| server.node().as_ref() == Some(&node.id));
        order.push((
            node,
            server.with_context(|| format!("none of the servers is the node {}", node.description.hostname))?,
        ));
    }
    ensure!(order.len() == servers.len(), "some of the servers are in another cluster");
    order.sort_by_key(|(node, _)| {
        (node.manager_status.as_ref().map(|manager| manager.leader), &node.description.hostname)
    });
    let mut plan = Table::new(&["SERVER", "NAME", "ROLE", "INSTALLED", "STEPS"]);
    for (node, server) in &order {
        let steps = if server.is_current(&sources) { "none" } else { "replace the programs, restart the daemon" };
        let [name, role, installed, steps] =
            [server.hostname(), &node.spec.role, server.facts.get("installed"), steps].map(str::to_owned);
        plan.row([server.destination.to_string(), name, role, installed, steps]);
    }
    if let Some(server) = servers.iter().find(|server| server.facts.get("packaged") == "yes") {
        eprintln!("warning: the package manager of {} will still list the earlier version of skep", server.destination);
    }
    if !flags.approve(&plan)? {
        return Ok(());
    }
    let due = || order.iter().map(|(_, server)| *server).filter(|server| !server.is_current(&sources));
    on_all(due(), async |server| server.send(&sources).await).await?;
    let stopped = |at: &Server| format!("the upgrade has stopped at {}; later nodes are unchanged", at.destination);
    let last_manager = due().rfind(is_manager);
    let is_last_manager =
        |server: &Server| is_manager(&server) && last_manager.is_none_or(|last| last.destination == server.destination);
    // An interrupted run may not have seen its last node stay up.
    let last = order.iter().map(|(_, server)| *server).rfind(|server| server.is_current(&sources));
    if let Some(server) = last.filter(|_| due().next().is_some()) {
        let outcome = await_return(server, manager, &BTreeMap::new()).await;
        conclude(server, outcome, is_last_manager(server)).await.with_context(|| stopped(server))?;
    }
    for server in due() {
        let before = running_tasks(manager).await.with_context(|| stopped(server))?;
        let outcome = async {
            server.activate().await?;
            await_return(server, manager, &before).await
        };
        conclude(server, outcome.await, is_last_manager(server)).await.with_context(|| stopped(server))?;
    }
    println!("\nAll nodes run the new programs.");
    Ok(())
}

fn obstacle(server: &Server) -> Option<String> {
    let text = match server.facts.swarm() {
        Some(swarm) if swarm.local_node_state == "locked" => "it is locked: run skep swarm unlock there",
        Some(swarm) if swarm.node_id.is_empty() => "it is in no cluster",
        None if server.facts.get("installed").is_empty() => "it has no service skep: skep node add installs it",
        None if !server.facts.is_silent() => "its daemon is stopped: systemctl start skep",
        Some(_) | None => return None,
    };
    Some(text.to_owned())
}

/// Keeps the new programs of a node that has come back well, and else returns it to the earlier ones.
async fn conclude(server: &Server, outcome: anyhow::Result<()>, is_last_manager: bool) -> anyhow::Result<()> {
    let Err(error) = outcome else {
        server.report("upgraded");
        return server.confirm().await;
    };
    let state = match undo(server, is_last_manager).await {
        Ok(state) => state.to_owned(),
        Err(error) => format!("it could not return to the earlier programs ({})", chain(&error)),
    };
    Err(error.context(state))
}

/// Says what the node runs afterwards.
async fn undo(server: &Server, is_last_manager: bool) -> anyhow::Result<&'static str> {
    let state =
        async || anyhow::Ok(server.status().await?.swarm().map(|swarm| swarm.local_node_state).unwrap_or_default());
    if server.status().await?.get("undo").is_empty() {
        return Ok("it has the programs from before this run");
    }
    match &*state().await? {
        "locked" => return Ok("it runs the new programs, and waits for skep swarm unlock"),
        "active" if is_last_manager => return Ok("it keeps the new programs, since all managers have them now"),
        _ => {}
    }
    let is_back = async {
        server.undo().await?;
        wait_until(async || {
            let state = state().await?;
            ensure!(["active", "locked"].contains(&&*state), "its node is not active: see journalctl -u skep");
            Ok(())
        })
        .await
    };
    match is_back.await {
        // The cluster's version has risen.
        Err(_) if is_last_manager => {
            server.activate().await.map(|()| "it keeps the new programs, since the earlier ones cannot read its state")
        }
        is_back => is_back.map(|()| "it runs the earlier programs again"),
    }
}

/// Waits until the server's daemon has stayed up, and the cluster is as well as `before`.
async fn await_return(server: &Server, manager: &Destination, before: &Counts) -> anyhow::Result<()> {
    let process = server.status().await?.get("process").to_owned();
    tokio::time::sleep(SETTLE).await;
    wait_until(async || {
        let status = server.status().await?;
        ensure!(status.get("process") == process, "the new daemon has ended: see journalctl -u skep");
        let swarm = status.swarm().context("the new daemon does not answer")?;
        ensure!(swarm.local_node_state == "active", "the node is {} {}", swarm.local_node_state, swarm.error);
        healthy_nodes(manager).await?;
        for (service, (running, wanted)) in running_tasks(manager).await? {
            let needed = before.get(&service).map_or(0, |(running, _)| wanted.min(*running));
            ensure!(running >= needed, "{service} has {running} running tasks, and had {needed}");
        }
        Ok(())
    })
    .await
}

/// The nodes, if all are ready and all managers vote.
async fn healthy_nodes(manager: &Destination) -> anyhow::Result<Vec<Node>> {
    let nodes = nodes(manager).await?;
    for node in &nodes {
        let name = &node.description.hostname;
        ensure!(node.status.state == "ready", "the node {name} is {}: repair or remove it", node.status.state);
        let votes = node.manager_status.as_ref().is_none_or(|manager| manager.reachability == "reachable");
        ensure!(votes, "the manager {name} is unreachable");
    }
    Ok(nodes)
}

async fn destinations(client: &Client) -> anyhow::Result<Vec<Destination>> {
    let nodes = match client.choose_endpoint().await? {
        Endpoint::Ssh(remote) => nodes(&remote.destination).await?,
        Endpoint::Unix(_) | Endpoint::Tcp { .. } => client.get("/nodes").await?,
    };
    let of =
        |node: &Node| node.spec.labels.get(SSH_LABEL).cloned().unwrap_or_else(|| format!("root@{}", node.status.addr));
    nodes.iter().map(|node| of(node).parse()).collect()
}

async fn nodes(manager: &Destination) -> anyhow::Result<Vec<Node>> {
    let ids = server::run(manager, &["skep", "node", "ls", "-q"], &[]).await?;
    let words = Vec::from_iter(["skep", "node", "inspect"].into_iter().chain(ids.split_whitespace()));
    parse(server::run(manager, &words, &[]).await?.as_bytes())
}

/// The tasks of all services but jobs.
async fn running_tasks(manager: &Destination) -> anyhow::Result<Counts> {
    let listed = server::run(manager, &["skep", "service", "ls", "--format", "{{.Name}} {{.Replicas}}"], &[]).await?;
    let read = |line: &str| {
        let mut words = line.split([' ', '/']);
        Some((words.next()?.to_owned(), (words.next()?.parse().ok()?, words.next()?.parse().ok()?)))
    };
    Ok(listed.lines().filter(|line| !line.contains("completed")).filter_map(read).collect())
}
