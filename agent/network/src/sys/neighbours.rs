//! Sends a message to all neighbours on a link.

use std::io;
use std::net::{Ipv6Addr, SocketAddrV6};
use std::os::fd::AsRawFd;

use rustix::net::{AddressFamily, SendFlags, SocketFlags, SocketType, ipproto, sendto, socket_with, sockopt};

const FLAGS: SocketFlags = SocketFlags::CLOEXEC.union(SocketFlags::NONBLOCK);

pub fn send_arp(link: u32, message: &[u8]) -> io::Result<()> {
    let socket = socket_with(AddressFamily::PACKET, SocketType::DGRAM, FLAGS, None)?;
    let to = libc::sockaddr_ll {
        sll_family: libc::AF_PACKET as u16,
        sll_protocol: (libc::ETH_P_ARP as u16).to_be(),
        sll_ifindex: link.cast_signed(),
        sll_hatype: 0,
        sll_pkttype: 0,
        sll_halen: 6,
        sll_addr: [0xff; 8],
    };
    let fd = socket.as_raw_fd();
    let length = size_of_val(&to) as libc::socklen_t;
    // SAFETY: both pointers are valid for the given lengths during the call, which only reads them.
    let sent = unsafe { libc::sendto(fd, message.as_ptr().cast(), message.len(), 0, (&raw const to).cast(), length) };
    if sent < 0 { Err(io::Error::last_os_error()) } else { Ok(()) }
}

/// The kernel fills in the checksum.
pub fn send_icmpv6(link: u32, message: &[u8]) -> io::Result<()> {
    let socket = socket_with(AddressFamily::INET6, SocketType::RAW, FLAGS, Some(ipproto::ICMPV6))?;
    // Receivers drop any other hop limit (RFC 4861 section 7.1.2).
    sockopt::set_ipv6_multicast_hops(&socket, 255)?;
    sockopt::set_ipv6_multicast_loop(&socket, false)?;
    let all_nodes = SocketAddrV6::new(Ipv6Addr::new(0xff02, 0, 0, 0, 0, 0, 0, 1), 0, 0, link);
    sendto(&socket, message, SendFlags::empty(), &all_nodes)?;
    Ok(())
}
