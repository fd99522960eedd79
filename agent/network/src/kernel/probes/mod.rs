//! Probes of `skep doctor` for this node's network. Only [`paths`] runs unasked, and changes something.

mod connectivity;
mod dns;
mod paths;
mod ping;

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;
use std::time::Duration;

use skep_proto::model::NodeId;
use skep_proto::model::doctor::{Check, Known};
use skep_proto::model::view::{FULL_MESH, Peer};
use tokio::time::{Instant, timeout, timeout_at};

use self::dns::Answers;
use super::node::sysctl;
use super::{Inner, NodeNetwork, blocking};
use crate::config::ENCRYPTED_PORT;
use crate::doctor::{self, Drift, Features, RequiredPort, Tracked};
use crate::error::{NetworkError, Step};
use crate::netlink::{Requests, Rtnl, Vxlan};
use crate::tunnel::Encryption;
use crate::{firewall, nft};

/// Nodes that are pinged at the same time. The packets in flight must fit into the socket buffers.
const MAX_PINGED_PEERS: usize = 50;
/// Delay before a failed check is repeated. The watch has restored what other programs removed by then.
pub(super) const REPEAT_DELAY: Duration = Duration::from_millis(1500);
/// Timeout for `skep net`, which runs on the same host.
const NETD_TIMEOUT: Duration = Duration::from_secs(2);
/// Total time to wait for locked sandboxes. A sandbox that is still locked is being created or removed, and is skipped.
pub(super) const LOCK_TIMEOUT: Duration = Duration::from_secs(1);
/// `ERANGE`: the reply of a kernel with VXLAN to a network identifier of more than 24 bits.
const OUT_OF_RANGE: i32 = 34;

/// Default port of managers.
const CLUSTER_PORT: u16 = 2377;

impl NodeNetwork {
    /// Checks the kernel features that the network needs.
    pub async fn examine_kernel(&self) -> Vec<Check> {
        let encryption = match timeout(NETD_TIMEOUT, self.encryption()).await {
            Ok(encryption) => encryption,
            Err(_) => Encryption {
                failure: Some(format!("the process skep net does not answer within {} s", NETD_TIMEOUT.as_secs())),
                ..Encryption::default()
            },
        };
        let inner = self.inner.clone();
        let probed = blocking(move || {
            let in_cluster = inner.state().identity.node.is_some();
            Ok(doctor::judge_features(&inner.features(encryption, in_cluster)))
        });
        probed.await.unwrap_or_else(|error| vec![unseen("kernel", &error)])
    }

    /// The first data path address of each known node.
    pub fn peer_addresses(&self) -> BTreeMap<NodeId, IpAddr> {
        let view = Arc::clone(self.inner.state().reachability.full_view());
        view.peers.values().filter_map(|peer| Some((peer.node, *peer.data_path.first()?))).collect()
    }

    /// Checks the paths to the other nodes. `name` returns the name of a node.
    pub async fn examine_pairs(&self, name: impl Fn(NodeId) -> String) -> Vec<Check> {
        let tunnel = match timeout(NETD_TIMEOUT, self.tunnel()).await.unwrap_or_else(|error| Err(error.into())) {
            Ok(tunnel) => tunnel,
            Err(error) => {
                let advice = "the process skep net does not run, is stopped or hangs: look for it (ps), and in this \
                              node's log for why it does not start; after killing it the daemon starts another";
                return vec![Check::failed("tunnel", format!("skep net does not answer: {error}"), advice)];
            }
        };
        let (view, own) = {
            let state = self.inner.state();
            (state.view.clone(), state.identity.node)
        };
        let mut others: Vec<Peer> = view.peers.values().filter(|peer| Some(peer.node) != own).cloned().collect();
        let mut checks = Vec::new();
        if others.len() > FULL_MESH {
            checks.push(Check::ok("peers", format!("{FULL_MESH} of {} are checked", others.len())));
            // Each node begins with its successor, so that the samples differ.
            let smaller = others.partition_point(|peer| Some(peer.node) < own);
            others.rotate_left(smaller);
            others.truncate(FULL_MESH);
        }
        for peers in others.chunks(MAX_PINGED_PEERS) {
            let inner = self.inner.clone();
            let tunnel = tunnel.clone();
            let peers: Vec<(Peer, String)> = peers.iter().map(|peer| (peer.clone(), name(peer.node))).collect();
            match blocking(move || inner.examine_paths(&peers, tunnel.as_ref())).await {
                Ok(seen) => checks.extend(seen),
                Err(error) => return vec![unseen("tunnel", &error)],
            }
        }
        checks
    }

    /// Checks whether rules, links and names match the latest view, and whether containers get the right DNS answers.
    pub async fn examine_drift(&self) -> Vec<Check> {
        let look = async || tokio::join!(self.inner.drift(), self.inner.ask_in_sandboxes());
        let (mut seen, mut answers) = look().await;
        let is_right = |answers: &Answers| answers.asked.iter().all(doctor::DnsProbe::is_right);
        if !seen.is_empty() || !answers.as_ref().is_ok_and(is_right) {
            // The difference may be a change in progress, or something that the watch is about to restore.
            tokio::time::sleep(REPEAT_DELAY).await;
            (seen, answers) = look().await;
        }
        let mut checks = doctor::judge_drift(&seen);
        match answers {
            Ok(Answers { asked, containers, total }) => checks.extend(doctor::judge_answers(&asked, containers, total)),
            Err(error) => checks.push(unseen("answers", &error)),
        }
        checks
    }

    /// Checks whether another program uses a port that skep needs. `managing` is the port of the manager on this node,
    /// if it is one.
    pub async fn examine_ports(&self, managing: Option<u16>) -> Vec<Check> {
        let inner = self.inner.clone();
        let probed = blocking(move || {
            let (in_cluster, plain) = {
                let state = inner.state();
                let plain =
                    crate::plan::encryption::plain_ports(&state.view, inner.config.vxlan_port).into_iter().next();
                (state.identity.node.is_some(), plain)
            };
            let wireguard = inner.config.wireguard_port;
            let vxlan = plain.unwrap_or(inner.config.vxlan_port);
            let needed = [
                ("tcp", managing.unwrap_or(CLUSTER_PORT), "managers", managing.is_some()),
                ("udp", wireguard, "WireGuard", in_cluster),
                ("udp", ENCRYPTED_PORT, "VXLAN in WireGuard", in_cluster),
                ("udp", vxlan, "VXLAN of plain networks", false),
            ];
            let mut sockets = Vec::new();
            for (protocol, table) in [("tcp", "tcp"), ("tcp", "tcp6"), ("udp", "udp"), ("udp", "udp6")] {
                let text = std::fs::read_to_string(format!("/proc/net/{table}")).unwrap_or_default();
                sockets.extend(doctor::sockets(protocol, &text));
            }
            sockets.retain(|s| needed.iter().any(|(protocol, port, ..)| s.protocol == *protocol && s.port == *port));
            let owners = doctor::owners(&sockets);
            let judge = |(protocol, port, purpose, now)| {
                doctor::judge_port(&RequiredPort { protocol, port, purpose, now }, &sockets, &owners)
            };
            Ok(needed.into_iter().map(judge).collect())
        });
        probed.await.unwrap_or_else(|error| vec![unseen("ports", &error)])
    }

    /// Checks whether the host's iptables close a port to the other nodes. `managing` is as for [`Self::examine_ports`].
    pub async fn examine_firewall(&self, managing: Option<u16>) -> Option<Check> {
        let own = self.node()?;
        let mut peers = self.peer_addresses();
        peers.remove(&own);
        let has_peers = !peers.is_empty();
        let is_ipv6 = has_peers && peers.values().all(IpAddr::is_ipv6);
        let mut needed = vec![("udp", self.inner.config.wireguard_port)];
        if let Some(port) = managing {
            needed.insert(0, ("tcp", port));
        }
        let inner = self.inner.clone();
        match blocking(move || Ok(firewall::closed_ports(&inner.netns, is_ipv6, &needed))).await {
            Ok(closed) => doctor::judge_firewall(&closed, has_peers),
            Err(error) => Some(unseen("firewall", &error)),
        }
    }

    /// The id of this node; `None` outside a cluster.
    pub fn node(&self) -> Option<NodeId> {
        self.inner.state().identity.node
    }

    /// The nodes, networks, services and serving tasks in the applied view; `None` outside a cluster.
    pub fn known(&self) -> Option<Known> {
        let state = self.inner.state();
        state.identity.node?;
        let view = &state.view;
        // The managers list only tasks of services, so plain containers on cluster networks are left out.
        let serving = view.endpoints.values().filter(|endpoint| endpoint.serving && endpoint.service.is_some());
        Some(Known {
            nodes: view.peers.keys().map(ToString::to_string).collect(),
            networks: view.networks.keys().map(ToString::to_string).collect(),
            services: view.services.keys().map(ToString::to_string).collect(),
            serving: serving.map(|endpoint| endpoint.task.to_string()).collect(),
        })
    }
}

pub(super) fn unseen(name: &str, error: &NetworkError) -> Check {
    let cause = std::error::Error::source(error).map(|source| format!(": {source}")).unwrap_or_default();
    Check::warning(name, format!("could not be checked: {error}{cause}"), "look in this node's log")
}

/// Differences in the node's namespace.
struct NodeDrift {
    rules: Vec<String>,
    links: Vec<String>,
}

impl Inner {
    fn features(&self, encryption: Encryption, in_cluster: bool) -> Features {
        let number = |path: &str| std::fs::read_to_string(path).ok()?.trim().parse::<u64>().ok();
        let read = |name: &str| number(&format!("/proc/sys/net/netfilter/{name}"));
        let open = || std::fs::OpenOptions::new().read(true).write(true).open("/dev/net/tun");
        Features {
            nf_tables: nft::probe(&self.netns).map_err(|error| error.to_string()),
            vxlan: self.probe_vxlan().map_err(|error| error.to_string()),
            tun: open().map(drop).map_err(|error| error.to_string()),
            tracked: read("nf_conntrack_count").zip(read("nf_conntrack_max")).map(|(now, most)| Tracked { now, most }),
            forwards: number("/proc/sys/net/ipv4/ip_forward") == Some(1),
            forwards6: sysctl::has_ipv6(&self.netns)
                .then(|| number("/proc/sys/net/ipv6/conf/all/forwarding").is_some_and(|value| value != 0)),
            wants6: in_cluster || self.has_ipv6_on_a_bridge(),
            encryption,
            in_cluster,
        }
    }

    fn has_ipv6_on_a_bridge(&self) -> bool {
        let state = self.state();
        state.bridges.values().any(|bridge| state.with_twin(bridge).ipv6.is_some())
    }

    /// Requests an impossible link: a kernel without VXLAN refuses the type before it checks the network identifier.
    fn probe_vxlan(&self) -> io::Result<()> {
        let name = self.config.names().temporary_vxlan(1 << 24);
        let local = IpAddr::V4(Ipv4Addr::LOCALHOST);
        let mac = None;
        let vxlan = Vxlan { name: &name, vni: 1 << 24, local, port: 4789, mtu: 1400, proxy: false, mac };
        let mut rtnl = Rtnl::open(&self.netns)?;
        match rtnl.send(Requests::new().add_vxlan(&vxlan)) {
            Err(error) if error.raw_os_error() == Some(OUT_OF_RANGE) => Ok(()),
            Err(error) => Err(error),
            Ok(()) => {
                rtnl.send(Requests::new().delete_link(&name))?;
                Ok(())
            }
        }
    }

    async fn drift(self: &Arc<Self>) -> Drift {
        // While a view is being applied, the kernel has only a part of it.
        let _one = self.applying.lock().await;
        let mut seen = Drift::default();
        let inner = self.clone();
        match blocking(move || inner.node_drift()).await {
            Ok(NodeDrift { rules, links }) => {
                seen.rules = rules;
                seen.links = links;
                seen.namespaces = 1;
            }
            Err(error) => seen.unseen.push(unseen("node", &error).seen),
        }
        for (network, cell) in self.switches.all() {
            let looked = blocking(move || cell.lock().as_ref().map(|switch| switch.differences()).transpose());
            seen.add(&format!("network {network}"), looked.await);
        }
        let mut served = Vec::new();
        let until = Instant::now() + LOCK_TIMEOUT;
        for (id, cell) in self.live.all() {
            let Ok(live) = timeout_at(until, cell.lock_owned()).await else { continue };
            let Some(record) = self.state().records.get(&id).cloned() else { continue };
            if live.is_some() {
                served.push(id.clone());
            }
            let inner = self.clone();
            let looked = blocking(move || live.as_ref().map(|live| live.differences(&inner, &record)).transpose());
            seen.add(&format!("sandbox {id}"), looked.await);
        }
        match timeout(NETD_TIMEOUT, self.netd.sandboxes()).await {
            Ok(Ok(known)) => {
                let unknown = served.iter().filter(|id| !known.contains(id));
                seen.names.extend(unknown.map(|id| format!("the name server does not serve sandbox {id}")));
            }
            Ok(Err(error)) => seen.names.push(format!("the name server does not answer: {error}")),
            Err(_) => seen.names.push(format!("the name server does not answer within {} s", NETD_TIMEOUT.as_secs())),
        }
        if !self.has_current_zones().await {
            seen.names.push("the name server does not have the names of the latest view".into());
        }
        seen
    }

    fn node_drift(&self) -> Result<NodeDrift, NetworkError> {
        let node = self.node.lock();
        let (facts, bridges, index, failure) = {
            let state = self.state();
            let names = self.config.names();
            let bridges: Vec<String> = state.bridges.values().map(|bridge| bridge.link(&names)).collect();
            (state.facts(&self.config), bridges, state.last_known.index, state.tunnel_failure.clone())
        };
        let rules = node.differences(&self.netns, &facts)?;
        let links = Rtnl::open(&self.netns).step("open rtnetlink")?.links().step("read links")?;
        let links: BTreeMap<&str, bool> = links.iter().map(|link| (link.name.as_str(), link.up)).collect();
        let names = self.config.names();
        let mut wanted = bridges;
        if index.is_some() {
            wanted.push(names.mesh());
            if failure.is_none() {
                wanted.push(names.wireguard());
            }
        }
        let differs = |name: String| match links.get(name.as_str()) {
            Some(true) => None,
            Some(false) => Some(format!("link {name} is down")),
            None => Some(format!("link {name} is gone")),
        };
        Ok(NodeDrift { rules, links: wanted.into_iter().filter_map(differs).collect() })
    }
}

impl Drift {
    fn add(&mut self, part: &str, looked: Result<Option<Vec<String>>, NetworkError>) {
        match looked {
            Ok(Some(found)) => {
                self.rules.extend(found.into_iter().map(|difference| format!("{part}: {difference}")));
                self.namespaces += 1;
            }
            Ok(None) => {}
            Err(error) => self.unseen.push(format!("{part}: {}", unseen(part, &error).seen)),
        }
    }
}
