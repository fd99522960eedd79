//! An address that the kernel removes unless it is renewed.
//!
//! It has no subnet and is deprecated, so the host does not choose it as a source. That also distinguishes it from the
//! host's own addresses.

use std::net::IpAddr;

use ipnet::IpNet;
use netlink_packet_core::{NLM_F_CREATE, NLM_F_REPLACE};
use netlink_packet_route::address::{AddressAttribute, AddressCacheInfo, AddressHeaderFlags, AddressMessage};
use netlink_packet_route::{AddressFamily, RouteNetlinkMessage};

use super::requests::{Requests, family};

impl Requests {
    /// Adds the address, or sets its remaining life.
    pub fn renew_floating(&mut self, index: u32, address: IpAddr, seconds: u32) -> &mut Self {
        let mut message = message(index, address);
        let mut life = AddressCacheInfo::default();
        life.ifa_valid = seconds;
        message.attributes.push(AddressAttribute::CacheInfo(life));
        if address.is_ipv6() {
            message.header.flags = AddressHeaderFlags::NoDad;
        }
        self.push(RouteNetlinkMessage::NewAddress(message), NLM_F_CREATE | NLM_F_REPLACE, &[])
    }

    pub fn remove_floating(&mut self, index: u32, address: IpAddr) -> &mut Self {
        self.push(RouteNetlinkMessage::DelAddress(message(index, address)), 0, &[libc::EADDRNOTAVAIL, libc::ENODEV])
    }
}

pub(super) fn is_floating(message: &AddressMessage) -> bool {
    let header = &message.header;
    header.prefix_len == if header.family == AddressFamily::Inet { 32 } else { 128 }
        && header.flags.contains(AddressHeaderFlags::Deprecated)
        && !header.flags.contains(AddressHeaderFlags::Permanent)
}

fn message(index: u32, address: IpAddr) -> AddressMessage {
    let mut message = AddressMessage::default();
    message.header.family = family(address);
    message.header.prefix_len = IpNet::from(address).prefix_len();
    message.header.index = index;
    message.attributes = vec![AddressAttribute::Local(address), AddressAttribute::Address(address)];
    message
}
