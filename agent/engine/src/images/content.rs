//! The content store: blobs by digest, and unfinished ones.
//!
//! ```text
//! content/blobs/sha256/<hex>      complete, verified, flushed
//! content/ingest/<hex>.partial    the beginning of a blob, whose download can be resumed
//! content/ingest/spool-<hex>.parts   the same with parts from several nodes (`peers/arriving.rs`)
//! content/ingest/spool-<random>   content with a still unknown digest; removed at open
//! ```
//! rename(2) publishes a blob after its digest was verified and its bytes were flushed, so every file under a final
//! name is complete. All calls block; the caller holds the digest's lock while it writes a partial.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};

use skep_archive::write_behind;
use skep_proto::digest::{Digest, Hasher};

use super::document::{OCI_GZIP_LAYER, OCI_LAYER, OCI_ZSTD_LAYER};
use super::error::ImageError;
use super::lease::Lease;
use super::peers::keep_beginning;

/// Size limit of a manifest, index or configuration. Registries refuse manifests above 4 MiB (OCI distribution-spec,
/// "Pushing manifests").
pub const MAX_DOCUMENT: u64 = 4 << 20;

#[derive(Debug, Clone)]
pub struct ContentStore {
    blobs: PathBuf,
    ingest: PathBuf,
}

impl ContentStore {
    /// Opens the store in `root`, creating its directories and removing spools that a crash left.
    pub fn open(root: &Path) -> Result<Self, ImageError> {
        let store = Self { blobs: root.join("blobs/sha256"), ingest: root.join("ingest") };
        for dir in [&store.blobs, &store.ingest] {
            fs::create_dir_all(dir).map_err(|e| ImageError::io("create directory", dir, e))?;
        }
        for entry in fs::read_dir(&store.ingest).map_err(|e| ImageError::io("read directory", &store.ingest, e))? {
            let entry = entry.map_err(|e| ImageError::io("read directory", &store.ingest, e))?;
            let name = entry.file_name();
            let name = name.to_string_lossy();
            if name.starts_with("spool-") && parts_of(&name).is_none() {
                fs::remove_file(entry.path()).map_err(|e| ImageError::io("remove", &entry.path(), e))?;
            }
        }
        Ok(store)
    }

    /// The blob's path, whether it exists or not.
    pub fn path(&self, digest: &Digest) -> PathBuf {
        self.blobs.join(digest.hex())
    }

    /// Size of the blob in bytes; `None` if it does not exist.
    pub fn size(&self, digest: &Digest) -> Option<u64> {
        fs::metadata(self.path(digest)).ok().map(|m| m.len())
    }

    pub fn open_blob(&self, digest: &Digest) -> Result<File, ImageError> {
        let path = self.path(digest);
        File::open(&path).map_err(|e| ImageError::io("open", &path, e))
    }

    /// Reads a small blob and verifies its digest again.
    pub fn read(&self, digest: &Digest) -> Result<Vec<u8>, ImageError> {
        let mut bytes = Vec::new();
        let path = self.path(digest);
        self.open_blob(digest)?
            .take(MAX_DOCUMENT + 1)
            .read_to_end(&mut bytes)
            .map_err(|e| ImageError::io("read", &path, e))?;
        if bytes.len() as u64 > MAX_DOCUMENT {
            return Err(ImageError::Malformed(format!("document {digest} is larger than {MAX_DOCUMENT} bytes")));
        }
        match Digest::of(&bytes) {
            found if found == *digest => Ok(bytes),
            found => Err(ImageError::WrongDigest { expected: *digest, found }),
        }
    }

    /// The media type of a layer's blob, from its first bytes. For compressions without a type, that of a plain tar.
    pub fn layer_type(&self, digest: &Digest) -> Result<&'static str, ImageError> {
        let mut start = Vec::new();
        let read = self.open_blob(digest)?.take(4).read_to_end(&mut start);
        read.map_err(|e| ImageError::io("read", &self.path(digest), e))?;
        Ok(match start[..] {
            [0x1f, 0x8b, ..] => OCI_GZIP_LAYER,
            [0x28, 0xb5, 0x2f, 0xfd] => OCI_ZSTD_LAYER,
            _ => OCI_LAYER,
        })
    }

    /// Stores `bytes` as a blob, which `lease` holds.
    pub fn put(&self, bytes: &[u8], lease: &Lease) -> Result<Digest, ImageError> {
        let digest = Digest::of(bytes);
        lease.hold(digest);
        if self.size(&digest) == Some(bytes.len() as u64) {
            return Ok(digest);
        }
        let mut spool = self.spool()?;
        spool.write_all(bytes).map_err(|e| ImageError::io("write", &spool.path, e))?;
        spool.commit(lease).map(|(digest, _)| digest)
    }

    pub fn blobs(&self) -> Result<Vec<Digest>, ImageError> {
        let entries = fs::read_dir(&self.blobs).map_err(|e| ImageError::io("read directory", &self.blobs, e))?;
        Ok(entries.flatten().filter_map(|e| Digest::from_hex(&e.file_name().to_string_lossy()).ok()).collect())
    }

    /// Digests of all unfinished downloads, with the time of their last change.
    pub fn partials(&self) -> Result<Vec<(Digest, std::time::SystemTime)>, ImageError> {
        let entries = fs::read_dir(&self.ingest).map_err(|e| ImageError::io("read directory", &self.ingest, e))?;
        Ok(entries
            .flatten()
            .filter_map(|entry| {
                let name = entry.file_name();
                let name = name.to_string_lossy();
                let digest = Digest::from_hex(name.strip_suffix(".partial").or_else(|| parts_of(&name))?).ok()?;
                Some((digest, entry.metadata().ok()?.modified().ok()?))
            })
            .collect())
    }

    /// Removes a blob and its unfinished download; returns the number of bytes freed.
    pub fn remove(&self, digest: &Digest) -> Result<u64, ImageError> {
        let mut freed = 0;
        for path in [self.path(digest), self.partial_path(digest), self.parts_path(digest)] {
            let size = fs::metadata(&path).map_or(0, |m| m.len());
            match fs::remove_file(&path) {
                Ok(()) => freed += size,
                Err(e) if e.kind() == io::ErrorKind::NotFound => {}
                Err(e) => return Err(ImageError::io("remove", &path, e)),
            }
        }
        Ok(freed)
    }

    /// Creates a file for content with a still unknown digest. It is removed unless it is committed.
    pub fn spool(&self) -> Result<Spool, ImageError> {
        let path = self.ingest.join(format!("spool-{:032x}", rand::random::<u128>()));
        let file = OpenOptions::new()
            .read(true)
            .write(true)
            .create_new(true)
            .open(&path)
            .map_err(|e| ImageError::io("create", &path, e))?;
        Ok(Spool { store: self.clone(), path, file, hasher: Hasher::default(), written: 0 })
    }

    /// Opens the unfinished download of `digest`, or creates it. Reads the existing bytes to compute their digest.
    pub fn resume(&self, digest: Digest) -> Result<Partial, ImageError> {
        keep_beginning(self, &digest)?;
        let path = self.partial_path(&digest);
        let fail = |e| ImageError::io("open", &path, e);
        let mut file =
            OpenOptions::new().read(true).write(true).create(true).truncate(false).open(&path).map_err(fail)?;
        let mut hasher = Hasher::default();
        let written = io::copy(&mut file, &mut hasher).map_err(fail)?;
        Ok(Partial { store: self.clone(), digest, path, file, hasher, written })
    }

    pub(super) fn partial_path(&self, digest: &Digest) -> PathBuf {
        self.ingest.join(format!("{}.partial", digest.hex()))
    }

    pub(super) fn parts_path(&self, digest: &Digest) -> PathBuf {
        self.ingest.join(format!("spool-{}.parts", digest.hex()))
    }

    /// Renames a complete, verified file to its final name.
    pub(super) fn publish(&self, file: &File, from: &Path, digest: &Digest) -> Result<(), ImageError> {
        let to = self.path(digest);
        file.sync_all().map_err(|e| ImageError::io("flush", from, e))?;
        fs::rename(from, &to).map_err(|e| ImageError::io("rename to", &to, e))?;
        sync_dir(&self.blobs)
    }
}

/// The digest in the name of a file with parts.
fn parts_of(name: &str) -> Option<&str> {
    name.strip_circumfix("spool-", ".parts")
}

/// Flushes a directory's entries.
pub fn sync_dir(dir: &Path) -> Result<(), ImageError> {
    File::open(dir).and_then(|f| f.sync_all()).map_err(|e| ImageError::io("flush", dir, e))
}

/// Content with a still unknown digest.
#[derive(Debug)]
pub struct Spool {
    store: ContentStore,
    path: PathBuf,
    file: File,
    hasher: Hasher,
    written: u64,
}

impl Spool {
    /// Turns the file into a blob, which `lease` holds; returns its digest and size.
    pub fn commit(mut self, lease: &Lease) -> Result<(Digest, u64), ImageError> {
        let digest = std::mem::take(&mut self.hasher).finish();
        lease.hold(digest);
        self.store.publish(&self.file, &self.path, &digest)?;
        Ok((digest, self.written))
    }
}

impl Write for Spool {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let n = self.file.write(bytes)?;
        write_behind(&self.file, self.written, n);
        self.hasher.update(&bytes[..n]);
        self.written += n as u64;
        Ok(n)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Drop for Spool {
    fn drop(&mut self) {
        // Fails after a commit, because the file was renamed.
        let _ = fs::remove_file(&self.path);
    }
}

/// An unfinished download. Dropping it keeps the file for another attempt.
#[derive(Debug)]
pub struct Partial {
    store: ContentStore,
    digest: Digest,
    path: PathBuf,
    file: File,
    hasher: Hasher,
    written: u64,
}

impl Partial {
    /// Bytes downloaded so far.
    pub fn len(&self) -> u64 {
        self.written
    }

    pub fn write(&mut self, bytes: &[u8]) -> Result<(), ImageError> {
        self.file.write_all(bytes).map_err(|e| ImageError::io("write", &self.path, e))?;
        write_behind(&self.file, self.written, bytes.len());
        self.hasher.update(bytes);
        self.written += bytes.len() as u64;
        Ok(())
    }

    /// Discards the bytes downloaded so far.
    pub fn restart(&mut self) -> Result<(), ImageError> {
        let rewind = |file: &mut File| file.set_len(0).and_then(|()| io::Seek::rewind(file));
        rewind(&mut self.file).map_err(|e| ImageError::io("truncate", &self.path, e))?;
        self.hasher = Hasher::default();
        self.written = 0;
        Ok(())
    }

    /// Turns the file into a blob.
    ///
    /// # Errors
    /// [`ImageError::WrongDigest`] if the digest does not match; the file is then deleted.
    pub fn commit(self) -> Result<(), ImageError> {
        let found = self.hasher.finish();
        if found != self.digest {
            fs::remove_file(&self.path).map_err(|e| ImageError::io("remove", &self.path, e))?;
            return Err(ImageError::WrongDigest { expected: self.digest, found });
        }
        self.store.publish(&self.file, &self.path, &self.digest)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lease() -> Lease {
        std::sync::Arc::<crate::images::lease::Pins>::default().lease()
    }

    fn store() -> (tempfile::TempDir, ContentStore) {
        let dir = tempfile::tempdir().unwrap();
        let store = ContentStore::open(dir.path()).unwrap();
        (dir, store)
    }

    #[test]
    fn a_download_resumes_where_it_was_interrupted() {
        let (_dir, store) = store();
        let digest = Digest::of(b"hello world");
        store.resume(digest).unwrap().write(b"hello").unwrap();
        let mut partial = store.resume(digest).unwrap();
        assert_eq!(partial.len(), 5);
        partial.write(b" world").unwrap();
        partial.commit().unwrap();
        assert_eq!(store.read(&digest).unwrap(), b"hello world");
        assert_eq!(store.partials().unwrap(), []);
    }

    #[test]
    fn content_with_a_wrong_digest_is_not_published() {
        let (_dir, store) = store();
        let digest = Digest::of(b"expected");
        let mut partial = store.resume(digest).unwrap();
        partial.write(b"forged").unwrap();
        assert!(matches!(partial.commit(), Err(ImageError::WrongDigest { .. })));
        assert_eq!(store.size(&digest), None);
        assert_eq!(store.resume(digest).unwrap().len(), 0, "a file with a wrong digest is deleted");
    }

    #[test]
    fn a_damaged_blob_is_not_returned() {
        let (_dir, store) = store();
        let digest = store.put(b"{}", &lease()).unwrap();
        fs::write(store.path(&digest), b"[]").unwrap();
        assert!(matches!(store.read(&digest), Err(ImageError::WrongDigest { .. })));
    }

    #[test]
    fn open_removes_spools_and_keeps_partials() {
        let (dir, store) = store();
        let digest = Digest::of(b"x");
        store.resume(digest).unwrap().write(b"y").unwrap();
        std::mem::forget(store.spool().unwrap());
        let store = ContentStore::open(dir.path()).unwrap();
        let left = fs::read_dir(dir.path().join("ingest")).unwrap().count();
        assert_eq!((left, store.partials().unwrap().len()), (1, 1));
    }
}
