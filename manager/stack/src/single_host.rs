//! What services of a Compose file need of the nodes: a release, privileges, addresses. Without these checks, an apply
//! would fail in its middle, or wait for tasks that no node takes.

use std::collections::BTreeSet;
use std::sync::Arc;

use skep_backend::state::ClusterState;
use skep_plan::{Plan, Refusal, Step, Wanted};
use skep_proto::model::feature::Feature;
use skep_proto::model::node::Allowance;
use skep_proto::model::service::Protocol;
use skep_proto::model::task::RestartCondition;
use skep_proto::model::{Node, NodeRole, Service, ServiceSpec, TaskState};

/// Adds refusals and notes for the services that the plan writes.
pub fn check(plan: &mut Plan, wanted: &Wanted, state: &dyn ClusterState) {
    let written = plan.steps.iter().filter_map(|step| match step {
        Step::MakeService { spec, .. } | Step::ChangeService { spec, .. } => Some(spec.clone()),
        _ => None,
    });
    let written: Vec<ServiceSpec> = written.collect();
    let mut nodes = state.nodes();
    nodes.sort_by(|a, b| a.description.hostname.cmp(&b.description.hostname));
    let mut lacking = Vec::new();
    for spec in &written {
        let name = &spec.annotations.name;
        let before = state.service_named(name);
        let before = before.as_ref().map(|before| &before.spec);
        let messages = earlier_node(spec, before, &nodes).into_iter().chain(unusable_address(spec, before, state));
        let messages = messages.chain(tunnel_port(spec, before, &nodes));
        plan.refusals.extend(messages.map(|message| Refusal { about: name.clone(), message }));
        plan.notes.extend(unknown_addresses(spec, &nodes));
        let needs = spec.task.allowances();
        let is_new = before.is_none_or(|before| needs.iter().any(|what| !before.task.allowances().contains(what)));
        if needs.is_empty() || !is_new || !wanted.checkout.as_ref().is_some_and(|of| of.services.contains_key(name)) {
            continue;
        }
        let suitable = Vec::from_iter(nodes.iter().filter(|node| suits(node, spec)));
        let missing = |node: &Node| Vec::from_iter(needs.iter().copied().filter(|what| !node.grants(*what)));
        // Only a manager's socket shows the cluster.
        let best = suitable.iter().min_by_key(|node| (missing(node).len(), node.spec.role != NodeRole::Manager));
        match best.map(|node| (&node.description.hostname, missing(node), node.spec.role)) {
            Some((node, missing, _)) if !missing.is_empty() => lacking.push((name, node, missing)),
            Some((node, _, NodeRole::Worker)) if needs.contains(&Allowance::Socket) => plan.notes.push(format!(
                "service {name} gets the socket of a worker such as {node}, which shows only that node's containers"
            )),
            _ => {}
        }
    }
    let words = |all: &mut dyn Iterator<Item = &Allowance>| {
        Vec::from_iter(BTreeSet::from_iter(all).into_iter().map(|what| what.as_str())).join(",")
    };
    for (name, node, missing) in &lacking {
        let all = words(&mut lacking.iter().filter(|other| other.1 == *node).flat_map(|other| &other.2));
        let message = format!(
            "the service {name} needs a node that allows {}, which can give it control of that node: \
             `skep node policy {node} --allow {all}`",
            words(&mut missing.iter())
        );
        plan.refusals.push(Refusal { about: (*name).clone(), message });
    }
}

/// Whether the node satisfies the service's constraints, and may get tasks.
fn suits(node: &Arc<Node>, spec: &ServiceSpec) -> bool {
    node.spec.availability == skep_proto::model::Availability::Active && spec.task.placement.allows(node)
}

fn earlier_node(spec: &ServiceSpec, before: Option<&ServiceSpec>, nodes: &[Arc<Node>]) -> Option<String> {
    let feature =
        spec.single_host_feature().filter(|new| before.and_then(ServiceSpec::single_host_feature) != Some(new))?;
    let mut described = nodes.iter().filter(|node| !node.description.hostname.is_empty());
    let node = &described.find(|node| !node.supports(Feature::Compose))?.description.hostname;
    let name = &spec.annotations.name;
    Some(format!(
        "the service {name} has {feature}, and the node {node} runs a release without that: upgrade all nodes first"
    ))
}

/// A new published port that would get the packets of the nodes' tunnels, and so cut every encrypted network.
fn tunnel_port(spec: &ServiceSpec, before: Option<&ServiceSpec>, nodes: &[Arc<Node>]) -> Option<String> {
    let published = |spec: &ServiceSpec| {
        let ports = spec.endpoint.iter().flat_map(|endpoint| &endpoint.ports);
        let open =
            ports.filter(|port| port.protocol == Protocol::Udp && !port.address.is_some_and(|a| a.is_loopback()));
        BTreeSet::from_iter(open.filter_map(|port| port.published))
    };
    let new = &published(spec) - &before.map(published).unwrap_or_default();
    let mut tunnels = nodes.iter().filter_map(|node| Some(node.description.wireguard.as_ref()?.port));
    let port = tunnels.find(|port| nodes.len() > 1 && new.contains(port))?;
    Some(format!(
        "the service {} publishes {port}/udp, which the tunnels between the nodes use: publish another port, or start \
         every daemon with another --wireguard-port",
        spec.annotations.name
    ))
}

/// A fixed address on an existing network that is outside of it, or that something else has.
fn unusable_address(spec: &ServiceSpec, before: Option<&ServiceSpec>, state: &dyn ClusterState) -> Option<String> {
    let name = &spec.annotations.name;
    let had = Vec::from_iter(before.iter().flat_map(|old| &old.task.networks).flat_map(|on| on.fixed_addresses()));
    let asked = spec.task.networks.iter().flat_map(|on| on.fixed_addresses().map(move |address| (&on.target, address)));
    asked.filter(|(_, address)| !had.contains(address)).find_map(|(target, address)| {
        let network = state.networks().into_iter().find(|network| network.spec.annotations.name == *target)?;
        let has_it = |other: &Arc<Service>| {
            let tasks = state.tasks_of(other.id).into_iter().filter(|task| !task.status.state.is_terminal());
            let mut of_tasks = tasks.flat_map(|task| task.attachments).flat_map(|on| on.addresses);
            other.endpoint.virtual_ips.iter().any(|vip| vip.address.addr() == address)
                || of_tasks.any(|net| net.addr() == address)
        };
        let why = match state.services().into_iter().find(has_it) {
            Some(other) => format!("the service {} has it", other.spec.annotations.name),
            None if network.subnets.iter().any(|subnet| subnet.subnet.contains(&address)) => return None,
            None => format!("it is in no subnet of the network {target}"),
        };
        Some(format!(
            "the service {name} cannot have the address {address}: {why}; choose another one, or remove the network to \
             have it created again"
        ))
    })
}

/// Notes on ports whose address no node is known to have. Managers know only those that nodes use for the cluster.
fn unknown_addresses(spec: &ServiceSpec, nodes: &[Arc<Node>]) -> Vec<String> {
    let addresses = spec.endpoint.iter().flat_map(|endpoint| &endpoint.ports).filter_map(|port| port.address);
    let is_known = |address: &std::net::IpAddr| {
        address.is_loopback()
            || address.is_unspecified()
            || nodes.iter().any(|node| node.description.data_path.contains(address) || node.address == Some(*address))
    };
    let note = |address| {
        let name = &spec.annotations.name;
        format!("service {name}: no node is known by the address {address}; its ports are closed unless a node has it")
    };
    BTreeSet::from_iter(addresses).into_iter().filter(|address| !is_known(address)).map(note).collect()
}

/// Whether the service has no task left, and gets none because its policy restarts nothing.
pub fn has_stopped(state: &dyn ClusterState, service: &Service) -> bool {
    let never = service.spec.task.restart.as_ref().is_some_and(|policy| policy.condition == RestartCondition::None);
    if !never || !matches!(service.spec.mode, skep_proto::model::ServiceMode::Replicated { replicas: 1.. }) {
        return false;
    }
    let tasks = state.tasks_of(service.id);
    let mut current = tasks.iter().filter(|task| task.spec_version == service.spec_version).peekable();
    current.peek().is_some() && current.all(|task| task.status.state > TaskState::Complete)
}

#[cfg(test)]
mod tests {
    use skep_backend::state::testing::World;
    use skep_plan::checkout::Checkout;
    use skep_plan::{How, Observed, plan};
    use skep_proto::labels::{ALLOW_LABEL, DOCKER_SOCKET_LABEL};

    use super::*;
    use crate::fake::Fake;

    fn checked(world: &World, services: &str) -> Plan {
        let mut wanted = Fake::default().request(&format!("services: {services}\n")).wanted;
        let services = wanted.services.keys().map(|name| (name.clone(), Default::default())).collect();
        wanted.checkout = Some(Checkout { services, ..Checkout::default() });
        let mut plan = plan(&wanted, &Observed::default(), How::default());
        check(&mut plan, &wanted, world);
        plan
    }

    fn world() -> World {
        let mut world = World::new(&["a", "b"]);
        for (name, role) in [("a", NodeRole::Worker), ("b", NodeRole::Manager)] {
            let node = World::node(&mut world, name);
            (node.spec.role, node.description.cluster_version) = (role, Feature::Compose.version());
            node.description.engine_labels.insert(DOCKER_SOCKET_LABEL.into(), "false".into());
        }
        world
    }

    #[test]
    fn one_command_allows_all_that_a_stack_needs() {
        let services =
            "{a: {image: x, volumes: ['/var/run/docker.sock:/s']}, b: {image: x, pid: host, devices: [/dev/x]}}";
        let mut world = world();
        let refusals = checked(&world, services).refusals;
        let is_command =
            |refusal: &Refusal| refusal.message.ends_with("`skep node policy b --allow privileged,device,socket`");
        assert!(refusals.len() == 2 && refusals.iter().all(is_command), "{refusals:?}");
        World::node(&mut world, "b").spec.annotations.labels.insert(ALLOW_LABEL.into(), "privileged,device".into());
        World::node(&mut world, "a").description.engine_labels.clear();
        let plan = checked(&world, services);
        assert_eq!(plan.refusals, []);
        assert!(plan.notes[0].contains("the socket of a worker such as a"), "{:?}", plan.notes);
    }

    #[test]
    fn the_port_of_the_tunnels_is_not_published() {
        let mut world = world();
        let wireguard = skep_proto::model::node::WireGuard { port: 51820, key: [1; 32], next: None };
        World::node(&mut world, "a").description.wireguard = Some(wireguard);
        assert_eq!(checked(&world, "{a: {image: x, ports: ['51820:51820', '51821:51820/udp']}}").refusals, []);
        let refusals = checked(&world, "{a: {image: x, ports: ['51820:51820/udp']}}").refusals;
        assert!(refusals[0].message.contains("publishes 51820/udp"), "{refusals:?}");
    }

    #[test]
    fn a_port_on_one_address_needs_every_node_and_a_node_with_that_address() {
        let (mut world, services) = (world(), "{a: {image: x, ports: ['127.0.0.1:1:1', '203.0.113.9:2:2']}}");
        let plan = checked(&world, services);
        assert!(plan.refusals.is_empty() && plan.notes.len() == 1 && plan.notes[0].contains("203.0.113.9"), "{plan}");
        World::node(&mut world, "a").description.cluster_version = Feature::Compose.version() - 1;
        assert!(checked(&world, services).refusals[0].message.contains("the node a runs a release without that"));
    }
}
