//! The images of this node and their names: in memory for reads, in redb for persistence.
//!
//! Every change is one transaction. Readers see the state before or after it, and never wait for the disk.

use std::collections::{BTreeMap, BTreeSet};
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, RwLock};
use redb::{Database, DatabaseError, ReadableDatabase, ReadableTable, TableDefinition};
use serde::{Deserialize, Serialize};
use skep_io::file;
use skep_proto::digest::Digest;
use skep_proto::model::Timestamp;
use skep_proto::model::engine::Image;
use skep_proto::reference::Reference;

use super::document::ImageDocument;
use super::error::{ImageError, StorageError};

/// The database, below the daemon's root.
pub const CATALOG: &str = "content/images.redb";

/// Image id to the JSON of `ImageRecord`.
const IMAGES: TableDefinition<'_, &str, &[u8]> = TableDefinition::new("images");
/// Full reference to image id.
const NAMES: TableDefinition<'_, &str, &str> = TableDefinition::new("names");
/// Full reference with a tag to when it was last set here, in milliseconds since the Unix epoch. A stored catalog may
/// lack the table.
const TAGGED: TableDefinition<'_, &str, u64> = TableDefinition::new("tagged");
/// Format number of the tables, for later releases.
const FORMAT: TableDefinition<'_, (), u64> = TableDefinition::new("format");
const CURRENT_FORMAT: u64 = 1;
/// The database has a few kilobytes for each image, and reads come from memory.
const CACHE_BYTES: usize = 1 << 20;
/// How often, and after what pause, the database is tried again while another process has it open.
const OPEN_RETRIES: usize = 250;
const OPEN_PAUSE: Duration = Duration::from_millis(20);

/// The persistent record of an image.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ImageRecord {
    /// Digest of the image's configuration, which is also its id.
    pub id: Digest,
    pub manifest: Digest,
    /// The index from which the manifest was chosen.
    pub index: Option<Digest>,
    /// The layers' compressed blobs, lowest first.
    pub blobs: Vec<Digest>,
    /// Bytes of the unpacked layers.
    pub size: u64,
    /// The image's configuration, as JSON.
    pub document: String,
    /// Time of the last use, or of the pull, in milliseconds since the Unix epoch; accurate to an hour.
    pub used_at: u64,
    /// Removed by force while a container used it: hidden, and deleted after its last user.
    pub removed: bool,
    /// The images that it was committed or built from here, its parent first. They may have been removed.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub ancestors: Vec<Digest>,
    /// `None` unless a task or an apply has used it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cluster_use: Option<super::retire::ClusterUse>,
}

/// An image with its parsed configuration.
#[derive(Debug, PartialEq, Eq)]
pub struct StoredImage {
    pub record: ImageRecord,
    pub document: ImageDocument,
}

impl StoredImage {
    pub fn new(record: ImageRecord) -> Result<Self, ImageError> {
        let document = ImageDocument::parse_stored(&record.document)?;
        Ok(Self { record, document })
    }

    /// Every digest that the image needs: id, manifest, index, blobs, layers.
    pub fn content(&self) -> impl Iterator<Item = Digest> {
        self.blobs().chain(self.document.layers.iter().copied())
    }

    /// What the image needs of the content store.
    fn blobs(&self) -> impl Iterator<Item = Digest> {
        let record = &self.record;
        let documents = [Some(record.id), Some(record.manifest), record.index].into_iter().flatten();
        documents.chain(record.blobs.iter().copied())
    }
}

/// All images and names at one moment.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct State {
    pub images: BTreeMap<Digest, Arc<StoredImage>>,
    /// Image ids by reference. A reference has either a tag or a digest.
    pub names: BTreeMap<Reference, Digest>,
    /// When tags were last set here, in milliseconds since the Unix epoch. Tags that came with an image from another node
    /// have no time: they say nothing new.
    pub tagged: BTreeMap<Reference, u64>,
}

impl State {
    /// Finds an image by reference, id or unique id prefix.
    ///
    /// # Errors
    /// [`ImageError::NotFound`] or [`ImageError::AmbiguousId`].
    pub fn find(&self, text: &str) -> Result<&Arc<StoredImage>, ImageError> {
        let not_found = || ImageError::NotFound(text.to_owned());
        if let Some(id) = text.parse::<Reference>().ok().and_then(|reference| self.lookup(&reference)) {
            return self.visible(id).ok_or_else(not_found);
        }
        let prefix = text.trim_prefix("sha256:");
        if prefix.is_empty() || prefix.len() > 64 || !prefix.bytes().all(|b| matches!(b, b'0'..=b'9' | b'a'..=b'f')) {
            return Err(not_found());
        }
        // Ids sort like their digits.
        let low = Digest::from_hex(&format!("{prefix:0<64}")).map_err(|_| not_found())?;
        let mut found = self
            .images
            .range(low..)
            .take_while(|(id, _)| id.hex().starts_with(prefix))
            .filter(|(_, i)| !i.record.removed);
        match (found.next(), found.next()) {
            (Some((_, image)), None) => Ok(image),
            (Some(_), Some(_)) => Err(ImageError::AmbiguousId(text.to_owned())),
            // Registries and `docker buildx build --push` name an image by the digest of its manifest.
            (None, _) if prefix.len() == 64 => {
                let mut images = self.images.values().filter(|image| !image.record.removed);
                images
                    .find(|image| [Some(image.record.manifest), image.record.index].contains(&Some(low)))
                    .ok_or_else(not_found)
            }
            (None, _) => Err(not_found()),
        }
    }

    /// Finds the id for a reference. A digest takes precedence over a tag, as in a pull. The digest may be that of an
    /// image, a manifest or an index, if the image has a name in the reference's repository or none at all.
    pub fn lookup(&self, reference: &Reference) -> Option<Digest> {
        let Some(digest) = reference.digest() else { return self.names.get(reference).copied() };
        if let Some(id) = self.names.get(&reference.with_digest(digest)) {
            return Some(*id);
        }
        let of_repository = |id: &Digest| {
            let mut names = self.names_of(*id).peekable();
            // One without a name lost it to a newer build.
            names.peek().is_none()
                || names.any(|n| n.registry() == reference.registry() && n.repository() == reference.repository())
        };
        let matches = |image: &StoredImage| {
            let record = &image.record;
            record.id == digest || record.manifest == digest || record.index == Some(digest)
        };
        self.images.iter().find(|(id, image)| matches(image) && of_repository(id)).map(|(id, _)| *id)
    }

    /// Names an image. `at` is the time in milliseconds if the tag is set here, `None` if it came from another node.
    pub fn set_name(&mut self, name: Reference, id: Digest, at: Option<u64>) {
        match at {
            Some(at) if name.tag().is_some() => self.tagged.insert(name.clone(), at),
            _ => self.tagged.remove(&name),
        };
        self.names.insert(name, id);
    }

    /// When the image got this tag, as far as this node knows: at the earliest when it was created.
    pub fn tagged_at(&self, name: &Reference, image: &StoredImage) -> u64 {
        let created = || image.document.created.parse::<jiff::Timestamp>().ok();
        let created = || created().and_then(|at| u64::try_from(at.as_millisecond()).ok()).unwrap_or_default();
        self.tagged.get(name).copied().unwrap_or_else(created)
    }

    /// The image, unless it was removed.
    pub fn visible(&self, id: Digest) -> Option<&Arc<StoredImage>> {
        self.images.get(&id).filter(|image| !image.record.removed)
    }

    pub fn names_of(&self, id: Digest) -> impl Iterator<Item = &Reference> {
        self.names.iter().filter(move |(_, named)| **named == id).map(|(reference, _)| reference)
    }

    /// The image as lists and `inspect` show it.
    pub fn show(&self, stored: &StoredImage) -> Image {
        let (digests, tags): (Vec<&Reference>, Vec<_>) =
            self.names_of(stored.record.id).partition(|reference| reference.digest().is_some());
        let familiar = |references: Vec<&Reference>| references.into_iter().map(Reference::familiar).collect();
        let document = &stored.document;
        Image {
            id: stored.record.id.to_string(),
            tags: familiar(tags),
            digests: familiar(digests),
            created: document.created.clone(),
            size: stored.record.size,
            architecture: document.platform.architecture.clone(),
            os: document.platform.os.clone(),
            author: document.author.clone(),
            layers: document.layers.iter().map(Digest::to_string).collect(),
            config: document.config.clone(),
            ancestors: stored.record.ancestors.iter().map(Digest::to_string).collect(),
        }
    }

    /// Blobs that at least one image needs.
    pub fn blobs(&self) -> BTreeSet<Digest> {
        self.images.values().flat_map(|image| image.blobs()).collect()
    }

    /// Unpacked layers that at least one image needs. A plain blob has the same digest, but may have been replaced by a
    /// compressed one.
    pub fn layers(&self) -> BTreeSet<Digest> {
        self.images.values().flat_map(|image| image.document.layers.iter().copied()).collect()
    }
}

/// The images and names with their database.
#[derive(Debug)]
pub struct Catalog {
    path: PathBuf,
    state: RwLock<Arc<State>>,
    /// Serializes changes. `None` after a failed one: redb refuses further writes until the database is opened again.
    writer: Mutex<Option<Database>>,
}

impl Catalog {
    /// Opens the database at `path`, or creates it. A damaged one is replaced with an empty one. It is set aside if the
    /// node `has_content`; otherwise only its creation was interrupted, and nothing is lost.
    pub fn open(path: &Path, has_content: bool) -> Result<Self, ImageError> {
        let discard = || {
            let discarded = if has_content { file::set_aside(path) } else { std::fs::remove_file(path) };
            discarded.map_err(|e| ImageError::io("replace the damaged", path, e))
        };
        // redb takes an empty file for a new database.
        if path.metadata().is_ok_and(|found| found.len() == 0) {
            discard()?;
        }
        let (database, state) = match open(path) {
            Err(error) if is_damage(&error) => {
                tracing::error!(error = %skep_proto::chain(&error), "the list of images is damaged, and begins empty");
                discard()?;
                open(path)?
            }
            opened => opened?,
        };
        Ok(Self { path: path.to_owned(), state: RwLock::new(Arc::new(state)), writer: Mutex::new(Some(database)) })
    }

    pub fn state(&self) -> Arc<State> {
        self.state.read().clone()
    }

    /// Changes the state in memory and on disk. Blocks on the disk. If `change` fails, the state stays as it was.
    pub fn update<T>(&self, change: impl FnOnce(&mut State) -> Result<T, ImageError>) -> Result<T, ImageError> {
        let mut writer = self.writer.lock();
        let database = match writer.take() {
            Some(database) => database,
            None => {
                // The failed change may have reached the disk nevertheless.
                let (database, state) = open(&self.path)?;
                self.replace(state);
                database
            }
        };
        let before = self.state();
        let mut after = State::clone(&before);
        let result = change(&mut after);
        let State { names, tagged, .. } = &mut after;
        tagged.retain(|name, _| names.contains_key(name));
        if result.is_ok() && after != *before {
            write(&database, &before, &after).map_err(|source| ImageError::Storage {
                context: "cannot store the change of images and names".into(),
                source,
            })?;
            self.replace(after);
        }
        *writer = Some(database);
        result
    }

    fn replace(&self, state: State) {
        *self.state.write() = Arc::new(state);
    }
}

fn open(path: &Path) -> Result<(Database, State), ImageError> {
    let fail = |e: redb::Error| ImageError::database(format_args!("open {}", path.display()), e);
    let database = open_when_closed(path, || std::thread::sleep(OPEN_PAUSE)).map_err(|e| fail(e.into()))?;
    let format = prepare(&database).map_err(fail)?;
    if format != CURRENT_FORMAT {
        return Err(ImageError::Unsupported(format!("format {format} of {}", path.display())));
    }
    let state = load(&database, path)?;
    Ok((database, state))
}

/// Waits for a daemon that is ending. One of 0.6.0 releases the root's lock before it closes the database, and the
/// kernel closes the files of a process in no defined order.
fn open_when_closed(path: &Path, mut pause: impl FnMut()) -> Result<Database, DatabaseError> {
    let mut builder = Database::builder();
    builder.set_cache_size(CACHE_BYTES);
    for _ in 0..OPEN_RETRIES {
        match builder.create(path) {
            Err(DatabaseError::DatabaseAlreadyOpen) => pause(),
            opened => return opened,
        }
    }
    builder.create(path)
}

/// Whether the file has wrong content, in contrast to a disk that is full or does not answer.
fn is_damage(error: &ImageError) -> bool {
    let ImageError::Storage { source: StorageError::Database(error), .. } = error else { return false };
    match error {
        redb::Error::Corrupted(_) => true,
        redb::Error::Io(error) => matches!(error.kind(), ErrorKind::InvalidData | ErrorKind::UnexpectedEof),
        _ => false,
    }
}

/// Writes the difference in one durable transaction.
fn write(database: &Database, before: &State, after: &State) -> Result<(), StorageError> {
    let transaction = database.begin_write().map_err(redb::Error::from)?;
    {
        let mut images = transaction.open_table(IMAGES).map_err(redb::Error::from)?;
        for id in before.images.keys().filter(|id| !after.images.contains_key(id)) {
            images.remove(id.to_string().as_str()).map_err(redb::Error::from)?;
        }
        for (id, image) in &after.images {
            if before.images.get(id).is_none_or(|old| old.record != image.record) {
                let record = serde_json::to_vec(&image.record)?;
                images.insert(id.to_string().as_str(), record.as_slice()).map_err(redb::Error::from)?;
            }
        }
        let mut names = transaction.open_table(NAMES).map_err(redb::Error::from)?;
        for name in before.names.keys().filter(|name| !after.names.contains_key(name)) {
            names.remove(name.to_string().as_str()).map_err(redb::Error::from)?;
        }
        for (name, id) in &after.names {
            if before.names.get(name) != Some(id) {
                names.insert(name.to_string().as_str(), id.to_string().as_str()).map_err(redb::Error::from)?;
            }
        }
        let mut tagged = transaction.open_table(TAGGED).map_err(redb::Error::from)?;
        for name in before.tagged.keys().filter(|name| !after.tagged.contains_key(name)) {
            tagged.remove(name.to_string().as_str()).map_err(redb::Error::from)?;
        }
        for (name, at) in after.tagged.iter().filter(|(name, at)| before.tagged.get(name) != Some(at)) {
            tagged.insert(name.to_string().as_str(), at).map_err(redb::Error::from)?;
        }
    }
    transaction.commit().map_err(redb::Error::from)?;
    Ok(())
}

/// Creates the tables; returns the format number.
fn prepare(database: &Database) -> Result<u64, redb::Error> {
    let transaction = database.begin_write()?;
    let format = {
        transaction.open_table(IMAGES)?;
        transaction.open_table(NAMES)?;
        transaction.open_table(TAGGED)?;
        let mut table = transaction.open_table(FORMAT)?;
        let found = table.get(())?.map(|value| value.value());
        match found {
            Some(format) => format,
            None => {
                table.insert((), CURRENT_FORMAT)?;
                CURRENT_FORMAT
            }
        }
    };
    transaction.commit()?;
    Ok(format)
}

/// The content of the database.
struct Tables {
    images: Vec<Vec<u8>>,
    /// Names with ids.
    names: Vec<(String, String)>,
    /// Tags with times.
    tagged: Vec<(String, u64)>,
}

fn load(database: &Database, path: &Path) -> Result<State, ImageError> {
    let unreadable = |source: StorageError| ImageError::Storage { context: format!("read {}", path.display()), source };
    let read = || -> Result<Tables, redb::Error> {
        let transaction = database.begin_read()?;
        let images = transaction.open_table(IMAGES)?;
        let images =
            images.iter()?.map(|entry| Ok(entry?.1.value().to_vec())).collect::<Result<_, redb::StorageError>>()?;
        let names = transaction.open_table(NAMES)?;
        let names = names
            .iter()?
            .map(|entry| entry.map(|(name, id)| (name.value().to_owned(), id.value().to_owned())))
            .collect::<Result<_, redb::StorageError>>()?;
        let tagged = transaction.open_table(TAGGED)?;
        let tagged = tagged
            .iter()?
            .map(|entry| entry.map(|(name, at)| (name.value().to_owned(), at.value())))
            .collect::<Result<_, redb::StorageError>>()?;
        Ok(Tables { images, names, tagged })
    };
    let Tables { images, names, tagged } = read().map_err(|e| unreadable(e.into()))?;
    let mut state = State::default();
    for record in images {
        let record: ImageRecord = serde_json::from_slice(&record).map_err(|e| unreadable(e.into()))?;
        let stored = StoredImage::new(record)?;
        state.images.insert(stored.record.id, Arc::new(stored));
    }
    for (name, id) in names {
        let named = id
            .parse()
            .map_err(|_| ImageError::Malformed(format!("{id:?} in {} is not an image id", path.display())))?;
        state.names.insert(Reference::parse_untagged(&name)?, named);
    }
    for (name, at) in tagged {
        state.tagged.insert(Reference::parse_untagged(&name)?, at);
    }
    state.tagged.retain(|name, _| state.names.contains_key(name));
    Ok(state)
}

/// The record of `stored` with a new time of use; `None` if the old one is recent enough.
pub fn with_use_at(stored: &StoredImage, now: Timestamp) -> Option<ImageRecord> {
    /// Milliseconds between writes of the time of use.
    const INTERVAL: u64 = 3_600_000;
    (now.0 >= stored.record.used_at.saturating_add(INTERVAL))
        .then(|| ImageRecord { used_at: now.0, ..stored.record.clone() })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_database_that_is_still_open_is_awaited_but_not_for_ever() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("images.redb");
        let mut earlier = Some(Database::create(&path).unwrap());
        assert!(matches!(open_when_closed(&path, || {}), Err(DatabaseError::DatabaseAlreadyOpen)));
        open_when_closed(&path, || drop(earlier.take())).unwrap();
    }
}
