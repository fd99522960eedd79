//! Socket options that have no safe wrapper.
#![expect(unsafe_code, reason = "TCP_INFO has no safe wrapper")]

use std::ffi::{c_int, c_void};
use std::io;
use std::os::fd::{AsFd, AsRawFd, RawFd};

const IPPROTO_TCP: c_int = 6;
const TCP_INFO: c_int = 11;
/// Offsets in `struct tcp_info` (include/uapi/linux/tcp.h), which has had the last one since Linux 4.2.
const PROBES: usize = 3;
const UNACKED: usize = 24;
const BYTES_ACKED: usize = 120;
const SEGMENTS_IN: usize = 140;

unsafe extern "C" {
    fn getsockopt(socket: c_int, level: c_int, name: c_int, value: *mut c_void, length: *mut u32) -> c_int;
}

#[derive(Debug, Clone, Copy, Default)]
pub struct TcpCounters {
    /// Keepalive or window probes since the last acknowledgement.
    pub probes: u8,
    /// Segments that were sent and not acknowledged.
    pub unacked: u32,
    pub bytes_acked: u64,
    pub segments_in: u32,
}

pub fn tcp_counters(socket: impl AsFd) -> io::Result<TcpCounters> {
    tcp_counters_of(socket.as_fd().as_raw_fd())
}

/// For a socket that hyper owns. It only reads, so a closed descriptor does no harm.
pub fn tcp_counters_of(fd: RawFd) -> io::Result<TcpCounters> {
    let mut bytes = [0_u8; SEGMENTS_IN + 4];
    let mut length = bytes.len() as u32;
    // SAFETY: the kernel writes at most `length` bytes, and both pointers are valid during the call.
    if unsafe { getsockopt(fd, IPPROTO_TCP, TCP_INFO, bytes.as_mut_ptr().cast(), &raw mut length) } != 0 {
        return Err(io::Error::last_os_error());
    }
    if (length as usize) < bytes.len() {
        return Err(io::ErrorKind::Unsupported.into());
    }
    let number = |at: usize| u32::from_ne_bytes([bytes[at], bytes[at + 1], bytes[at + 2], bytes[at + 3]]);
    let bytes_acked = u64::from_ne_bytes(std::array::from_fn(|at| bytes[BYTES_ACKED + at]));
    Ok(TcpCounters { probes: bytes[PROBES], unacked: number(UNACKED), bytes_acked, segments_in: number(SEGMENTS_IN) })
}

/// Makes the kernel drop all segments for this IPv4 socket without an answer (`IP_MINTTL`), or accept them again.
#[cfg(test)]
pub fn set_deaf(socket: impl AsFd, is_deaf: bool) {
    unsafe extern "C" {
        fn setsockopt(socket: c_int, level: c_int, name: c_int, value: *const c_int, length: u32) -> c_int;
    }
    let least: c_int = if is_deaf { 255 } else { 0 };
    // SAFETY: the kernel reads one integer.
    assert_eq!(unsafe { setsockopt(socket.as_fd().as_raw_fd(), 0, 21, &raw const least, 4) }, 0);
}
