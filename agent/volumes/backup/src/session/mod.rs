//! An open repository: its store, its key, and how its files are listed, read and written.

mod clock;
mod seen;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::thread;

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};
use serde::Serialize;
use serde::de::DeserializeOwned;
use skep_mirror::tree::shown;

pub use self::clock::Clock;
use self::seen::Seen;
use crate::error::FirstError;
use crate::format::{Cipher, Id, IndexFile, IndexedPack, Notes, PackBuilder, Unpacker};
use crate::store::{self, Kind, Listed, MAX_FILE, Name, Patience, Store};
use crate::{Error, Repository};

/// Threads that read at once. Each holds up to one pack.
const READERS: usize = 4;
/// The first byte of a compressed index or snapshot file.
const COMPRESSED: u8 = 2;
/// Pauses for which a file that was just written may be missing, or missing from listings.
pub const SETTLING: u32 = 4;

pub struct Session<'a> {
    pub repository: &'a Repository,
    pub store: Arc<dyn Store>,
    pub cipher: Cipher,
    pub failure: Arc<FirstError>,
    /// Whether the repository had a configuration when it was opened.
    pub exists: bool,
    pub clock: Clock,
    seen: Mutex<Seen>,
}

#[derive(serde::Deserialize)]
struct Config {
    version: u32,
}

impl<'a> Session<'a> {
    pub fn open(repository: &'a Repository, patience: Patience, failure: Arc<FirstError>) -> Result<Self, Error> {
        Self::over(store::open(&repository.storage, &repository.path, patience)?, repository, failure)
    }

    pub fn over(store: Arc<dyn Store>, repository: &'a Repository, failure: Arc<FirstError>) -> Result<Self, Error> {
        let cipher = Cipher::new(&repository.key)?;
        let clock = Clock::REAL;
        let seen = Mutex::default();
        let config = store.get(Name::CONFIG, None)?;
        let session = Self { repository, store, cipher, failure, exists: config.is_some(), clock, seen };
        if let Some(config) = config {
            let config = session.cipher.open(&config).ok_or_else(|| Error::WrongKey { repository: session.shown() })?;
            if !serde_json::from_slice(&config).is_ok_and(|config: Config| config.version == 2) {
                return Err(Error::invalid(
                    "repository",
                    format!("{} does not have restic's format 2", session.shown()),
                ));
            }
        }
        Ok(session)
    }

    /// Unless the repository exists.
    pub fn create(&self) -> Result<(), Error> {
        if !self.exists {
            // The configuration makes it exist, so it is never without its key file.
            self.put(Kind::Key, self.repository.key.file.clone().into())?;
            let mut config = Vec::new();
            self.cipher.seal(&crate::format::new_config(), &mut config);
            self.store.put(Name::CONFIG, config.into())?;
        }
        Ok(())
    }

    pub fn shown(&self) -> String {
        shown(self.repository.path.as_bytes())
    }

    pub fn damaged(&self, reason: impl Into<String>) -> Error {
        Error::Damaged { repository: self.shown(), reason: reason.into() }
    }

    pub fn seen(&self) -> MutexGuard<'_, Seen> {
        self.seen.lock()
    }

    /// One listing, as a set.
    pub fn list(&self, kind: Kind) -> Result<BTreeMap<Id, Listed>, Error> {
        Ok(self.store.list(kind)?.into_iter().map(|file| (file.id, file)).collect())
    }

    /// The snapshot or index files that may exist: those of a new listing, and those that the job knew of before.
    pub fn candidates(&self, kind: Kind) -> Result<BTreeSet<Id>, Error> {
        let listed = self.store.list(kind)?;
        Ok(self.seen().merge(kind, &listed))
    }

    /// The packs that exist. Each of the `expected` ids and sizes that the listing lacks is asked for by its name.
    pub fn packs(&self, expected: impl Iterator<Item = (Id, u64)>) -> Result<BTreeMap<Id, Listed>, Error> {
        let mut packs = self.list(Kind::Pack)?;
        let unlisted: Vec<_> = expected.filter(|(id, _)| !packs.contains_key(id)).collect();
        let found = self.in_parallel(&unlisted, |&(id, size), _| {
            let exists = self.store.get(Name { kind: Kind::Pack, id }, Some(0..1))?.is_some();
            Ok(exists.then(|| (id, Listed { id, size, written_at: self.clock.now() })))
        })?;
        packs.extend(found.into_iter().flatten());
        Ok(packs)
    }

    /// Reads an index, a snapshot or a lock file. `None` if it does not exist.
    pub fn read<T: DeserializeOwned>(&self, name: Name) -> Result<Option<T>, Error> {
        let Some(sealed) = self.store.get(name, None)? else {
            self.seen().files.remove(&name);
            return Ok(None);
        };
        let plain = if Id::of(&sealed) == name.id { self.cipher.open(&sealed) } else { None };
        let json = plain.and_then(|plain| match plain.split_first() {
            Some((&COMPRESSED, rest)) => crate::format::decompress(rest),
            _ => Some(plain),
        });
        let value = json.and_then(|json| serde_json::from_slice(&json).ok());
        value.map(Some).ok_or_else(|| self.damaged(format!("file {name} cannot be decoded")))
    }

    pub fn write(&self, kind: Kind, value: &impl Serialize) -> Result<Id, Error> {
        let (id, _) = self.put(kind, self.encode(value)?)?;
        self.seen().files.insert(Name { kind, id });
        Ok(id)
    }

    pub fn encode(&self, value: &impl Serialize) -> Result<Bytes, Error> {
        let json = serde_json::to_vec(value).map_err(Error::worker)?;
        let compressed = zstd::bulk::compress(&json, crate::format::LEVEL).map_err(Error::worker)?;
        let mut sealed = Vec::new();
        self.cipher.seal(&[&[COMPRESSED], &compressed[..]].concat(), &mut sealed);
        Ok(sealed.into())
    }

    /// Stores a pack, and opens each blob of what the store returns for it.
    pub fn write_pack(&self, pack: PackBuilder) -> Result<IndexedPack, Error> {
        let (content, blobs) = pack.finish(&self.cipher);
        let (id, stored) = self.put(Kind::Pack, content.into())?;
        let entry = IndexedPack::new(id, blobs);
        let mut unpacker = Unpacker::new(self);
        entry.locations(0, MAX_FILE).try_for_each(|(_, blob)| unpacker.unpack(id, 0, &stored, &blob).map(drop))?;
        Ok(entry)
    }

    /// Stores a file under its digest, and reads it back.
    pub fn put(&self, kind: Kind, content: Bytes) -> Result<(Id, Bytes), Error> {
        self.failure.check()?;
        let name = Name { kind, id: Id::of(&content) };
        self.store.put(name, content)?;
        for attempt in 0..SETTLING {
            match self.store.get(name, None)? {
                Some(stored) if Id::of(&stored) == name.id => return Ok((name.id, stored)),
                _ => self.clock.pause(attempt),
            }
        }
        // A damaged index file would block restic. Some keys cannot delete.
        _ = self.store.remove(name);
        Err(Error::NotStored { file: name.to_string() })
    }

    /// Notes in the index which packs this job has found damaged, so that no later backup relies on them.
    pub fn record_damage(&self) -> Result<(), Error> {
        let damaged = self.seen().unrecorded_damage();
        IndexFile::write_all(self, Vec::new(), &Notes { damaged, ..Notes::default() })
    }

    pub fn read_pack(&self, id: Id, offset: u64, length: u64) -> Result<Bytes, Error> {
        let name = Name { kind: Kind::Pack, id };
        let content = self.store.get(name, Some(offset..offset + length))?;
        let content = content.filter(|content| content.len() as u64 == length);
        content.ok_or_else(|| self.damaged(format!("pack {name} is missing or too short")))
    }

    /// Calls `work` for each item on a few threads, until one call fails. The results have no order.
    pub fn in_parallel<T: Sync, R: Send>(
        &self,
        items: &[T],
        work: impl Fn(&T, &mut Unpacker<'_>) -> Result<R, Error> + Sync,
    ) -> Result<Vec<R>, Error> {
        // Not the failure of the job, which may recover from this one.
        let next = AtomicUsize::new(0);
        let failure = FirstError::default();
        let run = || {
            let mut results = Vec::new();
            let mut unpacker = Unpacker::new(self);
            while let (Some(item), Ok(())) = (items.get(next.fetch_add(1, Relaxed)), failure.check()) {
                self.failure.check()?;
                results.push(work(item, &mut unpacker).map_err(|error| failure.set(error))?);
            }
            failure.check().map(|()| results)
        };
        thread::scope(|scope| {
            let others: Vec<_> = (1..READERS.min(items.len())).map(|_| scope.spawn(run)).collect();
            let mut results = run()?;
            for other in others {
                results.extend(other.join().map_err(|_| Error::worker("a thread panicked"))??);
            }
            Ok(results)
        })
    }
}
