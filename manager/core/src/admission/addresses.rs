//! Fixed addresses of tasks.

use std::net::IpAddr;

use skep_proto::ControlError;
use skep_proto::model::{Network, Service, ServiceSpec};

use super::networks;
use crate::store::State;

/// Checks the fixed addresses that a spec adds. The spec's networks must already be resolved to ids.
pub fn check(spec: &ServiceSpec, old: Option<&ServiceSpec>, state: &State) -> Result<(), ControlError> {
    for (target, address) in fixed(spec).filter(|new| !old.into_iter().flat_map(fixed).any(|known| known == *new)) {
        let why = match target.parse().ok().and_then(|id| state.networks().get(id)) {
            Some(network) => obstacle(spec, address, network, state),
            None => Some("only networks of the cluster have fixed addresses".to_owned()),
        };
        if let Some(why) = why {
            return Err(ControlError::InvalidArgument(format!("the service cannot have the address {address}: {why}")));
        }
    }
    Ok(())
}

/// Returns the other services that have one of the spec's fixed addresses.
pub fn rivals<'a>(spec: &ServiceSpec, state: &'a State) -> Vec<&'a Service> {
    fixed(spec)
        .filter_map(|(target, address)| owner(spec, &*networks::find(state, target).ok()?, address, state))
        .collect()
}

fn obstacle(spec: &ServiceSpec, address: IpAddr, network: &Network, state: &State) -> Option<String> {
    let name = &network.spec.annotations.name;
    let Some(subnet) = network.subnets.iter().find(|subnet| subnet.subnet.contains(&address)) else {
        return Some(format!("it is in no subnet of the network {name}"));
    };
    if [subnet.gateway, subnet.subnet.network(), subnet.subnet.broadcast()].contains(&address) {
        return Some(format!("it is the gateway, network or broadcast address of the network {name}"));
    }
    if let Some(other) = owner(spec, network, address, state) {
        return Some(format!("the service {} has it", other.spec.annotations.name));
    }
    let is_used = state.networks().reference(network.id).is_some_and(|at| state.is_address_used(at, address));
    is_used.then(|| format!("it is in use on the network {name}: choose another one, or create the network again"))
}

fn owner<'a>(spec: &ServiceSpec, network: &Network, address: IpAddr, state: &'a State) -> Option<&'a Service> {
    let id = network.id.to_string();
    let all = state.services().values().map(|service| &**service);
    let mut others = all.filter(|other| !other.pending_delete && other.spec.annotations.name != spec.annotations.name);
    others.find(|other| fixed(&other.spec).any(|own| own == (&id, address)))
}

/// Returns the fixed addresses of a spec, each with its network.
fn fixed(spec: &ServiceSpec) -> impl Iterator<Item = (&String, IpAddr)> {
    spec.task.networks.iter().flat_map(|on| on.fixed_addresses().map(move |address| (&on.target, address)))
}
