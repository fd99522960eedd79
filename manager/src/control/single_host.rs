//! Ports on one address, fixed addresses and the settings of plain containers: what the cluster must have for them, and
//! what updates by Docker's clients must preserve of them.

use std::collections::BTreeSet;
use std::net::IpAddr;

use skep_backend::control::ControlError;
use skep_proto::model::feature::Feature;
use skep_proto::model::host_options::HostOptions;
use skep_proto::model::service::PortConfig;
use skep_proto::model::single_host::{IPV4_OPTION, IPV6_OPTION};
use skep_proto::model::task::NetworkAttachmentSpec;
use skep_proto::model::{Network, ServiceSpec};

use crate::store::State;

/// Removes the values by which a client says that it wants none.
pub(super) fn normalise(spec: &mut ServiceSpec) {
    for port in spec.endpoint.iter_mut().flat_map(|endpoint| &mut endpoint.ports) {
        port.address.take_if(|address| address.is_unspecified());
    }
    for container in &mut spec.task.containers {
        container.host_options.take_if(|options| **options == HostOptions::default());
    }
}

/// The job of `service run` runs beside the original, which keeps its addresses and its container's name.
pub(super) fn remove_identity(spec: &mut ServiceSpec) {
    spec.annotations.labels.remove(skep_proto::labels::CONTAINER_NAME_LABEL);
    for network in &mut spec.task.networks {
        network.driver_options.retain(|key, _| ![IPV4_OPTION, IPV6_OPTION].contains(&key.as_str()));
    }
}

/// Docker's clients send a service back without what they do not know. That must not open a port on all addresses.
pub(super) fn preserve(spec: &mut ServiceSpec, old: &ServiceSpec) {
    for (container, before) in spec.task.containers.iter_mut().zip(&old.task.containers) {
        if container.host_options.is_none() {
            container.host_options.clone_from(&before.host_options);
        }
    }
    if let (Some(endpoint), Some(before)) = (&mut spec.endpoint, &old.endpoint) {
        let has_address = |ports: &[PortConfig]| ports.iter().any(|port| port.address.is_some());
        if has_address(&before.ports) && !has_address(&endpoint.ports) {
            let mut seen = BTreeSet::new();
            let ports = endpoint.ports.iter().flat_map(|port| with_addresses(port, &before.ports));
            endpoint.ports = ports.filter(|port| port.address.is_none() || seen.insert(port.clone())).collect();
        }
    }
    normalise(spec);
}

/// The port on each address that it had. A port without a number is known by its target.
fn with_addresses(port: &PortConfig, before: &[PortConfig]) -> Vec<PortConfig> {
    let same = before.iter().filter(|old| (old.protocol, old.published) == (port.protocol, port.published));
    let (exact, others): (Vec<_>, Vec<_>) = same.partition(|old| old.target == port.target);
    let known = if exact.is_empty() && port.published.is_some() { others } else { exact };
    if known.is_empty() {
        return vec![port.clone()];
    }
    known.into_iter().map(|old| PortConfig { address: old.address, ..port.clone() }).collect()
}

/// Checks a spec whose networks have their ids.
///
/// # Errors
/// When a node runs an earlier release, or a fixed address cannot be had.
pub(super) fn check(spec: &ServiceSpec, old: Option<&ServiceSpec>, state: &State) -> Result<(), ControlError> {
    let Some(feature) = spec.single_host_feature() else { return Ok(()) };
    // A node that has joined since must not prevent updates; it publishes no port that has an address.
    let is_new = old.and_then(ServiceSpec::single_host_feature) != Some(feature);
    let mut nodes = state.nodes().values().filter(|node| is_new || node.manager.is_some());
    let is_earlier =
        |node: &skep_proto::model::Node| !node.supports(Feature::Compose) && !node.description.hostname.is_empty();
    if let Some(node) = nodes.find(|node| is_earlier(node)) {
        let name = &node.description.hostname;
        return Err(ControlError::FailedPrecondition(format!(
            "the service has {feature}, and the node {name} runs a release without that: upgrade all nodes first"
        )));
    }
    for attachment in &spec.task.networks {
        for address in attachment.fixed_addresses() {
            let network = attachment.target.parse().ok().and_then(|id| state.networks().get(id));
            let why = match network {
                Some(network) => obstacle(spec, (attachment, address), network, state),
                None => Some("only networks of the cluster have fixed addresses".to_owned()),
            };
            if let Some(why) = why {
                return Err(ControlError::InvalidArgument(format!(
                    "the service cannot have the address {address}: {why}"
                )));
            }
        }
    }
    Ok(())
}

fn obstacle(
    spec: &ServiceSpec,
    (attachment, address): (&NetworkAttachmentSpec, IpAddr),
    network: &Network,
    state: &State,
) -> Option<String> {
    let name = &network.spec.annotations.name;
    let Some(subnet) = network.subnets.iter().find(|subnet| subnet.subnet.contains(&address)) else {
        return Some(format!("it is in no subnet of the network {name}"));
    };
    if [subnet.gateway, subnet.subnet.network(), subnet.subnet.broadcast()].contains(&address) {
        return Some(format!("the network {name} needs it itself"));
    }
    let has_it =
        |on: &NetworkAttachmentSpec| on.target == attachment.target && on.fixed_addresses().any(|a| a == address);
    let others = state.services().values().filter(|other| !other.pending_delete);
    let mut others = others.filter(|other| other.spec.annotations.name != spec.annotations.name);
    if let Some(other) = others.find(|other| other.spec.task.networks.iter().any(has_it)) {
        return Some(format!("the service {} has it", other.spec.annotations.name));
    }
    let is_used = state.networks().reference(network.id).is_some_and(|at| state.is_address_used(at, address));
    is_used.then(|| format!("it is in use on the network {name}: choose another one, or create the network again"))
}

#[cfg(test)]
mod tests {
    use skep_proto::model::ServiceMode;
    use skep_proto::model::service::{EndpointSpec, Protocol, PublishMode};

    use super::*;
    use crate::world::World;

    const ONE: ServiceMode = ServiceMode::Replicated { replicas: 1 };

    fn with_ports(ports: &[(&str, u16, u16)]) -> ServiceSpec {
        let port = |(address, published, target): &(&str, u16, u16)| PortConfig {
            name: String::new(),
            protocol: Protocol::Tcp,
            target: *target,
            published: Some(*published).filter(|number| *number > 0),
            mode: PublishMode::Ingress,
            address: address.parse().ok(),
        };
        let mut world = World::new();
        let id = world.add_service("db", ONE, |_| {});
        let endpoint = EndpointSpec { ports: ports.iter().map(port).collect(), ..EndpointSpec::default() };
        ServiceSpec { endpoint: Some(endpoint), ..world.service(id).unwrap().spec.clone() }
    }

    #[test]
    fn only_a_client_that_knows_addresses_can_open_a_port_on_all_of_them() {
        let before = [("127.0.0.1", 5432, 5432), ("::1", 5432, 5432), ("", 80, 80), ("127.0.0.1", 0, 9000)];
        let updated = |ports: &[(&str, u16, u16)]| {
            let mut spec = with_ports(ports);
            preserve(&mut spec, &with_ports(&before));
            spec
        };
        assert_eq!(updated(&before.map(|(_, published, target)| ("", published, target))), with_ports(&before));
        let retargeted = [("127.0.0.1", 5432, 6432), ("::1", 5432, 6432), ("", 81, 81)];
        assert_eq!(updated(&[("", 5432, 6432), ("", 81, 81)]), with_ports(&retargeted));
        assert_eq!(updated(&[("0.0.0.0", 5432, 5432)]), with_ports(&[("", 5432, 5432)]));
    }

    #[test]
    fn a_port_on_one_address_needs_every_node() {
        let (mut world, spec) = (World::new(), with_ports(&[("127.0.0.1", 5432, 5432)]));
        let node = world.add_node("old", |node| node.description.cluster_version = Feature::Compose.version() - 1);
        assert!(check(&spec, None, &world.view()).unwrap_err().to_string().contains("the node old runs a release"));
        world.update_node(node, |node| node.description.cluster_version = Feature::Compose.version());
        check(&spec, None, &world.view()).unwrap();
    }

    #[test]
    fn a_fixed_address_is_that_of_each_task_of_its_service_and_of_nothing_else() {
        let mut world = World::new();
        world.add_node("a", |node| node.description.cluster_version = Feature::Compose.version());
        let network = world.add_network("net");
        world.settle();
        let on = |address: Option<&str>| {
            let driver_options = address.map(|text| (IPV4_OPTION.to_owned(), text.to_owned())).into_iter().collect();
            vec![NetworkAttachmentSpec { target: network.to_string(), aliases: Vec::new(), driver_options }]
        };
        let dns = world.add_service("dns", ONE, |spec| spec.task.networks = on(Some("10.0.0.5")));
        let web =
            world.add_service("web", ServiceMode::Replicated { replicas: 8 }, |spec| spec.task.networks = on(None));
        world.settle();
        world.update_service(dns, |service| service.spec.task.force_update = 1);
        world.settle();
        let addresses =
            |id| Vec::from_iter(world.running(id).iter().map(|t| t.attachments[0].addresses[0].to_string()));
        assert_eq!(addresses(dns), ["10.0.0.5/24"]);
        assert!(!addresses(web).contains(&"10.0.0.5/24".to_owned()));
        for (address, why) in
            [("10.0.0.5", "dns has it"), ("10.0.0.1", "needs it"), ("10.0.0.6", "in use"), ("10.1.0.2", "no subnet")]
        {
            let mut spec = with_ports(&[]);
            spec.task.networks = on(Some(address));
            assert!(check(&spec, None, &world.view()).unwrap_err().to_string().contains(why), "{address}");
        }
    }
}
