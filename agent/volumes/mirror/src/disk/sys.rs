//! sync_file_range(2) and ioctl_ficlonerange(2).
#![allow(unsafe_code, reason = "rustix has no wrapper for these calls")]

use std::io;
use std::os::fd::{AsRawFd, BorrowedFd};

use rustix::io::Errno;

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

/// Makes a range of `to` share the blocks of the same range of `from`. A length of 0 means up to the end of `from`.
pub fn clone_range(from: BorrowedFd<'_>, to: BorrowedFd<'_>, offset: u64, length: u64) -> Result<(), Errno> {
    let range = libc::file_clone_range {
        src_fd: from.as_raw_fd().into(),
        src_offset: offset,
        src_length: length,
        dest_offset: offset,
    };
    // SAFETY: the kernel only reads `range`, which has the type of this request, and both descriptors are borrowed.
    let result = unsafe { libc::ioctl(to.as_raw_fd(), libc::FICLONERANGE, &raw const range) };
    if result < 0 { Err(Errno::from_io_error(&io::Error::last_os_error()).unwrap_or(Errno::IO)) } else { Ok(()) }
}

fn sync_file_range(file: BorrowedFd<'_>, flags: libc::c_uint) -> io::Result<()> {
    // SAFETY: the call takes no pointer, and the descriptor is open for as long as it is borrowed.
    let result = unsafe { libc::sync_file_range(file.as_raw_fd(), 0, 0, flags) };
    if result < 0 { Err(io::Error::last_os_error()) } else { Ok(()) }
}
