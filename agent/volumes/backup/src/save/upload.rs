//! Stores the blobs that the repository lacks. Threads compress, seal and upload file content, each into its own pack.

use std::collections::HashSet;
use std::mem::take;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::thread;

use parking_lot::Mutex;
use zstd::bulk::Compressor;

use crate::Error;
use crate::format::{
    BlobKind, INDEX_BLOBS, Id, Index, IndexFile, IndexedPack, LEVEL, MAX_BLOB, PACK_SIZE, PackBuilder, TREE_PACK_SIZE,
    TreeBuilder,
};
use crate::session::Session;
use crate::store::Kind;

/// One reader cannot feed more.
const THREADS: usize = 3;
/// Bytes that are passed to a thread at once. Waking one for each small file would cost more than its work.
const BATCH: usize = 1 << 20;

pub struct Uploader<'a> {
    output: &'a Output<'a>,
    index: &'a Index,
    new: HashSet<(BlobKind, Id)>,
    batch: Batch,
    batches: SyncSender<Batch>,
    trees: PackBuilder,
    compressor: Compressor<'static>,
}

#[derive(Default)]
struct Batch {
    content: Vec<u8>,
    /// Ids and lengths.
    blobs: Vec<(Id, usize)>,
}

struct Output<'a> {
    session: &'a Session<'a>,
    unindexed: Mutex<Vec<IndexedPack>>,
    bytes: AtomicU64,
}

/// When it returns, everything that `produce` added is stored and indexed. Also returns the bytes of the new packs.
pub fn upload<T>(
    session: &Session,
    index: &Index,
    produce: impl FnOnce(&mut Uploader<'_>) -> Result<T, Error>,
) -> Result<(T, u64), Error> {
    let output = &Output { session, unindexed: Mutex::default(), bytes: AtomicU64::new(0) };
    let (batches, receiver) = sync_channel(THREADS);
    // The last thread that ends drops it, which wakes the producer.
    let receiver = Arc::new(Mutex::new(receiver));
    let compressor = Compressor::new(LEVEL).map_err(Error::worker)?;
    let value = thread::scope(|scope| {
        for receiver in std::iter::repeat_n(receiver, THREADS) {
            scope.spawn(move || output.pack(&receiver).map_err(|error| session.failure.set(error)));
        }
        let mut uploader = Uploader {
            output,
            index,
            new: Default::default(),
            batch: Default::default(),
            batches,
            trees: Default::default(),
            compressor,
        };
        let value = produce(&mut uploader).and_then(|value| {
            uploader.send()?;
            output.store(take(&mut uploader.trees)).map(|()| value)
        });
        value.map_err(|error| session.failure.set(error))
    })?;
    session.failure.check()?;
    output.write_index(1)?;
    Ok((value, output.bytes.load(Relaxed)))
}

impl Uploader<'_> {
    pub fn add_data(&mut self, content: &[u8]) -> Result<Id, Error> {
        let id = Id::of(content);
        if self.is_new(BlobKind::Data, id) {
            self.batch.content.extend_from_slice(content);
            self.batch.blobs.push((id, content.len()));
            if self.batch.content.len() >= BATCH {
                self.send()?;
            }
        }
        Ok(id)
    }

    /// `None` if the tree is too large to be read again.
    pub fn add_tree(&mut self, tree: TreeBuilder) -> Result<Option<Id>, Error> {
        let (id, mut blob) = tree.finish();
        if blob.size > MAX_BLOB {
            return Ok(None);
        }
        if self.is_new(BlobKind::Tree, id) {
            blob.compressed.extend(self.compressor.compress(&blob.rest).map_err(Error::worker)?);
            self.trees.add(&self.output.session.cipher, BlobKind::Tree, id, &blob.compressed, Some(blob.size as u32));
            if self.trees.is_full(TREE_PACK_SIZE) {
                self.output.store(take(&mut self.trees))?;
            }
        }
        Ok(Some(id))
    }

    fn is_new(&mut self, kind: BlobKind, id: Id) -> bool {
        !self.index.can_reuse(self.output.session, kind, id) && self.new.insert((kind, id))
    }

    fn send(&mut self) -> Result<(), Error> {
        let sent = self.batches.send(take(&mut self.batch));
        self.output.session.failure.check()?;
        sent.map_err(|_| Error::worker("a thread panicked"))
    }
}

impl Output<'_> {
    fn pack(&self, batches: &Mutex<Receiver<Batch>>) -> Result<(), Error> {
        let mut compressor = Compressor::new(LEVEL).map_err(Error::worker)?;
        let mut pack = PackBuilder::default();
        let mut compressed = Vec::new();
        let next = || batches.lock().recv().ok();
        while let Some(batch) = next() {
            let mut rest = &batch.content[..];
            for (id, length) in batch.blobs {
                let content;
                (content, rest) = rest.split_at(length);
                compressed.clear();
                compressed.reserve(zstd::zstd_safe::compress_bound(length));
                let is_smaller =
                    compressor.compress_to_buffer(content, &mut compressed).map_err(Error::worker)? < length;
                let stored = if is_smaller { &compressed[..] } else { content };
                pack.add(&self.session.cipher, BlobKind::Data, id, stored, is_smaller.then_some(length as u32));
                if pack.is_full(PACK_SIZE) {
                    self.store(take(&mut pack))?;
                }
            }
        }
        self.store(pack)
    }

    fn store(&self, pack: PackBuilder) -> Result<(), Error> {
        if pack.is_empty() {
            return Ok(());
        }
        let entry = self.session.write_pack(pack)?;
        self.bytes.fetch_add(entry.expected_size(), Relaxed);
        self.unindexed.lock().push(entry);
        // A backup that is interrupted keeps the packs that an index names.
        self.write_index(INDEX_BLOBS)
    }

    fn write_index(&self, min_blobs: usize) -> Result<(), Error> {
        let mut unindexed = self.unindexed.lock();
        if unindexed.iter().map(|pack| pack.blobs.len()).sum::<usize>() < min_blobs {
            return Ok(());
        }
        let packs = take(&mut *unindexed);
        drop(unindexed);
        self.session.write(Kind::Index, &IndexFile { packs, ..IndexFile::default() }).map(drop)
    }
}
