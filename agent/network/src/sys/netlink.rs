//! Synchronous netlink sockets in a given network namespace.
//!
//! The kernel processes rtnetlink and netfilter requests within sendmsg(2), so the replies are available when it
//! returns: no request waits for an event loop, and one system call carries a whole list of requests.

use std::io;
use std::os::fd::OwnedFd;

use rustix::buffer::spare_capacity;
use rustix::net::netlink::SocketAddrNetlink;
use rustix::net::{
    AddressFamily, RecvFlags, SendFlags, SocketFlags, SocketType, bind, recv, send, socket_with, sockopt,
};

use super::netns::Netns;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Protocol {
    /// Links, addresses, routes, neighbours.
    Route,
    /// nf_tables and conntrack.
    Netfilter,
    /// The sockets of a namespace.
    Sockets,
}

/// Size of the socket's buffers in bytes, for requests and their replies: a map of 1000 backends takes 28 KiB, and a
/// dump arrives in several messages.
const BUFFER: usize = 8 << 20;
/// Size of one read in bytes. The kernel's dump messages have at most 32 KiB (netlink_dump), and errors repeat the
/// request's header.
const READ: usize = 64 << 10;

const NLMSG_ERROR: u16 = 2;
const NLMSG_DONE: u16 = 3;
const NLM_F_MULTI: u16 = 2;
const HEADER: usize = 16;

#[derive(Debug)]
pub struct NetlinkSocket {
    fd: OwnedFd,
}

/// The replies to a list of requests.
#[derive(Debug, Default)]
pub struct Answer {
    /// Payloads of messages other than errors, in order, without the netlink header.
    pub messages: Vec<Vec<u8>>,
    /// Refused requests: sequence number and error.
    pub errors: Vec<(u32, io::Error)>,
    /// Number of acknowledged requests.
    pub acknowledged: usize,
}

impl NetlinkSocket {
    /// Opens a socket in the namespace. It stays there, whichever thread uses it.
    pub fn open(netns: &Netns, protocol: Protocol) -> io::Result<Self> {
        netns.enter(|| Self::open_here(protocol))?
    }

    /// Opens a socket in the namespace that receives notifications of these netfilter multicast groups.
    pub fn listen(netns: &Netns, groups: u32) -> io::Result<Self> {
        netns.enter(|| {
            let flags = SocketFlags::CLOEXEC;
            let protocol = Some(rustix::net::netlink::NETFILTER);
            let fd = socket_with(AddressFamily::NETLINK, SocketType::RAW, flags, protocol)?;
            bind(&fd, &SocketAddrNetlink::new(0, groups))?;
            Ok(Self { fd })
        })?
    }

    /// Index of the link with that name in the socket's namespace (netdevice(7)). Cheaper than an rtnetlink request,
    /// whose reply contains every attribute of the link.
    ///
    /// # Errors
    /// `ENODEV` when there is none.
    pub fn index_of(&self, link: &str) -> io::Result<u32> {
        Ok(rustix::net::netdevice::name_to_index(&self.fd, link)?)
    }

    /// The notifications since the last call, without netlink headers. Notifications that exceeded the buffer are lost.
    pub fn notifications(&mut self) -> Vec<Vec<u8>> {
        let mut answer = Answer::default();
        let mut buffer = vec![0; READ];
        while let Ok((length, _)) = recv(&self.fd, &mut buffer[..], RecvFlags::DONTWAIT) {
            read_messages(&buffer[..length], &mut answer);
        }
        answer.messages
    }

    /// Opens a socket in the calling thread's namespace.
    pub fn open_here(protocol: Protocol) -> io::Result<Self> {
        use rustix::net::netlink;
        let protocol = match protocol {
            Protocol::Route => None,
            Protocol::Netfilter => Some(netlink::NETFILTER),
            Protocol::Sockets => Some(netlink::SOCK_DIAG),
        };
        let fd = socket_with(AddressFamily::NETLINK, SocketType::RAW, SocketFlags::CLOEXEC, protocol)?;
        bind(&fd, &SocketAddrNetlink::new(0, 0))?;
        sockopt::set_socket_send_buffer_size_force(&fd, BUFFER)?;
        sockopt::set_socket_recv_buffer_size_force(&fd, BUFFER)?;
        Ok(Self { fd })
    }

    /// Sends one or more requests, and reads until no reply is waiting and no dump is incomplete.
    ///
    /// # Errors
    /// Errors of the socket. Refusals of single requests are in the answer.
    pub fn request(&mut self, bytes: &[u8]) -> io::Result<Answer> {
        send(&self.fd, bytes, SendFlags::empty())?;
        let mut answer = Answer::default();
        let mut buffer = Vec::with_capacity(READ);
        let mut unfinished = false;
        loop {
            let flags = if unfinished { RecvFlags::empty() } else { RecvFlags::DONTWAIT };
            buffer.clear();
            match recv(&self.fd, spare_capacity(&mut buffer), flags) {
                Ok(_) => unfinished = read_messages(&buffer, &mut answer),
                Err(rustix::io::Errno::AGAIN) => return Ok(answer),
                Err(rustix::io::Errno::INTR) => {}
                Err(error) => return Err(error.into()),
            }
        }
    }

    /// Sends an nf_tables transaction.
    ///
    /// # Errors
    /// The first refusal. Then no part of the transaction took effect.
    pub fn batch(&mut self, bytes: &[u8]) -> io::Result<()> {
        let answer = self.request(bytes)?;
        match answer.errors.into_iter().next() {
            Some((sequence, error)) => {
                tracing::debug!(sequence, %error, "the kernel refused a change of rules");
                Err(error)
            }
            None if answer.acknowledged == 0 => Err(io::Error::other("the kernel did not acknowledge the transaction")),
            None => Ok(()),
        }
    }
}

/// Parses the messages of one read; returns whether a dump is incomplete.
fn read_messages(mut bytes: &[u8], answer: &mut Answer) -> bool {
    let mut unfinished = false;
    while let Some(header) = bytes.get(..HEADER) {
        let word = |at: usize| u32::from_ne_bytes([header[at], header[at + 1], header[at + 2], header[at + 3]]);
        let length = word(0) as usize;
        let kind = u16::from_ne_bytes([header[4], header[5]]);
        let flags = u16::from_ne_bytes([header[6], header[7]]);
        let Some(payload) = bytes.get(HEADER..length) else { break };
        match kind {
            NLMSG_ERROR => {
                unfinished = false;
                match payload.get(..4).and_then(|code| code.try_into().ok()).map(i32::from_ne_bytes) {
                    Some(0) => answer.acknowledged += 1,
                    code => answer.errors.push((word(8), io::Error::from_raw_os_error(-code.unwrap_or(-5)))),
                }
            }
            NLMSG_DONE => unfinished = false,
            _ => {
                unfinished = flags & NLM_F_MULTI != 0;
                answer.messages.push(payload.to_vec());
            }
        }
        bytes = bytes.get(length.next_multiple_of(4)..).unwrap_or_default();
    }
    unfinished
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn arbitrary_answers_never_panic(bytes in proptest::collection::vec(any::<u8>(), 0..300)) {
            read_messages(&bytes, &mut Answer::default());
        }
    }
}
