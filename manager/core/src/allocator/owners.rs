//! The table of the owners of the nodes' ports.

use skep_proto::model::listener::Listener;
use skep_proto::model::node::{ENCRYPTED_PORT, PEERS_PORT};
use skep_proto::model::service::{PortConfig, Protocol};
use skep_proto::model::{Node, NodeState, Service};

use crate::store::State;

type Number = (Protocol, u16);

#[derive(Clone, Copy)]
pub enum Owner<'a> {
    Service(&'a Service, &'a PortConfig),
    /// A Kubernetes Service has the port as a node port, even while it has no pods.
    NodePort,
    /// The gateway owns its ports while any service has a route.
    Gateway,
    /// The cluster itself needs the port. The text says what for.
    Cluster(&'static str),
    Program(&'a Node, &'a Listener),
}

pub fn owners(state: &State) -> impl Iterator<Item = (Number, Owner<'_>)> {
    let services = state.services().values().filter(|service| !service.pending_delete).flat_map(|service| {
        let ports = service.endpoint.ports.iter().chain(service.spec.ports());
        ports.filter_map(move |port| Some((number(port)?, Owner::Service(service, port))))
    });
    let node_ports = crate::pods::namespaces(state).flat_map(|namespace| namespace.node_ports);
    let gateway = gateway_ports(state).map(|port| (port, Owner::Gateway));
    let vxlan = state.cluster().map(|cluster| cluster.data_path_port).into_iter().chain([ENCRYPTED_PORT]);
    let vxlan = vxlan.map(|port| ((Protocol::Udp, port), Owner::Cluster("its overlay networks")));
    let peers = ((Protocol::Tcp, PEERS_PORT), Owner::Cluster("images and volumes on their way between nodes"));
    let of_nodes = state.nodes().values().flat_map(|node| {
        let manager = node.manager.map(|own| ((Protocol::Tcp, own.address.port()), Owner::Cluster("its managers")));
        let tunnels = Owner::Cluster(
            "the tunnels between its nodes (to move them, open another port, set `wireguard-port` in \
             /etc/skep/daemon.yml on every node, and restart skep there)",
        );
        let tunnels = node.description.wireguard.as_ref().map(|own| ((Protocol::Udp, own.port), tunnels));
        // Ignore the programs of a node that is not ready, because it cannot correct its last report.
        let listeners = if node.state == NodeState::Ready { &node.description.listeners[..] } else { &[] };
        let programs = listeners.iter().map(move |own| ((own.protocol, own.port), Owner::Program(node, own)));
        manager.into_iter().chain(tunnels).chain(programs)
    });
    node_ports
        .map(|port| (port, Owner::NodePort))
        .chain(services)
        .chain(gateway)
        .chain(vxlan)
        .chain([peers])
        .chain(of_nodes)
}

pub fn gateway_ports(state: &State) -> [Number; 2] {
    let settings = state.gateway();
    [settings.http_port, settings.https_port].map(|port| (Protocol::Tcp, port))
}

pub fn number(port: &PortConfig) -> Option<Number> {
    Some((port.protocol, port.published.filter(|number| *number != 0)?))
}
