//! `skep node retire`.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{bail, ensure};
use http::Method;
use skep_docker_json::types::swarm::Node;
use skep_docker_json::types::system::SystemInfo;
use skep_proto::labels::{LEAVE_VOLUMES_LABEL, PUBLIC_ADDRESS_LABEL};
use skep_proto::model::gateway::RouteStatus;
use skep_proto::model::recovery::SnapshotList;
use skep_proto::model::volume::CopyState;
use skep_proto::text::{listed, printable};
use tokio::time::{Instant, sleep};

use super::{drain, get, update};
use crate::client::Client;
use crate::commands::volume::moves;

/// How long the managers may take to go on without a demoted one.
const DEMOTION_TIMEOUT: Duration = Duration::from_secs(60);
const POLL: Duration = Duration::from_millis(200);

/// Each step can be repeated, so an interrupted command is run again.
pub async fn run(client: &Client, node: &str, force: bool) -> anyhow::Result<()> {
    let found = get(client, node).await?;
    let id = &found.id;
    let name = printable(&found.description.hostname);
    check_node(client, &found).await?;
    update(client, id, |spec| {
        spec.availability = "drain".into();
        spec.labels.remove(LEAVE_VOLUMES_LABEL);
        Ok(())
    })
    .await?;
    advise_of_dns(client, &found).await?;
    drain::wait_until_empty(client, &found, false).await?;
    let mut left = moves::copies(client).await?;
    left.retain(|copy| copy.node == found.description.hostname && copy.state == CopyState::Current);
    if !left.is_empty() {
        let names = listed(&left.into_iter().map(|copy| copy.name).collect::<Vec<_>>(), "and");
        bail!(
            "{name} is drained, and stays in the cluster while it has {}: move or remove each of these volumes",
            printable(&names)
        );
    }
    let SnapshotList { snapshots, warnings } = client.get("/skep/snapshots").await?;
    warnings.iter().for_each(|warning| eprintln!("{}", printable(warning)));
    ensure!(
        force || snapshots.iter().all(|one| one.node != found.description.hostname),
        "{name} is drained, and stays in the cluster while it has snapshots: `skep volume snapshot ls` lists them, and \
         --force leaves them behind"
    );
    update(client, id, |spec| {
        spec.role = "worker".into();
        Ok(())
    })
    .await?;
    let deadline = Instant::now() + DEMOTION_TIMEOUT;
    while client.get::<Node>(&format!("/nodes/{id}")).await.map_or(true, |node| node.manager_status.is_some()) {
        ensure!(Instant::now() < deadline, "{name} is still a manager: see `skep doctor`, and run this again");
        sleep(POLL).await;
    }
    client.call(Method::DELETE, &format!("/nodes/{id}?force=true"), None).await?;
    println!(
        "{name} has left the cluster. Its own paths, and containers from `docker run`, are still only there. Run \
         `skep swarm leave --force` on it before it joins again."
    );
    if client.get::<Vec<Node>>("/nodes").await?.iter().filter(|node| node.spec.role == "manager").count() == 2 {
        eprintln!("warning: two managers are left, and nothing can be changed while one is down: promote a third node");
    }
    Ok(())
}

/// # Errors
/// Also if the retirement would stop.
pub async fn show(client: &Client, node: &str) -> anyhow::Result<()> {
    let found = get(client, node).await?;
    check_node(client, &found).await?;
    drain::show(client, &found).await?;
    let hostname = &found.description.hostname;
    let mut unused = moves::copies(client).await?;
    unused.retain(|copy| copy.node == *hostname && copy.state == CopyState::Current && copy.services.is_empty());
    let mut kept: Vec<_> = unused.into_iter().map(|copy| format!("the unused volume {}", copy.name)).collect();
    if client.get::<SnapshotList>("/skep/snapshots").await?.snapshots.iter().any(|one| one.node == *hostname) {
        kept.push("snapshots".to_owned());
    }
    let kept_text = listed(&kept, "and");
    ensure!(kept.is_empty(), "{} would stay in the cluster for {}", printable(hostname), printable(&kept_text));
    Ok(())
}

async fn check_node(client: &Client, node: &Node) -> anyhow::Result<()> {
    let name = printable(&node.description.hostname);
    ensure!(node.status.state != "down", "{name} is down, so nothing can be moved: `skep node rm --force {name}`");
    let is_own = client.get::<SystemInfo>("/info").await?.swarm.node_id == node.id;
    ensure!(!is_own, "you are connected to {name} itself: run this against another manager, with --host");
    Ok(())
}

/// Every node serves every route, so the node may be in the records of any host.
async fn advise_of_dns(client: &Client, node: &Node) -> anyhow::Result<()> {
    let routes: Vec<RouteStatus> = client.get("/skep/routes").await?;
    let hosts = routes.iter().filter_map(|route| route.route.split('/').next());
    let hosts: BTreeSet<_> = hosts.filter(|host| host.contains('.')).map(str::to_owned).collect();
    let address = node.spec.labels.get(PUBLIC_ADDRESS_LABEL).unwrap_or(&node.status.addr);
    if !hosts.is_empty() && address != "none" {
        eprintln!(
            "{} will serve no visitors: unless skep keeps your DNS records, remove its address ({}) from those of {}",
            printable(&node.description.hostname),
            printable(address),
            printable(&listed(&hosts.into_iter().collect::<Vec<_>>(), "and"))
        );
    }
    Ok(())
}
