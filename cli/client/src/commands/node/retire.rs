//! `skep node retire`.

use std::time::Duration;

use anyhow::{bail, ensure};
use http::Method;
use skep_docker_json::types::swarm::Node;
use skep_docker_json::types::system::SystemInfo;
use skep_proto::labels::LEAVE_VOLUMES_LABEL;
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
    ensure!(found.status.state != "down", "{name} is down, so nothing can be moved: `skep node rm --force {name}`");
    let is_own = client.get::<SystemInfo>("/info").await?.swarm.node_id == *id;
    ensure!(!is_own, "you are connected to {name} itself: run this against another manager, with --host");
    update(client, id, |spec| {
        spec.availability = "drain".into();
        spec.labels.remove(LEAVE_VOLUMES_LABEL);
        Ok(())
    })
    .await?;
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
    println!("{name} has left the cluster. Its own paths, and containers from `docker run`, are still only there.");
    if client.get::<Vec<Node>>("/nodes").await?.iter().filter(|node| node.spec.role == "manager").count() == 2 {
        eprintln!("warning: two managers are left, and nothing can be changed while one is down: promote a third node");
    }
    Ok(())
}
