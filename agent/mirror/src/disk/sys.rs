//! sync_file_range(2).
#![allow(unsafe_code, reason = "rustix has no wrapper for sync_file_range(2)")]

use std::io;
use std::os::fd::{AsRawFd, BorrowedFd};

/// Writes the file's dirty pages and waits for them, which write-protects them in every mapping.
pub fn write_back(file: BorrowedFd<'_>) -> io::Result<()> {
    sync_file_range(
        file,
        libc::SYNC_FILE_RANGE_WAIT_BEFORE | libc::SYNC_FILE_RANGE_WRITE | libc::SYNC_FILE_RANGE_WAIT_AFTER,
    )
}

/// Starts to write the file's dirty pages.
pub fn start_write_back(file: BorrowedFd<'_>) -> io::Result<()> {
    sync_file_range(file, libc::SYNC_FILE_RANGE_WRITE)
}

fn sync_file_range(file: BorrowedFd<'_>, flags: libc::c_uint) -> io::Result<()> {
    // SAFETY: the call takes no pointer, and the descriptor is open for as long as it is borrowed.
    let result = unsafe { libc::sync_file_range(file.as_raw_fd(), 0, 0, flags) };
    if result < 0 { Err(io::Error::last_os_error()) } else { Ok(()) }
}
