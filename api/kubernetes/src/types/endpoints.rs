//! Endpoints (core/v1) and EndpointSlices (discovery.k8s.io/v1), and each in the form of the other.

use serde::{Deserialize, Serialize};
use serde_json::Value;
use skep_proto::model::kube::namespace::NamedPort;
use skep_proto::model::service::Protocol;

/// Servers with the same ports.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Slice {
    pub endpoints: Vec<Endpoint>,
    pub ports: Vec<Port>,
}

#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Endpoint {
    pub addresses: Vec<String>,
    pub conditions: Conditions,
    #[serde(flatten)]
    pub server: Server,
}

#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Conditions {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ready: Option<bool>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub serving: Option<bool>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub terminating: Option<bool>,
}

#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Server {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub hostname: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub node_name: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub target_ref: Option<Value>,
}

/// Also of a container.
#[derive(Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Port {
    /// Never left out: kubectl dereferences it.
    pub name: String,
    #[serde(alias = "containerPort")]
    pub port: u16,
    pub protocol: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub app_protocol: Option<String>,
}

#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Subset {
    #[serde(skip_serializing_if = "Vec::is_empty")]
    addresses: Vec<Address>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    not_ready_addresses: Vec<Address>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    ports: Vec<Port>,
}

#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Address {
    ip: String,
    #[serde(flatten)]
    server: Server,
}

impl Slice {
    /// Those of a stored object of either kind.
    pub fn all_of(object: &Value) -> Vec<Self> {
        match object.get("subsets") {
            Some(subsets) => super::read::<Vec<Subset>>(subsets).into_iter().flatten().map(Self::from).collect(),
            None => super::read(object).into_iter().filter(|slice: &Self| !slice.endpoints.is_empty()).collect(),
        }
    }

    pub fn ready(&self) -> impl Iterator<Item = &Endpoint> {
        self.endpoints.iter().filter(|endpoint| endpoint.conditions.ready != Some(false))
    }
}

impl From<Subset> for Slice {
    fn from(Subset { addresses, not_ready_addresses, ports }: Subset) -> Self {
        let endpoints = [(addresses, true), (not_ready_addresses, false)].into_iter().flat_map(|(all, is_ready)| {
            let conditions = move || Conditions { ready: Some(is_ready), ..Conditions::default() };
            all.into_iter().map(move |Address { ip, server }| Endpoint {
                addresses: vec![ip],
                conditions: conditions(),
                server,
            })
        });
        Self { endpoints: endpoints.collect(), ports }
    }
}

impl Subset {
    /// `None` if all its servers are terminating.
    pub fn of(Slice { endpoints, ports }: Slice) -> Option<Self> {
        let mut subset = Self { ports, ..Self::default() };
        for Endpoint { addresses, conditions, server } in endpoints {
            let list = match (conditions.ready, conditions.terminating) {
                (Some(false), Some(true)) => continue,
                (Some(false), _) => &mut subset.not_ready_addresses,
                _ => &mut subset.addresses,
            };
            list.extend(addresses.into_iter().next().map(|ip| Address { ip, server }));
        }
        (subset.addresses.len() + subset.not_ready_addresses.len() > 0).then_some(subset)
    }
}

impl From<&Port> for NamedPort {
    fn from(port: &Port) -> Self {
        let protocol = match port.protocol.as_str() {
            "UDP" => Protocol::Udp,
            "SCTP" => Protocol::Sctp,
            _ => Protocol::Tcp,
        };
        Self { name: port.name.clone(), protocol, number: port.port }
    }
}
