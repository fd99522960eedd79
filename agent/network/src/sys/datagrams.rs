//! Sends and receives several IPv4 datagrams per call: recvmmsg(2) and sendmmsg(2).

use std::io;
use std::mem;
use std::net::{Ipv4Addr, SocketAddrV4, UdpSocket};
use std::os::fd::{AsRawFd, BorrowedFd};

use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

/// Maximum number of datagrams per call.
pub const MAX_DATAGRAMS: usize = 8;

/// Buffers for received datagrams.
pub struct Inbox {
    buffer: Vec<u8>,
    /// Size of one buffer in bytes.
    each: usize,
    lengths: [usize; MAX_DATAGRAMS],
    senders: [libc::sockaddr_in; MAX_DATAGRAMS],
    count: usize,
}

/// Datagrams to send, one after the other in one buffer.
#[derive(Default)]
pub struct Outbox {
    /// Their content. Bytes that are appended here belong to the next [`Outbox::push`].
    pub buffer: Vec<u8>,
    /// End of each datagram in the buffer, and its destination.
    parts: Vec<(usize, SocketAddrV4)>,
}

impl Inbox {
    /// `each` is the maximum length of a datagram in bytes; longer ones are truncated.
    pub fn new(each: usize) -> Self {
        // The memory is not touched before the kernel writes to it.
        let buffer = Vec::with_capacity(each * MAX_DATAGRAMS);
        let unspecified = address(SocketAddrV4::new(Ipv4Addr::UNSPECIFIED, 0));
        Self { buffer, each, lengths: [0; MAX_DATAGRAMS], senders: [unspecified; MAX_DATAGRAMS], count: 0 }
    }

    /// Receives waiting datagrams, without blocking, and discards those received before. Returns true if there were no
    /// more.
    ///
    /// # Errors
    /// Errors of recvmsg(2); `WouldBlock` when no datagram is waiting. Then nothing was received.
    pub fn receive(&mut self, socket: BorrowedFd<'_>) -> io::Result<bool> {
        self.count = 0;
        // SAFETY: iovec and mmsghdr are plain data for which all zeros (null pointers, no lengths) is a valid value.
        let (mut iovecs, mut messages): ([libc::iovec; MAX_DATAGRAMS], [libc::mmsghdr; MAX_DATAGRAMS]) =
            unsafe { mem::zeroed() };
        let buffer = self.buffer.spare_capacity_mut().chunks_exact_mut(self.each);
        for (i, buffer) in buffer.take(MAX_DATAGRAMS).enumerate() {
            iovecs[i] = libc::iovec { iov_base: buffer.as_mut_ptr().cast(), iov_len: self.each };
            let header = &mut messages[i].msg_hdr;
            header.msg_name = (&raw mut self.senders[i]).cast();
            header.msg_namelen = ADDRESS;
            header.msg_iov = &raw mut iovecs[i];
            header.msg_iovlen = 1;
        }
        let most = MAX_DATAGRAMS as libc::c_uint;
        let flags = libc::MSG_DONTWAIT as _;
        // SAFETY: all messages are filled, as `buffer` has space for MAX_DATAGRAMS; what they point to (senders,
        // iovecs, disjoint parts of `buffer`) lives until after the call and may be written by the kernel up to the
        // given lengths.
        let count =
            unsafe { libc::recvmmsg(socket.as_raw_fd(), messages.as_mut_ptr(), most, flags, std::ptr::null_mut()) };
        self.count = usize::try_from(count).map_err(|_| io::Error::last_os_error())?;
        for (length, message) in self.lengths.iter_mut().zip(&messages[..self.count]) {
            *length = (message.msg_len as usize).min(self.each);
        }
        Ok(self.count < MAX_DATAGRAMS)
    }

    pub fn clear(&mut self) {
        self.count = 0;
    }

    /// The received datagrams with their senders.
    pub fn iter(&self) -> impl Iterator<Item = (&[u8], SocketAddrV4)> {
        (0..self.count).map(|i| {
            // SAFETY: the kernel has written this many bytes there, within the datagram's part of `buffer`.
            let bytes = unsafe { std::slice::from_raw_parts(self.buffer.as_ptr().add(i * self.each), self.lengths[i]) };
            let sender = self.senders[i];
            let ip = Ipv4Addr::from(sender.sin_addr.s_addr.to_ne_bytes());
            (bytes, SocketAddrV4::new(ip, u16::from_be(sender.sin_port)))
        })
    }
}

impl Outbox {
    /// Completes a datagram from the bytes that were appended to `buffer` since the last one.
    pub fn push(&mut self, to: SocketAddrV4) {
        self.parts.push((self.buffer.len(), to));
    }

    pub fn len(&self) -> usize {
        self.parts.len()
    }

    pub fn clear(&mut self) {
        self.buffer.clear();
        self.parts.clear();
    }

    /// A datagram and its destination.
    pub fn get(&self, at: usize) -> (&[u8], SocketAddrV4) {
        let start = at.checked_sub(1).map_or(0, |before| self.parts[before].0);
        let (end, to) = self.parts[at];
        (&self.buffer[start..end], to)
    }

    /// Sends up to [`MAX_DATAGRAMS`] datagrams, starting with number `from`, without blocking. Returns how many were
    /// sent.
    ///
    /// # Errors
    /// Errors of sendmsg(2) for the first datagram, which was not sent; `WouldBlock` when the socket's buffer is full.
    pub fn send(&self, socket: BorrowedFd<'_>, from: usize) -> io::Result<usize> {
        // SAFETY: as in Inbox::receive; all zeros is a valid value for an address, too.
        let (mut iovecs, mut messages, mut receivers): (
            [libc::iovec; MAX_DATAGRAMS],
            [libc::mmsghdr; MAX_DATAGRAMS],
            [libc::sockaddr_in; MAX_DATAGRAMS],
        ) = unsafe { mem::zeroed() };
        let count = self.len().saturating_sub(from).min(MAX_DATAGRAMS);
        for i in 0..count {
            let (bytes, to) = self.get(from + i);
            receivers[i] = address(to);
            iovecs[i] = libc::iovec { iov_base: bytes.as_ptr().cast_mut().cast(), iov_len: bytes.len() };
            let header = &mut messages[i].msg_hdr;
            header.msg_name = (&raw mut receivers[i]).cast();
            header.msg_namelen = ADDRESS;
            header.msg_iov = &raw mut iovecs[i];
            header.msg_iovlen = 1;
        }
        let flags = (libc::MSG_DONTWAIT | libc::MSG_NOSIGNAL) as _;
        // SAFETY: `count` messages are filled; what they point to (receivers, iovecs, the bytes in `buffer`, which the
        // kernel only reads) lives until after the call.
        let sent = unsafe { libc::sendmmsg(socket.as_raw_fd(), messages.as_mut_ptr(), count as libc::c_uint, flags) };
        usize::try_from(sent).map_err(|_| io::Error::last_os_error())
    }
}

/// Registers a socket with the current runtime for only one kind of readiness.
pub fn watch(socket: UdpSocket, interest: Interest) -> io::Result<AsyncFd<UdpSocket>> {
    // SAFETY: the socket is open, owns its descriptor, returns the same one as long as it lives, and is not moved out.
    Ok(unsafe { AsyncFd::register_with_interest(socket, interest) }?)
}

/// Length of an address in bytes.
const ADDRESS: libc::socklen_t = mem::size_of::<libc::sockaddr_in>() as libc::socklen_t;

fn address(of: SocketAddrV4) -> libc::sockaddr_in {
    libc::sockaddr_in {
        sin_family: libc::AF_INET as libc::sa_family_t,
        sin_port: of.port().to_be(),
        sin_addr: libc::in_addr { s_addr: u32::from_ne_bytes(of.ip().octets()) },
        sin_zero: [0; 8],
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::net::SocketAddr;
    use std::os::fd::AsFd;

    fn socket() -> (UdpSocket, SocketAddrV4) {
        let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
        let SocketAddr::V4(address) = socket.local_addr().unwrap() else { panic!("not of IPv4") };
        (socket, address)
    }

    #[test]
    fn datagrams_arrive_complete_in_order_and_with_their_sender() {
        let (left, from) = socket();
        let (right, to) = socket();
        let mut outbox = Outbox::default();
        let texts: Vec<String> = (0..MAX_DATAGRAMS + 3).map(|i| "x".repeat(i * 10)).collect();
        for text in &texts {
            outbox.buffer.extend_from_slice(text.as_bytes());
            outbox.push(to);
        }
        assert_eq!(outbox.send(left.as_fd(), 0).unwrap(), MAX_DATAGRAMS);
        assert_eq!(outbox.send(left.as_fd(), MAX_DATAGRAMS).unwrap(), 3);
        let mut inbox = Inbox::new(100);
        let mut received = Vec::new();
        assert!(!inbox.receive(right.as_fd()).unwrap(), "there is more");
        received.extend(inbox.iter().map(|(bytes, of)| (String::from_utf8(bytes.to_vec()).unwrap(), of)));
        assert!(inbox.receive(right.as_fd()).unwrap(), "that was all");
        received.extend(inbox.iter().map(|(bytes, of)| (String::from_utf8(bytes.to_vec()).unwrap(), of)));
        assert!(received.iter().all(|(_, of)| *of == from));
        // The last one is longer than the buffer.
        assert!(
            received
                .iter()
                .zip(&texts)
                .all(|((received, _), text)| received == text || (received.len(), text.len()) == (100, 110))
        );
        let nothing = inbox.receive(right.as_fd());
        assert_eq!((nothing.unwrap_err().kind(), inbox.iter().count()), (io::ErrorKind::WouldBlock, 0));
    }
}
