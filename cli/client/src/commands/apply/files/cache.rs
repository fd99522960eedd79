//! The hashes of the files in one mounted path, so that unchanged ones are not read again. Its loss costs only time.

use std::collections::HashMap;
use std::fs::{self, DirBuilder, Metadata};
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::time::{SystemTime, UNIX_EPOCH};

use skep_io::file::{Kind, replace};
use skep_proto::digest::Digest;

const MAGIC: &[u8] = b"skep hashes 1\n";
const STAMP: usize = 48;
const RECORD: usize = STAMP + 32;
/// A file that changed less than this many seconds ago may change again and keep its times. FAT's are that coarse.
const RECENT: i64 = 2;

/// Inode, size, and the times of the last change of content and of status. No program can set the latter.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct Stamp {
    bytes: [u8; STAMP],
}

impl Stamp {
    pub fn of(file: &Metadata) -> Self {
        let inode = file.ino().cast_signed();
        let size = file.size().cast_signed();
        let numbers = [file.ctime(), file.ctime_nsec(), file.mtime(), file.mtime_nsec(), inode, size];
        let mut bytes = [0; STAMP];
        bytes.copy_from_slice(numbers.map(i64::to_be_bytes).as_flattened());
        Self { bytes }
    }

    fn changed_at(&self) -> i64 {
        self.bytes.first_chunk().copied().map_or(i64::MAX, i64::from_be_bytes)
    }
}

pub struct Cache {
    file: Option<PathBuf>,
    known: HashMap<Stamp, Digest>,
    /// The next content of the file.
    used: Vec<u8>,
    has_news: bool,
    /// Seconds since the Unix epoch.
    pub(super) now: i64,
}

/// XDG Base Directory Specification.
pub fn folder() -> Option<PathBuf> {
    let of = |name| std::env::var_os(name).map(PathBuf::from).filter(|path| path.is_absolute());
    Some(of("XDG_CACHE_HOME").or_else(|| Some(of("HOME")?.join(".cache")))?.join("skep/files"))
}

impl Cache {
    pub fn open(folder: Option<&Path>, root: &Path) -> Self {
        let file = folder.map(|folder| folder.join(Digest::of(root.as_os_str().as_bytes()).hex()));
        let bytes = file.as_ref().and_then(|file| fs::read(file).ok()).unwrap_or_default();
        let (records, _) = bytes.strip_prefix(MAGIC).unwrap_or_default().as_chunks::<RECORD>();
        let read = |record: &[u8; RECORD]| {
            Some((Stamp { bytes: *record.first_chunk()? }, Digest::from_bytes(*record.last_chunk()?)))
        };
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs().cast_signed();
        Self { file, known: records.iter().filter_map(read).collect(), used: MAGIC.to_vec(), has_news: false, now }
    }

    pub fn get(&mut self, stamp: Stamp, compute: impl FnOnce() -> io::Result<Digest>) -> io::Result<Digest> {
        let known = self.known.get(&stamp).copied();
        let digest = known.map_or_else(compute, Ok)?;
        if stamp.changed_at() < self.now - RECENT {
            self.has_news |= known.is_none();
            self.used.extend_from_slice(&stamp.bytes);
            self.used.extend_from_slice(digest.as_bytes());
        }
        Ok(digest)
    }

    pub fn save(self) {
        if !self.has_news {
            return;
        }
        let Some(file) = self.file else { return };
        let made = file.parent().map_or(Ok(()), |folder| DirBuilder::new().recursive(true).mode(0o700).create(folder));
        // A home that cannot be written is no reason to fail.
        let _ = made.and_then(|()| replace(&file, &self.used, Kind::SharedSecret));
    }
}
