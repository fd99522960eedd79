//! Networks and their subnets.

use std::sync::Arc;

use skep_proto::ControlError;
use skep_proto::model::network::{INGRESS_VNI, LAST_VNI, VNI_OPTION};
use skep_proto::model::{Meta, Network, NetworkId, NetworkSpec, addressing};

use super::{lookup, names};
use crate::store::{Change, INGRESS, State};

/// Names of networks that every node has for itself.
const PREDEFINED: [&str; 4] = ["bridge", "host", "none", "default"];

/// Returns the change that creates a network. The allocator assigns its subnets later.
pub fn create(id: NetworkId, spec: NetworkSpec, state: &State) -> Result<Change, ControlError> {
    Ok(Change::create(&created(id, spec, state)?))
}

/// Allocates the subnets at once, so that a stack's services can use the network in the same transaction. The store
/// refuses the change if the subnets have been allocated to another network in the meantime.
pub fn create_with_subnets(id: NetworkId, spec: NetworkSpec, state: &State) -> Result<Change, ControlError> {
    let network = crate::allocator::with_subnets(state, &created(id, spec, state)?, state.claims());
    let text = "no subnet is free for it: remove unused networks, or name a subnet";
    Ok(Change::create(&network.ok_or_else(|| ControlError::FailedPrecondition(text.into()))?))
}

fn created(id: NetworkId, spec: NetworkSpec, state: &State) -> Result<Network, ControlError> {
    check(&spec)?;
    check_free(state, &spec)?;
    Ok(Network { id, meta: Meta::default(), spec, vni: None, subnets: Vec::new(), pending_delete: false })
}

pub fn remove(network: &Network) -> Change {
    Change::update(&Network { pending_delete: true, ..network.clone() })
}

/// Finds a network that is not being removed.
pub fn find(state: &State, reference: &str) -> Result<Arc<Network>, ControlError> {
    lookup::find(state.networks(), "network", reference, |n| !n.pending_delete)
}

pub fn check(spec: &NetworkSpec) -> Result<(), ControlError> {
    names::check_network_name(&spec.annotations.name)?;
    let invalid = |text: String| Err(ControlError::InvalidArgument(text));
    let name = spec.annotations.name.as_str();
    if PREDEFINED.contains(&name) || (name == INGRESS && !spec.ingress) {
        return Err(ControlError::FailedPrecondition(format!(
            "operation is not permitted on predefined {name} network"
        )));
    }
    if !matches!(spec.driver.name.as_str(), "" | "overlay") {
        return Err(ControlError::Unsupported(format!("the network driver {} in swarm scope", spec.driver.name)));
    }
    // Networks are encrypted by default, so an unclear value must not turn encryption off.
    if let Some(value) = spec.driver.options.get("encrypted")
        && !matches!(value.as_str(), "" | "true" | "false")
    {
        return invalid(format!("the option encrypted={value} is neither true nor false"));
    }
    if let Some(value) = spec.driver.options.get(VNI_OPTION)
        && !spec.ingress
        && spec.asked_vni().is_none()
    {
        return invalid(format!("the option {VNI_OPTION}={value} is no number from {} to {LAST_VNI}", INGRESS_VNI + 1));
    }
    match addressing::contradiction(spec.ipv6, &spec.ipam) {
        Some(text) => invalid(text),
        None => Ok(()),
    }
}

/// Refuses subnets that belong to another network: the allocator would wait for them forever. In Docker's words.
fn check_free(state: &State, spec: &NetworkSpec) -> Result<(), ControlError> {
    let asked: Vec<_> = spec.ipam.iter().filter_map(|config| config.subnet).collect();
    if asked.iter().all(|subnet| state.claims().overlap(*subnet).is_none()) && spec.asked_vni().is_none() {
        return Ok(());
    }
    for network in state.networks().values() {
        if let Some(vni) = network.vni.filter(|vni| !network.pending_delete && spec.asked_vni() == Some(*vni)) {
            let name = &network.spec.annotations.name;
            return Err(ControlError::FailedPrecondition(format!("the VXLAN id {vni} is in use by network {name}")));
        }
        let theirs = network.subnets.iter().map(|s| s.subnet);
        let clash = theirs.flat_map(|a| asked.iter().map(move |b| (a, *b))).find(|(a, b)| addressing::overlap(*a, *b));
        if let Some((subnet, own)) = clash {
            return Err(ControlError::FailedPrecondition(format!(
                "invalid pool request: Pool overlaps with other one on this address space: {own} overlaps {subnet} of \
                 network {}",
                network.spec.annotations.name
            )));
        }
    }
    Ok(())
}
