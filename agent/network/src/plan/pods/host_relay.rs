//! The rules of the sandbox that connects a pod on the node's network with the other pods.
//!
//! ```text
//! pods ---- shared network ---- relay ---- task link ---- node, with the pod's containers
//! ```
//! The relay has the pod's address and its task link, so Services, published ports and routes lead to it as to any pod.
//! It passes those connections on to the node's address. The node routes the shared subnet to it, and it translates
//! the addresses of Services as every sandbox does. In both directions it is the source of the connection.

use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;

use ipnet::Ipv4Net;

use crate::nft::rule::{Rule, TCP};
use crate::nft::table::{Hook, Kind, Table};
use crate::plan::vip::{self, DSTNAT, SRCNAT, VipBackends, Vips};
use crate::spec::{DnsPorts, LinkKind, SandboxLink};

#[derive(Debug, Clone, Copy)]
pub struct HostRelay<'a> {
    overlay: &'a SandboxLink,
    task: &'a SandboxLink,
}

impl<'a> HostRelay<'a> {
    /// `None` if a link is missing.
    pub fn of(links: &'a [SandboxLink]) -> Option<Self> {
        let overlay = links.iter().find(|link| matches!(link.kind, LinkKind::Overlay(_)))?;
        Some(Self { overlay, task: links.iter().find(|link| link.kind == LinkKind::Task)? })
    }

    /// The destination of the node's route, and its gateway.
    pub fn route(&self) -> (Ipv4Net, Ipv4Addr) {
        (self.overlay.address.trunc(), self.task.address.addr())
    }

    /// A program may listen on the node's address alone, which is its pod's for Kubernetes. A node without IPv4 still has
    /// its end of the task link.
    fn target(&self, node: Option<Ipv4Addr>) -> IpAddr {
        node.or(self.task.gateway).unwrap_or(Ipv4Addr::UNSPECIFIED).into()
    }

    /// A destination is translated only once, so the pod's own Services must lead to the node directly.
    pub fn redirect(&self, vips: &mut Vips, node: Option<Ipv4Addr>) {
        let own = IpAddr::from(self.overlay.address.addr());
        for (key, backends) in vips.clone().into_iter().filter(|(_, backends)| backends.tasks.contains(&own)) {
            let tasks =
                backends.tasks.iter().map(|task| if *task == own { self.target(node) } else { *task }).collect();
            vips.insert(key, Arc::new(VipBackends { tasks, ..VipBackends::clone(&backends) }));
        }
    }

    /// Adds the rules to the sandbox's table for IPv4.
    pub fn add_to(&self, table: &mut Table, node: Option<Ipv4Addr>, dns: DnsPorts) {
        let subnet = self.route().0;
        let to_node = [self.overlay, self.task].map(|link| {
            Rule::new().destination(Ipv4Net::from(link.address.addr())).destination_becomes(self.target(node))
        });
        let arriving = vip::resolver_rules(subnet, dns).into_iter().chain(to_node.clone()).collect();
        table.base("host-prerouting", Kind::Nat, Hook::Prerouting, DSTNAT, arriving);
        // The node probes the ports of routes from inside the sandbox.
        table.base("host-output", Kind::Nat, Hook::Output, DSTNAT, to_node.into());
        let forwarded = vec![
            Rule::new().established().accept(),
            Rule::new().was_dnat().accept(),
            Rule::new().destination_in(vip::ALL).protocol(TCP).reject(true),
            Rule::new().destination_in(vip::ALL).reject(false),
            Rule::new().iif(&self.task.name).destination(subnet).accept(),
            Rule::new().drop(),
        ];
        table.base("host-forward", Kind::Filter, Hook::Forward, 0, forwarded);
        let sources = vec![Rule::new().oif_not("lo").masquerade()];
        table.base("host-postrouting", Kind::Nat, Hook::Postrouting, SRCNAT, sources);
    }
}
