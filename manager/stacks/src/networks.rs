//! Networks that Compose projects share: one from a plain `docker network create`, or one that two files declare.

use skep_backend::EngineError;
use skep_core::apply::Remarks;
use skep_core::view::View;
use skep_operations::Backend;
use skep_proto::model::container::Driver;
use skep_proto::model::engine::LocalNetwork;
use skep_proto::model::network::{IpamConfig, Subnet};
use skep_proto::model::stack::plan::Refusal;
use skep_proto::model::stack::wanted::Wanted;
use skep_proto::model::{Annotations, NetworkSpec};
use skep_proto::text::listed;

/// Uses a network of another stack that has the `name` of one of the files, as Compose does.
pub fn share(wanted: &mut Wanted, remarks: &mut Remarks, state: &View) {
    for network in state.networks() {
        let spec = &network.spec;
        let name = &network.spec.annotations.name;
        // A name with the stack's prefix may be equal by accident.
        let is_foreign = !spec.annotations.is_of(&wanted.name) && !name.starts_with(&format!("{}_", wanted.name));
        let is_alike = |own: &NetworkSpec| {
            (own.internal, own.ipv6, &own.driver.options) == (spec.internal, spec.ipv6, &spec.driver.options)
        };
        if is_foreign && wanted.networks.get(name).is_some_and(is_alike) {
            wanted.networks.remove(name);
            wanted.external_networks.extend([name.clone()]);
            remarks.notes.push(format!("network {name} exists outside this stack, and is shared"));
        }
    }
}

/// Plans networks of the cluster in place of this node's bridges that the files name as external. Returns the bridges.
pub async fn adopt(
    backend: &Backend,
    wanted: &Wanted,
    remarks: &mut Remarks,
    state: &View,
) -> Result<Vec<LocalNetwork>, EngineError> {
    let known = state.networks();
    let mut bridges = backend.engine.networks().await?;
    bridges.retain(|LocalNetwork { name, driver, .. }| {
        driver == "bridge"
            && name != "bridge"
            && wanted.external_networks.contains(name)
            && known.iter().all(|network| network.spec.annotations.name != *name)
    });
    for bridge in &bridges {
        let name = &bridge.name;
        let mut users = backend.engine.containers(true).await?;
        users.retain(|user| user.networks.iter().any(|end| end.network_id == bridge.id || end.network == *name));
        if !users.is_empty() {
            let users = listed(&users.into_iter().map(|user| user.config.name).collect::<Vec<_>>(), "and");
            let message = format!(
                "the network {name} is a bridge of one node, and cannot become the cluster's while it has containers: run \
                 `docker network disconnect {name}` for {users}, apply, connect them again, and restart a proxy among them, \
                 since their addresses change; until then they do not reach each other"
            );
            remarks.refusals.push(Refusal { about: name.clone(), message });
        }
        remarks.notes.push(format!("network {name} replaces this node's bridge of that name, and belongs to no stack"));
        remarks.networks.push(overlay(bridge));
    }
    Ok(bridges)
}

/// Removes the bridges once their successors are stored. Returns warnings.
pub async fn remove(backend: Option<Backend>, bridges: Vec<LocalNetwork>) -> Vec<String> {
    let Some(backend) = backend else { return Vec::new() };
    let mut warnings = Vec::new();
    for LocalNetwork { id, name, .. } in bridges {
        if let Err(error) = backend.engine.remove_network(&id).await {
            warnings.push(format!("the bridge {name} is still there ({error}): run `docker network rm {id:.12}`"));
        }
    }
    warnings
}

fn overlay(bridge: &LocalNetwork) -> NetworkSpec {
    let config = |own: &Subnet| IpamConfig {
        subnet: Some(own.subnet),
        range: own.range,
        gateway: Some(own.gateway),
        reserved: bridge.reserved.clone().into_iter().filter(|(_, address)| own.subnet.contains(address)).collect(),
    };
    NetworkSpec {
        annotations: Annotations { name: bridge.name.clone(), labels: bridge.labels.clone() },
        driver: Driver { name: "overlay".into(), ..Driver::default() },
        ipam: bridge.subnets.iter().filter(|own| !bridge.chosen.contains(&own.subnet)).map(config).collect(),
        ipv6: bridge.ipv6,
        internal: bridge.internal,
        attachable: true,
        ..NetworkSpec::default()
    }
}
