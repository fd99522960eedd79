//! An open repository: its store, its key, and the files that are not packs.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::thread;
use std::time::Duration;

use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;
use skep_mirror::tree::shown;
use skep_proto::model::repository::Backup;

use crate::error::FirstError;
use crate::format::{Cipher, Id, Snapshot, Unpacker};
use crate::store::{self, Kind, Name, Store};
use crate::{Error, Repository};

/// Threads that read at once. Each holds up to one pack.
const READERS: usize = 4;
/// The first byte of a compressed index or snapshot file.
const COMPRESSED: u8 = 2;

pub struct Session<'a> {
    pub repository: &'a Repository,
    pub store: Arc<dyn Store>,
    pub cipher: Cipher,
    pub failure: Arc<FirstError>,
    /// Whether the repository had a configuration when it was opened.
    pub exists: bool,
}

#[derive(serde::Deserialize)]
struct Config {
    version: u32,
}

impl<'a> Session<'a> {
    pub fn open(
        repository: &'a Repository,
        request_timeout: Duration,
        failure: Arc<FirstError>,
    ) -> Result<Self, Error> {
        let cipher = Cipher::new(&repository.key)?;
        let store = store::open(&repository.storage, &repository.path, request_timeout)?;
        let config = store.get(Name::CONFIG, None)?;
        let session = Self { repository, store, cipher, failure, exists: config.is_some() };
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

    /// The backups that skep wrote, each with its root tree, from the oldest to the latest. A damaged one is left out,
    /// so that it blocks no other.
    pub fn backups(&self) -> Result<Vec<(Backup, Id)>, Error> {
        self.read_backups(|id| self.backup(id).or_else(|error| if error.is_damaged() { Ok(None) } else { Err(error) }))
    }

    /// The same, but a damaged one is an error.
    pub fn all_backups(&self) -> Result<Vec<(Backup, Id)>, Error> {
        self.read_backups(|id| self.backup(id))
    }

    fn read_backups(
        &self,
        read: impl Fn(Id) -> Result<Option<(Backup, Id)>, Error> + Sync,
    ) -> Result<Vec<(Backup, Id)>, Error> {
        let backups = self.in_parallel(&self.store.list(Kind::Snapshot)?, |&(id, _), _| read(id))?;
        let mut backups: Vec<_> = backups.into_iter().flatten().collect();
        backups.sort_by(|(a, _), (b, _)| (a.sequence, a.at, &a.id).cmp(&(b.sequence, b.at, &b.id)));
        Ok(backups)
    }

    pub fn backup(&self, id: Id) -> Result<Option<(Backup, Id)>, Error> {
        let snapshot: Option<Snapshot> = self.read(Name { kind: Kind::Snapshot, id })?;
        Ok(snapshot.and_then(|snapshot| Some((snapshot.backup(id)?, snapshot.tree))))
    }

    /// Reads an index or a snapshot file. `None` if it does not exist.
    pub fn read<T: DeserializeOwned>(&self, name: Name) -> Result<Option<T>, Error> {
        let Some(sealed) = self.store.get(name, None)? else { return Ok(None) };
        let plain = self.cipher.open(&sealed).filter(|_| Id::of(&sealed) == name.id);
        let json = plain.and_then(|plain| match plain.split_first() {
            Some((&COMPRESSED, rest)) => crate::format::decompress(rest),
            _ => Some(plain),
        });
        let value = json.and_then(|json| serde_json::from_slice(&json).ok());
        value.map(Some).ok_or_else(|| self.damaged(format!("file {name} cannot be decoded")))
    }

    pub fn write(&self, kind: Kind, value: &impl Serialize) -> Result<Id, Error> {
        let json = serde_json::to_vec(value).map_err(Error::worker)?;
        let compressed = zstd::bulk::compress(&json, crate::format::LEVEL).map_err(Error::worker)?;
        let mut sealed = Vec::new();
        self.cipher.seal(&[&[COMPRESSED], &compressed[..]].concat(), &mut sealed);
        self.put(kind, sealed.into())
    }

    /// Stores a file under its digest.
    pub fn put(&self, kind: Kind, content: Bytes) -> Result<Id, Error> {
        self.failure.check()?;
        let id = Id::of(&content);
        self.store.put(Name { kind, id }, content).map(|()| id)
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
        let next = AtomicUsize::new(0);
        let run = || {
            let (mut results, mut unpacker) = (Vec::new(), Unpacker::new(self));
            while let (Some(item), Ok(())) = (items.get(next.fetch_add(1, Relaxed)), self.failure.check()) {
                results.push(work(item, &mut unpacker).map_err(|error| self.failure.set(error))?);
            }
            self.failure.check().map(|()| results)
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
