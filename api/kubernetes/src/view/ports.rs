//! The node ports of Services. Each is stored in its Service, and so outlives the workloads that publish it.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use serde_json::{Value, json};
use sha2::{Digest, Sha256};
use skep_proto::model::service::Protocol;

use super::{World, meta};
use crate::kinds::known;

/// From which ports are chosen, as in Kubernetes. A client may ask for any other.
const RANGE: RangeInclusive<u16> = 30_000..=32_767;

pub type NodePort = (Protocol, u16);

/// The path of the Service that has each port. Of several, which concurrent writes can cause, it is the one that was
/// written first.
pub type Holders = BTreeMap<NodePort, String>;

/// The node port of one port of a Service.
pub fn of_port(port: &Value) -> Option<NodePort> {
    let number =
        port["nodePort"].as_u64().and_then(|number| u16::try_from(number).ok()).filter(|number| *number > 0)?;
    Some((protocol(port), number))
}

/// The node ports of a Service, and the ports of a LoadBalancer.
pub fn asked_by(service: &Value) -> Vec<NodePort> {
    let mut all = of_service(service);
    if service["spec"]["type"] == "LoadBalancer" {
        let own = |port: &Value| of_port(&json!({"nodePort": port["port"], "protocol": port["protocol"]}));
        all.extend(service["spec"]["ports"].as_array().into_iter().flatten().filter_map(own));
    }
    all
}

pub fn of_service(service: &Value) -> Vec<NodePort> {
    let has_any = matches!(service["spec"]["type"].as_str(), Some("NodePort" | "LoadBalancer"));
    if !has_any {
        return Vec::new();
    }
    service["spec"]["ports"].as_array().into_iter().flatten().filter_map(of_port).collect()
}

fn protocol(port: &Value) -> Protocol {
    if port["protocol"] == "UDP" { Protocol::Udp } else { Protocol::Tcp }
}

impl World {
    pub fn port_holders(&self) -> Holders {
        let mut all = self.documents(known("Service"), None);
        all.sort_by_key(|document| std::cmp::Reverse(document.meta.version));
        all.iter()
            .flat_map(|one| of_service(&meta::content(one)).into_iter().map(|port| (port, one.path.clone())))
            .collect()
    }

    /// Gives each port of a NodePort Service a number, unless it has one that no other Service holds. False if none is
    /// left. The search starts at a hash of the path, so that concurrent writes rarely choose the same.
    pub fn choose_node_ports(&self, holders: &Holders, path: &str, service: &mut Value) -> bool {
        let lacks =
            |port: &Value| of_port(port).is_none_or(|own| holders.get(&own).is_some_and(|holder| holder != path));
        let mut taken: BTreeSet<_> =
            holders.keys().copied().chain(of_service(service)).map(|(_, number)| number).collect();
        let is_wanted = service["spec"]["type"] == "NodePort";
        let ports = service.pointer_mut("/spec/ports").and_then(Value::as_array_mut);
        let Some(ports) = ports.filter(|ports| is_wanted && ports.iter().any(lacks)) else { return true };
        taken.extend(self.published_ports().into_keys().map(|(_, number)| number));
        let start = usize::from(u16::from_be_bytes([Sha256::digest(path)[0], Sha256::digest(path)[1]])) % RANGE.len();
        let mut free = RANGE.cycle().skip(start).take(RANGE.len()).filter(|number| !taken.contains(number));
        // TCP and UDP of one port get the same number.
        let mut chosen = BTreeMap::new();
        for port in ports.iter_mut().filter(|port| port.is_object() && lacks(port)) {
            let Some(number) = *chosen.entry(port["port"].as_u64()).or_insert_with(|| free.next()) else {
                return false;
            };
            port["nodePort"] = number.into();
        }
        true
    }

    /// The name of the service that has each published port.
    pub fn published_ports(&self) -> BTreeMap<NodePort, String> {
        let mut all = BTreeMap::new();
        for service in self.0.services() {
            let asked = service.spec.endpoint.iter().flat_map(|endpoint| &endpoint.ports);
            let ports = asked.chain(&service.endpoint.ports).filter_map(|port| Some((port.protocol, port.published?)));
            all.extend(ports.map(|port| (port, service.spec.annotations.name.clone())));
        }
        all
    }
}
