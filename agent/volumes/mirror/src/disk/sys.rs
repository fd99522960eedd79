//! sync_file_range(2), ioctl_ficlonerange(2) and FIEMAP.
#![allow(unsafe_code, reason = "rustix has no wrapper for these calls")]

use std::io;
use std::ops::Range;
use std::os::fd::{AsRawFd, BorrowedFd};

use rustix::io::Errno;

/// `f_type` of statfs(2).
pub const XFS: u32 = 0x5846_5342;
const FIEMAP: libc::Ioctl = libc::_IOWR::<FiemapHeader>(b'f' as u32, 11);
const EXTENTS_PER_CALL: usize = 512;

/// `struct fiemap` of linux/fiemap.h, with room for its answer.
#[repr(C)]
pub struct Fiemap {
    header: FiemapHeader,
    extents: [FiemapExtent; EXTENTS_PER_CALL],
}

#[repr(C)]
#[derive(Default)]
struct FiemapHeader {
    start: u64,
    length: u64,
    flags: u32,
    mapped: u32,
    capacity: u32,
    reserved: u32,
}

#[repr(C)]
#[derive(Clone, Copy, Default)]
pub struct FiemapExtent {
    pub logical: u64,
    pub physical: u64,
    pub length: u64,
    reserved_wide: [u64; 2],
    pub flags: u32,
    reserved: [u32; 3],
}

impl Fiemap {
    pub fn new() -> Self {
        Self { header: FiemapHeader::default(), extents: [FiemapExtent::default(); EXTENTS_PER_CALL] }
    }

    /// The first extents that overlap `range`.
    pub fn read(&mut self, file: BorrowedFd<'_>, range: &Range<u64>) -> io::Result<&[FiemapExtent]> {
        let start = range.start;
        let length = range.end - range.start;
        let capacity = EXTENTS_PER_CALL as u32;
        self.header = FiemapHeader { start, length, capacity, ..FiemapHeader::default() };
        // SAFETY: `self` has the layout of this request, and the kernel writes at most `capacity` extents into it.
        let result = unsafe { libc::ioctl(file.as_raw_fd(), FIEMAP, std::ptr::from_mut(self)) };
        if result < 0 { Err(io::Error::last_os_error()) } else { Ok(&self.extents[..self.header.mapped as usize]) }
    }
}

/// Like [`write_back`], for a file that another program writes.
///
/// sync_file_range(2) and fsync(2) mark a write error as seen, so that the program's fsync(2) on a descriptor that it
/// opens later would succeed. `FIEMAP_FLAG_SYNC` returns the error without that. It may lock the file against
/// writers, so most pages are written before it.
pub fn write_back_keeping_errors(file: BorrowedFd<'_>) -> io::Result<()> {
    const SYNC: u32 = 1;

    start_write_back(file)?;
    // These are the pages that became dirty during the first call.
    start_write_back(file)?;
    let mut header = FiemapHeader { length: 1, flags: SYNC, ..FiemapHeader::default() };
    // SAFETY: `header` has the layout of this request, and its capacity of 0 lets the kernel write no extent.
    let result = unsafe { libc::ioctl(file.as_raw_fd(), FIEMAP, &raw mut header) };
    if result < 0 { Err(io::Error::last_os_error()) } else { Ok(()) }
}

/// Writes the dirty pages of a file of our own and waits for them, which write-protects them in every mapping.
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
