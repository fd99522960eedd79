//! Receives several datagrams per call: recvmmsg(2) with `UDP_GRO` (udp(7)).

use std::io;
use std::mem;
use std::net::SocketAddr;
use std::os::fd::{AsRawFd, BorrowedFd};

use super::address::RawAddress;

/// The most messages per call, and the buffer size of each: a datagram, and a group of datagrams joined by `UDP_GRO`,
/// has less than 64 KB.
const MAX_MESSAGES: usize = 8;
const MESSAGE_BUFFER: usize = 1 << 16;
/// Messages per call while they are long. Fewer messages stay in the processor cache until they are decrypted and
/// written, and another thread can process the next ones in parallel.
const MAX_LONG_MESSAGES: usize = 2;
/// The size from which a message counts as long.
const LONG_MESSAGE: usize = MESSAGE_BUFFER / 4;

/// Datagrams from one sender, one after another. All have `segment` bytes, except the last, which may be shorter.
#[derive(Debug, Clone, Copy)]
pub struct Received {
    pub from: SocketAddr,
    pub start: usize,
    pub len: usize,
    pub segment: usize,
}

/// The buffer of one receive call.
pub struct Inbox {
    buffer: Vec<u8>,
    received: Vec<Received>,
    /// How many messages the next call requests.
    max_messages: usize,
}

/// Storage for the control message of `UDP_GRO` (an int), with the alignment of a cmsghdr.
#[derive(Clone, Copy)]
#[repr(C, align(8))]
struct Control([u8; 64]);

impl Inbox {
    pub fn new() -> Inbox {
        Inbox {
            buffer: vec![0; MAX_MESSAGES * MESSAGE_BUFFER],
            received: Vec::with_capacity(MAX_MESSAGES),
            max_messages: MAX_MESSAGES,
        }
    }

    /// Receives all pending messages without waiting; see [`Inbox::parts`]. Without any, the error is `WouldBlock`.
    pub fn receive(&mut self, socket: BorrowedFd<'_>) -> io::Result<()> {
        self.received.clear();
        // SAFETY: iovec and mmsghdr are plain data for which all zeros (null pointers, no lengths) is a valid value.
        let (mut iovecs, mut messages): ([libc::iovec; MAX_MESSAGES], [libc::mmsghdr; MAX_MESSAGES]) =
            unsafe { mem::zeroed() };
        let mut addresses = [RawAddress::empty(); MAX_MESSAGES];
        let mut controls = [Control([0; 64]); MAX_MESSAGES];
        for (i, buffer) in self.buffer.as_chunks_mut::<MESSAGE_BUFFER>().0.iter_mut().enumerate() {
            iovecs[i] = libc::iovec { iov_base: buffer.as_mut_ptr().cast(), iov_len: MESSAGE_BUFFER };
            let header = &mut messages[i].msg_hdr;
            header.msg_name = (&raw mut addresses[i].storage).cast();
            header.msg_namelen = addresses[i].len;
            header.msg_iov = &raw mut iovecs[i];
            header.msg_iovlen = 1;
            header.msg_control = (&raw mut controls[i]).cast();
            header.msg_controllen = mem::size_of::<Control>() as _;
        }
        // SAFETY: all messages are filled; what they point to (addresses, iovecs, controls, disjoint parts of the
        // buffer) lives until after the call and may be written by the kernel up to the lengths given.
        let count = unsafe {
            libc::recvmmsg(
                socket.as_raw_fd(),
                messages.as_mut_ptr(),
                self.max_messages as u32,
                libc::MSG_DONTWAIT as _,
                std::ptr::null_mut(),
            )
        };
        if count < 0 {
            return Err(io::Error::last_os_error());
        }
        for (i, message) in messages[..count as usize].iter().enumerate() {
            let len = (message.msg_len as usize).min(MESSAGE_BUFFER);
            let truncated = message.msg_hdr.msg_flags & (libc::MSG_TRUNC | libc::MSG_CTRUNC) != 0;
            let Some(from) = addresses[i].get() else { continue };
            // An empty datagram carries nothing, and its segment size of zero would be invalid.
            if truncated || len == 0 {
                continue;
            }
            let segment = segment_of(&message.msg_hdr).filter(|size| *size > 0).unwrap_or(len);
            self.received.push(Received { from, start: i * MESSAGE_BUFFER, len, segment });
        }
        let has_long = self.received.iter().any(|message| message.len >= LONG_MESSAGE);
        self.max_messages = if has_long { MAX_LONG_MESSAGES } else { MAX_MESSAGES };
        Ok(())
    }

    /// The buffer, and the received messages in it.
    pub fn parts(&mut self) -> (&mut [u8], &[Received]) {
        (&mut self.buffer, &self.received)
    }
}

/// The size of the datagrams that the kernel has joined. None for a single datagram.
fn segment_of(header: &libc::msghdr) -> Option<usize> {
    // SAFETY: the kernel has written the control messages and their length into a buffer of ours that is still alive;
    // the macros stay within that length, and data of UDP_GRO is an int.
    unsafe {
        let mut control = libc::CMSG_FIRSTHDR(header);
        while !control.is_null() {
            if (*control).cmsg_level == libc::SOL_UDP && (*control).cmsg_type == libc::UDP_GRO {
                return usize::try_from(libc::CMSG_DATA(control).cast::<libc::c_int>().read_unaligned()).ok();
            }
            control = libc::CMSG_NXTHDR(header, control);
        }
    }
    None
}
