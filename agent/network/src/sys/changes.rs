//! Notifications of changes in network namespaces, by any program. [`ChangeNotifier`] waits for notifications from many
//! namespaces at once; checking one namespace takes one system call.

use std::io;
use std::os::fd::OwnedFd;
use std::sync::{Arc, Weak};

use rustix::event::epoll;
use rustix::net::netlink::{self, SocketAddrNetlink};
use rustix::net::{AddressFamily, RecvFlags, SocketFlags, SocketType, bind, recv, socket_with};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

use super::netns::Netns;

/// Multicast groups of rtnetlink (include/uapi/linux/rtnetlink.h): links, neighbours, and addresses, routes and rules
/// of both IP versions, and the main parameters of IPv4 (`RTNLGRP_IPV4_NETCONF`).
const ROUTE_GROUPS: u32 = 0x1 | 0x4 | 0x10 | 0x40 | 0x80 | 0x100 | 0x400 | 0x4_0000 | 0x80_0000;
/// Multicast group of nf_tables (`NFNLGRP_NFTABLES` is 7).
const NFTABLES_GROUP: u32 = 1 << 6;
/// Multicast groups of rtnetlink: links, and addresses and routes of both IP versions.
const LINK_GROUPS: u32 = 0x1 | 0x10 | 0x40 | 0x100 | 0x400;
/// States of neighbours that the kernel learns and forgets by itself (include/uapi/linux/neighbour.h): incomplete,
/// reachable, stale, delay, probe. Our entries are permanent.
const FOUND: u16 = 0x1 | 0x2 | 0x4 | 0x8 | 0x10;
const FAILED: u16 = 0x20;
/// The state of the entry that the kernel makes for each multicast address that it sends to, on each link. In the
/// forwarding table of a bridge it stands for a static entry.
const UNRESOLVED: u16 = 0x40;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Changes {
    /// nf_tables rules.
    pub rules: bool,
    /// Links, addresses, routes, neighbours and routing rules.
    pub links: bool,
}

/// Sockets that receive notifications from a namespace. They keep it alive, so they must be dropped before the
/// namespace is removed.
#[derive(Debug, Default)]
pub struct ChangeListener {
    sockets: Vec<OwnedFd>,
    /// Becomes invalid when the [`ChangeNotifier`] is dropped.
    notifier: Weak<AsyncFd<OwnedFd>>,
}

impl ChangeListener {
    /// Opens a socket for changes of rules, and with `links` another one for changes of links.
    fn open(netns: &Netns, links: bool) -> io::Result<Self> {
        netns.enter(|| {
            let mut sockets = vec![listen(Some(netlink::NETFILTER), NFTABLES_GROUP)?];
            if links {
                sockets.push(listen(None, ROUTE_GROUPS)?);
            }
            Ok(Self { sockets, notifier: Weak::new() })
        })?
    }

    /// What changed since the last call. The first call reports everything as changed.
    pub fn changed(&mut self, netns: &Netns, links: bool) -> Changes {
        if self.sockets.is_empty() {
            match Self::open(netns, links) {
                Ok(listener) => *self = listener,
                Err(error) => tracing::warn!(%error, "cannot detect changes in a network namespace"),
            }
            return Changes { rules: true, links: true };
        }
        let mut changes = self.sockets.iter().map(drain);
        Changes { rules: changes.next().unwrap_or_default(), links: changes.next().unwrap_or_default() }
    }

    /// Whether a [`ChangeNotifier`] waits for these sockets.
    pub fn is_attached(&self) -> bool {
        self.notifier.strong_count() > 0
    }

    /// Registers the sockets with `notifier`, which notifies at once if there are unread notifications.
    pub fn attach(&mut self, notifier: &ChangeNotifier) {
        if self.is_attached() || self.sockets.is_empty() {
            return;
        }
        match self.sockets.iter().try_for_each(|socket| notifier.add(socket)) {
            Ok(()) => self.notifier = Arc::downgrade(&notifier.0),
            Err(error) => tracing::warn!(%error, "changes in a network namespace are detected late"),
        }
    }
}

/// Waits until one of many sockets has something to read. A closed socket is removed automatically.
#[derive(Debug)]
pub struct ChangeNotifier(Arc<AsyncFd<OwnedFd>>);

impl ChangeNotifier {
    pub fn new() -> io::Result<Self> {
        Ok(Self(Arc::new(readable(epoll::create(epoll::CreateFlags::CLOEXEC)?)?)))
    }

    fn add(&self, socket: &OwnedFd) -> rustix::io::Result<()> {
        epoll::add(&*self.0, socket, epoll::EventData::new_u64(0), epoll::EventFlags::IN | epoll::EventFlags::ET)
    }

    /// Waits until there has been a notification since the last [`ChangeNotifier::reset`].
    pub async fn notified(&self) {
        if self.0.readable().await.is_err() {
            std::future::pending().await
        }
    }

    /// Must be called before the notifications are read, so that later ones notify again.
    pub fn reset(&self) {
        let _ = self.0.try_io(Interest::READABLE, |epoll| -> io::Result<()> {
            let nothing = epoll::Event { flags: epoll::EventFlags::empty(), data: epoll::EventData::new_u64(0) };
            let now = rustix::event::Timespec { tv_sec: 0, tv_nsec: 0 };
            let mut events = [nothing; 64];
            while let Ok(64) | Err(rustix::io::Errno::INTR) = epoll::wait(epoll, &mut events[..], Some(&now)) {}
            Err(io::ErrorKind::WouldBlock.into())
        });
    }
}

/// Detects changes of the node's links, their addresses and routes.
#[derive(Debug)]
pub struct LinkMonitor(Option<AsyncFd<OwnedFd>>);

impl LinkMonitor {
    /// For the calling thread's network namespace. If the kernel refuses the socket, no change is ever reported;
    /// callers therefore also check periodically.
    pub fn open() -> Self {
        let opened = listen(None, LINK_GROUPS).and_then(readable);
        Self(opened.inspect_err(|error| tracing::warn!(%error, "changes of the node's links are detected late")).ok())
    }

    /// Waits until something has changed since the last call.
    pub async fn changed(&self) {
        let Some(socket) = &self.0 else { return std::future::pending().await };
        while let Ok(mut ready) = socket.readable().await {
            // Before reading, so that a later notification is a new event.
            ready.clear_ready();
            if drain(socket.get_ref()) {
                return;
            }
        }
        std::future::pending().await
    }
}

fn listen(protocol: Option<rustix::net::Protocol>, groups: u32) -> io::Result<OwnedFd> {
    let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
    let fd = socket_with(AddressFamily::NETLINK, SocketType::RAW, flags, protocol)?;
    bind(&fd, &SocketAddrNetlink::new(0, groups))?;
    Ok(fd)
}

fn readable(fd: OwnedFd) -> io::Result<AsyncFd<OwnedFd>> {
    // SAFETY: the descriptor is owned, so it stays open until this value deregisters it from the runtime.
    Ok(unsafe { AsyncFd::register_with_interest(fd, Interest::READABLE) }?)
}

/// Reads all notifications; returns whether any of them matters.
fn drain(socket: &OwnedFd) -> bool {
    let mut changed = false;
    let mut message = [0u8; 28];
    loop {
        match recv(socket, &mut message[..], RecvFlags::TRUNC) {
            // The content does not matter, because everything is checked.
            Ok((length, _)) => changed |= !is_found_neighbour(&message[..length]),
            Err(rustix::io::Errno::AGAIN) => return changed,
            Err(rustix::io::Errno::INTR) => {}
            // The buffer overflowed: something changed, and the next call reads the rest.
            Err(_) => return true,
        }
    }
}

/// Whether a notification is about a neighbour entry that the kernel learned or removed by itself, which happens all
/// the time on a host with traffic.
fn is_found_neighbour(message: &[u8]) -> bool {
    // `nlmsghdr` has the type at offset 4; `ndmsg` follows at 16, with the family at 0 and the state at 8.
    let field = |at: usize| message.get(at..at + 2).map(|bytes| u16::from_ne_bytes([bytes[0], bytes[1]]));
    let Some((kind, state)) = field(4).zip(field(24)) else { return false };
    let own = if matches!(message[16].into(), libc::AF_INET | libc::AF_INET6) { FOUND | UNRESOLVED } else { FOUND };
    match kind {
        libc::RTM_NEWNEIGH => state & (own | FAILED) != 0,
        libc::RTM_DELNEIGH => state & own != 0,
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_neighbour_changes_by_the_kernel_itself_are_ignored() {
        let message = |kind: u16, state: u16| {
            let mut bytes = [0; 28];
            bytes[4..6].copy_from_slice(&kind.to_ne_bytes());
            bytes[24..26].copy_from_slice(&state.to_ne_bytes());
            bytes
        };
        let reachable = 0x2;
        let failed = 0x20;
        let noarp = 0x40;
        let permanent = 0x80;
        assert!(is_found_neighbour(&message(libc::RTM_NEWNEIGH, reachable)));
        assert!(is_found_neighbour(&message(libc::RTM_NEWNEIGH, failed)));
        // The kernel reports this state for a permanent entry that a program deletes.
        assert!(!is_found_neighbour(&message(libc::RTM_DELNEIGH, failed)));
        assert!(!is_found_neighbour(&message(libc::RTM_DELNEIGH, permanent)));
        assert!(!is_found_neighbour(&message(libc::RTM_NEWNEIGH, noarp)));
        assert!(!is_found_neighbour(&message(libc::RTM_NEWLINK, reachable)));
        assert!(!is_found_neighbour(&[0; 16]));
        for (family, is_ignored) in [(libc::AF_INET6, true), (libc::AF_BRIDGE, false)] {
            let mut expired = message(libc::RTM_DELNEIGH, noarp);
            expired[16] = family.try_into().unwrap();
            assert_eq!(is_found_neighbour(&expired), is_ignored);
        }
    }
}
