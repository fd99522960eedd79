//! Space that a node holds back on the disk of its volumes, so that it can still hand them over when the disk is full.
//!
//! It is several files, so that each attempt frees an inode too, and leaves something for the next one.

use std::fs;
use std::io;
use std::path::PathBuf;

use rustix::fs::FallocateFlags;

use super::Volumes;

const FILES: usize = 8;
const FILE_SIZE: u64 = 1 << 20;
/// The reserve is refilled only from this many free bytes.
const ROOM: u64 = 64 << 20;

impl Volumes {
    /// Creates what is missing of the reserve, if the disk has room. Blocks.
    ///
    /// # Errors
    /// Those of the file system.
    pub fn fill_reserve(&self) -> io::Result<()> {
        for path in self.reserve().filter(|path| !path.metadata().is_ok_and(|file| file.len() == FILE_SIZE)) {
            if self.free_bytes()? < ROOM {
                break;
            }
            rustix::fs::fallocate(fs::File::create(path)?, FallocateFlags::empty(), 0, FILE_SIZE)?;
        }
        Ok(())
    }

    /// Gives up a part of the reserve if the disk is full, so that the caller can write a few small files. Blocks.
    pub fn make_room(&self) {
        let has_no_inode = rustix::fs::statvfs(&self.0.root).is_ok_and(|disk| disk.f_files > 0 && disk.f_favail == 0);
        if has_no_inode || self.free_bytes().is_ok_and(|free| free < FILE_SIZE) {
            self.reserve().any(|path| fs::remove_file(path).is_ok());
        }
    }

    fn reserve(&self) -> impl Iterator<Item = PathBuf> {
        (0..FILES).map(|number| self.0.root.join(format!(".reserve-{number}")))
    }

    fn free_bytes(&self) -> io::Result<u64> {
        let disk = rustix::fs::statvfs(&self.0.root)?;
        Ok(disk.f_bavail.saturating_mul(disk.f_frsize))
    }
}
