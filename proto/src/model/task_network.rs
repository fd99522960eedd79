//! Tasks in the network namespace of another service, and tasks with fixed addresses.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use super::kube::details::PodDetails;
use super::task::NetworkAttachmentSpec;
use super::{ServiceSpec, TaskSpec};

/// The beginning of the target of an attachment that joins the network namespace of a service's task.
pub const SHARED_NETWORK: &str = "service:";
/// The driver options of an attachment that fix the task's addresses. Docker's clients keep options in an update.
pub const IPV4_OPTION: &str = "skep.ipv4-address";
pub const IPV6_OPTION: &str = "skep.ipv6-address";

impl NetworkAttachmentSpec {
    /// The addresses that the task must have on this network.
    pub fn fixed_addresses(&self) -> impl Iterator<Item = IpAddr> + use<> {
        let v4 = self.driver_options.get(IPV4_OPTION).and_then(|text| text.parse::<Ipv4Addr>().ok());
        let v6 = self.driver_options.get(IPV6_OPTION).and_then(|text| text.parse::<Ipv6Addr>().ok());
        v4.map(IpAddr::V4).into_iter().chain(v6.map(IpAddr::V6))
    }
}

impl TaskSpec {
    /// The name of the service in whose task's network namespace this one runs.
    pub fn shared_network(&self) -> Option<&str> {
        self.networks.iter().find_map(|network| network.target.strip_prefix(SHARED_NETWORK))
    }

    /// Whether it is a pod on the node's network that is also attached to the network of pods. It then has a sandbox
    /// without containers, which relays connections between that network and the node.
    pub fn has_host_relay(&self) -> bool {
        matches!(&self.networks[..], [host, _] if host.target == "host") && PodDetails::of_task(self).is_some()
    }

    pub fn has_fixed_address(&self) -> bool {
        self.networks.iter().any(|network| network.fixed_addresses().next().is_some())
    }

    /// Whether its network may be in use or be replaced until it starts, so that it cannot be connected in advance.
    pub fn connects_at_start(&self) -> bool {
        self.shared_network().is_some() || self.has_fixed_address()
    }
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum TaskNetworkError {
    #[error("the network {SHARED_NETWORK}NAME names another service, and is the only one")]
    InvalidShared,
    #[error("a service in the network of {other} has no ports or routes: give them to {other}")]
    SharedWithPorts { other: String },
    #[error("{IPV4_OPTION} is an IPv4 address, and {IPV6_OPTION} an IPv6 address")]
    AddressFamily,
    #[error(
        "a service with a fixed address has one task, no autoscaling and no canary: remove the address, \
         and use the service's name"
    )]
    FixedAddress,
}

impl ServiceSpec {
    /// Checks its shared network and its fixed addresses, as far as they do not depend on the cluster.
    ///
    /// # Errors
    /// What is wrong, and what to do.
    pub fn check_task_network(&self) -> Result<(), TaskNetworkError> {
        if let Some(other) = self.task.shared_network() {
            if other.is_empty() || other == self.annotations.name || self.task.networks.len() > 1 {
                return Err(TaskNetworkError::InvalidShared);
            }
            let has_ports = self.endpoint.iter().any(|endpoint| !endpoint.ports.is_empty());
            if has_ports || self.has_routes() {
                return Err(TaskNetworkError::SharedWithPorts { other: other.to_owned() });
            }
        }
        for network in &self.task.networks {
            let given = [IPV4_OPTION, IPV6_OPTION].iter().filter(|key| network.driver_options.contains_key(**key));
            if given.count() != network.fixed_addresses().count() {
                return Err(TaskNetworkError::AddressFamily);
            }
        }
        let is_single = matches!(
            self.mode,
            super::ServiceMode::Replicated { replicas: 0 | 1 }
                | super::ServiceMode::ReplicatedJob { max_concurrent: 0 | 1, .. }
        );
        let is_steered = |family| crate::labels::family(&self.annotations.labels, family).next().is_some();
        let may_grow = is_steered(crate::labels::AUTOSCALE_LABEL) || is_steered(crate::labels::CANARY_LABEL);
        if self.task.has_fixed_address() && (!is_single || may_grow) {
            return Err(TaskNetworkError::FixedAddress);
        }
        Ok(())
    }
}
