//! A node's view of the cluster's network.

use std::collections::BTreeMap;

use super::DecodeError;
use super::error::{At, FieldError};
use super::field::{Field, MAX_ITEMS, at_most, record};
use crate::session as wire;
use skep_proto::model::NetworkId;
use skep_proto::model::kube::namespace::Namespace;
use skep_proto::model::view::{EndpointAddress, EndpointView, OverlayNetwork, Peer, ServiceView};

record!(Peer { node, index, data_path, wireguard, ipv4_only, serves_api, boot });
record!(OverlayNetwork { id, name, vni, subnets, internal, encrypted, mtu, port });
record!(ServiceView { id, name, mode, virtual_ips, aliases, ports, redirects });
record!(EndpointView { task, service, node, name, addresses, mesh, serving, is_canary, is_starting, spec_version });
record!(EndpointAddress { network, address, aliases, names });

impl From<&Namespace> for wire::Namespace {
    fn from(value: &Namespace) -> Self {
        Self { json: serde_json::to_vec(value).expect("a namespace is JSON").into() }
    }
}

impl TryFrom<wire::Namespace> for Namespace {
    type Error = DecodeError;
    fn try_from(message: wire::Namespace) -> Result<Self, DecodeError> {
        serde_json::from_slice(&message.json)
            .map_err(|_| FieldError::Invalid { expected: "a namespace" }.into())
            .at("json")
    }
}

/// Additional DNS names of a service, by network.
impl Field<Vec<wire::NetworkAliases>> for BTreeMap<NetworkId, Vec<String>> {
    fn to_wire(&self) -> Vec<wire::NetworkAliases> {
        self.iter()
            .map(|(network, aliases)| wire::NetworkAliases { network: network.to_wire(), aliases: aliases.to_wire() })
            .collect()
    }
    fn from_wire(wire: Vec<wire::NetworkAliases>) -> Result<Self, DecodeError> {
        at_most(wire.len(), MAX_ITEMS, "elements")?;
        let mut map = Self::new();
        for (index, entry) in wire.into_iter().enumerate() {
            let network = NetworkId::from_wire(entry.network).at("network").at_index(index)?;
            let aliases = Vec::from_wire(entry.aliases).at("aliases").at_index(index)?;
            if map.insert(network, aliases).is_some() {
                return Err(FieldError::Duplicate.into()).at("network").at_index(index);
            }
        }
        Ok(map)
    }
}
