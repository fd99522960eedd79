//! Connects from a container to the outside, and from outside to a published port, as a user would.
//!
//! The container is a temporary sandbox. The outside is a temporary namespace behind a link of the node: the packets
//! pass all rules of the host, and no other host is involved.

use std::io;
use std::net::{Ipv4Addr, SocketAddr, SocketAddrV4, TcpListener, TcpStream};
use std::time::Duration;

use ipnet::Ipv4Net;
use skep_proto::model::doctor::Check;
use skep_proto::model::service::Protocol;

use crate::doctor::connectivity::{Attempt, Connectivity, judge};
use crate::error::{NetworkError, Step};
use crate::kernel::node::{MAIN_TABLE, index_of};
use crate::kernel::probes::{REPEAT_DELAY, unseen};
use crate::kernel::{Inner, NodeNetwork, blocking};
use crate::mac::Mac;
use crate::netlink::{Requests, Rtnl, Veth, VethPeer, Via};
use crate::nft::trace::Trace;
use crate::spec::{BridgeAttachment, HostPort, Sandbox, SandboxId, SandboxSpec};
use crate::sys::netns::{self, Netns};

/// Addresses of both ends of the link, from a range for documentation (RFC 5737) that no host uses.
const NODE_ADDRESS: Ipv4Addr = Ipv4Addr::new(192, 0, 2, 1);
const OUTSIDE_ADDRESS: Ipv4Addr = Ipv4Addr::new(192, 0, 2, 2);
const PREFIX: u8 = 30;
/// Name of the link in the outside namespace.
const LINK: &str = "eth0";
const PORT: u16 = 80;
/// Time limit for a connection: enough for one retransmission after a second.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(1500);

impl NodeNetwork {
    /// Checks whether traffic of containers passes through this host, and says so if that takes longer than `limit`.
    pub async fn examine_connectivity(&self, limit: Duration) -> Vec<Check> {
        let network = self.clone();
        // Runs as a separate task, so that the cleanup also happens if the caller times out.
        let trial = skep_io::task::spawn(async move {
            let mut tried = network.try_connectivity().await;
            if !tried.as_ref().is_ok_and(Connectivity::is_open) {
                // The firewall may have just been reloaded: the watch restores our rules within this time.
                tokio::time::sleep(REPEAT_DELAY).await;
                tried = network.try_connectivity().await;
            }
            tried
        });
        match tokio::time::timeout(limit, trial).await {
            Ok(Ok(Ok(seen))) => judge(&seen),
            Ok(Ok(Err(error))) => vec![unseen("way out", &error)],
            Ok(Err(_)) => Vec::new(),
            Err(_) => {
                let seen = format!("could not be checked within {} s", limit.as_secs());
                vec![Check::warning("way out", seen, "run this again when the node is less busy")]
            }
        }
    }

    async fn try_connectivity(&self) -> Result<Connectivity, NetworkError> {
        let id = SandboxId::new(format!("doctor-{:08x}", rand::random::<u32>())).expect("letters and digits");
        let port = HostPort { bind: None, published: None, target: PORT, protocol: Protocol::Tcp };
        let bridges = vec![BridgeAttachment::default_bridge()];
        let spec = SandboxSpec { bridges, host_ports: vec![port], ..SandboxSpec::new(id.clone()) };
        let sandbox = self.create_sandbox(spec).await?;
        let inner = self.inner.clone();
        let tried = blocking(move || inner.try_connectivity(&sandbox)).await;
        self.delete_sandbox(&id).await?;
        tried
    }
}

struct BothAttempts {
    /// From the sandbox to the outside.
    out: Attempt,
    /// From the outside to the sandbox's published port.
    published: Attempt,
}

impl Inner {
    fn try_connectivity(&self, sandbox: &Sandbox) -> Result<Connectivity, NetworkError> {
        // One check at a time, because all use the same link, and none while firewall rules change.
        let firewalls = self.firewalls.lock();
        let file = self.config.state_dir.join("outside.net");
        let link = format!("{}out", self.config.prefix);
        let tried = self.try_from(&file, &link, sandbox);
        let mut node = Rtnl::open(&self.netns).step("open rtnetlink")?;
        let removed = node.send(Requests::new().delete_link(&link)).step("delete a link");
        netns::remove(&file).step("remove a namespace")?;
        removed?;
        let firewall_error = firewalls.failure().map(str::to_owned);
        let links = format!("{}-*", self.config.prefix);
        tried.map(|BothAttempts { out, published }| Connectivity { out, published, firewall_error, links })
    }

    fn try_from(&self, file: &std::path::Path, link: &str, sandbox: &Sandbox) -> Result<BothAttempts, NetworkError> {
        let outside = Netns::create(file).step("make a namespace")?;
        let mut node = Rtnl::open(&self.netns).step("open rtnetlink")?;
        let peer = VethPeer { name: LINK, mac: Mac::GATEWAY, mtu: 1500, netns: outside.raw_fd() };
        let veth = Veth { name: link, mac: None, mtu: 1500, bridge: None, group: 0, peer };
        node.send(Requests::new().delete_link(link).add_veth(&veth)).step("make a link")?;
        let index = index_of(&node, link)?;
        node.send(Requests::new().add_address(index, NODE_ADDRESS, PREFIX)).step("give a link its address")?;
        let mut there = Rtnl::open(&outside).step("open rtnetlink")?;
        let index = index_of(&there, LINK)?;
        let mut requests = Requests::new();
        requests.add_address(index, OUTSIDE_ADDRESS, PREFIX).set_up(index);
        requests.replace_route(Ipv4Net::default(), Via::Gateway(NODE_ADDRESS.into(), index), MAIN_TABLE);
        there.send(&requests).step("set up a link")?;

        let inside = Netns::open(&sandbox.netns).step("open a sandbox")?;
        let listen = |netns: &Netns, port| netns.enter(|| TcpListener::bind((Ipv4Addr::UNSPECIFIED, port))).flatten();
        let outer = listen(&outside, 0).step("listen outside")?;
        let _inner = listen(&inside, PORT).step("listen in a sandbox")?;
        let outer = outer.local_addr().step("listen outside")?.port();
        let published = sandbox.host_ports.first().and_then(|port| port.published).unwrap_or(PORT);
        let mut trace =
            Trace::begin(&self.netns, &format!("{}-trace", self.config.names().table()), OUTSIDE_ADDRESS).ok();
        let mut attempt = |from: &Netns, to: Ipv4Addr, port| {
            let failure = connect(from, SocketAddrV4::new(to, port)).err().map(|error| error.to_string());
            // Also read after a success, so that the next attempt sees only its own packets.
            let traced = trace.as_mut().and_then(Trace::dropped);
            let dropped = if failure.is_some() { traced } else { None };
            Attempt { failure, dropped }
        };
        Ok(BothAttempts {
            out: attempt(&inside, OUTSIDE_ADDRESS, outer),
            published: attempt(&outside, NODE_ADDRESS, published),
        })
    }
}

fn connect(from: &Netns, to: SocketAddrV4) -> io::Result<()> {
    from.enter(|| TcpStream::connect_timeout(&SocketAddr::V4(to), CONNECT_TIMEOUT)).flatten().map(drop)
}
