//! The switch of one overlay network on this node: a namespace with a bridge, a VXLAN link to the other nodes and one
//! port per attached sandbox.
//!
//! The VXLAN link is created in the node's namespace, where its UDP socket and its route lookups stay, and then moved
//! into the switch's namespace.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::path::PathBuf;

use ipnet::IpNet;
use netlink_packet_route::link::InfoBridgePort;
use skep_proto::model::view::{NetworkView, OverlayNetwork, Peer};
use skep_proto::model::{NetworkId, NodeId};

use super::node::sysctl;
use crate::config::{Config, IPV6_MIN_MTU};
use crate::error::{NetworkError, Step};
use crate::netlink::{Neighbour, Requests, Rtnl, Veth, VethPeer, Vxlan};
use crate::nft::Tables;
use crate::plan::change::ViewChange;
use crate::plan::encryption::{Path, remote_end};
use crate::plan::overlay::{
    BRIDGE, LocalSwitch, NeighbourChanges, VXLAN, changed_entries, remote_entries, switch_table,
};
use crate::spec::SandboxId;
use crate::spec::Sender;
use crate::sys::changes::ChangeListener;
use crate::sys::netns::{self, Netns};

#[derive(Debug)]
pub struct Switch {
    network: NetworkId,
    file: PathBuf,
    netns: Netns,
    bridge: u32,
    vxlan: u32,
    /// VXLAN path to the other nodes.
    path: Path,
    infra: IpNet,
    tables: Tables,
    entries: BTreeSet<Neighbour>,
    ports: BTreeMap<SandboxId, (u32, Sender)>,
    /// Whether both the network and this node have IPv6.
    ipv6: bool,
    pub listener: ChangeListener,
}

/// An attachment to create.
#[derive(Debug)]
pub struct Attachment<'a> {
    pub id: &'a SandboxId,
    /// Name of the port in the switch.
    pub port: String,
    /// Addresses from which the sandbox may send.
    pub sender: Sender,
    /// Name of the link in the sandbox.
    pub link: &'a str,
    /// Namespace of the sandbox.
    pub netns: &'a Netns,
}

pub(super) fn file(config: &Config, network: NetworkId) -> PathBuf {
    config.switch_dir().join(network.to_string())
}

impl Switch {
    /// Creates the switch of a network. `node` is the node's namespace. After an error nothing is left of the switch.
    pub fn create(
        config: &Config,
        infra: IpNet,
        node: &Netns,
        network: &OverlayNetwork,
        path: Path,
    ) -> Result<Self, NetworkError> {
        let file = file(config, network.id);
        let netns = Netns::create(&file).step("make a switch namespace")?;
        let made = Self::build(config, infra, node, network, path, netns, file.clone());
        if made.is_err() {
            let _ = netns::remove(&file);
        }
        made
    }

    fn build(
        config: &Config,
        infra: IpNet,
        node: &Netns,
        network: &OverlayNetwork,
        path: Path,
        netns: Netns,
        file: PathBuf,
    ) -> Result<Self, NetworkError> {
        sysctl::write(&netns, &sysctl::SWITCH).step("set up a switch namespace")?;
        let mut tables = Tables::default();
        tables.set(&netns, vec![switch_table(&[])]).step("load the rules of a switch")?;
        let mut inside = Rtnl::open(&netns).step("open rtnetlink")?;
        inside.send(Requests::new().add_bridge(BRIDGE, None, path.mtu, 0)).step("make a bridge")?;
        let bridge = inside.index_of(BRIDGE).step("read a link")?.ok_or_else(gone)?;
        let entries = BTreeSet::new();
        let ports = BTreeMap::new();
        let vxlan = 0;
        let has_ipv6 = network.subnets.iter().any(|subnet| matches!(subnet.subnet, IpNet::V6(_)));
        let ipv6 = has_ipv6 && sysctl::has_ipv6(node);
        let listener = ChangeListener::default();
        let mut made = Self {
            network: network.id,
            file,
            netns,
            bridge,
            vxlan,
            path,
            infra,
            tables,
            entries,
            ports,
            ipv6,
            listener,
        };
        made.make_vxlan(node, &config.names().temporary_vxlan(network.vni), network.vni)?;
        Ok(made)
    }

    /// Creates the VXLAN link, without entries. `name` is its name while it is in the node's namespace.
    fn make_vxlan(&mut self, node: &Netns, name: &str, vni: u32) -> Result<(), NetworkError> {
        let Path { local, port, mtu } = self.path;
        let mut outside = Rtnl::open(node).step("open rtnetlink")?;
        let vxlan = Vxlan { name, vni, local, port, mtu, proxy: true, mac: None };
        outside.send(Requests::new().delete_link(name).add_vxlan(&vxlan)).step("make a VXLAN link")?;
        let link = outside.link(name).step("read a link")?.ok_or_else(gone)?;
        let moved = outside.send(Requests::new().move_link(link.index, self.netns.raw_fd(), VXLAN));
        if moved.is_err() {
            let _ = outside.send(Requests::new().delete_link(name));
        }
        moved.step("move a VXLAN link to its switch")?;
        let mut inside = Rtnl::open(&self.netns).step("open rtnetlink")?;
        self.vxlan = inside.index_of(VXLAN).step("read a link")?.ok_or_else(gone)?;
        self.entries.clear();
        let mut requests = Requests::new();
        if self.ipv6 {
            // The kernel answers neighbour solicitations only on a link that has IPv6 itself.
            sysctl::write(&self.netns, &sysctl::with_ipv6(VXLAN)).step("set up IPv6 of a switch")?;
        }
        requests.set_mtu(self.vxlan, mtu).set_bridge(self.vxlan, self.bridge);
        requests.set_port(self.vxlan, self.closed_port()).set_up(self.vxlan);
        inside.send(&requests).step("attach a VXLAN link to its bridge")
    }

    pub fn path(&self) -> Path {
        self.path
    }

    /// Changes the VXLAN path: the node's address, the network's port or its MTU. The entries follow with
    /// [`Switch::sync`]. `temporary` is the VXLAN link's name while it is in the node's namespace. After an error the
    /// call can be repeated.
    pub fn set_path(&mut self, node: &Netns, temporary: &str, vni: u32, path: Path) -> Result<(), NetworkError> {
        if self.path == path {
            return Ok(());
        }
        self.set_source(path.local)?;
        let before = std::mem::replace(&mut self.path, path);
        let mut inside = Rtnl::open(&self.netns).step("open rtnetlink")?;
        let made = if (before.local, before.port) == (path.local, path.port) {
            Ok(())
        } else {
            // The network identifier stays in use in the node's namespace until the old link is deleted.
            let deleted = inside.send(Requests::new().delete_link(VXLAN)).step("delete a VXLAN link");
            deleted.and_then(|()| self.make_vxlan(node, temporary, vni))
        };
        let mut requests = Requests::new();
        for link in self.ports.values().map(|(link, _)| *link).chain([self.bridge, self.vxlan]) {
            requests.set_mtu(link, path.mtu);
        }
        let made = made.and_then(|()| inside.send(&requests).step("set the size of packets of a switch"));
        if made.is_err() {
            self.path = before;
        }
        made
    }

    /// Takes over the switch of an earlier process. `ports` are the expected attachments, by port name.
    ///
    /// # Errors
    /// [`NetworkError::Kernel`] when the switch is missing or incomplete.
    pub fn recover(
        config: &Config,
        infra: IpNet,
        network: NetworkId,
        ports: &BTreeMap<String, (SandboxId, Sender)>,
    ) -> Result<Self, NetworkError> {
        let file = file(config, network);
        let netns = Netns::open(&file).step("open a switch namespace")?;
        let mut inside = Rtnl::open(&netns).step("open rtnetlink")?;
        let links = inside.links().step("read links")?;
        let find = |name: &str| links.iter().find(|link| link.name == name).ok_or_else(gone);
        let bridge = find(BRIDGE)?;
        let vxlan = find(VXLAN)?;
        let (local, port) = vxlan.vxlan.ok_or_else(gone)?;
        let entries = inside.neighbours(vxlan.index).step("read neighbours")?.into_iter().collect();
        let mut leftovers = Requests::new();
        for link in links.iter().filter(|link| link.kind == "veth" && !ports.contains_key(&link.name)) {
            leftovers.delete_link(&link.name);
        }
        inside.send(&leftovers).step("delete leftover ports of a switch")?;
        let found = links.iter().filter_map(|link| {
            let (id, sender) = ports.get(&link.name)?;
            Some((id.clone(), (link.index, *sender)))
        });
        let ports: BTreeMap<SandboxId, (u32, Sender)> = found.collect();
        Ok(Self {
            network,
            ipv6: ports.values().any(|(_, sender)| sender.v6.is_some()),
            ports,
            file,
            bridge: bridge.index,
            vxlan: vxlan.index,
            path: Path { local, port, mtu: bridge.mtu },
            infra,
            tables: Tables::default(),
            entries,
            netns,
            listener: ChangeListener::default(),
        })
    }

    /// Removes the switch with all its links.
    pub fn remove(self) -> Result<(), NetworkError> {
        // The kernel removes the namespace and its content some time later, and until then the network identifier would
        // stay in use. Only this link is deleted explicitly, because each deletion waits until every CPU has released
        // the link.
        let mut inside = Rtnl::open(&self.netns).step("open rtnetlink")?;
        inside.send(Requests::new().delete_link(VXLAN)).step("delete the VXLAN link of a switch")?;
        netns::remove(&self.file).step("remove a switch namespace")
    }

    /// Changes the source address of an unencrypted VXLAN link.
    pub fn set_source(&mut self, local: IpAddr) -> Result<(), NetworkError> {
        // A VXLAN link has one IP version; for another one it is created again with its path.
        if self.path.is_encrypted() || self.path.local == local || self.path.local.is_ipv4() != local.is_ipv4() {
            return Ok(());
        }
        let mut inside = Rtnl::open(&self.netns).step("open rtnetlink")?;
        let mut requests = Requests::new();
        requests.set_vxlan_local(self.vxlan, local);
        // Each entry caches its route with the source address of its last packet, and only a new entry forgets that.
        for entry in self.entries.iter().filter(|entry| matches!(entry, Neighbour::Tunnel(..))) {
            requests.delete_neighbour(self.vxlan, *entry).replace_neighbour(self.vxlan, *entry);
        }
        inside.send(&requests).step("change the address of a VXLAN link")?;
        self.path.local = local;
        Ok(())
    }

    pub fn is_unused(&self) -> bool {
        self.ports.is_empty()
    }

    /// Reads the state of the kernel after another program changed it. Missing ports are forgotten; [`Self::sync`]
    /// restores the entries and rules.
    ///
    /// # Errors
    /// [`NetworkError::Kernel`] when the bridge or the VXLAN link is missing: the switch must then be created again.
    pub fn check(&mut self) -> Result<(), NetworkError> {
        let mut inside = Rtnl::open(&self.netns).step("open rtnetlink")?;
        let links = inside.links().step("read links")?;
        let find = |index: u32| links.iter().find(|link| link.index == index);
        let bridge = find(self.bridge).ok_or_else(gone)?;
        let vxlan = find(self.vxlan).ok_or_else(gone)?;
        let mut requests = Requests::new();
        for link in [bridge, vxlan].into_iter().filter(|link| !link.up) {
            requests.set_up(link.index);
        }
        self.ports.retain(|_, (port, _)| find(*port).is_some());
        let ports = self.ports.values().filter_map(|(port, sender)| Some((find(*port)?, Some(*sender))));
        for (link, sender) in ports.chain([(vxlan, None)]) {
            if link.bridge != Some(self.bridge) || !link.up {
                requests
                    .set_bridge(link.index, self.bridge)
                    .set_port(link.index, self.closed_port())
                    .set_up(link.index);
                if let Some(sender) = sender {
                    requests.replace_neighbour(link.index, Neighbour::Port(sender.mac));
                }
            }
        }
        inside.send(&requests).step("attach the links of a switch again")?;
        self.entries = inside.neighbours(self.vxlan).step("read neighbours")?.into_iter().collect();
        Ok(())
    }

    /// Whether a sandbox is attached.
    pub fn has(&self, id: &SandboxId) -> bool {
        self.ports.contains_key(id)
    }

    /// Differences between the kernel and what was loaded there. Changes nothing.
    pub fn differences(&self) -> Result<Vec<String>, NetworkError> {
        let mut found = self.tables.differences(&self.netns).step("read the rules of a switch")?;
        let mut inside = Rtnl::open(&self.netns).step("open rtnetlink")?;
        let links = inside.links().step("read links")?;
        for (index, what) in [(self.bridge, "its bridge"), (self.vxlan, "its VXLAN link")] {
            match links.iter().find(|link| link.index == index) {
                Some(link) if link.up => {}
                Some(_) => found.push(format!("{what} is down")),
                None => found.push(format!("{what} is gone")),
            }
        }
        Ok(found)
    }

    /// Whether anything changed in the namespace since the last call.
    pub fn is_changed(&mut self) -> bool {
        let changes = self.listener.changed(&self.netns, true);
        changes.rules || changes.links
    }

    /// Creates the link between the switch and a sandbox. The sandbox's end stays down.
    pub fn attach(
        &mut self,
        attachment: &Attachment<'_>,
        view: &NetworkView,
        node: Option<NodeId>,
    ) -> Result<(), NetworkError> {
        let mac = attachment.sender.mac;
        let mut inside = Rtnl::open(&self.netns).step("open rtnetlink")?;
        let veth = Veth {
            name: &attachment.port,
            mac: None,
            mtu: self.path.mtu,
            bridge: Some(self.bridge),
            group: 0,
            peer: VethPeer { name: attachment.link, mac, mtu: self.path.mtu, netns: attachment.netns.raw_fd() },
        };
        let made = inside.send(Requests::new().delete_link(&attachment.port).add_veth(&veth));
        let name = || view.networks.get(&self.network).map_or_else(|| self.network.to_string(), |own| own.name.clone());
        made.map_err(|source| NetworkError::of_port(source, &name()))?;
        let port = inside.index_of(&attachment.port).step("read a link")?.ok_or_else(gone)?;
        self.ports.insert(attachment.id.clone(), (port, attachment.sender));
        // The address may have been on another node before, and must no longer be forwarded there.
        self.sync(view, node)?;
        let mut requests = Requests::new();
        requests.set_port(port, self.closed_port()).replace_neighbour(port, Neighbour::Port(mac));
        inside.send(&requests).step("set up a port of a switch")
    }

    pub fn detach(&mut self, id: &SandboxId, port: &str) -> Result<(), NetworkError> {
        let mut inside = Rtnl::open(&self.netns).step("open rtnetlink")?;
        inside.send(Requests::new().delete_link(port)).step("delete a port of a switch")?;
        self.ports.remove(id);
        self.load_rules()
    }

    /// Brings forwarding entries and rules in line with the view.
    pub fn sync(&mut self, view: &NetworkView, node: Option<NodeId>) -> Result<(), NetworkError> {
        let local = self.local();
        let end = |peer: &Peer| remote_end(peer, &self.path, self.infra);
        let wanted = remote_entries(view, self.network, node, &local, self.carries_ipv6(), end);
        let gone = self.entries.difference(&wanted).copied().collect();
        let new = wanted.difference(&self.entries).copied().collect();
        self.change_entries(&gone, &new)?;
        self.load_rules()
    }

    /// Updates forwarding entries for changed tasks. Networks and attachments must be unchanged.
    pub fn update_entries(
        &mut self,
        change: &ViewChange<'_>,
        before: &NetworkView,
        after: &NetworkView,
        node: Option<NodeId>,
    ) -> Result<(), NetworkError> {
        let local = self.local();
        let local_switch = LocalSwitch { network: self.network, node, local: &local, ipv6: self.carries_ipv6() };
        let end = |peer: &Peer| remote_end(peer, &self.path, self.infra);
        let NeighbourChanges { gone, new } = changed_entries(change, before, after, &local_switch, end);
        let gone = gone.into_iter().filter(|entry| self.entries.contains(entry)).collect();
        let new = new.into_iter().filter(|entry| !self.entries.contains(entry)).collect();
        self.change_entries(&gone, &new)
    }

    fn local(&self) -> BTreeSet<IpAddr> {
        self.ports.values().flat_map(|(_, sender)| sender.addresses()).collect()
    }

    /// The kernel disables IPv6 on a link with a smaller MTU.
    fn carries_ipv6(&self) -> bool {
        self.ipv6 && self.path.mtu >= IPV6_MIN_MTU
    }

    fn change_entries(&mut self, gone: &BTreeSet<Neighbour>, new: &BTreeSet<Neighbour>) -> Result<(), NetworkError> {
        if gone.is_empty() && new.is_empty() {
            return Ok(());
        }
        let mut requests = Requests::new();
        for entry in gone {
            requests.delete_neighbour(self.vxlan, *entry);
        }
        for entry in new {
            requests.replace_neighbour(self.vxlan, *entry);
        }
        let mut inside = Rtnl::open(&self.netns).step("open rtnetlink")?;
        inside.send(&requests).step("change the forwarding entries of a switch")?;
        for entry in gone {
            self.entries.remove(entry);
        }
        self.entries.extend(new);
        Ok(())
    }

    /// Bridge options of a port. It learns no addresses, because they are known. Broadcasts pass for ARP between
    /// sandboxes on this node, and with IPv6 multicasts pass for neighbour solicitations; the rules drop all other
    /// ones.
    fn closed_port(&self) -> Vec<InfoBridgePort> {
        vec![
            InfoBridgePort::Learning(false),
            InfoBridgePort::UnicastFlood(false),
            InfoBridgePort::MulticastFlood(self.ipv6),
            InfoBridgePort::BroadcastFlood(true),
        ]
    }

    fn load_rules(&mut self) -> Result<(), NetworkError> {
        let ports: Vec<_> = self.ports.values().copied().collect();
        self.tables.set(&self.netns, vec![switch_table(&ports)]).step("load the rules of a switch")
    }
}

fn gone() -> NetworkError {
    let source = std::io::Error::new(std::io::ErrorKind::NotFound, "the link is gone");
    NetworkError::Kernel { step: "find a link", source }
}
