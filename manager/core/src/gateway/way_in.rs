//! The settings that keep clients away from dead nodes, and what the leader has stored about them.

use std::net::IpAddr;

use skep_proto::model::Node;
use skep_proto::model::document::{Kind, Stored, Unreadable};
use skep_proto::model::gateway::GatewaySettings;
use skep_proto::model::way_in::{FloatingAddress, HostRecords, Obstacle, WayIn};

use super::GatewayError;
use crate::store::State;

/// Whether the leader manages DNS records or a floating address. A restored cluster does not, because it may be a
/// drill, which must not take the clients of the original.
pub fn is_active(state: &State) -> bool {
    let settings = state.cluster().and_then(|cluster| cluster.gateway.as_ref());
    settings.is_some_and(|own| own.records.is_some() || own.floating.is_some()) && state.restore_mark().is_none()
}

/// # Errors
/// [`GatewayError`].
pub fn check(settings: &GatewaySettings, state: &State) -> Result<(), GatewayError> {
    if settings.records.is_some() && settings.dns.is_none() {
        return Err(GatewayError::RecordsWithoutDns);
    }
    if settings.records.is_some_and(|records| !(1..=3600).contains(&records.ttl_seconds)) {
        return Err(GatewayError::DnsTtl);
    }
    let Some(FloatingAddress { address, command }) = &settings.floating else { return Ok(()) };
    if !is_unicast(*address) {
        return Err(GatewayError::NotUnicast { address: *address });
    }
    let has_it = |node: &Node| node.address == Some(*address) || node.description.data_path.contains(address);
    if let Some(node) = state.nodes().values().find(|node| has_it(node)) {
        return Err(GatewayError::AddressOfNode { address: *address, node: node.description.hostname.clone() });
    }
    if !(command.is_empty() || command.starts_with('/')) || command.len() > 1000 || command.contains(char::is_control) {
        return Err(GatewayError::FloatingCommand);
    }
    Ok(())
}

/// For [`skep_proto::model::gateway::RouteStatus::way_in`].
pub fn describe(state: &State, host: &str) -> String {
    let settings = state.gateway();
    let mut parts = Vec::new();
    if settings.records.is_some() {
        parts.push(match read::<HostRecords>(state, &Kind::HostRecords.path("", host)) {
            _ if settings.records_zone(host).is_none() => "outside the zones".into(),
            Ok(HostRecords { obstacle, addresses, .. }) => match obstacle {
                Some(Obstacle::Unmarked | Obstacle::OtherCluster(_)) => "foreign records".into(),
                Some(Obstacle::Alias(target)) => format!("alias of {target}"),
                Some(Obstacle::Provider { .. }) => "the provider fails".into(),
                None if addresses.is_empty() => "no records yet".into(),
                None => addresses.iter().map(IpAddr::to_string).collect::<Vec<_>>().join(","),
            },
            Err(unreadable) => unreadable.to_string(),
        });
    }
    if let Some(floating) = &settings.floating {
        let place = read::<WayIn>(state, &WayIn::path()).map(|WayIn { holder, .. }| {
            let node = holder.and_then(|id| state.nodes().values().find(|node| node.id.to_string() == id));
            format!("{} on {}", floating.address, node.map_or("no node", |node| &node.description.hostname))
        });
        parts.push(place.unwrap_or_else(|unreadable| unreadable.to_string()));
    }
    parts.join("; ")
}

/// Reads a document, or returns the default if it does not exist.
pub fn read<T: Stored + Default>(state: &State, path: &str) -> Result<T, Unreadable> {
    state.documents().named(path).map_or_else(|| Ok(T::default()), |document| document.read())
}

/// Whether it can be the address at which clients reach a host.
pub fn is_unicast(address: IpAddr) -> bool {
    let is_special = match address {
        IpAddr::V4(address) => address.is_link_local() || address.is_broadcast(),
        IpAddr::V6(address) => address.is_unicast_link_local() || address.to_ipv4_mapped().is_some(),
    };
    !(is_special || address.is_loopback() || address.is_unspecified() || address.is_multicast())
}
