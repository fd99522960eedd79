//! Upgrades a running cluster, one node after the other.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context, ensure};

use super::{Counts, HEADINGS, has_tasks, healthy_nodes, is_manager, members, obstacle, running_tasks};
use crate::client::ssh::Destination;
use crate::commands::servers::programs::Sources;
use crate::commands::servers::server::Server;
use crate::commands::servers::{Flags, on_all, refuse, wait_until};
use crate::output::chain;
use crate::output::table::Table;

/// Longer than managers take to notice a silent node, so that `ready` is about the new daemon.
const SETTLE: Duration = Duration::from_secs(10);

/// Returns whether the plan was carried out.
pub async fn run(servers: &[Server], sources: &Sources, flags: &Flags) -> anyhow::Result<bool> {
    refuse(servers, obstacle).context("nothing was changed")?;
    let manager = servers.iter().find(|server| is_manager(server)).context("none of the servers is a manager")?;
    let manager = &manager.destination;
    let well = async || healthy_nodes(manager).await;
    // An interrupted run may have restarted a daemon a moment ago.
    let is_continued = servers.iter().any(|server| server.is_current(sources));
    let nodes = if is_continued { wait_until(well).await } else { well().await }.context("nothing was changed")?;
    let mut order = members(&nodes, servers)?;
    order.sort_by_key(|(node, _)| {
        (node.manager_status.as_ref().map(|manager| manager.leader), &node.description.hostname)
    });
    let mut plan = Table::new(&HEADINGS);
    for (node, server) in &order {
        let steps = if server.is_current(sources) { "none" } else { "replace the programs, restart the daemon" };
        let [name, role, installed, steps] =
            [server.hostname(), &node.spec.role, server.facts.get("installed"), steps].map(str::to_owned);
        plan.row([server.destination.to_string(), name, role, installed, steps]);
    }
    if !flags.approve(&plan)? {
        return Ok(false);
    }
    let due = || order.iter().map(|(_, server)| *server).filter(|server| !server.is_current(sources));
    on_all(due(), async |server| server.send(sources).await).await?;
    let stopped = |at: &Server| format!("the upgrade has stopped at {}; later nodes are unchanged", at.destination);
    let last_manager = due().rfind(|server| is_manager(server));
    let is_last_manager =
        |server: &Server| is_manager(server) && last_manager.is_none_or(|last| last.destination == server.destination);
    // An interrupted run may not have seen its last node stay up.
    let last = order.iter().map(|(_, server)| *server).rfind(|server| server.is_current(sources));
    if let Some(server) = last
        && due().next().is_some()
    {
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
    Ok(true)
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
        has_tasks(manager, before).await
    })
    .await
}
