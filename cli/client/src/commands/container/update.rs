//! `skep update`.

use anyhow::{bail, ensure};
use clap::Args;
use skep_docker_json::types::container::ContainerUpdated;
use skep_docker_json::types::host_config::HostConfig;

use super::flags::restart_policy;
use super::resources::ResourceFlags;
use crate::client::{Client, encode, parse};

/// Change limits and the restart policy of containers
#[derive(Debug, Args)]
pub struct UpdateFlags {
    #[command(flatten)]
    resources: ResourceFlags,
    /// Restart policy: no, on-failure[:N], always, unless-stopped
    #[arg(long)]
    restart: Option<String>,
    #[arg(required = true, value_name = "CONTAINER")]
    containers: Vec<String>,
}

/// Continues after a container that cannot be changed, as Docker's client does.
pub async fn run(flags: UpdateFlags, client: &Client) -> anyhow::Result<()> {
    let is_given = flags.restart.is_some() || flags.resources != ResourceFlags::default();
    ensure!(is_given, "you must provide one or more flags when using this command");
    // The daemon leaves alone what is zero.
    let mut body = HostConfig::default();
    flags.resources.apply(&mut body)?;
    if let Some(restart) = &flags.restart {
        body.restart_policy = restart_policy(restart)?;
    }
    let mut errors = Vec::new();
    for container in &flags.containers {
        let answer = client.post(&format!("/containers/{}/update", encode(container)), &body).await;
        match answer {
            Err(error) => errors.push(crate::output::chain(&error)),
            Ok(answer) => {
                println!("{container}");
                parse::<ContainerUpdated>(&answer)?.warnings.iter().flatten().for_each(|text| eprintln!("{text}"));
            }
        }
    }
    if !errors.is_empty() {
        bail!("{}", errors.join("\n"));
    }
    Ok(())
}
