//! A shared mapping of a file, and the request by which ext4 defragments one.
#![allow(unsafe_code, reason = "stores through mmap(2) are among the changes that must be noticed")]

use std::fs::File;
use std::io;
use std::os::fd::AsRawFd;

use rustix::mm::{MapFlags, ProtFlags, mmap, munmap};

pub struct Mapping {
    file: File,
    address: *mut u8,
    length: usize,
}

/// `struct move_extent` of linux/ext4.h. It counts in blocks.
#[repr(C)]
#[derive(Default)]
struct MoveExtent {
    reserved: u32,
    donor: i32,
    original_start: u64,
    donor_start: u64,
    length: u64,
    moved: u64,
}

impl Mapping {
    pub fn new(file: File, length: usize) -> Self {
        let access = ProtFlags::READ | ProtFlags::WRITE;
        // SAFETY: the kernel chooses the address, so no memory is replaced.
        let address = unsafe { mmap(std::ptr::null_mut(), length, access, MapFlags::SHARED, &file, 0) };
        Self { file, address: address.unwrap().cast(), length }
    }

    /// Does nothing beyond the end of the file.
    pub fn store(&self, offset: usize, byte: u8) {
        if offset < self.length && (offset as u64) < self.file.metadata().unwrap().len() {
            // SAFETY: the offset is within the mapping and the file, and no reference points there.
            unsafe { self.address.add(offset).write_volatile(byte) };
        }
    }
}

impl Drop for Mapping {
    fn drop(&mut self) {
        // SAFETY: this is the range that `new` mapped, and nothing uses it afterwards.
        unsafe { munmap(self.address.cast(), self.length) }.unwrap();
    }
}

/// `EXT4_IOC_MOVE_EXT`, as e4defrag uses it. The original keeps its content, and the donor gets its blocks.
pub fn move_extents(original: &File, donor: &File, block: u64, count: u64) -> io::Result<()> {
    let mut argument = MoveExtent {
        donor: donor.as_raw_fd(),
        original_start: block,
        donor_start: block,
        length: count,
        ..MoveExtent::default()
    };
    // SAFETY: the argument has the type of this request.
    let result =
        unsafe { libc::ioctl(original.as_raw_fd(), libc::_IOWR::<MoveExtent>(b'f'.into(), 15), &raw mut argument) };
    if result < 0 { Err(io::Error::last_os_error()) } else { Ok(()) }
}
