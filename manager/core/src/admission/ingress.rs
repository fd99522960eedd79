//! The routing mesh as a network. Every cluster has one from the start, without a record in the store. As with Docker,
//! the operator may remove it and create another one with different options.

use std::sync::Arc;

use skep_proto::ControlError;
use skep_proto::model::network::INGRESS_VNI;
use skep_proto::model::{Cluster, Meta, Network, NetworkId, NetworkSpec};

use super::networks;
use crate::store::{Change, Group, INGRESS, State};

/// Returns the changes that create a routing mesh. They include an update of the cluster's record, which other writers
/// change too.
pub fn creation(state: &State, id: NetworkId, spec: &NetworkSpec) -> Result<Group, ControlError> {
    networks::check(spec)?;
    check(spec)?;
    if let Some(present) = present(state) {
        return Err(ControlError::FailedPrecondition(format!(
            "the routing mesh {present} is already present: remove it first (docker network rm {present})"
        )));
    }
    let vni = Some(INGRESS_VNI);
    let subnets = Vec::new();
    let network = Network { id, meta: Meta::default(), spec: spec.clone(), vni, subnets, pending_delete: false };
    let cluster = Cluster { ingress_removed: false, ..(**cluster(state)?).clone() };
    Ok(vec![Change::create(&network), Change::update(&cluster)].into())
}

/// The changes that remove the routing mesh; `None` if `reference` does not name it.
pub fn removal(state: &State, reference: &str) -> Result<Option<Group>, ControlError> {
    let named = networks::find(state, reference).ok().filter(|network| network.spec.ingress);
    let is_default = reference == INGRESS && state.ingress().is_none() && present(state).is_some();
    if named.is_none() && !is_default {
        return Ok(None);
    }
    let cluster = Cluster { ingress_removed: true, ..(**cluster(state)?).clone() };
    let network = named.map(|network| Change::delete(&*network));
    let changes: Vec<Change> = network.into_iter().chain([Change::update(&cluster)]).collect();
    Ok(Some(changes.into()))
}

/// Name of the present routing mesh.
pub fn present(state: &State) -> Option<String> {
    match state.ingress() {
        Some(network) => Some(network.spec.annotations.name.clone()),
        None => state.cluster().is_some_and(|cluster| !cluster.ingress_removed).then(|| INGRESS.to_owned()),
    }
}

fn cluster(state: &State) -> Result<&Arc<Cluster>, ControlError> {
    state.cluster().ok_or(ControlError::NotInSwarm)
}

/// Refuses settings that the routing mesh cannot have, so that the operator does not rely on them.
fn check(spec: &NetworkSpec) -> Result<(), ControlError> {
    let invalid = |text: &str| Err(ControlError::InvalidArgument(text.into()));
    if spec.attachable {
        return invalid("the routing mesh cannot be attachable: containers do not join it");
    }
    if spec.internal {
        return invalid("the routing mesh cannot be internal: it accepts connections from outside");
    }
    if !spec.ipam.is_empty() {
        return invalid(
            "the routing mesh has no subnet of its own: its links use addresses of the range that \
            the daemon's --infra-subnet names; omit --subnet, --gateway and --ip-range",
        );
    }
    Ok(())
}
