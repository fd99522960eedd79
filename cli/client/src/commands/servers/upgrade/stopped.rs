//! Upgrades a cluster whose daemons do not work beside the new ones.
//!
//! 1. The programs and the [`Record`] are sent to all servers.
//! 2. All daemons stop, the programs are replaced, and the daemons start, in the order of [`plan::stages`].
//! 3. When all nodes are ready, the record is removed.
//!
//! Every step may be repeated. Nothing is undone after a failure: once a new manager has started, the old programs
//! cannot read its state.

use std::time::Duration;

use anyhow::{Context, bail, ensure};
use skep_docker_json::types::swarm::Node;
use skep_proto::model::version::{OLDEST_RELEASE, is_outdated};

use super::plan::{self, Action, NodeState, Role, Stage};
use super::record::{self, Member, Record};
use super::{HEADINGS, has_tasks, healthy_nodes, is_manager, members, nodes, obstacle, running_tasks};
use crate::client::ssh::Destination;
use crate::commands::servers::programs::Sources;
use crate::commands::servers::server::{self, Server};
use crate::commands::servers::{Flags, on_all, on_several, refuse, wait_until};
use crate::commands::swarm::read_key;
use crate::output::table::Table;

/// The number of daemons that are stopped or started in parallel. It is high, to keep the time without a leader short.
const PARALLEL: usize = 64;
/// Longer than a new leader waits for its nodes, so that `ready` is about the new daemons.
const SETTLE: Duration = Duration::from_secs(15);
const INTERRUPTED: &str = "the upgrade is incomplete, and containers keep running. Run the command again, or finish it \
                           by hand: install the programs everywhere, then start the workers, and then the managers";

/// Reads what the record needs from the running cluster.
pub async fn survey(servers: &[Server], states: &[NodeState]) -> anyhow::Result<Record> {
    refuse(servers, obstacle)?;
    let (manager, nodes) = listed_nodes(servers).await?;
    // A cluster that someone has begun to upgrade node by node cannot be well, since its daemons refuse each other.
    if states.iter().all(|state| state.is_outdated) {
        healthy_nodes(manager).await?;
    }
    let member = |(node, server): (&Node, &Server)| {
        let member = Member { destination: server.destination.to_string(), is_manager: node.manager_status.is_some() };
        (server.hostname().to_owned(), member)
    };
    let has_autolock = |server: &Server| {
        let cluster = server.facts.swarm().and_then(|swarm| swarm.cluster);
        cluster.is_some_and(|cluster| cluster.spec.encryption_config.auto_lock_managers)
    };
    Ok(Record {
        servers: members(&nodes, servers)?.into_iter().map(member).collect(),
        has_autolock: servers.iter().any(has_autolock),
        tasks: running_tasks(manager).await?,
    })
}

/// Returns whether the plan was carried out.
pub async fn run(
    servers: &[Server],
    states: &[NodeState],
    record: &Record,
    sources: &Sources,
    flags: &Flags,
) -> anyhow::Result<bool> {
    let roles = roles(servers, record)?;
    let stages = plan::stages(states, &roles);
    if stages.iter().any(|stage| stage.action == Action::Stop) {
        eprintln!(
            "Releases before {OLDEST_RELEASE} do not work beside this one, so all daemons are stopped together.\n\
             Containers keep running, and the API pauses. While the daemons are away, the containers of volumes with \
             automatic failover\nfreeze after 15 s, and a floating address stops answering after 10 s.\n"
        );
    }
    if !flags.approve(&table(servers, &roles, &stages))? {
        return Ok(false);
    }
    let mut managers = Vec::new();
    for (server, role) in servers.iter().zip(&roles) {
        if *role == Role::Manager {
            managers.push(server);
        }
    }
    let first_manager = managers.first().context("none of the servers is a manager")?;
    let needs_key = record.has_autolock && !stages.is_empty();
    let key = if needs_key { Some(unlock_key(&managers).await?) } else { None };

    let text = serde_json::to_vec(record)?;
    on_all(servers, async |server| server.keep_record(&text).await).await?;
    for Stage { action, nodes } in &stages {
        let due = nodes.iter().map(|position| &servers[*position]);
        let done = match action {
            Action::Send => on_all(due, async |server| server.send(sources).await).await,
            Action::Stop => on_several(PARALLEL, due, Server::stop).await,
            Action::Replace => on_several(PARALLEL, due, Server::replace).await,
            Action::Start => on_several(PARALLEL, due, start).await,
        };
        done.context(INTERRUPTED)?;
    }
    // Together, because the first leader declares a manager down that stays locked.
    if let Some(key) = &key {
        on_all(managers.iter().copied(), async |server| unlock(server, key).await).await.context(INTERRUPTED)?;
    }

    let manager = &first_manager.destination;
    tokio::time::sleep(SETTLE).await;
    wait_until(async || has_new_nodes(manager).await).await.context(INTERRUPTED)?;
    let tasks = wait_until(async || has_tasks(manager, &record.tasks).await).await;
    on_all(servers, Server::confirm).await?;
    tasks.context("all nodes run the new programs, but tasks are missing")?;
    Ok(true)
}

/// The nodes, from the first manager that lists them.
async fn listed_nodes(servers: &[Server]) -> anyhow::Result<(&Destination, Vec<Node>)> {
    let mut failure = anyhow::anyhow!("none of the servers is a manager");
    for server in servers.iter().filter(|server| is_manager(server)) {
        match nodes(&server.destination).await {
            Ok(nodes) => return Ok((&server.destination, nodes)),
            Err(error) => failure = error,
        }
    }
    Err(failure)
}

fn roles(servers: &[Server], record: &Record) -> anyhow::Result<Vec<Role>> {
    let role = |server: &Server| {
        let member = record.servers.get(server.hostname())?;
        Some(if member.is_manager { Role::Manager } else { Role::Worker })
    };
    let roles: Option<Vec<Role>> = servers.iter().map(role).collect();
    match roles {
        Some(roles) if roles.len() == record.servers.len() => Ok(roles),
        _ => {
            let named: Vec<&str> = record.servers.values().map(|member| member.destination.as_str()).collect();
            bail!(
                "an upgrade of other servers is incomplete: name {}. If it is over, delete {} on all of them",
                named.join(" "),
                record::PATH
            )
        }
    }
}

fn table(servers: &[Server], roles: &[Role], stages: &[Stage]) -> Table {
    let mut table = Table::new(&HEADINGS);
    for (position, (server, role)) in servers.iter().zip(roles).enumerate() {
        let own = stages.iter().filter(|stage| stage.nodes.contains(&position));
        let steps: Vec<&str> = own
            .filter_map(|stage| match stage.action {
                Action::Send => None,
                Action::Stop => Some("stop the daemon"),
                Action::Replace => Some("replace the programs"),
                Action::Start => Some("start the daemon"),
            })
            .collect();
        table.row([
            server.destination.to_string(),
            server.hostname().to_owned(),
            if *role == Role::Manager { "manager" } else { "worker" }.to_owned(),
            server.facts.get("installed").to_owned(),
            if steps.is_empty() { "none".to_owned() } else { steps.join(", ") },
        ]);
    }
    table
}

/// From a manager that still runs, or else from the user.
async fn unlock_key(managers: &[&Server]) -> anyhow::Result<String> {
    for manager in managers.iter().filter(|manager| is_manager(manager)) {
        if let Ok(key) = server::run(&manager.destination, &["skep", "swarm", "unlock-key", "-q"], &[]).await {
            return Ok(key);
        }
    }
    let key = read_key()?;
    ensure!(!key.is_empty(), "the cluster has autolock, and no manager answers: give the unlock key on standard input");
    Ok(key)
}

/// Returns when the daemon is back in its cluster, or waits to be unlocked. Not every unit waits for that by itself.
async fn start(server: &Server) -> anyhow::Result<()> {
    server.start().await?;
    wait_until(async || {
        let swarm = server.status().await?.swarm().context("the new daemon does not answer: see journalctl -u skep")?;
        let state = swarm.local_node_state;
        ensure!(state == "active" || state == "locked", "the node is {state} {}", swarm.error);
        Ok(())
    })
    .await
}

async fn unlock(server: &Server, key: &str) -> anyhow::Result<()> {
    if server.status().await?.swarm().is_some_and(|swarm| swarm.local_node_state == "locked") {
        server.report("unlocking");
        server::run(&server.destination, &["skep", "swarm", "unlock"], key.as_bytes()).await?;
    }
    Ok(())
}

async fn has_new_nodes(manager: &Destination) -> anyhow::Result<()> {
    for node in healthy_nodes(manager).await? {
        let description = node.description;
        ensure!(!is_outdated(&description.engine.engine_version), "the node {} is not back", description.hostname);
    }
    Ok(())
}
