//! `skep network`.

use std::net::IpAddr;

use anyhow::Context;
use clap::{Args, Subcommand};
use ipnet::IpNet;
use skep_docker_json::types::container::{EndpointConfig, EndpointIpam};
use skep_docker_json::types::network::{
    Ipam, IpamConfig, Network, NetworkConnect, NetworkCreate, NetworkCreated, NetworkDisconnect,
};

use super::{filter_pairs, filters, inspect_each_with, pairs, remove_each};
use crate::client::{Client, parse};
use crate::commands::prune::{PruneFlags, Unused};
use crate::output::format::Format;
use crate::output::human::short_id;
use crate::output::table::Table;

/// Create, inspect and remove networks
#[derive(Debug, Args)]
pub struct NetworkCommand {
    #[command(subcommand)]
    action: Action,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// Create a network
    Create {
        /// The name
        name: String,
        /// overlay for the cluster; bridge, macvlan or ipvlan for this node
        #[arg(short, long, default_value = "bridge")]
        driver: String,
        /// Allow plain containers to connect
        #[arg(long)]
        attachable: bool,
        /// Create the cluster's routing mesh, in place of a removed one
        #[arg(long)]
        ingress: bool,
        /// No access to other networks
        #[arg(long)]
        internal: bool,
        /// IPv6 addresses in addition to IPv4
        #[arg(long)]
        ipv6: bool,
        /// Subnet, CIDR; one of each family
        #[arg(long)]
        subnet: Vec<String>,
        /// Part of the subnet to assign addresses from, CIDR; one of each family
        #[arg(long)]
        ip_range: Vec<String>,
        /// Address of the gateway; one of each family
        #[arg(long)]
        gateway: Vec<String>,
        /// Address that is never assigned to a container automatically, NAME=ADDRESS; may be repeated
        #[arg(long)]
        aux_address: Vec<String>,
        /// Option of the driver, KEY=VALUE; may be repeated
        #[arg(short, long)]
        opt: Vec<String>,
        /// Label, KEY=VALUE; may be repeated
        #[arg(long)]
        label: Vec<String>,
    },
    /// List networks
    #[command(alias = "list")]
    Ls {
        /// Filter, KEY=VALUE; may be repeated
        #[arg(short, long)]
        filter: Vec<String>,
        /// json, or a text with fields such as {{.Name}}
        #[arg(long)]
        format: Option<String>,
        /// Print complete ids
        #[arg(long)]
        no_trunc: bool,
        /// Print only ids
        #[arg(short, long)]
        quiet: bool,
    },
    /// Show networks in full, as JSON
    Inspect {
        /// Include services and tasks on networks of the cluster
        #[arg(short, long)]
        verbose: bool,
        /// The networks
        #[arg(required = true)]
        networks: Vec<String>,
    },
    /// Connect a container to a network
    Connect {
        /// The network
        network: String,
        /// The container
        container: String,
        /// Additional name of the container on this network; may be repeated
        #[arg(long)]
        alias: Vec<String>,
        /// IPv4 address of the container
        #[arg(long)]
        ip: Option<std::net::Ipv4Addr>,
        /// IPv6 address of the container
        #[arg(long)]
        ip6: Option<std::net::Ipv6Addr>,
        /// Alias for another container that only this container sees, NAME[:ALIAS]; may be repeated
        #[arg(long)]
        link: Vec<String>,
        /// Option of the network's driver, KEY=VALUE; may be repeated
        #[arg(long)]
        driver_opt: Vec<String>,
        /// Gateway priority; the network with the highest priority provides the default route
        #[arg(long, default_value_t = 0, allow_negative_numbers = true)]
        gw_priority: i64,
    },
    /// Disconnect a container from a network
    Disconnect {
        /// Disconnect even if the container no longer exists
        #[arg(short, long)]
        force: bool,
        /// The network
        network: String,
        /// The container
        container: String,
    },
    /// Remove unused networks
    Prune(PruneFlags),
    /// Remove networks
    #[command(alias = "remove")]
    Rm {
        /// The networks
        #[arg(required = true)]
        networks: Vec<String>,
    },
}

pub async fn run(command: NetworkCommand, client: &Client) -> anyhow::Result<()> {
    match command.action {
        Action::Create {
            name,
            driver,
            attachable,
            ingress,
            internal,
            ipv6,
            subnet,
            ip_range,
            gateway,
            aux_address,
            opt,
            label,
        } => {
            let config = ipam(&subnet, &ip_range, &gateway, &aux_address)?;
            let request = NetworkCreate {
                name,
                driver,
                attachable,
                ingress,
                internal,
                enable_ipv6: Some(ipv6),
                ipam: Some(Ipam { driver: "default".into(), options: None, config }),
                options: pairs(&opt),
                labels: pairs(&label),
                ..NetworkCreate::default()
            };
            println!("{}", parse::<NetworkCreated>(&client.post("/networks/create", &request).await?)?.id);
        }
        Action::Ls { filter, format, no_trunc, quiet } => {
            let mut networks: Vec<Network> =
                client.get(&format!("/networks?filters={}", filters(&filter_pairs(&filter)?))).await?;
            networks.sort_by(|a, b| a.name.cmp(&b.name));
            if quiet {
                networks.iter().for_each(|network| println!("{}", short_id(&network.id, no_trunc)));
                return Ok(());
            }
            let mut table = Table::new(&["NETWORK ID", "NAME", "DRIVER", "SCOPE"]);
            for network in networks {
                table.row([short_id(&network.id, no_trunc), network.name, network.driver, network.scope]);
            }
            table.print_as(format.as_deref().map(Format::parse).transpose()?.as_ref())?;
        }
        Action::Connect { network, container, alias, ip, ip6, link, driver_opt, gw_priority } => {
            let ipam_config = EndpointIpam {
                ipv4_address: ip.map(|ip| ip.to_string()).unwrap_or_default(),
                ipv6_address: ip6.map(|ip| ip.to_string()).unwrap_or_default(),
                link_local_ips: Vec::new(),
            };
            let endpoint_config = EndpointConfig {
                ipam_config,
                aliases: alias,
                links: link,
                driver_opts: pairs(&driver_opt),
                gw_priority,
                ..EndpointConfig::default()
            };
            let request = NetworkConnect { container, endpoint_config };
            client.post(&format!("/networks/{network}/connect"), &request).await?;
        }
        Action::Disconnect { force, network, container } => {
            let request = NetworkDisconnect { container, force };
            client.post(&format!("/networks/{network}/disconnect"), &request).await?;
        }
        Action::Inspect { verbose, networks } => {
            let query = if verbose { "?verbose=true" } else { "" };
            inspect_each_with(client, "/networks", query, &networks).await?;
        }
        Action::Prune(flags) => flags.run(client, &[Unused::Networks]).await?,
        Action::Rm { networks } => remove_each(client, "/networks", &networks).await?,
    }
    Ok(())
}

/// Assigns ranges, gateways and reserved addresses to the subnets that contain them.
fn ipam(
    subnets: &[String],
    ranges: &[String],
    gateways: &[String],
    reserved: &[String],
) -> anyhow::Result<Vec<IpamConfig>> {
    let mut parsed: Vec<(IpNet, IpamConfig)> = Vec::new();
    for text in subnets {
        let subnet = text.parse().with_context(|| format!("--subnet {text} is not a subnet such as 10.1.0.0/24"))?;
        parsed.push((subnet, IpamConfig { subnet: text.clone(), ..IpamConfig::default() }));
    }
    for text in ranges {
        let range: IpNet = text.parse().with_context(|| format!("--ip-range {text} is not a subnet"))?;
        let owner = parsed.iter_mut().find(|(subnet, _)| subnet.contains(&range));
        owner.with_context(|| format!("--ip-range {text} is in no --subnet"))?.1.ip_range.clone_from(text);
    }
    for text in gateways {
        let gateway: IpAddr = text.parse().with_context(|| format!("--gateway {text} is not an address"))?;
        let owner = parsed.iter_mut().find(|(subnet, _)| subnet.contains(&gateway));
        owner.with_context(|| format!("--gateway {text} is in no --subnet"))?.1.gateway.clone_from(text);
    }
    for text in reserved {
        let wrong = || format!("--aux-address {text} is not NAME=ADDRESS");
        let (name, address) = text.split_once('=').with_context(wrong)?;
        let address: IpAddr = address.parse().with_context(wrong)?;
        let owner = parsed.iter_mut().find(|(subnet, _)| subnet.contains(&address));
        let (_, config) = owner.with_context(|| format!("--aux-address {text} is in no --subnet"))?;
        config.auxiliary_addresses.insert(name.to_owned(), address.to_string());
    }
    Ok(parsed.into_iter().map(|(_, config)| config).collect())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn ranges_and_gateways_are_assigned_to_the_subnets_that_contain_them() {
        let owned = |list: &[&str]| list.iter().map(|s| (*s).to_owned()).collect::<Vec<_>>();
        let subnets = owned(&["10.1.0.0/24", "fd01::/64"]);
        let gateways = owned(&["fd01::9", "10.1.0.9"]);
        let made = ipam(&subnets, &owned(&["fd01::/80"]), &gateways, &owned(&["nas=10.1.0.7"])).unwrap();
        let wanted = [
            json!({"Subnet": "10.1.0.0/24", "Gateway": "10.1.0.9", "AuxiliaryAddresses": {"nas": "10.1.0.7"}}),
            json!({"Subnet": "fd01::/64", "IPRange": "fd01::/80", "Gateway": "fd01::9"}),
        ];
        assert_eq!(json!(made), json!(wanted));
        assert!(ipam(&subnets, &[], &owned(&["fd02::1"]), &[]).is_err());
        assert!(ipam(&owned(&["x"]), &[], &[], &[]).is_err());
    }
}
