//! Puts a node behind NAT: its source ports are translated, and only answers come in.
//!
//! The node keeps its address, which also serves as the public one. `br_netfilter` shows bridged packets to the rules.

use std::path::Path;

use anyhow::Context;

use super::Fault;
use crate::lab::network;
use crate::lab::state::{LabState, NodeState};

/// Below the kernel's ephemeral ports, so that a translated port is easy to recognise.
const PUBLIC_PORTS: &str = "20000-29999";

pub fn apply(dir: &Path, state: &mut LabState, name: &str) -> anyhow::Result<()> {
    let timeout = state.faults.of(name).find_map(|fault| if let Fault::Nat(time) = fault { Some(time) } else { None });
    let mut content = None;
    if let Some(timeout) = timeout {
        network::on_bridge(dir, show_bridged_packets)?;
        // A new zone has no entries, so mappings of an earlier NAT do not return. Zone 0 is the default one.
        state.faults.last_zone = state.faults.last_zone % u16::MAX + 1;
        content = Some(rules(state.node(name)?, state.faults.last_zone, timeout.as_secs()));
    }
    // One table for each node, because deleting a timeout object detaches it from its mappings.
    network::replace_tables(dir, &[(&format!("inet nat_{name}"), content)])
}

fn show_bridged_packets() -> anyhow::Result<()> {
    ["iptables", "ip6tables"]
        .iter()
        .try_for_each(|family| std::fs::write(format!("/proc/sys/net/bridge/bridge-nf-call-{family}"), "1"))
        .context("NAT needs the kernel module br_netfilter (modprobe br_netfilter)")
}

/// `idle` is the timeout of a mapping in seconds.
fn rules(node: &NodeState, zone: u16, idle: u64) -> String {
    let addresses = [("ip", Some(node.address.to_string())), ("ip6", node.address6.map(|a| a.to_string()))];
    let mut text = String::from(
        "chain zones { type filter hook prerouting priority raw; }
         chain forward { type filter hook forward priority filter; }
         chain forward { icmpv6 type { nd-neighbor-solicit, nd-neighbor-advert } accept; }
         chain postrouting { type nat hook postrouting priority srcnat; }\n",
    );
    for (ip, address) in addresses {
        let Some(address) = address else { continue };
        let public = if ip == "ip6" { format!("[{address}]") } else { address.clone() };
        text += &format!(
            "ct timeout udp_{ip} {{ protocol udp; l3proto {ip}; policy = {{ unreplied: {idle}, replied: {idle} }}; }}
             ct timeout tcp_{ip} {{ protocol tcp; l3proto {ip}; policy = {{ established: {idle} }}; }}
             chain zones {{
               {ip} saddr {address} ct zone set {zone}
               {ip} daddr {address} ct zone set {zone}
             }}
             chain forward {{
               {ip} daddr {address} ct state != {{ established, related }} drop
               {ip} saddr {address} ct state invalid drop
               {ip} saddr {address} meta l4proto udp ct timeout set \"udp_{ip}\"
               {ip} saddr {address} meta l4proto tcp ct timeout set \"tcp_{ip}\"
             }}
             chain postrouting {{
               {ip} saddr {address} meta l4proto {{ tcp, udp }} snat {ip} to {public}:{PUBLIC_PORTS} random
             }}\n"
        );
    }
    text
}
