//! Chooses the address at which the other nodes reach a new one.
//!
//! Behind a cloud's NAT a server has a private address, and ssh connects to a public one. The private one is better
//! where it works, so other nodes look for the server's host key at both.

use std::net::{IpAddr, SocketAddr};

use anyhow::{Context, bail, ensure};
use futures_util::future::join_all;
use skep_docker_json::types::swarm::Node;

use super::SSH_LABEL;
use super::server::{Facts, Server, run};
use crate::client::ssh::Destination;

/// Nodes that look for one server.
const WITNESSES: usize = 3;

/// What one node has found of a server behind NAT.
#[derive(Debug, Clone, Copy)]
struct Sighting {
    at_own: bool,
    at_public: bool,
    /// The node itself has a private address.
    is_private: bool,
}

/// The address of an interface: that of IPv4, if it has both.
pub fn of_interface(facts: &Facts, interface: &str) -> anyhow::Result<IpAddr> {
    let all: Vec<_> = facts.get("addresses").split(' ').filter_map(|pair| pair.split_once(',')).collect();
    let own = all.iter().filter(|(name, _)| *name == interface).filter_map(|(_, address)| address.parse().ok());
    let (v4, v6): (Vec<IpAddr>, Vec<IpAddr>) = own.partition(IpAddr::is_ipv4);
    match (&v4[..], &v6[..]) {
        ([only], _) | ([], [only]) => Ok(*only),
        ([], []) => {
            let known: Vec<_> = all.iter().map(|(name, address)| format!("{address} on {name}")).collect();
            bail!("it has no address on {interface}, only {}", known.join(", "))
        }
        _ => bail!("it has several addresses on {interface}: reach it by ssh at one of them, without --interface"),
    }
}

/// The address for a server without `--interface`.
pub async fn by_ssh(server: &Server, all: &[Server], members: &[Node], wants_public: bool) -> anyhow::Result<IpAddr> {
    let own = server.address().context("ssh reaches it through a tunnel: name an --interface")?;
    let dialled = server.destination.resolve().await;
    if dialled.iter().any(|address| address.ip() == own) {
        return Ok(own);
    }
    let Some(public) = dialled.iter().find(|one| one.is_ipv4() == own.is_ipv4() && !one.ip().is_loopback()) else {
        ensure!(!wants_public, "ssh reaches it through another host, so its public address is unknown");
        return Ok(own);
    };
    let managers = members
        .iter()
        .filter_map(|node| Some((node.spec.labels.get(SSH_LABEL)?.parse().ok()?, manager_address(node)?.ip())));
    let others = all.iter().filter_map(|other| Some((other.destination.clone(), other.address()?)));
    let mut witnesses: Vec<(Destination, IpAddr)> =
        managers.chain(others).filter(|(other, _)| *other != server.destination).collect();
    // Those with the least similar addresses are the likeliest to be elsewhere.
    witnesses.sort_by_key(|(_, address)| std::cmp::Reverse(bits(*address) ^ bits(own)));
    let own_port = server.facts.get("connection").split(' ').nth(3).and_then(|port| port.parse().ok()).unwrap_or(22);
    let look = async |(witness, address): &(Destination, IpAddr)| {
        let at_own = *address != own && finds(witness, server, (own, own_port).into()).await;
        Sighting {
            at_own,
            at_public: !at_own && finds(witness, server, *public).await,
            is_private: is_private(*address),
        }
    };
    Ok(if wants_public || needs_public(&join_all(witnesses.iter().take(WITNESSES).map(look)).await) {
        public.ip()
    } else {
        own
    })
}

/// Fails unless a new server reaches one of the cluster's managers, if it has any yet.
pub async fn check_managers(server: &Server, members: &[Node]) -> anyhow::Result<()> {
    let managers: Vec<_> = members.iter().filter_map(manager_address).collect();
    for manager in &managers {
        let words = ["connects", &manager.ip().to_string(), &manager.port().to_string()];
        if run(&server.destination, &words, &[]).await.is_ok() {
            return Ok(());
        }
    }
    let tried = managers.iter().map(SocketAddr::to_string).collect::<Vec<_>>().join(", ");
    ensure!(managers.is_empty(), "it reaches no manager at {tried}: check the provider's firewall and network");
    Ok(())
}

/// A firewall may close SSH to other servers, so finding nothing proves nothing among private addresses.
fn needs_public(sightings: &[Sighting]) -> bool {
    sightings.iter().any(|seen| !seen.at_own && (seen.at_public || !seen.is_private))
}

async fn finds(witness: &Destination, server: &Server, at: SocketAddr) -> bool {
    let found = run(witness, &["host_keys", &at.port().to_string(), &at.ip().to_string()], &[]).await;
    found.is_ok_and(|found| server.facts.get("keys").split_whitespace().any(|key| found.contains(key)))
}

fn manager_address(node: &Node) -> Option<SocketAddr> {
    node.manager_status.as_ref()?.addr.parse().ok()
}

fn is_private(address: IpAddr) -> bool {
    match address {
        IpAddr::V4(address) => address.is_private() || matches!(address.octets(), [100, 64..128, ..]),
        IpAddr::V6(address) => address.is_unique_local(),
    }
}

fn bits(address: IpAddr) -> u128 {
    match address {
        IpAddr::V4(address) => address.to_bits().into(),
        IpAddr::V6(address) => address.to_bits(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_private_address_is_used_unless_a_node_is_known_to_be_elsewhere() {
        let seen = |at_own, at_public, is_private| Sighting { at_own, at_public, is_private };
        let beside = seen(true, false, true);
        let unknown = seen(false, false, true);
        assert!(!needs_public(&[]) && !needs_public(&[beside, unknown]));
        assert!(needs_public(&[beside, seen(false, true, true)]) && needs_public(&[seen(false, false, false)]));
    }

    #[test]
    fn an_interface_needs_one_address() {
        let facts = Facts::read("addresses=eth0,192.0.2.1 eth0,192.0.2.2 eth1,fd00::1 eth1,10.0.0.1 eth2,fd00::2");
        let found = ["eth0", "eth1", "eth2", "eth3"].map(|name| of_interface(&facts, name).ok());
        assert_eq!(found, ["", "10.0.0.1", "fd00::2", ""].map(|address| address.parse().ok()));
    }
}
