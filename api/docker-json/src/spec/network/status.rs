//! How many addresses of a network are in use (Engine API 1.52, `Status`).

use std::collections::BTreeSet;
use std::net::IpAddr;

use ipnet::IpNet;
use skep_proto::model::addressing;

use crate::types::network as json;

/// Counts the addresses that `network` shows for its containers, services and tasks, with those that are reserved.
pub fn show_status(network: &json::Network) -> json::NetworkStatus {
    let containers = network.containers.iter().flatten().flat_map(|(_, one)| [&one.ipv4_address, &one.ipv6_address]);
    let tasks = network.services.values().flat_map(|service| &service.tasks).map(|task| &task.endpoint_ip);
    let configs = network.ipam.config.iter();
    let reserved = configs.clone().flat_map(|config| config.auxiliary_addresses.values().chain([&config.gateway]));
    let all = containers.chain(tasks).chain(network.services.values().map(|service| &service.vip)).chain(reserved);
    let used: BTreeSet<IpAddr> = all.filter_map(|text| text.split('/').next()?.parse().ok()).collect();
    let of_subnet = |config: &json::IpamConfig| {
        let subnet: IpNet = config.subnet.parse().ok()?;
        let range = config.ip_range.parse().unwrap_or(subnet);
        let mut used: BTreeSet<IpAddr> = used.iter().copied().filter(|address| subnet.contains(address)).collect();
        used.insert(subnet.network());
        if network.scope == "local" && config.gateway.is_empty() {
            used.extend(addressing::first_host(subnet));
        }
        used.extend(Some(subnet.broadcast()).filter(IpAddr::is_ipv4));
        let size = 1_u128.checked_shl((range.max_prefix_len() - range.prefix_len()).into()).unwrap_or(u128::MAX);
        let free = size.saturating_sub(used.iter().filter(|address| range.contains(*address)).count() as u128);
        let available = u64::try_from(free).unwrap_or(u64::MAX);
        Some((config.subnet.clone(), json::SubnetStatus { in_use: used.len() as u64, available }))
    };
    json::NetworkStatus { ipam: json::IpamStatus { subnets: configs.filter_map(of_subnet).collect() } }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reserved_addresses_are_in_use_and_only_those_of_the_range_are_available() {
        let mut network = crate::spec::network::show_predefined("bridge");
        network.ipam.config = vec![json::IpamConfig {
            subnet: "10.1.0.0/24".into(),
            ip_range: "10.1.0.0/25".into(),
            gateway: "10.1.0.1".into(),
            auxiliary_addresses: [("printer".into(), "10.1.0.200".into())].into(),
        }];
        let status = &show_status(&network).ipam.subnets["10.1.0.0/24"];
        assert_eq!((status.in_use, status.available), (4, 126));
    }
}
