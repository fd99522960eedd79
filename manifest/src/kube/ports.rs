//! Which of the ports that Services ask for are published. A port that is taken leaves its Service without it, and does
//! not stop the workload.

use std::collections::BTreeSet;

use skep_proto::model::service::{Protocol, PublishMode};

use super::known::ClusterContext;
use crate::stack::StackService;

/// Removes the ports of the routing mesh that another service or the gateway has, or is to get.
pub fn settle(services: &mut [StackService], known: &ClusterContext) {
    let (gateway_ports, has_gateway) = &known.gateway;
    let has_gateway = *has_gateway || services.iter().any(|service| service.spec.has_routes());

    let all = services.iter().flat_map(|service| &service.spec.endpoint).flat_map(|endpoint| &endpoint.ports);
    let of_hosts = all.filter(|port| port.mode == PublishMode::Host).filter_map(|p| Some((p.protocol, p.published?)));
    let mut taken: BTreeSet<(Protocol, u16)> = of_hosts.collect();
    if has_gateway {
        taken.extend(gateway_ports.iter().map(|port| (Protocol::Tcp, *port)));
    }
    for spec in services.iter_mut().map(|service| &mut service.spec) {
        let Some(endpoint) = &mut spec.endpoint else { continue };
        endpoint.ports.retain(|port| {
            let Some(key) = port.published.map(|number| (port.protocol, number)) else { return true };
            let is_free = known.ports.get(&key).is_none_or(|holder| *holder == spec.annotations.name);
            port.mode == PublishMode::Host || (is_free && taken.insert(key))
        });
    }
}
