//! `skep top` and `skep port`.

use anyhow::bail;
use clap::Args;
use skep_docker_json::types::container::{ContainerInspect, PortBinding, Top};

use crate::client::{Client, encode};
use crate::output::table::Table;

/// List a container's processes; without a container, show the cluster's services and nodes
#[derive(Debug, Args)]
pub struct TopFlags {
    /// The container, and options of ps
    #[arg(trailing_var_arg = true, value_names = ["CONTAINER", "OPTIONS"])]
    container_and_options: Vec<String>,
}

/// List a container's published ports
#[derive(Debug, Args)]
pub struct PortFlags {
    /// The container
    container: String,
    /// Only this port, PORT[/PROTOCOL]
    port: Option<String>,
}

pub async fn top(flags: TopFlags, client: &Client) -> anyhow::Result<()> {
    let [container, options @ ..] = flags.container_and_options.as_slice() else {
        return crate::commands::top::run(client).await;
    };
    let path = format!("/containers/{}/top?ps_args={}", encode(container), encode(&options.join(" ")));
    let Top { titles, processes } = client.get(&path).await?;
    let mut table = Table::new(&titles.iter().map(String::as_str).collect::<Vec<_>>());
    processes.into_iter().for_each(|process| table.row(process));
    table.print();
    Ok(())
}

pub async fn port(flags: PortFlags, client: &Client) -> anyhow::Result<()> {
    let found: ContainerInspect = client.get(&format!("/containers/{}/json", encode(&flags.container))).await?;
    let wanted = flags.port.as_ref().map(|p| if p.contains('/') { p.clone() } else { format!("{p}/tcp") });
    let mut shown = false;
    for (port, bindings) in &found.network_settings.ports {
        if wanted.as_ref().is_some_and(|w| w != port) {
            continue;
        }
        for PortBinding { host_ip: ip, host_port } in bindings.iter().flatten() {
            let host = if ip.contains(':') { format!("[{ip}]:{host_port}") } else { format!("{ip}:{host_port}") };
            println!("{}", if wanted.is_some() { host } else { format!("{port} -> {host}") });
            shown = true;
        }
    }
    if !shown && let Some(port) = wanted {
        bail!("no public port '{port}' published for {}", flags.container);
    }
    Ok(())
}
