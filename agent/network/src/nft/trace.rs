//! Finds the rule that drops a packet, with the tracing of nf_tables (nft(8), `meta nftrace`).

use std::io;
use std::net::Ipv4Addr;

use ipnet::{IpNet, Ipv4Net};

use super::rule::Rule;
use super::socket::Tables;
use super::table::{Family, Hook, Kind, Table};
use crate::nlattr;
use crate::sys::netlink::NetlinkSocket;
use crate::sys::netns::Netns;

/// Multicast group of trace messages (`NFNLGRP_NFTRACE` is 9), as a bit.
const GROUP: u32 = 1 << 8;
/// Priority before all other chains: `raw` is -300.
const FIRST: i32 = -500;
/// Types of trace messages (`enum nft_trace_types`).
const POLICY: u32 = 1;
const RULE: u32 = 3;

/// The rule or policy that dropped a packet.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Dropped {
    /// Family of the table, in the notation of nft.
    pub family: &'static str,
    pub table: String,
    pub chain: String,
    /// Handle of the rule; `None` for the chain's policy.
    pub rule: Option<u64>,
}

/// Traces packets from and to an address through the rule set of a namespace, while this value exists.
pub struct Trace<'a> {
    netns: &'a Netns,
    tables: Tables,
    socket: NetlinkSocket,
}

impl<'a> Trace<'a> {
    /// Starts tracing. `name` is the name of an additional table for it.
    pub fn begin(netns: &'a Netns, name: &str, address: Ipv4Addr) -> io::Result<Self> {
        let socket = NetlinkSocket::listen(netns, GROUP)?;
        let mut table = Table::new(Family::Ipv4, name);
        let address = IpNet::V4(Ipv4Net::from(address));
        let rules = vec![Rule::new().source(address).trace(), Rule::new().destination(address).trace()];
        table.base("trace", Kind::Filter, Hook::Prerouting, FIRST, rules);
        let mut tables = Tables::default();
        tables.set(netns, vec![table])?;
        Ok(Self { netns, tables, socket })
    }

    /// What dropped the last packet that was dropped since the previous call.
    pub fn dropped(&mut self) -> Option<Dropped> {
        self.socket.notifications().iter().filter_map(|message| read(message)).next_back()
    }
}

impl Drop for Trace<'_> {
    fn drop(&mut self) {
        if let Err(error) = self.tables.set(self.netns, Vec::new()) {
            tracing::warn!(%error, "cannot delete the table for tracing packets");
        }
    }
}

/// Parses a trace message: the family, three unused bytes, then attributes (`enum nft_trace_attributes`).
fn read(message: &[u8]) -> Option<Dropped> {
    let family = *message.first()?;
    let attrs = message.get(4..)?;
    let text = |kind| Some(String::from_utf8_lossy(nlattr::find(attrs, kind)?).trim_end_matches('\0').to_owned());
    let number = |bytes: &[u8]| bytes.try_into().ok().map(u32::from_be_bytes);
    let rule = match number(nlattr::find(attrs, 4)?)? {
        POLICY if number(nlattr::find(attrs, 16)?)? == 0 => None,
        RULE if number(nlattr::find(nlattr::find(attrs, 5)?, 1)?)? == 0 => {
            Some(u64::from_be_bytes(nlattr::find(attrs, 3)?.try_into().ok()?))
        }
        _ => return None,
    };
    let family = match family {
        1 => "inet",
        2 => "ip",
        7 => "bridge",
        10 => "ip6",
        _ => return None,
    };
    Some(Dropped { family, table: text(1)?, chain: text(2)?, rule })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::nlattr::Attrs;

    fn message(fill: impl FnOnce(&mut Attrs)) -> Vec<u8> {
        let mut attrs = Attrs::new();
        attrs.text(1, "filter").text(2, "FORWARD");
        fill(&mut attrs);
        [&[2, 0, 0, 0], attrs.as_slice()].concat()
    }

    #[test]
    fn only_drops_by_a_rule_or_policy_are_reported() {
        let by = |rule| Dropped { family: "ip", table: "filter".into(), chain: "FORWARD".into(), rule };
        let policy = |value| {
            message(|attrs| {
                attrs.u32(4, POLICY).u32(16, value);
            })
        };
        let rule = |code: u32| {
            message(|attrs| {
                attrs.bytes(3, &7u64.to_be_bytes()).u32(4, RULE).nest(5, |verdict| {
                    verdict.u32(1, code);
                });
            })
        };
        assert_eq!((read(&policy(0)), read(&policy(1))), (Some(by(None)), None));
        assert_eq!((read(&rule(0)), read(&rule(1))), (Some(by(Some(7))), None));
        assert_eq!(read(&[2, 0, 0, 0, 9]), None);
    }
}
