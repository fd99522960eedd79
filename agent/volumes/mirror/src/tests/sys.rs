//! A shared mapping of a file.
#![allow(unsafe_code, reason = "stores through mmap(2) are among the changes that must be noticed")]

use std::fs::File;

use rustix::mm::{MapFlags, ProtFlags, mmap, munmap};

pub struct Mapping {
    file: File,
    address: *mut u8,
    length: usize,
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
