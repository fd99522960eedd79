//! Plans the links of a sandbox, at its creation and when it joins or leaves networks.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use ipnet::{IpNet, Ipv6Net};
use skep_proto::model::NetworkId;

use crate::config::{twin, twin_net};
use crate::error::NetworkError;
use crate::kernel::node::shared::SharedNetwork;
use crate::kernel::state::pool::Pool;
use crate::kernel::state::{Bridge6, Record, State, net};
use crate::mac::Mac;
use crate::spec::{
    BridgeAttachment, HostPort, IpvlanMode, LINK_PREFIX, LinkKind, OverlayAttachment, SandboxLink, SandboxSpec,
    SharingMode,
};

impl State {
    /// The links for a specification. Links in `kept` that are still wanted come first and do not change; new links get
    /// addresses and the lowest free names. Addresses are not reserved until the caller stores a record with the links.
    ///
    /// # Errors
    /// When a requested address is not available, or no address is left.
    pub fn plan_links(&mut self, spec: &SandboxSpec, kept: &[SandboxLink]) -> Result<Vec<SandboxLink>, NetworkError> {
        let needs_task_link = self.needs_task_link(spec);
        let mut links: Vec<SandboxLink> =
            kept.iter().filter(|link| wants(spec, needs_task_link, link)).cloned().collect();
        let is_there = |links: &[SandboxLink], kind: &LinkKind| links.iter().any(|link| link.kind == *kind);
        for overlay in &spec.overlays {
            let IpNet::V4(address) = overlay.address else {
                return Err(NetworkError::Unsupported { what: format!("{} without an IPv4 address", overlay.address) });
            };
            let kind = LinkKind::Overlay(overlay.network);
            if !is_there(&links, &kind) {
                let name = free_name(&links, LINK_PREFIX);
                let mac = Mac::of(address.addr());
                let address6 = if self.ipv6 { overlay.address6 } else { None };
                links.push(SandboxLink { name, kind, address, mac, gateway: None, address6, gateway6: None });
            }
        }
        let has_ipv6 = self.ipv6 && !spec.extras.no_ipv6;
        let needs_twin = !needs_task_link && spec.host_ports.iter().any(HostPort::is_on_ipv6);
        for attachment in &spec.bridges {
            if let Some(network) = self.shared.get(&attachment.bridge).cloned() {
                if !is_there(&links, &LinkKind::Shared(network.name.clone())) {
                    links.push(self.shared_link(&network, attachment, has_ipv6, free_name(&links, LINK_PREFIX))?);
                }
                continue;
            }
            let bridge = self.bridges.get(&attachment.bridge).cloned();
            let bridge = bridge.ok_or_else(|| NetworkError::UnknownBridge { name: attachment.bridge.clone() })?;
            let kind = LinkKind::Bridge(bridge.name.clone());
            if is_there(&links, &kind) {
                continue;
            }
            let address = match attachment.address {
                Some(address) => self.claim(bridge.pool(), address)?,
                None => self.next_free(bridge.pool())?,
            };
            let gateway = (!bridge.internal).then(|| bridge.gateway());
            let ipv6 = if has_ipv6 { bridge.ipv6 } else { None };
            let (mut address6, mut gateway6) = self.address6(ipv6, bridge.internal, attachment)?;
            if has_ipv6 && bridge.ipv6.is_none() && needs_twin {
                // Its published ports are also open on IPv6; it has no other use of IPv6.
                let prefix_len = twin_net(bridge.subnet).prefix_len();
                address6 = Some(Ipv6Net::new(twin(address), prefix_len).expect("the length is another subnet's"));
                gateway6 = gateway.map(twin);
            }
            let mac = attachment.mac.unwrap_or_else(|| Mac::of(address));
            let address = net(address, bridge.subnet.prefix_len());
            let name = free_name(&links, bridge.extras.link_prefix.as_deref().unwrap_or(LINK_PREFIX));
            links.push(SandboxLink { name, kind, address, mac, gateway, address6, gateway6 });
        }
        if needs_task_link && !is_there(&links, &LinkKind::Task) {
            let node = self.addresses()?;
            let address = self.task_address(Pool::of_tasks(&node), spec.id.as_str())?;
            links.push(task_link(free_name(&links, LINK_PREFIX), address, node.gateway(), self.ipv6));
        }
        Ok(links)
    }

    /// The link to a network whose sandboxes share a link of the node.
    fn shared_link(
        &mut self,
        network: &SharedNetwork,
        attachment: &BridgeAttachment,
        has_ipv6: bool,
        name: String,
    ) -> Result<SandboxLink, NetworkError> {
        let address = match attachment.address {
            Some(address) => self.claim(network.pool(), address)?,
            None => self.next_free(network.pool())?,
        };
        let ipv6 = if has_ipv6 { network.ipv6 } else { None };
        let (address6, mut gateway6) = self.address6(ipv6, network.internal, attachment)?;
        let mut gateway = (!network.internal).then(|| network.gateway());
        let mac = match network.mode {
            SharingMode::Macvlan(_) => attachment.mac.unwrap_or_else(|| Mac::of(address)),
            SharingMode::Ipvlan(..) if attachment.mac.is_some() => {
                let what = "ipvlan driver does not support custom mac address assignment".to_owned();
                return Err(NetworkError::Config { what });
            }
            SharingMode::Ipvlan(mode, _) => {
                if mode != IpvlanMode::L2 {
                    gateway = gateway.map(|_| Ipv4Addr::UNSPECIFIED);
                    gateway6 = gateway6.map(|_| Ipv6Addr::UNSPECIFIED);
                }
                Mac([0; 6])
            }
        };
        let kind = LinkKind::Shared(network.name.clone());
        let address = net(address, network.subnet.prefix_len());
        Ok(SandboxLink { name, kind, address, mac, gateway, address6, gateway6 })
    }

    fn address6(
        &mut self,
        ipv6: Option<Bridge6>,
        internal: bool,
        attachment: &BridgeAttachment,
    ) -> Result<(Option<Ipv6Net>, Option<Ipv6Addr>), NetworkError> {
        let Some(ipv6) = ipv6 else {
            return match attachment.address6 {
                Some(address) => {
                    let address = IpAddr::V6(address);
                    let reason = "the network, the container or this node has no IPv6";
                    Err(NetworkError::Address { address, reason })
                }
                None => Ok((None, None)),
            };
        };
        let address = match attachment.address6 {
            Some(address) => self.claim(ipv6.pool(), address)?,
            None => self.next_free(ipv6.pool())?,
        };
        let address = Ipv6Net::new(address, ipv6.subnet.prefix_len()).expect("the length is another subnet's");
        Ok((Some(address), (!internal).then_some(ipv6.gateway)))
    }

    /// A record without the links that `spec` does not want, and without the corresponding attachments in its own
    /// specification.
    pub fn without(&self, record: &Record, spec: &SandboxSpec) -> Record {
        let mut left = record.clone();
        left.spec
            .overlays
            .retain(|old| spec.overlays.iter().any(|new| same_overlay(old.network, old.address, old.address6, new)));
        left.spec.bridges.retain(|old| spec.bridges.iter().any(|new| new.bridge == old.bridge));
        left.spec.mesh &= spec.mesh;
        let needs_task_link = self.needs_task_link(spec);
        left.links.retain(|link| wants(spec, needs_task_link, link));
        left
    }
}

/// A task link. With `ipv6` it also has the IPv6 twins of its addresses.
fn task_link(name: String, address: Ipv4Addr, gateway: Ipv4Addr, ipv6: bool) -> SandboxLink {
    let address6 = ipv6.then(|| Ipv6Net::from(twin(address)));
    let gateway6 = ipv6.then(|| twin(gateway));
    let kind = LinkKind::Task;
    let mac = Mac::of(address);
    SandboxLink { name, kind, address: net(address, 32), mac, gateway: Some(gateway), address6, gateway6 }
}

fn same_overlay(network: NetworkId, address: IpNet, address6: Option<Ipv6Net>, new: &OverlayAttachment) -> bool {
    (network, address, address6) == (new.network, new.address, new.address6)
}

/// Whether an existing link is still wanted without changes.
fn wants(spec: &SandboxSpec, needs_task_link: bool, link: &SandboxLink) -> bool {
    match &link.kind {
        LinkKind::Overlay(network) => {
            let address = IpNet::V4(link.address);
            spec.overlays.iter().any(|new| {
                let asked = OverlayAttachment { address6: link.address6.and(new.address6), ..new.clone() };
                same_overlay(*network, address, link.address6, &asked)
            })
        }
        LinkKind::Bridge(name) | LinkKind::Shared(name) => {
            let same = |new: &BridgeAttachment| {
                let own6 = link.address6.map(|net| net.addr());
                new.address.is_none_or(|address| address == link.address.addr())
                    && new.address6.is_none_or(|address| Some(address) == own6)
            };
            spec.bridges.iter().any(|new| new.bridge == *name && same(new))
        }
        LinkKind::Task => needs_task_link,
    }
}

/// The lowest number that no link has, whatever its name begins with.
fn free_name(links: &[SandboxLink], prefix: &str) -> String {
    let number = (0..).find(|number| links.iter().all(|link| link.number() != *number));
    format!("{prefix}{}", number.expect("fewer links than numbers"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kernel::state::tests::{spec, state};

    fn names(record: &Record) -> Vec<(String, LinkKind)> {
        record.links.iter().map(|link| (link.name.clone(), link.kind.clone())).collect()
    }

    #[test]
    fn links_keep_their_names_when_others_are_removed_and_added() {
        let mut state = state();
        let bridge = |name: &str| LinkKind::Bridge(name.into());
        let other = crate::kernel::state::Bridge {
            name: "other".into(),
            number: 1,
            subnet: "172.18.0.0/16".parse().unwrap(),
            internal: false,
            addressing: crate::spec::Addressing::default(),
            ipv6: None,
            options: crate::spec::BridgeOptions::default(),
            extras: crate::spec::BridgeExtras::default(),
        };
        state.bridges.insert("other".into(), other);
        let first = state.reserve(spec(1), |_| true).unwrap();
        let mut both = first.spec.clone();
        both.bridges.push(BridgeAttachment { bridge: "other".into(), ..BridgeAttachment::default_bridge() });
        let mut record = first.clone();
        record.links = state.plan_links(&both, &first.links).unwrap();
        record.spec = both.clone();
        assert_eq!(names(&record), [("eth0".into(), bridge("bridge")), ("eth1".into(), bridge("other"))]);
        assert_eq!(record.links[0], first.links[0]);

        let mut second = both.clone();
        second.bridges.remove(0);
        let left = state.without(&record, &second);
        assert_eq!(names(&left), [("eth1".into(), bridge("other"))]);
        assert_eq!(left.spec, second);
        assert_eq!(left.default_link().unwrap().name, "eth1");

        // A network joined later gets the free name, but does not become the default route.
        let again = state.plan_links(&both, &left.links).unwrap();
        let again = Record { links: again, ..left };
        assert_eq!(names(&again), [("eth1".into(), bridge("other")), ("eth0".into(), bridge("bridge"))]);
        assert_eq!(again.default_link().unwrap().name, "eth1");
    }
}
