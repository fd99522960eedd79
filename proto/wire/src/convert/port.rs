//! Published ports. One on a single address is closed for a release that cannot read the address.

use super::DecodeError;
use super::error::At;
use super::field::{Field, message};
use crate::objects as wire;
use skep_proto::model::service::{PortConfig, PublishMode};

impl From<&PortConfig> for wire::PortConfig {
    fn from(port: &PortConfig) -> Self {
        let PortConfig { name, protocol, target, published, mode, address } = port;
        let name = name.to_wire();
        let protocol = protocol.to_wire();
        let target = target.to_wire();
        let published = published.to_wire();
        let mode = mode.to_wire();
        let Some(address) = address else { return Self { name, protocol, target, published, mode, bound: None } };
        let bound = Some(wire::BoundPort { address: address.to_wire(), target, published, mode });
        Self { name, protocol, target: 0, published: None, mode: PublishMode::Ingress.to_wire(), bound }
    }
}

impl TryFrom<wire::PortConfig> for PortConfig {
    type Error = DecodeError;
    fn try_from(message: wire::PortConfig) -> Result<Self, DecodeError> {
        let wire::PortConfig { name, protocol, target, published, mode, bound } = message;
        let (address, target, published, mode) = match bound {
            Some(wire::BoundPort { address, target, published, mode }) => (Some(address), target, published, mode),
            None => (None, target, published, mode),
        };
        Ok(Self {
            name: Field::from_wire(name).at("name")?,
            protocol: Field::from_wire(protocol).at("protocol")?,
            target: Field::from_wire(target).at("target")?,
            published: Field::from_wire(published).at("published")?,
            mode: Field::from_wire(mode).at("mode")?,
            address: Field::from_wire(address).at("address")?,
        })
    }
}

message!(PortConfig);

#[cfg(test)]
mod tests {
    use skep_proto::model::service::Protocol;

    use super::*;

    #[test]
    fn without_its_address_a_port_is_not_published() {
        let port = PortConfig {
            name: String::new(),
            protocol: Protocol::Tcp,
            target: 5432,
            published: Some(5432),
            mode: PublishMode::Host,
            address: Some([127, 0, 0, 1].into()),
        };
        let earlier = PortConfig::try_from(wire::PortConfig { bound: None, ..(&port).into() }).unwrap();
        assert_eq!((earlier.published, earlier.mode, earlier.target), (None, PublishMode::Ingress, 0));
    }
}
