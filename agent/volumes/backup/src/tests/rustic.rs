//! Opens a repository with rustic_core, which shares no code with ours. Earlier releases pruned with it.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use bytes::Bytes;
use rustic_core::{
    BytesList, Credentials, ErrorKind, FileType, PruneOptions, ReadBackend, Repository, RepositoryBackends,
    RepositoryOptions, RusticError, RusticResult, WriteBackend,
};

use crate::Error;
use crate::error::{FirstError, printable};
use crate::format::Id;
use crate::session::Session;
use crate::store::{Kind, Name, Store};

/// After the first error it fails every call at once, because rustic_core continues for long.
struct Backend {
    store: Arc<dyn Store>,
    failure: Arc<FirstError>,
    repository: String,
}

pub fn prune(session: &Session, grace_hours: i64) -> Result<(), Error> {
    let mut options = PruneOptions::default();
    options.keep_delete = jiff::Span::new().hours(grace_hours);
    with(session, |repository, key| {
        let repository = repository.open(key)?;
        repository.prune(&options, repository.prune_plan(&options)?)
    })
}

pub fn with<T>(
    session: &Session,
    call: impl FnOnce(Repository<()>, &Credentials) -> RusticResult<T>,
) -> Result<T, Error> {
    let backend =
        Backend { store: session.store.clone(), failure: session.failure.clone(), repository: session.shown() };
    let backends = RepositoryBackends::new(Arc::new(backend), None);
    let key = Credentials::Masterkey(serde_json::from_str(&session.repository.key.master.0).unwrap());
    let run = || call(Repository::new(&RepositoryOptions::default().no_cache(true), &backends)?, &key);
    let result = catch_unwind(AssertUnwindSafe(run));
    session.failure.check()?;
    result
        .map_err(|_| Error::worker("rustic_core panicked"))?
        .map_err(|error| session.damaged(printable(&error.display_log())))
}

impl Backend {
    fn call<T>(&self, call: impl FnOnce(&dyn Store) -> Result<T, Error>) -> RusticResult<T> {
        let result = self.failure.check().and_then(|()| call(&*self.store));
        result
            .map_err(|error| RusticError::with_source(ErrorKind::Backend, "the store failed", self.failure.set(error)))
    }

    fn get(&self, name: Name, range: Option<std::ops::Range<u64>>) -> RusticResult<Bytes> {
        let length = range.as_ref().map(|range| range.end - range.start);
        self.call(|store| {
            let content = store.get(name, range)?.filter(|content| length.is_none_or(|n| n == content.len() as u64));
            let reason = format!("file {name} is missing or too short");
            content.ok_or_else(|| Error::Damaged { repository: self.repository.clone(), reason })
        })
    }
}

impl ReadBackend for Backend {
    fn location(&self) -> String {
        self.repository.clone()
    }

    fn list_with_size(&self, file_type: FileType) -> RusticResult<Vec<(rustic_core::Id, u32)>> {
        let files = self.call(|store| match kind(file_type) {
            Kind::Config => {
                Ok(Vec::from_iter(store.get(Name::CONFIG, None)?.map(|file| (Id::default(), file.len() as u64))))
            }
            kind => Ok(store.list(kind)?.iter().map(|file| (file.id, file.size)).collect()),
        })?;
        Ok(files.iter().map(|&(id, size)| (rustic_core::Id::new(id.0), size.try_into().unwrap_or(u32::MAX))).collect())
    }

    fn read_full(&self, file_type: FileType, id: &rustic_core::Id) -> RusticResult<Bytes> {
        self.get(name(file_type, id), None)
    }

    fn read_partial(
        &self,
        file_type: FileType,
        id: &rustic_core::Id,
        _: bool,
        offset: u32,
        length: u32,
    ) -> RusticResult<Bytes> {
        self.get(name(file_type, id), Some(offset.into()..u64::from(offset) + u64::from(length)))
    }

    fn warmup_path(&self, file_type: FileType, id: &rustic_core::Id) -> String {
        name(file_type, id).to_string()
    }
}

impl WriteBackend for Backend {
    fn write_bytes(&self, file_type: FileType, id: &rustic_core::Id, _: bool, content: BytesList) -> RusticResult<()> {
        let content = content.into_vec().concat();
        self.call(|store| store.put(name(file_type, id), content.into()))
    }

    fn remove(&self, file_type: FileType, id: &rustic_core::Id, _: bool) -> RusticResult<()> {
        self.call(|store| store.remove(name(file_type, id)))
    }
}

fn kind(file_type: FileType) -> Kind {
    match file_type {
        FileType::Config => Kind::Config,
        FileType::Index => Kind::Index,
        FileType::Key => Kind::Key,
        FileType::Snapshot => Kind::Snapshot,
        FileType::Pack => Kind::Pack,
    }
}

fn name(file_type: FileType, id: &rustic_core::Id) -> Name {
    Name { kind: kind(file_type), id: Id::parse(id.to_hex().as_str()).expect("an id has 64 hexadecimal digits") }
}
