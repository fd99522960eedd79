//! Filters the managers' view for this node: some nodes have no IPv6, and some nodes cannot reach each other.
//!
//! A task may have an assigned address that it does not have in fact, because its node lacks IPv6, or it may run on a
//! node that is unreachable from here. Such addresses are removed here once. The planners for names, virtual addresses,
//! published ports and forwarding entries then need no special cases, and never refer to an unreachable address.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;

use imbl::ordmap::DiffItem;
use skep_proto::model::view::{EndpointView, NetworkView, Peer, ServiceView};
use skep_proto::model::{NetworkId, NodeId};

use crate::config::Underlay;

/// The properties of this node that decide what it can reach.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct LocalNode {
    pub node: Option<NodeId>,
    /// Its underlay addresses.
    pub underlay: Underlay,
    /// Whether it supports IPv6 for its sandboxes.
    pub ipv6: bool,
}

/// A node whose tasks are unreachable from here, on one unencrypted network or, with `None`, on all encrypted ones.
pub type UnreachableNode = (NodeId, Option<NetworkId>);

/// The latest view, in full and filtered for this node.
#[derive(Debug, Clone, Default)]
pub struct Reachability {
    full: Arc<NetworkView>,
    filtered: Arc<NetworkView>,
    from: LocalNode,
    exclusions: Exclusions,
}

/// What is removed from a view.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
struct Exclusions {
    /// All IPv6 addresses, because this node has no IPv6.
    no_ipv6: bool,
    /// IPv6 addresses of tasks on these nodes.
    ipv4_only: BTreeSet<NodeId>,
    /// Encrypted networks of tasks on these nodes, which WireGuard cannot reach.
    unreachable: BTreeSet<NodeId>,
    /// Unencrypted networks of tasks on these nodes.
    unreachable_plain: BTreeSet<NodeId>,
    /// The unencrypted networks.
    plain: BTreeSet<NetworkId>,
}

impl Reachability {
    /// Filters a view. If the same is to be removed as before, only the changed tasks and services are read.
    pub fn filter(&mut self, full: Arc<NetworkView>, from: LocalNode) -> Arc<NetworkView> {
        let mut same = from == self.from && full.networks == self.full.networks;
        if !same || full.peers != self.full.peers {
            let before = std::mem::replace(&mut self.exclusions, Exclusions::of(&full, &from));
            same &= before == self.exclusions;
        }
        self.filtered = match (self.exclusions.is_none(), same) {
            (true, _) => Arc::clone(&full),
            (false, true) => Arc::new(self.filter_changes(&full)),
            (false, false) => Arc::new(self.exclusions.filter_all(&full)),
        };
        self.full = full;
        self.from = from;
        Arc::clone(&self.filtered)
    }

    /// The view as received.
    pub fn full_view(&self) -> &Arc<NetworkView> {
        &self.full
    }

    /// Nodes whose tasks are removed because they are unreachable.
    pub fn unreachable(&self) -> BTreeSet<UnreachableNode> {
        let exclusions = &self.exclusions;
        let mut unreachable: BTreeSet<UnreachableNode> =
            exclusions.unreachable.iter().map(|node| (*node, None)).collect();
        if exclusions.plain.is_empty() || exclusions.unreachable_plain.is_empty() {
            return unreachable;
        }
        for task in self.full.endpoints.values().filter(|task| exclusions.unreachable_plain.contains(&task.node)) {
            let plain = task.addresses.iter().filter(|own| exclusions.plain.contains(&own.network));
            unreachable.extend(plain.map(|own| (task.node, Some(own.network))));
        }
        unreachable
    }

    fn filter_changes(&self, full: &NetworkView) -> NetworkView {
        let peers = full.peers.clone();
        let namespaces = full.namespaces.clone();
        let mut filtered = NetworkView { peers, namespaces, ..NetworkView::clone(&self.filtered) };
        for item in self.full.services.diff(&full.services) {
            match item {
                DiffItem::Remove(id, _) => drop(filtered.services.remove(id)),
                DiffItem::Add(id, new) | DiffItem::Update { new: (id, new), .. } => {
                    filtered.services.insert(*id, self.exclusions.service(new).unwrap_or_else(|| new.clone()));
                }
            }
        }
        for item in self.full.endpoints.diff(&full.endpoints) {
            match item {
                DiffItem::Remove(id, _) => drop(filtered.endpoints.remove(id)),
                DiffItem::Add(id, new) | DiffItem::Update { new: (id, new), .. } => {
                    filtered.endpoints.insert(*id, self.exclusions.endpoint(new).unwrap_or_else(|| new.clone()));
                }
            }
        }
        filtered
    }
}

impl Exclusions {
    fn of(view: &NetworkView, from: &LocalNode) -> Self {
        let nodes = |is: &dyn Fn(&Peer) -> bool| view.peers.values().filter(|p| is(p)).map(|p| p.node).collect();
        let is_other = |peer: &Peer| Some(peer.node) != from.node && from.underlay.preferred().is_some();
        let plain = view.networks.values().filter(|network| !network.encrypted);
        Self {
            no_ipv6: !from.ipv6,
            ipv4_only: nodes(&|peer| from.ipv6 && peer.ipv4_only),
            unreachable: nodes(&|peer| {
                is_other(peer) && from.underlay.reaches(&Underlay::of(&peer.data_path)).is_none()
            }),
            unreachable_plain: nodes(&|peer| {
                is_other(peer) && !from.underlay.reaches_unencrypted(&Underlay::of(&peer.data_path))
            }),
            plain: plain.map(|network| network.id).collect(),
        }
    }

    fn is_none(&self) -> bool {
        let plain = self.unreachable_plain.is_empty() || self.plain.is_empty();
        !self.no_ipv6 && self.ipv4_only.is_empty() && self.unreachable.is_empty() && plain
    }

    fn filter_all(&self, full: &NetworkView) -> NetworkView {
        let mut filtered = full.clone();
        for service in full.services.values().filter_map(|service| self.service(service)) {
            filtered.services.insert(service.id, service);
        }
        for endpoint in full.endpoints.values().filter_map(|endpoint| self.endpoint(endpoint)) {
            filtered.endpoints.insert(endpoint.task, endpoint);
        }
        filtered
    }

    /// The filtered service; `None` if nothing is removed.
    fn service(&self, full: &ServiceView) -> Option<ServiceView> {
        let holds = |address: IpAddr| address.is_ipv4() || !self.no_ipv6;
        if full.virtual_ips.iter().all(|vip| holds(vip.address.addr())) {
            return None;
        }
        let mut filtered = full.clone();
        filtered.virtual_ips.retain(|vip| holds(vip.address.addr()));
        Some(filtered)
    }

    /// The filtered task; `None` if nothing is removed.
    fn endpoint(&self, full: &EndpointView) -> Option<EndpointView> {
        let ipv6 = !self.no_ipv6 && !self.ipv4_only.contains(&full.node);
        let unreachable = self.unreachable.contains(&full.node);
        let unreachable_plain = self.unreachable_plain.contains(&full.node);
        let reached =
            |network: &NetworkId| if self.plain.contains(network) { !unreachable_plain } else { !unreachable };
        let mut filtered = full.clone();
        filtered.addresses.retain(|own| (ipv6 || own.address.addr().is_ipv4()) && reached(&own.network));
        // The routing mesh is encrypted.
        if unreachable {
            filtered.mesh = None;
        }
        (filtered != *full).then_some(filtered)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::net::Ipv4Addr;

    use proptest::prelude::*;
    use skep_proto::model::service::{EndpointMode, VirtualIp};
    use skep_proto::model::view::{EndpointAddress, OverlayNetwork};
    use skep_proto::model::{ServiceId, TaskId};

    use super::*;

    const ENCRYPTED: NetworkId = NetworkId(1);
    const PLAIN: NetworkId = NetworkId(2);

    fn network(id: NetworkId) -> OverlayNetwork {
        OverlayNetwork {
            id,
            name: format!("net{}", id.0),
            vni: 4097,
            subnets: Vec::new(),
            internal: false,
            encrypted: id == ENCRYPTED,
            mtu: None,
            port: 0,
        }
    }

    fn peer(number: u8, data_path: &[&str], ipv4_only: bool) -> Peer {
        Peer {
            node: NodeId(number.into()),
            index: number.into(),
            data_path: data_path.iter().map(|address| address.parse().unwrap()).collect(),
            wireguard: None,
            ipv4_only,
            serves_api: false,
            boot: 0,
        }
    }

    /// A task with IPv4 and IPv6 addresses on both networks.
    fn task(number: u8, node: u8) -> EndpointView {
        let own = |network: NetworkId, address: String| EndpointAddress {
            network,
            address: address.parse().unwrap(),
            aliases: Vec::new(),
            names: Vec::new(),
        };
        EndpointView {
            task: TaskId(number.into()),
            service: Some(ServiceId(1)),
            node: NodeId(node.into()),
            name: format!("task{number}"),
            addresses: [ENCRYPTED, PLAIN]
                .into_iter()
                .flat_map(|id| {
                    [own(id, format!("10.0.{}.{number}/24", id.0)), own(id, format!("fd00:{}::{number}/64", id.0))]
                })
                .collect(),
            mesh: Some(IpAddr::V4(Ipv4Addr::new(100, 64, 64, number))),
            serving: true,
            is_canary: false,
            is_starting: false,
            spec_version: 0,
        }
    }

    fn service() -> ServiceView {
        let vips = ["10.0.1.200/24", "fd00:1::200/64"].map(|net| net.parse().unwrap());
        ServiceView {
            id: ServiceId(1),
            name: "web".into(),
            mode: EndpointMode::Vip,
            virtual_ips: vips.into_iter().map(|address| VirtualIp { network: ENCRYPTED, address }).collect(),
            aliases: BTreeMap::new(),
            ports: Vec::new(),
            redirects: Vec::new(),
        }
    }

    fn view(peers: Vec<Peer>, tasks: Vec<EndpointView>) -> NetworkView {
        NetworkView {
            namespaces: imbl::OrdMap::new(),
            infra: None,
            peers: peers.into_iter().map(|peer| (peer.node, peer)).collect(),
            networks: [ENCRYPTED, PLAIN].map(|id| (id, network(id))).into_iter().collect(),
            services: [(ServiceId(1), service())].into_iter().collect(),
            endpoints: tasks.into_iter().map(|task| (task.task, task)).collect(),
        }
    }

    fn from(underlay: &[&str], ipv6: bool) -> LocalNode {
        let underlay: Vec<IpAddr> = underlay.iter().map(|address| address.parse().unwrap()).collect();
        LocalNode { node: Some(NodeId(1)), underlay: Underlay::of(&underlay), ipv6 }
    }

    fn left(view: &NetworkView, task: u8) -> (Vec<String>, bool) {
        let filtered = &view.endpoints[&TaskId(task.into())];
        (filtered.addresses.iter().map(|own| own.address.addr().to_string()).collect(), filtered.mesh.is_some())
    }

    #[test]
    fn a_view_without_restrictions_is_passed_on_unchanged() {
        let full =
            Arc::new(view(vec![peer(1, &["192.0.2.1"], false), peer(2, &["192.0.2.2"], false)], vec![task(1, 2)]));
        let mut reachability = Reachability::default();
        assert!(Arc::ptr_eq(&reachability.filter(Arc::clone(&full), from(&["192.0.2.1"], true)), &full));
        assert!(reachability.unreachable().is_empty());
    }

    #[test]
    fn tasks_on_nodes_without_ipv6_lose_their_ipv6_addresses_and_such_a_node_sees_none() {
        let peers = vec![peer(1, &["192.0.2.1"], false), peer(2, &["192.0.2.2"], true), peer(3, &["192.0.2.3"], false)];
        let full = Arc::new(view(peers, vec![task(1, 1), task(2, 2), task(3, 3)]));
        let mut reachability = Reachability::default();
        let filtered = reachability.filter(Arc::clone(&full), from(&["192.0.2.1"], true));
        assert_eq!(left(&filtered, 1).0, ["10.0.1.1", "fd00:1::1", "10.0.2.1", "fd00:2::1"]);
        assert_eq!(left(&filtered, 2), (vec!["10.0.1.2".into(), "10.0.2.2".into()], true));
        assert_eq!(filtered.services[&ServiceId(1)].virtual_ips.len(), 2);
        let filtered = reachability.filter(full, from(&["192.0.2.1"], false));
        assert_eq!(left(&filtered, 3).0, ["10.0.1.3", "10.0.2.3"]);
        let vips: Vec<String> =
            filtered.services[&ServiceId(1)].virtual_ips.iter().map(|vip| vip.address.to_string()).collect();
        assert_eq!(vips, ["10.0.1.200/24"]);
    }

    #[test]
    fn tasks_on_unreachable_nodes_are_removed_and_reported() {
        let both = ["192.0.2.1", "2001:db8::1"];
        let peers = vec![peer(1, &both, false), peer(2, &["2001:db8::2"], false), peer(3, &["192.0.2.3"], false)];
        let full = Arc::new(view(peers, vec![task(2, 2), task(3, 3)]));
        let mut reachability = Reachability::default();
        // WireGuard reaches that node over IPv6, but an unencrypted network uses IPv4 from here.
        let filtered = reachability.filter(Arc::clone(&full), from(&both, true));
        assert_eq!(left(&filtered, 2), (vec!["10.0.1.2".into(), "fd00:1::2".into()], true));
        assert_eq!(left(&filtered, 3).0.len(), 4);
        assert_eq!(reachability.unreachable(), [(NodeId(2), Some(PLAIN))].into());
        // No IP version in common, so nothing reaches the node.
        let filtered = reachability.filter(Arc::clone(&full), from(&both[..1], true));
        assert_eq!(left(&filtered, 2), (Vec::new(), false));
        assert_eq!(reachability.unreachable(), [(NodeId(2), None), (NodeId(2), Some(PLAIN))].into());
        // A node that does not know its own addresses yet removes nothing.
        assert_eq!(reachability.filter(Arc::clone(&full), from(&[], true)), full);
    }

    proptest! {
        #[test]
        fn incremental_filtering_equals_full_filtering(
            rounds in prop::collection::vec((0u8..6, 1u8..4, any::<bool>(), any::<bool>(), any::<bool>()), 1..12),
        ) {
            let mut full = view(
                vec![peer(1, &["192.0.2.1"], false), peer(2, &["192.0.2.2"], true), peer(3, &["2001:db8::3"], false)],
                Vec::new(),
            );
            let mut reachability = Reachability::default();
            for (number, node, stays, has_service, ipv6) in rounds {
                let id = TaskId(number.into());
                if stays { drop(full.endpoints.insert(id, task(number, node))) } else { drop(full.endpoints.remove(&id)) }
                if has_service { drop(full.services.insert(ServiceId(1), service())) } else { full.services.clear() }
                let local_node = from(&["192.0.2.1"], ipv6 || number > 2);
                let filtered = reachability.filter(Arc::new(full.clone()), local_node);
                prop_assert_eq!(filtered, Reachability::default().filter(Arc::new(full.clone()), local_node));
            }
        }
    }
}
