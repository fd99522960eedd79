//! A blob on disk whose parts arrive in any order.
//!
//! Missing parts are holes of the file. So a download continues where it was, also after the daemon was killed, without a
//! record of what is there; and the digest of the whole decides in the end.

use std::fs::{self, File, OpenOptions};
use std::io::{self, BufReader, ErrorKind};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use parking_lot::Mutex;
use rustix::fs::SeekFrom;
use rustix::io::Errno;
use skep_proto::digest::{Digest, Hasher};

use super::parts::{self, PartSet};
use super::sharing::Arriving;
use crate::images::content::ContentStore;
use crate::images::error::ImageError;

/// Bytes of a read while the digest is computed.
const READ: usize = 256 << 10;

#[derive(Debug)]
pub struct ArrivingBlob {
    store: ContentStore,
    digest: Digest,
    size: u64,
    path: PathBuf,
    file: File,
    parts: Mutex<PartSet>,
}

impl ArrivingBlob {
    /// Opens the unfinished download of a blob, or creates it. What a registry has sent of it is used. Blocks.
    ///
    /// # Errors
    /// [`ImageError::Storage`].
    pub fn open(store: &ContentStore, digest: Digest, size: u64) -> Result<Self, ImageError> {
        let path = store.parts_path(&digest);
        let fail = |error| ImageError::io("open", &path, error);
        if !path.exists() {
            match fs::rename(store.partial_path(&digest), &path) {
                Err(error) if error.kind() != ErrorKind::NotFound => return Err(fail(error)),
                Ok(()) | Err(_) => {}
            }
        }
        let file = OpenOptions::new().read(true).write(true).create(true).truncate(false).open(&path).map_err(fail)?;
        let before = file.metadata().map_err(fail)?.len();
        let parts = if before > size {
            file.set_len(0).map_err(fail)?;
            PartSet::none(parts::count(size))
        } else {
            filled(&file, before, size).map_err(fail)?
        };
        file.set_len(size).map_err(fail)?;
        Ok(Self { store: store.clone(), digest, size, parts: Mutex::new(parts), file, path })
    }

    pub fn size(&self) -> u64 {
        self.size
    }

    /// Blocks.
    ///
    /// # Errors
    /// [`ImageError::Registry`] for a part of another length, [`ImageError::Storage`].
    pub fn write(&self, part: usize, bytes: &[u8]) -> Result<(), ImageError> {
        let expected = parts::length(self.size, part);
        if bytes.len() as u64 != expected {
            let text = format!("another node sent {} bytes of a part with {expected}", bytes.len());
            return Err(ImageError::Registry(text));
        }
        let written = self.file.write_all_at(bytes, parts::start(part));
        written.map_err(|error| ImageError::io("write", &self.path, error))?;
        self.parts.lock().insert(part);
        Ok(())
    }

    /// Verifies the digest and turns the file into a blob. Blocks.
    ///
    /// # Errors
    /// [`ImageError::WrongDigest`]; the file is then deleted.
    pub fn commit(&self) -> Result<(), ImageError> {
        let mut hasher = Hasher::default();
        let read = File::open(&self.path).and_then(|file| {
            let mut file = BufReader::with_capacity(READ, file);
            io::copy(&mut file, &mut hasher)
        });
        read.map_err(|error| ImageError::io("read", &self.path, error))?;
        let found = hasher.finish();
        if found != self.digest {
            fs::remove_file(&self.path).map_err(|error| ImageError::io("remove", &self.path, error))?;
            return Err(ImageError::WrongDigest { expected: self.digest, found });
        }
        self.store.publish(&self.file, &self.path, &self.digest)
    }
}

impl Arriving for ArrivingBlob {
    fn parts(&self) -> PartSet {
        self.parts.lock().clone()
    }

    fn read(&self, part: usize) -> Result<Vec<u8>, ImageError> {
        if !self.parts().contains(part) {
            return Err(ImageError::NotFound(self.digest.to_string()));
        }
        read_part(&self.file, &self.path, self.size, part)
    }
}

/// Reads a part of a blob with `size` bytes.
pub fn read_part(file: &File, path: &Path, size: u64, part: usize) -> Result<Vec<u8>, ImageError> {
    let length = usize::try_from(parts::length(size, part)).expect("a part fits the memory");
    let mut bytes = vec![0; length];
    file.read_exact_at(&mut bytes, parts::start(part)).map_err(|error| ImageError::io("read", path, error))?;
    Ok(bytes)
}

/// Turns an unfinished download into one that has only the beginning of the blob, for those that continue at its end.
/// Blocks.
///
/// # Errors
/// [`ImageError::Storage`].
pub fn keep_beginning(store: &ContentStore, digest: &Digest) -> Result<(), ImageError> {
    let path = store.parts_path(digest);
    let fail = |error| ImageError::io("open", &path, error);
    let file = match OpenOptions::new().read(true).write(true).open(&path) {
        Ok(file) => file,
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
        Err(error) => return Err(fail(error)),
    };
    let size = file.metadata().map_err(fail)?.len();
    let here = filled(&file, size, size).map_err(fail)?;
    let end = here.missing().next().map_or(size, parts::start);
    file.set_len(end).map_err(fail)?;
    fs::rename(&path, store.partial_path(digest)).map_err(fail)
}

/// The complete parts in the first `written` bytes of a file for a blob with `size` bytes.
fn filled(file: &File, written: u64, size: u64) -> io::Result<PartSet> {
    let mut here = PartSet::none(parts::count(size));
    let mut position = 0;
    while position < written {
        let begin = match rustix::fs::seek(file, SeekFrom::Data(position)) {
            Ok(begin) => begin,
            // Only a hole is left.
            Err(Errno::NXIO) => break,
            Err(error) => return Err(error.into()),
        };
        let end = rustix::fs::seek(file, SeekFrom::Hole(begin))?.min(written);
        let mut part = parts::count(begin);
        while parts::start(part) < size && parts::start(part) + parts::length(size, part) <= end {
            here.insert(part);
            part += 1;
        }
        position = end.max(position + 1);
    }
    Ok(here)
}

#[cfg(test)]
mod tests {
    use super::super::parts::PART;
    use super::*;

    fn sample() -> (Vec<u8>, Digest, tempfile::TempDir, ContentStore) {
        let bytes: Vec<u8> = (0..3 * PART + 100).map(|at| (at % 251) as u8 | 1).collect();
        let dir = tempfile::tempdir().unwrap();
        let store = ContentStore::open(dir.path()).unwrap();
        (bytes.clone(), Digest::of(&bytes), dir, store)
    }

    fn part(bytes: &[u8], number: usize) -> &[u8] {
        bytes.chunks(PART as usize).nth(number).unwrap()
    }

    #[test]
    fn parts_are_still_there_after_a_restart() {
        let (bytes, digest, dir, store) = sample();
        let size = bytes.len() as u64;
        let blob = ArrivingBlob::open(&store, digest, size).unwrap();
        [3, 1].into_iter().for_each(|number| blob.write(number, part(&bytes, number)).unwrap());
        assert!(matches!(blob.write(0, b"short"), Err(ImageError::Registry(_))));
        drop(blob);
        let store = ContentStore::open(dir.path()).unwrap();
        assert_eq!(store.partials().unwrap().len(), 1);
        let blob = ArrivingBlob::open(&store, digest, size).unwrap();
        assert_eq!(blob.parts().missing().collect::<Vec<_>>(), [0, 2]);
        assert_eq!(blob.read(3).unwrap(), part(&bytes, 3));
        assert!(matches!(blob.read(2), Err(ImageError::NotFound(_))));
        [0, 2].into_iter().for_each(|number| blob.write(number, part(&bytes, number)).unwrap());
        blob.commit().unwrap();
        assert_eq!((store.size(&digest), store.partials().unwrap().len()), (Some(size), 0));
    }

    #[test]
    fn a_download_changes_between_a_registry_and_nodes() {
        let (bytes, digest, _dir, store) = sample();
        let size = bytes.len() as u64;
        store.resume(digest).unwrap().write(&bytes[..PART as usize + 10]).unwrap();
        let blob = ArrivingBlob::open(&store, digest, size).unwrap();
        assert_eq!(blob.parts().missing().collect::<Vec<_>>(), [1, 2, 3]);
        [1, 3].into_iter().for_each(|number| blob.write(number, part(&bytes, number)).unwrap());
        drop(blob);
        let mut partial = store.resume(digest).unwrap();
        assert_eq!(partial.len(), 2 * PART);
        partial.write(&bytes[2 * PART as usize..]).unwrap();
        partial.commit().unwrap();
    }

    #[test]
    fn wrong_content_is_not_published() {
        let (bytes, _, _dir, store) = sample();
        let digest = Digest::of(b"other");
        let blob = ArrivingBlob::open(&store, digest, bytes.len() as u64).unwrap();
        (0..4).for_each(|number| blob.write(number, part(&bytes, number)).unwrap());
        assert!(matches!(blob.commit(), Err(ImageError::WrongDigest { .. })));
        assert_eq!((store.size(&digest), store.partials().unwrap().len()), (None, 0));
    }
}
