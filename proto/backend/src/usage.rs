//! What uses a network of the cluster.

use std::net::IpAddr;
use std::sync::Arc;

use ipnet::IpNet;
use skep_proto::model::{ContainerId, Node, Service};

#[derive(Debug, Clone, PartialEq, Default)]
pub struct NetworkUsage {
    /// Nodes with an attachment to the network, sorted by name.
    pub nodes: Vec<Arc<Node>>,
    /// Sorted by name.
    pub services: Vec<ServiceUsage>,
    /// Plain containers, sorted by name.
    pub containers: Vec<EndpointUsage>,
}

#[derive(Debug, Clone, PartialEq)]
pub struct ServiceUsage {
    pub service: Arc<Service>,
    /// The service's virtual addresses on the network, IPv4 first; empty with `dnsrr`.
    pub virtual_ips: Vec<IpNet>,
    /// Tasks that have a node and have not ended.
    pub tasks: Vec<EndpointUsage>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EndpointUsage {
    pub name: String,
    pub container: ContainerId,
    /// Addresses on the network, IPv4 first.
    pub addresses: Vec<IpNet>,
    /// Address of the container's node, if known.
    pub host: Option<IpAddr>,
}
