//! `skep cluster upgrade`. It reads the cluster through commands that every release has.

mod node_by_node;
mod plan;
mod record;
mod stopped;

use std::collections::BTreeMap;

use anyhow::{Context, ensure};
use clap::Args;
use serde::{Deserialize, Serialize};
use skep_docker_json::types::swarm::Node;
use skep_proto::model::version::is_outdated;

use self::plan::{Daemon, Method, NodeState, Programs};
use self::record::Record;
use super::programs::Sources;
use super::server::{self, Server};
use super::{Flags, SSH_LABEL, inspect};
use crate::client::ssh::Destination;
use crate::client::{Client, Endpoint, parse};

const UNLISTED: &str = "the cluster does not list its nodes: name all servers";
const HEADINGS: [&str; 5] = ["SERVER", "NAME", "ROLE", "INSTALLED", "STEPS"];

/// By service.
type Counts = BTreeMap<String, TaskCount>;

/// The record of an upgrade stores it as the list of its fields, which the derived reader accepts too.
#[derive(Deserialize)]
pub struct TaskCount {
    running: u64,
    wanted: u64,
}

impl Serialize for TaskCount {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_seq([&self.running, &self.wanted])
    }
}

/// Upgrade all nodes by SSH; containers keep running
///
/// Nodes are upgraded one after the other, the managers last. The upgrade stops at the first node that does not come
/// back healthy, and restores that node's previous programs. If a node runs a release before 0.6.0, all daemons are
/// stopped together instead. You can run the command again after an interruption.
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
    let servers = inspect(&destinations, &sources, |_| Vec::new()).await?;
    if let Some(server) = servers.iter().find(|server| server.facts.get("packaged") == "yes") {
        eprintln!("warning: the package manager of {} will still list the earlier version of skep", server.destination);
    }
    let states: Vec<NodeState> = servers.iter().map(|server| state_of(server, &sources)).collect();
    let record = Record::among(servers.iter().map(|server| &server.facts))?;
    let is_done = match (plan::method(&states, record.is_some()), record) {
        (Method::NodeByNode, _) => node_by_node::run(&servers, &sources, &flags).await?,
        (Method::Continued, Some(record)) => stopped::run(&servers, &states, &record, &sources, &flags).await?,
        (Method::Stopped | Method::Continued, _) => {
            let record = stopped::survey(&servers, &states).await.context("nothing was changed")?;
            stopped::run(&servers, &states, &record, &sources, &flags).await?
        }
    };
    if is_done {
        println!("\nAll nodes run the new programs.");
    }
    Ok(())
}

fn state_of(server: &Server, sources: &Sources) -> NodeState {
    let facts = &server.facts;
    let is_active = facts.swarm().is_some_and(|swarm| swarm.local_node_state == "active");
    let daemon = match facts.get("process") {
        "" | "0" => Daemon::Stopped,
        _ if !server.is_current(sources) => Daemon::Other,
        _ if is_active => Daemon::New,
        _ => Daemon::Starting,
    };
    // Both are what `skep --version` prints: `skep 0.4.0 (COMMIT)`.
    let mut versions = ["installed", "running"].into_iter().filter_map(|fact| facts.get(fact).split(' ').nth(1));
    NodeState {
        programs: if server.has_installed(sources) { Programs::New } else { Programs::Other },
        daemon,
        is_outdated: versions.any(is_outdated),
    }
}

fn is_manager(server: &Server) -> bool {
    server.facts.swarm().is_some_and(|swarm| swarm.control_available)
}

/// Why an upgrade cannot begin with this server.
fn obstacle(server: &Server) -> Option<&'static str> {
    match server.facts.swarm() {
        Some(swarm) if swarm.local_node_state == "locked" => Some("it is locked: run skep swarm unlock there"),
        Some(swarm) if swarm.node_id.is_empty() => Some("it is in no cluster"),
        Some(_) => None,
        None if server.facts.get("installed").is_empty() => Some("it has no service skep: skep node add installs it"),
        None if server.facts.is_silent() => Some("its daemon does not answer: see journalctl -u skep"),
        None => Some("its daemon is stopped: systemctl start skep"),
    }
}

/// Each node with its server. Fails unless the servers are exactly the cluster's nodes.
fn members<'a>(nodes: &'a [Node], servers: &'a [Server]) -> anyhow::Result<Vec<(&'a Node, &'a Server)>> {
    let mut members = Vec::new();
    for node in nodes {
        let server = servers.iter().find(|server| server.node().as_ref() == Some(&node.id));
        let server =
            server.with_context(|| format!("none of the servers is the node {}", node.description.hostname))?;
        members.push((node, server));
    }
    ensure!(members.len() == servers.len(), "some of the servers are in another cluster");
    Ok(members)
}

/// Fails if a service has fewer running tasks than `before`, and wants more.
async fn has_tasks(manager: &Destination, before: &Counts) -> anyhow::Result<()> {
    for (service, TaskCount { running, wanted }) in running_tasks(manager).await? {
        let needed = before.get(&service).map_or(0, |earlier| wanted.min(earlier.running));
        ensure!(running >= needed, "{service} has {running} running tasks, and had {needed}");
    }
    Ok(())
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

/// All servers, from the cluster, or from the record of an upgrade that has stopped its daemons.
async fn destinations(client: &Client) -> anyhow::Result<Vec<Destination>> {
    match listed_destinations(client).await {
        Ok(destinations) => Ok(destinations),
        Err(error) => match Record::beside(client.endpoint()).await {
            Ok(Some(record)) => record.destinations(),
            Ok(None) => Err(error.context(UNLISTED)),
            Err(unreadable) => Err(unreadable.context(format!("{UNLISTED} ({error:#})"))),
        },
    }
}

async fn listed_destinations(client: &Client) -> anyhow::Result<Vec<Destination>> {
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
    let words: Vec<_> = ["skep", "node", "inspect"].into_iter().chain(ids.split_whitespace()).collect();
    parse(server::run(manager, &words, &[]).await?.as_bytes())
}

/// The tasks of all services but jobs.
async fn running_tasks(manager: &Destination) -> anyhow::Result<Counts> {
    let listed = server::run(manager, &["skep", "service", "ls", "--format", "{{.Name}} {{.Replicas}}"], &[]).await?;
    let read = |line: &str| {
        let mut words = line.split([' ', '/']);
        let service = words.next()?.to_owned();
        let running = words.next()?.parse().ok()?;
        let wanted = words.next()?.parse().ok()?;
        Some((service, TaskCount { running, wanted }))
    };
    Ok(listed.lines().filter(|line| !line.contains("completed")).filter_map(read).collect())
}
