//! Reads the kernel's description of a link (rtnetlink(7), include/uapi/linux/if_link.h). Pure.
//!
//! `netlink-packet-route` parses all of its hundreds of values, and formats the text of an error for many of them in
//! advance. A node has a link for each container, and reads all of them when one changes.

use std::ffi::CStr;
use std::net::IpAddr;

use crate::mac::Mac;
use crate::nlattr::find;

/// Bytes of `struct ifinfomsg`, which the attributes follow.
const HEADER: usize = 16;
const IFF_UP: u32 = 1;
const IF_OPER_UP: u8 = 6;
const IFLA_VXLAN_LOCAL: u16 = 4;
const IFLA_VXLAN_PORT: u16 = 15;
const IFLA_VXLAN_LOCAL6: u16 = 17;

/// A link in the kernel.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Link {
    pub index: u32,
    pub name: String,
    /// MTU in bytes.
    pub mtu: u32,
    /// Only for Ethernet links.
    pub mac: Option<Mac>,
    /// Type (`veth`, `bridge`, …); empty for others.
    pub kind: String,
    /// Index of the bridge to which it is attached.
    pub bridge: Option<u32>,
    pub up: bool,
    /// The kernel has acted on its carrier.
    pub is_operational: bool,
    pub group: u32,
    /// Source address and UDP port of a VXLAN link.
    pub vxlan: Option<(IpAddr, u16)>,
}

impl Link {
    /// Parses the payload of an `RTM_NEWLINK`; `None` if it is incomplete.
    pub(super) fn parse(message: &[u8]) -> Option<Self> {
        let (header, attributes) = message.split_at_checked(HEADER)?;
        let number = |kind| fixed(attributes, kind).map(u32::from_ne_bytes);
        let info = find(attributes, libc::IFLA_LINKINFO).unwrap_or_default();
        let kind = text(info, libc::IFLA_INFO_KIND).unwrap_or_default();
        Some(Self {
            index: u32::from_ne_bytes(*header[4..].first_chunk()?),
            up: u32::from_ne_bytes(*header[8..].first_chunk()?) & IFF_UP != 0,
            is_operational: fixed(attributes, libc::IFLA_OPERSTATE) == Some([IF_OPER_UP]),
            name: text(attributes, libc::IFLA_IFNAME)?,
            mtu: number(libc::IFLA_MTU).unwrap_or_default(),
            mac: fixed(attributes, libc::IFLA_ADDRESS).map(Mac),
            bridge: number(libc::IFLA_MASTER).filter(|index| *index != 0),
            group: number(libc::IFLA_GROUP).unwrap_or_default(),
            vxlan: if kind == "vxlan" { find(info, libc::IFLA_INFO_DATA).and_then(vxlan) } else { None },
            kind,
        })
    }
}

fn vxlan(options: &[u8]) -> Option<(IpAddr, u16)> {
    let v4 = fixed::<4>(options, IFLA_VXLAN_LOCAL).map(IpAddr::from);
    let v6 = fixed::<16>(options, IFLA_VXLAN_LOCAL6).map(IpAddr::from);
    Some((v4.or(v6)?, u16::from_be_bytes(fixed(options, IFLA_VXLAN_PORT)?)))
}

fn fixed<const N: usize>(attributes: &[u8], kind: u16) -> Option<[u8; N]> {
    find(attributes, kind)?.try_into().ok()
}

fn text(attributes: &[u8], kind: u16) -> Option<String> {
    Some(CStr::from_bytes_until_nul(find(attributes, kind)?).ok()?.to_string_lossy().into_owned())
}

#[cfg(test)]
mod tests {
    use netlink_packet_core::Emitable;
    use netlink_packet_route::link::{
        InfoData, InfoKind, InfoVxlan, LinkAttribute, LinkFlags, LinkInfo, LinkMessage, State,
    };

    use super::*;

    fn encoded(local: IpAddr) -> Vec<u8> {
        let local = match local {
            IpAddr::V4(address) => InfoVxlan::Local(address),
            IpAddr::V6(address) => InfoVxlan::Local6(address),
        };
        let options = InfoData::Vxlan(vec![local, InfoVxlan::Port(4790)]);
        let mut message = LinkMessage::default();
        message.header.index = 7;
        message.header.flags = LinkFlags::Up;
        message.attributes = vec![
            LinkAttribute::Mtu(1370),
            LinkAttribute::Address(vec![2, 0, 0, 0, 0, 1]),
            LinkAttribute::Controller(3),
            LinkAttribute::Group(9),
            LinkAttribute::OperState(State::Up),
            LinkAttribute::LinkInfo(vec![LinkInfo::Kind(InfoKind::Vxlan), LinkInfo::Data(options)]),
            LinkAttribute::IfName("vx0".into()),
        ];
        let mut bytes = Vec::new();
        message.emit(&mut bytes).unwrap();
        bytes
    }

    #[test]
    fn a_link_is_read_as_the_library_writes_it_and_a_truncated_one_is_skipped() {
        for local in ["192.0.2.1", "2001:db8::1"].map(|text| text.parse().unwrap()) {
            let name = "vx0".into();
            let kind = "vxlan".into();
            let mac = Some(Mac([2, 0, 0, 0, 0, 1]));
            let vxlan = Some((local, 4790));
            let link = Link {
                index: 7,
                name,
                mtu: 1370,
                mac,
                kind,
                bridge: Some(3),
                up: true,
                is_operational: true,
                group: 9,
                vxlan,
            };
            let bytes = encoded(local);
            assert_eq!(Link::parse(&bytes), Some(link));
            assert!((0..bytes.len()).all(|length| Link::parse(&bytes[..length]).is_none()));
        }
    }
}
