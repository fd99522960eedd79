//! A blob that a registry sends, as far as it has arrived.

use std::fs::File;
use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};

use skep_proto::digest::Digest;

use super::arriving::read_part;
use super::parts::{self, PartSet};
use super::sharing::Arriving;
use crate::images::content::ContentStore;
use crate::images::error::ImageError;

#[derive(Debug)]
pub struct BlobBeginning {
    digest: Digest,
    /// Bytes of the whole blob.
    size: u64,
    written: AtomicU64,
    path: PathBuf,
    file: File,
}

impl BlobBeginning {
    /// Opens the unfinished download of a blob, of which `written` bytes are here. Blocks.
    ///
    /// # Errors
    /// [`ImageError::Storage`].
    pub fn open(store: &ContentStore, digest: Digest, size: u64, written: u64) -> Result<Self, ImageError> {
        let path = store.partial_path(&digest);
        let file = File::open(&path).map_err(|error| ImageError::io("open", &path, error))?;
        Ok(Self { digest, size, written: AtomicU64::new(written), path, file })
    }

    pub fn set_written(&self, written: u64) {
        self.written.store(written, Ordering::Release);
    }
}

impl Arriving for BlobBeginning {
    fn parts(&self) -> PartSet {
        let written = self.written.load(Ordering::Acquire);
        let count = parts::count(self.size);
        let mut here = PartSet::none(count);
        let is_complete = |part: &usize| parts::start(*part) + parts::length(self.size, *part) <= written;
        (0..count).take_while(is_complete).for_each(|part| here.insert(part));
        here
    }

    fn read(&self, part: usize) -> Result<Vec<u8>, ImageError> {
        if !self.parts().contains(part) {
            return Err(ImageError::NotFound(self.digest.to_string()));
        }
        read_part(&self.file, &self.path, self.size, part)
    }
}

#[cfg(test)]
mod tests {
    use super::super::parts::PART;
    use super::*;

    #[test]
    fn other_nodes_read_what_a_registry_has_sent() {
        let bytes: Vec<u8> = (0..2 * PART + 100).map(|at| (at % 251) as u8).collect();
        let digest = Digest::of(&bytes);
        let size = bytes.len() as u64;
        let dir = tempfile::tempdir().unwrap();
        let store = ContentStore::open(dir.path()).unwrap();
        let mut partial = store.resume(digest).unwrap();
        let beginning = BlobBeginning::open(&store, digest, size, 0).unwrap();
        let parts = |written: &[u8]| {
            beginning.set_written(written.len() as u64);
            (0..3).filter(|part| beginning.parts().contains(*part)).collect::<Vec<_>>()
        };
        let (first, rest) = bytes.split_at(PART as usize + 5);
        partial.write(first).unwrap();
        assert_eq!(parts(first), [0]);
        assert_eq!(beginning.read(0).unwrap(), bytes[..PART as usize]);
        assert!(matches!(beginning.read(1), Err(ImageError::NotFound(_))));
        partial.write(rest).unwrap();
        assert_eq!(parts(&bytes), [0, 1, 2]);
        // It has another name from now on.
        partial.commit().unwrap();
        assert_eq!(beginning.read(2).unwrap(), bytes[2 * PART as usize..]);
    }
}
