//! Snapshots on disk. They are written in chunks while the state changes, and get their name when they are complete.
//!
//! ```text
//! header:  "SKEPSNAP" | format u32 | cluster 16 | length u32 | sealed meta (last log id, membership)
//! chunk:   length u32 | sequence u32 | last u8 | sealed zstd of at most 1 MiB
//! ```
//! A chunk is sealed with the header's hash, its sequence number and whether it is the last one, so that no chunk can
//! be moved, removed or taken from another snapshot. Other managers receive the compressed chunks unsealed, over an
//! encrypted connection, because every manager seals with its own key.

use std::io::{self, Read, Write};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use parking_lot::Mutex;
use sha2::{Digest, Sha256};
use skep_io::thread::Workers;

use super::compact::Retention;
use super::disk::{Disk, DiskFile};
use super::log::Seal;
use super::seal::OVERHEAD;
use super::types::SnapshotMeta;

const MAGIC: &[u8; 8] = b"SKEPSNAP";
const FORMAT: u32 = 1;
const CHUNK: usize = 1 << 20;
/// Incompressible data grows a little. A longer chunk is invalid.
const CHUNK_LIMIT: usize = CHUNK + CHUNK / 8;
const META_LIMIT: usize = 1 << 20;
const CHUNK_HEADER: usize = 9;
const SUFFIX: &str = ".snapshot";
const UNFINISHED: &str = ".partial";

fn bad(what: impl Into<String>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, what.into())
}

/// A part of a snapshot, compressed and not sealed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Chunk {
    pub sequence: u32,
    pub last: bool,
    pub data: Bytes,
}

/// The snapshots of one manager. Clones share them.
#[derive(Clone)]
pub(crate) struct SnapshotStore {
    disk: Arc<dyn Disk>,
    seal: Seal,
    workers: Workers,
    current: Arc<Mutex<Option<(SnapshotMeta, SnapshotFile)>>>,
    next: Arc<AtomicU64>,
    retention: Arc<Retention>,
}

/// A complete snapshot on disk.
#[derive(Clone)]
pub(crate) struct SnapshotFile {
    disk: Arc<dyn Disk>,
    seal: Seal,
    name: String,
    /// Length of the file in bytes.
    pub length: u64,
}

impl SnapshotStore {
    /// Finds the latest snapshot, and deletes incomplete ones. Older ones stay until the next snapshot. Blocks.
    pub(crate) fn open(disk: Arc<dyn Disk>, seal: Seal, workers: Workers) -> io::Result<Self> {
        let store = Self {
            disk,
            seal,
            workers,
            current: Arc::new(Mutex::new(None)),
            next: Arc::new(AtomicU64::new(0)),
            retention: Arc::default(),
        };
        let mut names = store.disk.list()?;
        names.retain(|name| name.ends_with(SUFFIX) || name.ends_with(UNFINISHED));
        // Names begin with the zero-padded index, so the order of the text is the order of age.
        names.sort_unstable();
        if let Some(newest) = names.iter().rfind(|name| name.ends_with(SUFFIX)).cloned() {
            let length = store.disk.open(&newest)?.len()?;
            let file =
                SnapshotFile { disk: Arc::clone(&store.disk), seal: store.seal.clone(), name: newest.clone(), length };
            let meta = file.open()?.meta;
            *store.lock() = Some((meta, file));
        }
        for name in names.iter().filter(|name| name.ends_with(UNFINISHED)) {
            store.disk.remove(name)?;
        }
        Ok(store)
    }

    /// The operator's settings.
    pub(crate) fn retention(&self) -> &Arc<Retention> {
        &self.retention
    }

    pub(crate) fn workers(&self) -> Workers {
        self.workers
    }

    pub(crate) fn current(&self) -> Option<(SnapshotMeta, SnapshotFile)> {
        self.lock().clone()
    }

    fn lock(&self) -> parking_lot::MutexGuard<'_, Option<(SnapshotMeta, SnapshotFile)>> {
        self.current.lock()
    }

    /// Starts a snapshot, under a name that marks it as incomplete.
    pub(crate) fn begin(&self, meta: &SnapshotMeta) -> io::Result<SnapshotWriter> {
        let name = format!("{}{UNFINISHED}", self.next.fetch_add(1, Ordering::Relaxed));
        let file = self.disk.create(&name)?;
        SnapshotWriter::new(file, Arc::clone(&self.disk), self.seal.clone(), name, meta)
    }

    /// Makes `file` the current snapshot, durably, and deletes older ones. Returns the current snapshot: if a newer one
    /// was installed while `file` was written, that one stays, because the log may be purged up to it.
    pub(crate) async fn keep(
        &self,
        meta: SnapshotMeta,
        file: SnapshotFile,
    ) -> io::Result<(SnapshotMeta, SnapshotFile)> {
        let store = self.clone();
        self.workers.run(move || store.keep_blocking(meta, file)).await?
    }

    fn keep_blocking(&self, meta: SnapshotMeta, mut file: SnapshotFile) -> io::Result<(SnapshotMeta, SnapshotFile)> {
        let (last_index, term) = meta.last_log_id.as_ref().map_or((0, 0), |id| (id.index, id.leader_id.term));
        let name = format!("{last_index:020}-{term}{SUFFIX}");
        let mut current = self.lock();
        let index = |meta: &SnapshotMeta| meta.last_log_id.map(|id| id.index);
        if let Some(newer) = current.as_ref().filter(|(known, _)| index(known) > index(&meta)) {
            tracing::info!("dropped a snapshot that was finished after a newer one");
            file.delete_unless_current();
            return Ok(newer.clone());
        }
        if file.name != name {
            self.disk.rename(&file.name, &name)?;
            self.disk.sync()?;
            file.name.clone_from(&name);
        }
        current.replace((meta.clone(), file.clone()));
        self.remove_older(&name)?;
        Ok((meta, file))
    }

    /// Deletes snapshots older than `newest`, except for those to be kept.
    fn remove_older(&self, newest: &str) -> io::Result<()> {
        let mut older = self.disk.list()?;
        older.retain(|name| name.ends_with(SUFFIX) && name != newest);
        older.sort_unstable();
        let kept = self.retention.older.load(Ordering::Relaxed);
        for name in &older[..older.len().saturating_sub(kept)] {
            self.disk.remove(name)?;
        }
        Ok(())
    }
}

impl SnapshotFile {
    /// Opens the snapshot and reads its header. The state can then be read as bytes ([`Read`]) or in chunks.
    pub(crate) fn open(&self) -> io::Result<SnapshotReader> {
        let file = self.disk.open(&self.name)?;
        let mut fixed = [0; 32];
        file.read_exact_at(&mut fixed, 0)?;
        let u32_at = |at: usize| u32::from_le_bytes(fixed[at..at + 4].try_into().expect("four bytes"));
        if &fixed[..8] != MAGIC || u32_at(8) != FORMAT {
            return Err(bad(format!("{} is not a snapshot of a format that this release reads", self.name)));
        }
        if fixed[12..28] != self.seal.cluster {
            return Err(bad(format!("{} is a snapshot of another cluster", self.name)));
        }
        let length = u32_at(28) as usize;
        if length > META_LIMIT {
            return Err(bad(format!("{} is damaged: its head claims {length} bytes", self.name)));
        }
        let mut sealed = vec![0; length];
        file.read_exact_at(&mut sealed, 32)?;
        let plain = self.seal.sealer.open(&fixed[..28], &sealed).map_err(|e| bad(format!("{}: {e}", self.name)))?;
        let meta = postcard::from_bytes(&plain).map_err(|e| bad(format!("{}: {e}", self.name)))?;
        let hash = header_hash(&fixed, &sealed);
        Ok(SnapshotReader {
            meta,
            file,
            seal: self.seal.clone(),
            name: self.name.clone(),
            hash,
            at: 32 + length as u64,
            sequence: 0,
            done: false,
            plain: io::Cursor::new(Vec::new()),
        })
    }

    /// Deletes the file unless it became the current snapshot. openraft drops a received snapshot if it got a newer
    /// vote meanwhile.
    pub(crate) fn delete_unless_current(&self) {
        if self.name.ends_with(UNFINISHED) {
            remove_unfinished(&*self.disk, &self.name);
        }
    }
}

fn remove_unfinished(disk: &dyn Disk, name: &str) {
    match disk.remove(name) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            tracing::warn!(%error, name, "an unfinished snapshot stays until the next start");
        }
        _ => {}
    }
}

fn header_hash(fixed: &[u8; 32], sealed: &[u8]) -> [u8; 32] {
    let mut hash = Sha256::new();
    hash.update(fixed);
    hash.update(sealed);
    hash.finalize().into()
}

fn place(hash: &[u8; 32], sequence: u32, last: bool) -> [u8; 37] {
    let mut place = [0; 37];
    place[..32].copy_from_slice(hash);
    place[32..36].copy_from_slice(&sequence.to_le_bytes());
    place[36] = last.into();
    place
}

/// Writes a snapshot from bytes ([`Write`]) or from the chunks of another manager.
pub(crate) struct SnapshotWriter {
    file: Box<dyn DiskFile>,
    disk: Arc<dyn Disk>,
    seal: Seal,
    name: String,
    hash: [u8; 32],
    at: u64,
    sequence: u32,
    done: bool,
    plain: Vec<u8>,
}

impl SnapshotWriter {
    fn new(
        mut file: Box<dyn DiskFile>,
        disk: Arc<dyn Disk>,
        seal: Seal,
        name: String,
        meta: &SnapshotMeta,
    ) -> io::Result<Self> {
        let mut fixed = [0; 32];
        fixed[..8].copy_from_slice(MAGIC);
        fixed[8..12].copy_from_slice(&FORMAT.to_le_bytes());
        fixed[12..28].copy_from_slice(&seal.cluster);
        let plain = postcard::to_vec(meta).map_err(|e| bad(e.to_string()))?;
        let mut sealed = Vec::new();
        seal.sealer.seal(&fixed[..28], &plain, &mut sealed);
        let length = u32::try_from(sealed.len()).map_err(|e| bad(e.to_string()))?;
        fixed[28..].copy_from_slice(&length.to_le_bytes());
        file.write_all_at(&[&fixed[..], &sealed].concat(), 0)?;
        let hash = header_hash(&fixed, &sealed);
        let at = (fixed.len() + sealed.len()) as u64;
        Ok(Self { file, disk, seal, name, hash, at, sequence: 0, done: false, plain: Vec::with_capacity(CHUNK) })
    }

    /// Adds the next chunk. Chunks must be in order.
    pub(crate) fn put(&mut self, chunk: &Chunk) -> io::Result<()> {
        if self.done || chunk.sequence != self.sequence {
            return Err(bad(format!("chunk {} of a snapshot where chunk {} belongs", chunk.sequence, self.sequence)));
        }
        if chunk.data.len() > CHUNK_LIMIT {
            return Err(bad(format!("a snapshot chunk of {} bytes, the limit is {CHUNK_LIMIT}", chunk.data.len())));
        }
        let mut out = vec![0; CHUNK_HEADER];
        self.seal.sealer.seal(&place(&self.hash, chunk.sequence, chunk.last), &chunk.data, &mut out);
        let length = u32::try_from(out.len() - CHUNK_HEADER).expect("chunks are bounded");
        out[..4].copy_from_slice(&length.to_le_bytes());
        out[4..8].copy_from_slice(&chunk.sequence.to_le_bytes());
        out[8] = chunk.last.into();
        self.file.write_all_at(&out, self.at)?;
        self.at += out.len() as u64;
        self.sequence += 1;
        self.done = chunk.last;
        Ok(())
    }

    fn put_plain(&mut self, last: bool) -> io::Result<()> {
        let data = zstd::bulk::compress(&self.plain, 1)?.into();
        self.plain.clear();
        self.put(&Chunk { sequence: self.sequence, last, data })
    }

    /// Completes the snapshot and makes its bytes durable, but not yet its name: see [`SnapshotStore::keep`].
    pub(crate) fn finish(mut self) -> io::Result<SnapshotFile> {
        if !self.done {
            self.put_plain(true)?;
        }
        self.file.sync()?;
        let name = std::mem::take(&mut self.name);
        Ok(SnapshotFile { disk: Arc::clone(&self.disk), seal: self.seal.clone(), name, length: self.at })
    }

    /// Whether the last chunk was added.
    pub(crate) fn is_complete(&self) -> bool {
        self.done
    }
}

impl Drop for SnapshotWriter {
    fn drop(&mut self) {
        // The name is empty if the snapshot was completed.
        if !self.name.is_empty() {
            remove_unfinished(&*self.disk, &self.name);
        }
    }
}

impl Write for SnapshotWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let taken = bytes.len().min(CHUNK - self.plain.len());
        self.plain.extend_from_slice(&bytes[..taken]);
        if self.plain.len() == CHUNK {
            self.put_plain(false)?;
        }
        Ok(taken)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Reads a snapshot as bytes ([`Read`]) or in chunks for another manager.
pub(crate) struct SnapshotReader {
    pub meta: SnapshotMeta,
    file: Box<dyn DiskFile>,
    seal: Seal,
    name: String,
    hash: [u8; 32],
    at: u64,
    sequence: u32,
    done: bool,
    plain: io::Cursor<Vec<u8>>,
}

impl SnapshotReader {
    /// The next chunk; `None` after the last.
    pub(crate) fn next(&mut self) -> io::Result<Option<Chunk>> {
        if self.done {
            return Ok(None);
        }
        let damaged = |what: String| bad(format!("the snapshot {} is damaged: {what}", self.name));
        let mut header = [0; CHUNK_HEADER];
        self.file.read_exact_at(&mut header, self.at).map_err(|e| damaged(format!("chunk {}: {e}", self.sequence)))?;
        let length = u32::from_le_bytes(header[..4].try_into().expect("four bytes")) as usize;
        if length > CHUNK_LIMIT + OVERHEAD {
            return Err(damaged(format!("chunk {} claims {length} bytes", self.sequence)));
        }
        let last = header[8] != 0;
        let mut sealed = vec![0; length];
        let place = place(&self.hash, self.sequence, last);
        self.file
            .read_exact_at(&mut sealed, self.at + CHUNK_HEADER as u64)
            .map_err(|e| damaged(format!("chunk {}: {e}", self.sequence)))?;
        let data = self
            .seal
            .sealer
            .open(&place, &sealed)
            .map_err(|e| damaged(format!("chunk {}: {e}", self.sequence)))?
            .into();
        let chunk = Chunk { sequence: self.sequence, last, data };
        self.at += (CHUNK_HEADER + length) as u64;
        self.sequence += 1;
        self.done = last;
        Ok(Some(chunk))
    }

    /// Checks that everything was read: a state that stops reading early would silently lose data.
    pub(crate) fn finish(mut self) -> io::Result<()> {
        if self.read(&mut [0])? == 0 {
            Ok(())
        } else {
            Err(bad(format!("{} has bytes after the state's end", self.name)))
        }
    }
}

impl Read for SnapshotReader {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        loop {
            let read = self.plain.read(out)?;
            if read > 0 || out.is_empty() {
                return Ok(read);
            }
            let Some(chunk) = self.next()? else { return Ok(0) };
            self.plain = io::Cursor::new(zstd::bulk::decompress(&chunk.data, CHUNK)?);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::disk::Folder;
    use crate::raft::seal::{Sealer, SecretKey};
    use crate::raft::types::log_id;

    #[test]
    fn a_snapshot_that_finishes_after_a_newer_one_does_not_replace_it() {
        let dir = tempfile::tempdir().unwrap();
        let disk: Arc<dyn Disk> = Arc::new(Folder::open(dir.path()).unwrap());
        let sealer = Arc::new(Sealer::new(&[(1, SecretKey::from_bytes([1; 32]))], Default::default()));
        let open =
            || SnapshotStore::open(disk.clone(), Seal { cluster: [0; 16], sealer: sealer.clone() }, Workers::Threads);
        let meta = |index| SnapshotMeta { last_log_id: Some(log_id(1, index)), ..SnapshotMeta::default() };
        let store = open().unwrap();
        let slow = store.begin(&meta(100)).unwrap();
        store.keep_blocking(meta(200), store.begin(&meta(200)).unwrap().finish().unwrap()).unwrap();
        let (current, _) = store.keep_blocking(meta(100), slow.finish().unwrap()).unwrap();
        assert_eq!(current, meta(200));
        assert_eq!(disk.list().unwrap(), ["00000000000000000200-1.snapshot"]);
        assert_eq!(open().unwrap().current().unwrap().0, meta(200));
    }
}
