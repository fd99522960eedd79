//! `skep daemon --remove`: removes skep from a host, except for its files.

use std::process::ExitCode;
use std::sync::Arc;

use anyhow::Context;
use skep_agent::gateway::Gateway;

use super::config::Config;
use super::network::ClusterNetwork;
use super::{data_path, lock_until_exit, node, shutdown};

/// Stops all containers, and removes their network: links, firewall rules, the gateway and `skep net`.
///
/// # Errors
/// When a daemon runs, or something cannot be removed.
pub async fn run(config: Config) -> anyhow::Result<ExitCode> {
    lock_until_exit(&config)?;
    let program = std::env::current_exe().context("finding the path of skep")?;
    let containers = node::open_containers(&config).await?;
    containers.stop_all(shutdown::MAX_STOP_TIMEOUT).await;
    let netd = Arc::new(node::start_netd(&config, program.clone()).await?);
    let network = Arc::new(ClusterNetwork::start(&config, data_path(&config), netd.clone(), program)?);
    let mut gateway = crate::gateway::NodeGateway::new(&config, Arc::clone(&network));
    let stopped = gateway.apply(&Default::default(), &Default::default()).await;
    stopped.map_err(anyhow::Error::msg).context("stopping the gateway")?;
    drop(gateway);
    network.layer().clear().await.context("removing the network")?;
    drop(network);
    netd.stop().await.context("stopping the name server (skep net)")?;
    crate::xfs::unmount(&config.root)?;
    println!("Nothing of skep runs on this host any longer; its files are in {}", config.root.display());
    Ok(ExitCode::SUCCESS)
}
