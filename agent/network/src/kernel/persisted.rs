//! Records on disk and their formats. Newer parts are appended to the older ones: an older daemon reads the first parts
//! and ignores the rest, and the newer parts of an older record have their defaults.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{Ipv4Addr, Ipv6Addr};
use std::path::Path;
use std::sync::Arc;

use ipnet::Ipv6Net;
use serde::{Deserialize, Serialize};
use skep_proto::model::service::Protocol;

use super::state::{LastKnownCluster, Record};
use crate::config::Underlay;
use crate::error::NetworkError;
use crate::plan::encryption::MeshTransport;
use crate::plan::ingress::{ListenPort, Published};
use crate::record;
use crate::spec::DnsPorts;

/// Content of a sandbox's record.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PersistedSandbox {
    pub record: Record,
    /// Ports of the name server in the sandbox.
    pub dns: DnsPorts,
}

/// IPv6 part of a sandbox's record. Records from before IPv6 support do not have it.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Ipv6Part {
    /// One entry per overlay attachment.
    overlays: Vec<Option<Ipv6Net>>,
    /// One entry per bridge attachment.
    bridges: Vec<Option<Ipv6Addr>>,
    /// Address and gateway of each link.
    links: Vec<(Option<Ipv6Net>, Option<Ipv6Addr>)>,
}

impl Ipv6Part {
    fn of(record: &Record) -> Self {
        Self {
            overlays: record.spec.overlays.iter().map(|overlay| overlay.address6).collect(),
            bridges: record.spec.bridges.iter().map(|bridge| bridge.address6).collect(),
            links: record.links.iter().map(|link| (link.address6, link.gateway6)).collect(),
        }
    }

    /// Copies the IPv6 addresses back into the record.
    fn complete(self, record: &mut Record) {
        for (overlay, address) in record.spec.overlays.iter_mut().zip(self.overlays) {
            overlay.address6 = address;
        }
        for (bridge, address) in record.spec.bridges.iter_mut().zip(self.bridges) {
            bridge.address6 = address;
        }
        for (link, part) in record.links.iter_mut().zip(self.links) {
            (link.address6, link.gateway6) = part;
        }
    }
}

impl PersistedSandbox {
    pub fn write(&self, path: &Path) -> Result<(), NetworkError> {
        let spec = &self.record.spec;
        let ipv6 = Ipv6Part::of(&self.record);
        record::write(
            path,
            &(self, ipv6, &spec.ranges, &spec.links, &spec.link_options, &spec.extras, spec.is_host_relay),
        )
    }

    /// Reads a record; `None` when there is none, or it is damaged.
    pub fn read(path: &Path) -> Option<Self> {
        record::read_as(path, |bytes| {
            let (mut persisted, mut rest) = postcard::take_from_bytes::<Self>(bytes)?;
            record::next_part::<Ipv6Part>(&mut rest)?.complete(&mut persisted.record);
            persisted.record.spec.ranges = record::next_part(&mut rest)?;
            persisted.record.spec.links = record::next_part(&mut rest)?;
            persisted.record.spec.link_options = record::next_part(&mut rest)?;
            persisted.record.spec.extras = record::next_part(&mut rest)?;
            persisted.record.spec.is_host_relay = record::next_part(&mut rest)?;
            Ok(persisted)
        })
    }
}

/// First part of the node's record, from before IPv6 support.
#[derive(Debug, Default, Serialize, Deserialize)]
struct PersistedV4 {
    index: Option<u16>,
    underlay: Option<Ipv4Addr>,
    peers: BTreeMap<u16, Ipv4Addr>,
    ingress: BTreeMap<(Protocol, u16), (u16, Vec<Ipv4Addr>)>,
}

/// Second part: IPv6 addresses.
#[derive(Debug, Default, Serialize, Deserialize)]
struct PersistedV6 {
    underlay: Option<Ipv6Addr>,
    peers: BTreeMap<u16, Ipv6Addr>,
}

/// Third part.
#[derive(Debug, Default, Serialize, Deserialize)]
struct PersistedExtra {
    ipv4_only: BTreeSet<u16>,
    mesh: MeshTransport,
    /// Published ports whose tasks do not all have IPv6, with the tasks that have it.
    twins: BTreeMap<(Protocol, u16), Vec<Ipv4Addr>>,
}

/// Fourth part: ports on one address. An older daemon must not find them among the others, which it opens on all
/// addresses.
type PersistedBound = BTreeMap<ListenPort, PersistedTasks>;

/// The fields of [`Published`], in the order of the record.
#[derive(Debug, Serialize, Deserialize)]
struct PersistedTasks {
    target: u16,
    tasks: Vec<Ipv4Addr>,
    twins: Vec<Ipv4Addr>,
}

impl LastKnownCluster {
    pub fn write(&self, path: &Path) -> Result<(), NetworkError> {
        let open = || {
            self.ingress
                .iter()
                .filter(|(port, _)| port.address.is_none())
                .map(|(port, to)| ((port.protocol, port.number), to))
        };
        let v4 = PersistedV4 {
            index: self.index,
            underlay: self.underlay.v4,
            peers: self.peers.iter().filter_map(|(index, peer)| Some((*index, peer.v4?))).collect(),
            ingress: open().map(|(port, to)| (port, (to.target, to.tasks.clone()))).collect(),
        };
        let v6 = PersistedV6 {
            underlay: self.underlay.v6,
            peers: self.peers.iter().filter_map(|(index, peer)| Some((*index, peer.v6?))).collect(),
        };
        let lacking = open().filter(|(_, to)| to.twins.len() != to.tasks.len());
        let more = PersistedExtra {
            ipv4_only: self.ipv4_only.clone(),
            mesh: self.mesh,
            twins: lacking.map(|(port, to)| (port, to.twins.clone())).collect(),
        };
        let bound = self.ingress.iter().filter(|(port, _)| port.address.is_some());
        let persisted =
            |to: &Published| PersistedTasks { target: to.target, tasks: to.tasks.clone(), twins: to.twins.clone() };
        let bound: PersistedBound = bound.map(|(port, to)| (*port, persisted(to))).collect();
        record::write(path, &(v4, v6, more, bound))
    }

    /// Reads the node's record; the default when there is none, or it is damaged.
    pub fn read(path: &Path) -> Self {
        let persisted: Option<(PersistedV4, PersistedV6, PersistedExtra, PersistedBound)> =
            record::read_as(path, |bytes| {
                let (v4, mut rest) = postcard::take_from_bytes(bytes)?;
                Ok((v4, record::next_part(&mut rest)?, record::next_part(&mut rest)?, record::next_part(&mut rest)?))
            });
        let (v4, v6, mut more, bound) = persisted.unwrap_or_default();
        let mut peers: BTreeMap<u16, Underlay> = BTreeMap::new();
        for (index, address) in v4.peers {
            peers.entry(index).or_default().v4 = Some(address);
        }
        for (index, address) in v6.peers {
            peers.entry(index).or_default().v6 = Some(address);
        }
        let underlay = Underlay { v4: v4.underlay, v6: v6.underlay };
        let published = |((protocol, number), (target, tasks)): (_, (_, Vec<Ipv4Addr>))| {
            let twins = more.twins.remove(&(protocol, number)).unwrap_or_else(|| tasks.clone());
            (ListenPort::on_all_addresses(protocol, number), Arc::new(Published { target, tasks, twins }))
        };
        let bound = bound.into_iter().map(|(port, PersistedTasks { target, tasks, twins })| {
            (port, Arc::new(Published { target, tasks, twins }))
        });
        let ingress = v4.ingress.into_iter().map(published).chain(bound).collect();
        Self { index: v4.index, underlay, peers, ipv4_only: more.ipv4_only, mesh: more.mesh, ingress }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kernel::state::tests::{spec, state};

    #[test]
    fn a_record_keeps_its_ipv6_part_and_older_records_are_read_too() {
        let mut state = state();
        let mut record = state.reserve(spec(1), |_| true).unwrap();
        let dns = DnsPorts { udp: 1, tcp: 2 };
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("one.record");
        let persisted = PersistedSandbox { record: record.clone(), dns };
        record::write(&path, &persisted).unwrap();
        assert_eq!(PersistedSandbox::read(&path), Some(persisted));
        record.spec.bridges[0].address6 = Some("fd00::2".parse().unwrap());
        record.links[0].address6 = Some("fd00::2/64".parse().unwrap());
        record.links[0].gateway6 = Some("fd00::1".parse().unwrap());
        // Format from before port ranges.
        let persisted = PersistedSandbox { record, dns };
        record::write(&path, &(&persisted, Ipv6Part::of(&persisted.record))).unwrap();
        assert_eq!(PersistedSandbox::read(&path), Some(persisted.clone()));
        let mut persisted = persisted;
        persisted.record.spec.ranges = [(0, 8010)].into();
        // Format from before links.
        record::write(&path, &(&persisted, Ipv6Part::of(&persisted.record), &persisted.record.spec.ranges)).unwrap();
        assert_eq!(PersistedSandbox::read(&path), Some(persisted.clone()));
        let network = crate::spec::LinkKind::Bridge("back".into());
        persisted.record.spec.links = vec![crate::spec::NameLink { network, name: "web".into(), alias: "db".into() }];
        persisted.write(&path).unwrap();
        assert_eq!(PersistedSandbox::read(&path), Some(persisted));
    }

    #[test]
    fn a_port_on_one_address_is_stored_as_its_values_in_order() {
        let task = Ipv4Addr::new(100, 64, 0, 2);
        let port = ListenPort { protocol: Protocol::Udp, number: 53, address: Some([192, 0, 2, 1].into()) };
        let tasks = PersistedTasks { target: 5353, tasks: vec![task], twins: Vec::new() };
        let values = (port.protocol, port.number, port.address, 5353_u16, vec![task], Vec::<Ipv4Addr>::new());
        let mut of_structs = Vec::new();
        postcard::to_extend(&(port, tasks), &mut of_structs).unwrap();
        let mut of_values = Vec::new();
        postcard::to_extend(&values, &mut of_values).unwrap();
        assert_eq!(of_structs, of_values);
    }

    #[test]
    fn the_node_record_has_both_ip_versions_and_older_formats_are_read() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("node.record");
        assert_eq!(LastKnownCluster::read(&path), LastKnownCluster::default());
        let own = Ipv4Addr::new(192, 0, 2, 1);
        let v4 = Some(own);
        let v6 = Some("2001:db8::1".parse().unwrap());
        let all = LastKnownCluster {
            index: Some(7),
            underlay: Underlay { v4, v6 },
            peers: [(1, Underlay { v4, v6 }), (2, Underlay { v4, v6: None }), (3, Underlay { v4: None, v6 })].into(),
            ipv4_only: [2].into(),
            mesh: MeshTransport { encrypted: false, mtu: Some(1400), port: 4789 },
            ingress: [(80, None, vec![]), (81, None, vec![own]), (82, v4, vec![])]
                .map(|(port, address, twins)| {
                    let published = Published { target: 8080, tasks: vec![own], twins };
                    let address = address.map(std::net::IpAddr::V4);
                    (ListenPort { protocol: Protocol::Tcp, number: port, address }, Arc::new(published))
                })
                .into_iter()
                .collect(),
        };
        all.write(&path).unwrap();
        assert_eq!(LastKnownCluster::read(&path), all);
        // Format from before the list of nodes without IPv6. Such a daemon also reads the current format.
        record::write(&path, &(PersistedV4::default(), PersistedV6 { underlay: v6, ..PersistedV6::default() }))
            .unwrap();
        let read = LastKnownCluster::read(&path);
        assert_eq!((read.underlay.v6, read.ipv4_only, read.mesh), (v6, BTreeSet::new(), MeshTransport::default()));
        all.write(&path).unwrap();
        let (earlier, _) = record::read_with::<PersistedV4, PersistedV6>(&path).unwrap();
        assert_eq!(earlier.ingress.keys().map(|(_, number)| *number).collect::<Vec<_>>(), [80, 81]);
        let old = PersistedV4 { index: Some(7), underlay: v4, peers: [(2, own)].into(), ..PersistedV4::default() };
        record::write(&path, &old).unwrap();
        let read = LastKnownCluster::read(&path);
        assert_eq!((read.underlay, read.peers), (Underlay { v4, v6: None }, [(2, Underlay { v4, v6: None })].into()));
    }
}
