//! Finds the sockets of the node's own programs, for [`crate::plan::listeners`] and for the managers.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{self, BufRead, BufReader};
use std::sync::Arc;

use skep_proto::model::listener::{Listener, MAX_REPORTED};
use skep_proto::model::node::{CLUSTER_PORT, ENCRYPTED_PORT, PEERS_PORT};
use skep_proto::model::service::Protocol;
use skep_proto::model::view::NetworkView;

use super::{Inner, NodeNetwork, blocking};
use crate::doctor::{self, Socket};
use crate::error::{NetworkError, Step};
use crate::plan::change::ViewChange;
use crate::plan::ingress::{self, Ingress, ListenPort};
use crate::plan::listeners::{Listeners, overlapping, spare};

#[derive(Default)]
pub(super) struct HostSockets {
    listeners: Listeners,
    /// Those that the node's rules leave out.
    spared: BTreeSet<ListenPort>,
    /// Names of the programs behind the reported ones.
    programs: BTreeMap<ListenPort, String>,
    /// The managers decide between the gateway and services.
    pub gateway_ports: Vec<u16>,
}

impl NodeNetwork {
    /// Adapts the published ports to programs that have begun or ceased to listen, of which the kernel sends no
    /// notification. Returns the listeners that the managers should know.
    ///
    /// # Errors
    /// When the sockets cannot be read, or the rules cannot be changed.
    pub async fn check_listeners(&self) -> Result<Vec<Listener>, NetworkError> {
        let inner = self.inner.clone();
        skep_io::task::spawn(inner.check_listeners()).await?
    }

    /// Whether a published port waits for a program to release it.
    pub fn has_contested_ports(&self) -> bool {
        !self.inner.sockets.lock().spared.is_empty()
    }
}

impl Inner {
    async fn check_listeners(self: Arc<Self>) -> Result<Vec<Listener>, NetworkError> {
        let applying = self.applying.lock().await;
        let sockets = self.read_sockets(true).await?;
        let (view, full) = {
            let state = self.state();
            (state.view.clone(), state.reachability.full_view().clone())
        };
        let contested = self.contested(&view);
        // Without peers, no view of this cluster has arrived yet.
        if !view.peers.is_empty() && contested != self.sockets.lock().spared {
            self.apply_view(full).await?;
        }
        drop(applying);
        let is_known = |port: &ListenPort| match port.protocol {
            Protocol::Udp => {
                [self.config.wireguard_port, self.config.vxlan_port, ENCRYPTED_PORT].contains(&port.number)
            }
            Protocol::Tcp | Protocol::Sctp => [CLUSTER_PORT, PEERS_PORT].contains(&port.number),
        };
        let stable: BTreeSet<_> = self.sockets.lock().listeners.stable().filter(|port| !is_known(port)).collect();
        let reported = contested.iter().chain(stable.difference(&contested)).take(MAX_REPORTED);
        let reported = reported.filter_map(|port| Some((*port, sockets.get(port)?.clone()))).collect();
        blocking(move || Ok(self.with_programs(&reported))).await
    }

    /// Looks for the program of a port once, since that reads the descriptors of all processes.
    fn with_programs(&self, sockets: &BTreeMap<ListenPort, Socket>) -> Vec<Listener> {
        let mut names = std::mem::take(&mut self.sockets.lock().programs);
        names.retain(|port, _| sockets.contains_key(port));
        if names.len() < sockets.len() {
            let mut found = doctor::programs(&sockets.values().cloned().collect::<Vec<_>>());
            for (port, socket) in sockets {
                names.entry(*port).or_insert_with(|| found.remove(&socket.inode).unwrap_or_default().0);
            }
        }
        self.sockets.lock().programs.clone_from(&names);
        names
            .into_iter()
            .map(|(ListenPort { protocol, number, address }, program)| Listener {
                protocol,
                port: number,
                address,
                program,
            })
            .collect()
    }

    /// Whether the change concerns a port of a program. Reads the sockets again before a port is redirected.
    pub(super) async fn meets_listener(
        self: &Arc<Self>,
        views: [&NetworkView; 2],
        change: &ViewChange<'_>,
    ) -> Result<bool, NetworkError> {
        let [before, after] = views.map(|view| {
            change.services.iter().flat_map(|id| ingress::ports(view, *id)).map(|(port, _)| port).collect::<Vec<_>>()
        });
        let redirected = self.state().last_known.ingress.clone();
        if before != after || after.iter().any(|port| !redirected.contains_key(port)) {
            self.read_sockets(false).await?;
        }
        let known = self.sockets.lock();
        Ok(before.iter().chain(&after).any(|port| overlapping(&known.spared, *port).next().is_some())
            || !known.listeners.contested(after.into_iter()).is_empty())
    }

    pub(super) fn spare_listeners(&self, ingress: Ingress, view: &NetworkView) -> Ingress {
        let contested = self.contested(view);
        let ingress = spare(ingress, &contested);
        self.sockets.lock().spared = contested;
        ingress
    }

    fn contested(&self, view: &NetworkView) -> BTreeSet<ListenPort> {
        // A stored service may have this port. No tunnel needs it while the node is alone.
        let is_idle = |port: &ListenPort| {
            view.peers.len() == 1 && port.protocol == Protocol::Udp && port.number == self.config.wireguard_port
        };
        let published = view.services.keys().flat_map(|id| ingress::ports(view, *id)).map(|(port, _)| port);
        self.sockets.lock().listeners.contested(published.filter(|port| !is_idle(port)))
    }

    async fn read_sockets(self: &Arc<Self>, is_regular: bool) -> Result<BTreeMap<ListenPort, Socket>, NetworkError> {
        let inner = self.clone();
        let read = move || inner.netns.enter(read_tables).and_then(|read| read).step("read the node's sockets");
        let mut sockets = blocking(read).await?;
        let mut known = self.sockets.lock();
        sockets.retain(|port, _| port.protocol != Protocol::Tcp || !known.gateway_ports.contains(&port.number));
        known.listeners.observe(sockets.keys().copied().collect(), is_regular);
        Ok(sockets)
    }
}

/// Of the calling thread's namespace.
fn read_tables() -> io::Result<BTreeMap<ListenPort, Socket>> {
    let mut sockets = BTreeMap::new();
    for (protocol, table) in
        [(Protocol::Tcp, "tcp"), (Protocol::Tcp, "tcp6"), (Protocol::Udp, "udp"), (Protocol::Udp, "udp6")]
    {
        let file = match File::open(format!("/proc/thread-self/net/{table}")) {
            // A kernel without IPv6.
            Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
            file => file?,
        };
        for line in BufReader::new(file).lines().skip(1) {
            match doctor::socket(protocol.as_str(), &line?) {
                Some(socket) if socket.address.is_multicast() => {}
                Some(socket) => {
                    let address = (!socket.address.is_unspecified()).then_some(socket.address);
                    sockets.insert(ListenPort { protocol, number: socket.port, address }, socket);
                }
                // Listeners come first (the kernel's proc_net_tcp.rst), and a busy node has many connections.
                None if protocol == Protocol::Tcp => break,
                None => {}
            }
        }
    }
    Ok(sockets)
}
