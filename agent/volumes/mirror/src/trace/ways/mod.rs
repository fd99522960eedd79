//! The ways in which a program can change the content of a file. The self-test tries each of them.

mod sys;

use std::fs::File;
use std::io::{self, Seek, SeekFrom};
use std::ops::Range;
use std::os::fd::AsFd;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::Path;

use rustix::fs::{FallocateFlags, copy_file_range, fallocate, sendfile};
use rustix::io::Errno;

use self::sys::Aio;
use crate::disk::sys::clone_range;

/// A multiple of every size of pages and blocks, and so an alignment that suits every way.
pub const UNIT: u64 = 64 << 10;

#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Way {
    Write,
    Store,
    DirectWrite,
    AioWrite,
    RingWrite,
    DirectRingWrite,
    Splice,
    CopyRange,
    CloneRange,
    Truncate,
    PunchHole,
    ZeroRange,
    CollapseRange,
    InsertRange,
    SwapExtents,
    ExchangeRange,
}

/// Changes files in any [`Way`].
#[derive(Default)]
pub struct Editor {
    /// Kept, because closing it takes the kernel tens of milliseconds.
    aio: Option<Aio>,
}

impl Way {
    pub const ALL: &[Self] = &[
        Self::Write,
        Self::Store,
        Self::DirectWrite,
        Self::AioWrite,
        Self::RingWrite,
        Self::DirectRingWrite,
        Self::Splice,
        Self::CopyRange,
        Self::CloneRange,
        Self::Truncate,
        Self::PunchHole,
        Self::ZeroRange,
        Self::CollapseRange,
        Self::InsertRange,
        Self::SwapExtents,
        Self::ExchangeRange,
    ];

    /// For messages.
    pub fn name(self) -> &'static str {
        match self {
            Self::Write => "a write",
            Self::Store => "a store into a mapping",
            Self::DirectWrite => "a direct write",
            Self::AioWrite => "a direct write by AIO",
            Self::RingWrite => "a write by io_uring",
            Self::DirectRingWrite => "a direct write by io_uring",
            Self::Splice => "a splice",
            Self::CopyRange => "a copied range",
            Self::CloneRange => "a cloned range",
            Self::Truncate => "a truncation",
            Self::PunchHole => "a new hole",
            Self::ZeroRange => "a zeroed range",
            Self::CollapseRange => "a collapsed range",
            Self::InsertRange => "an inserted range",
            Self::SwapExtents => "swapped extents",
            Self::ExchangeRange => "an exchanged range",
        }
    }

    /// Whether the error says that no program can change a file in this way, although the range is aligned.
    pub fn is_refused(self, error: &io::Error) -> bool {
        match Errno::from_io_error(error) {
            Some(Errno::OPNOTSUPP | Errno::NOTTY | Errno::NOSYS) => true,
            // The setting `kernel.io_uring_disabled`.
            Some(Errno::PERM) => matches!(self, Self::RingWrite | Self::DirectRingWrite),
            // A range at the end of a file cannot be collapsed.
            Some(Errno::INVAL) => self == Self::CollapseRange,
            _ => false,
        }
    }
}

impl Editor {
    /// Changes `bytes` of the file at `path`. Writes fill them with `fill`. Ways that need a second file take the same
    /// range of `other`, and some of them change that file too. Nothing else may shorten the files during the call.
    pub fn apply(&mut self, way: Way, path: &Path, other: &Path, bytes: Range<u64>, fill: u8) -> io::Result<()> {
        let is_direct = matches!(way, Way::DirectWrite | Way::AioWrite | Way::DirectRingWrite);
        let mut file = open(path, if is_direct { libc::O_DIRECT } else { 0 })?;
        let other = open(other, 0)?;
        let offset = bytes.start;
        let length = bytes.end - bytes.start;
        let memory = vec![fill; (length + UNIT) as usize];
        let content = &memory[memory.as_ptr().align_offset(UNIT as usize)..][..length as usize];
        let allocate = |flags| fallocate(&file, flags, offset, length);
        match way {
            Way::Write | Way::DirectWrite => file.write_all_at(content, offset)?,
            Way::Store => super::sys::store(&file, bytes, fill)?,
            Way::AioWrite => self.aio()?.write(&file, content, offset)?,
            Way::RingWrite | Way::DirectRingWrite => sys::write_by_ring(&file, content, offset)?,
            Way::Splice => {
                file.seek(SeekFrom::Start(offset))?;
                sendfile(&file, &other, Some(&mut { offset }), length as usize)?;
            }
            Way::CopyRange => {
                copy_file_range(&other, Some(&mut { offset }), &file, Some(&mut { offset }), length as usize)?;
            }
            Way::CloneRange => clone_range(other.as_fd(), file.as_fd(), offset, length)?,
            Way::Truncate => file.set_len(offset)?,
            Way::PunchHole => allocate(FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE)?,
            Way::ZeroRange => allocate(FallocateFlags::ZERO_RANGE)?,
            Way::CollapseRange => allocate(FallocateFlags::COLLAPSE_RANGE)?,
            Way::InsertRange => allocate(FallocateFlags::INSERT_RANGE)?,
            Way::SwapExtents => sys::swap_extents(&file, &other)?,
            Way::ExchangeRange => sys::exchange_range(&file, &other, offset, length)?,
        }
        Ok(())
    }

    fn aio(&mut self) -> io::Result<&Aio> {
        let aio = self.aio.take().map_or_else(Aio::new, Ok)?;
        Ok(self.aio.insert(aio))
    }
}

fn open(path: &Path, flags: i32) -> io::Result<File> {
    File::options().read(true).write(true).custom_flags(flags).open(path)
}
