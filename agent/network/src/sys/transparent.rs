//! The socket option for the target of nftables' `tproxy`, which rustix lacks.

use std::io;
use std::os::fd::{AsRawFd, BorrowedFd};

/// Lets an IPv6 socket accept connections to other addresses and ports than its own.
pub fn set(socket: BorrowedFd<'_>) -> io::Result<()> {
    let on: libc::c_int = 1;
    // SAFETY: the descriptor is open, and the value is an int of four bytes that outlives the call.
    let result = unsafe {
        libc::setsockopt(socket.as_raw_fd(), libc::SOL_IPV6, libc::IPV6_TRANSPARENT, (&raw const on).cast(), 4)
    };
    if result == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}
