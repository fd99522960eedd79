//! Asynchronous writes, and the requests by which XFS gives the blocks of one file to another.
#![allow(unsafe_code, reason = "rustix has no wrapper for these calls")]

use std::fs::File;
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::MetadataExt;
use std::ptr;

use io_uring::{IoUring, opcode, types};
use libc::{c_long, c_ulong};

/// A context of io_setup(2).
pub struct Aio(c_ulong);

/// `struct io_event` of linux/aio_abi.h.
#[repr(C)]
#[derive(Default)]
struct AioEvent {
    request: [u64; 2],
    result: i64,
    reserved: i64,
}

/// `struct xfs_swapext` of xfs_fs.h, for 64 bits. The kernel reads only the times of its `struct xfs_bstat`.
#[repr(C)]
#[derive(Default)]
struct SwapExtents {
    version: i64,
    target: i64,
    temporary: i64,
    offset: i64,
    length: i64,
    unused_before: [u64; 9],
    modified: XfsTime,
    changed: XfsTime,
    unused_after: [u64; 6],
}

#[repr(C)]
#[derive(Default)]
struct XfsTime {
    seconds: i64,
    nanoseconds: i32,
}

/// `struct xfs_exchange_range` of xfs_fs.h.
#[repr(C)]
#[derive(Default)]
struct ExchangeRange {
    other: i32,
    reserved: u32,
    other_offset: u64,
    offset: u64,
    length: u64,
    flags: u64,
}

impl Aio {
    pub fn new() -> io::Result<Self> {
        let mut context: c_ulong = 0;
        // SAFETY: the kernel writes one number to `context`.
        checked(unsafe { libc::syscall(libc::SYS_io_setup, 1 as c_long, &raw mut context) })?;
        Ok(Self(context))
    }

    /// Waits for the end of the write.
    pub fn write(&self, file: &File, content: &[u8], offset: u64) -> io::Result<()> {
        /// `IOCB_CMD_PWRITE`.
        const WRITE: u16 = 1;
        const ONE: c_long = 1;

        // SAFETY: the structure has only numbers.
        let mut request: libc::iocb = unsafe { std::mem::zeroed() };
        request.aio_lio_opcode = WRITE;
        request.aio_fildes = file.as_raw_fd().cast_unsigned();
        request.aio_buf = content.as_ptr() as u64;
        request.aio_nbytes = content.len() as u64;
        request.aio_offset = offset.cast_signed();
        let requests = [&raw mut request];
        // SAFETY: the list has one request. The kernel only reads `content`, which is borrowed until the write ends.
        checked(unsafe { libc::syscall(libc::SYS_io_submit, self.0, ONE, requests.as_ptr()) })?;
        let mut event = AioEvent::default();
        let no_limit = ptr::null::<libc::timespec>();
        // SAFETY: the kernel writes at most one event.
        uninterrupted(|| {
            checked(unsafe { libc::syscall(libc::SYS_io_getevents, self.0, ONE, ONE, &raw mut event, no_limit) })
        })?;
        completed(event.result)
    }
}

impl Drop for Aio {
    fn drop(&mut self) {
        // SAFETY: the call takes no pointer, and nothing uses the context afterwards.
        unsafe { libc::syscall(libc::SYS_io_destroy, self.0) };
    }
}

/// Waits for the end of the write.
pub fn write_by_ring(file: &File, content: &[u8], offset: u64) -> io::Result<()> {
    let mut ring = IoUring::new(1)?;
    let request = opcode::Write::new(types::Fd(file.as_raw_fd()), content.as_ptr(), content.len() as u32);
    // SAFETY: the kernel only reads `content`, which is borrowed until the write ends.
    unsafe { ring.submission().push(&request.offset(offset).build()) }.expect("the queue is empty");
    loop {
        uninterrupted(|| ring.submit_and_wait(1))?;
        if let Some(completion) = ring.completion().next() {
            return completed(completion.result().into());
        }
    }
}

/// `XFS_IOC_SWAPEXT`, as xfs_fsr uses it. The files have the same size.
pub fn swap_extents(target: &File, temporary: &File) -> io::Result<()> {
    let status = target.metadata()?;
    let mut argument = SwapExtents {
        target: target.as_raw_fd().into(),
        temporary: temporary.as_raw_fd().into(),
        length: status.len().cast_signed(),
        modified: XfsTime { seconds: status.mtime(), nanoseconds: status.mtime_nsec() as i32 },
        changed: XfsTime { seconds: status.ctime(), nanoseconds: status.ctime_nsec() as i32 },
        ..SwapExtents::default()
    };
    // SAFETY: the argument has the type of this request.
    let result =
        unsafe { libc::ioctl(target.as_raw_fd(), libc::_IOWR::<SwapExtents>(b'X'.into(), 109), &raw mut argument) };
    checked(result.into())
}

/// `XFS_IOC_EXCHANGE_RANGE`.
pub fn exchange_range(file: &File, other: &File, offset: u64, length: u64) -> io::Result<()> {
    let argument =
        ExchangeRange { other: other.as_raw_fd(), other_offset: offset, offset, length, ..ExchangeRange::default() };
    // SAFETY: the argument has the type of this request.
    let result =
        unsafe { libc::ioctl(file.as_raw_fd(), libc::_IOW::<ExchangeRange>(b'X'.into(), 129), &raw const argument) };
    checked(result.into())
}

fn uninterrupted<T>(mut call: impl FnMut() -> io::Result<T>) -> io::Result<T> {
    loop {
        match call() {
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            result => return result,
        }
    }
}

fn checked(result: c_long) -> io::Result<()> {
    if result < 0 { Err(io::Error::last_os_error()) } else { Ok(()) }
}

/// A completion has a count of bytes, or a negated error number.
fn completed(result: i64) -> io::Result<()> {
    if result < 0 { Err(io::Error::from_raw_os_error(-result as i32)) } else { Ok(()) }
}
