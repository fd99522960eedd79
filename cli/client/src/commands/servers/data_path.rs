//! The last step of `cluster create` and `node add`: packets of the full size pass between the nodes.

use std::time::Duration;

use anyhow::ensure;
use skep_docker_json::types::swarm::Node;
use skep_proto::model::doctor::{Check, Diagnosis, Outcome};
use skep_proto::text::printable;
use tokio::time::Instant;

use super::server::Server;
use crate::client::Client;

/// Time for the nodes to learn each other's keys, and to lower their MTU.
const PATIENCE: Duration = Duration::from_secs(40);

/// Runs the checks of `skep doctor` on a server's node. Only those towards a node that is ready can fail it.
pub async fn check(server: &Server, cluster: &Client) -> anyhow::Result<()> {
    server.report("checking its tunnels");
    let path = format!("/skep/doctor?node={}", server.node_id().await?);
    let began = Instant::now();
    loop {
        let nodes: Vec<Node> = cluster.get("/nodes").await?;
        let diagnosis: Diagnosis = cluster.get(&path).await?;
        let is_ready =
            |name: &str| nodes.iter().any(|node| node.description.hostname == name && node.status.state == "ready");
        let checks =
            diagnosis.nodes.into_iter().flat_map(|node| node.checks).filter(|check| check.outcome != Outcome::Ok);
        let (faults, remarks): (Vec<_>, Vec<_>) = checks
            .partition(|check| check.outcome == Outcome::Failed && (is_ready(&check.peer) || check.name == "daemon"));
        if faults.is_empty() || began.elapsed() > PATIENCE {
            remarks.iter().for_each(|check| server.report(&format!("warning: {}", show(check))));
            ensure!(
                faults.is_empty(),
                "it has joined, but {}",
                faults.iter().map(show).collect::<Vec<_>>().join("\n    ")
            );
            return Ok(());
        }
        tokio::time::sleep(Duration::from_secs(2)).await;
    }
}

fn show(Check { name, peer, seen, advice, .. }: &Check) -> String {
    let peer = if peer.is_empty() { String::new() } else { format!(" to {peer}") };
    printable(&format!("{name}{peer}: {seen}. To do: {advice}")).into_owned()
}
