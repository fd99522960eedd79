//! Forms a cluster from a lab's daemons through their sockets, as a user would.

use std::time::Duration;

use anyhow::{Context, bail};
use http::Method;
use skep_client::client::Client;
use skep_docker_json::types::swarm::{InitRequest, JoinRequest, Node, Swarm};
use tokio::time::Instant;

use super::state::{LabState, NodeState};

/// For a daemon to answer, and for a cluster to be ready.
const TIMEOUT: Duration = Duration::from_secs(60);
const POLL: Duration = Duration::from_millis(20);

pub async fn wait_for_sockets(state: &LabState) -> anyhow::Result<()> {
    for node in &state.nodes {
        wait_for_socket(node).await?;
    }
    Ok(())
}

pub async fn wait_for_socket(node: &NodeState) -> anyhow::Result<()> {
    let client = Client::new(&node.socket);
    let deadline = Instant::now() + TIMEOUT;
    loop {
        match client.call(Method::GET, "/_ping", None).await {
            Ok(_) => return Ok(()),
            Err(error) if !super::daemons::is_running(node) => {
                return Err(error.context(format!("the daemon of {} has ended", node.name)));
            }
            Err(error) if Instant::now() > deadline => {
                return Err(error.context(format!("the daemon of {} does not answer", node.name)));
            }
            Err(_) => tokio::time::sleep(POLL).await,
        }
    }
}

/// `swarm init` on the first node, `swarm join` on the others, then waits until all are ready.
pub async fn form(state: &LabState, data_path_port: u16) -> anyhow::Result<()> {
    let (first, others) = state.nodes.split_first().context("a lab has nodes")?;
    let client = Client::new(&first.socket);
    let listen = |node: &NodeState| format!("{}:2377", node.address);
    let request = InitRequest {
        listen_addr: listen(first),
        advertise_addr: first.address.to_string(),
        data_path_port: data_path_port.into(),
        ..InitRequest::default()
    };
    client.post("/swarm/init", &request).await.with_context(|| format!("creating a cluster on {}", first.name))?;
    let tokens = client.get::<Swarm>("/swarm").await?.join_tokens.context("no join token")?;
    for node in others {
        let request = JoinRequest {
            listen_addr: listen(node),
            advertise_addr: node.address.to_string(),
            remote_addrs: vec![listen(first)],
            join_token: if node.manager { tokens.manager.clone() } else { tokens.worker.clone() },
            ..JoinRequest::default()
        };
        Client::new(&node.socket)
            .post("/swarm/join", &request)
            .await
            .with_context(|| format!("joining {}", node.name))?;
    }
    wait_until_ready(&client, state).await
}

async fn wait_until_ready(client: &Client, state: &LabState) -> anyhow::Result<()> {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        let nodes: anyhow::Result<Vec<Node>> = client.get("/nodes").await;
        let missing: Vec<&str> = match &nodes {
            Ok(nodes) => {
                let is_ready = |wanted: &NodeState| {
                    nodes.iter().any(|n| {
                        n.description.hostname == wanted.name
                            && n.status.state == "ready"
                            && (!wanted.manager
                                || n.manager_status.as_ref().is_some_and(|m| m.reachability == "reachable"))
                    })
                };
                state.nodes.iter().filter(|n| !is_ready(n)).map(|n| n.name.as_str()).collect()
            }
            Err(_) => vec!["all"],
        };
        if missing.is_empty() {
            return Ok(());
        }
        if Instant::now() > deadline {
            bail!("not ready after {} s: {} ({nodes:?})", TIMEOUT.as_secs(), missing.join(", "));
        }
        tokio::time::sleep(POLL).await;
    }
}
