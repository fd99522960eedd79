//! The cache of builds: results of steps by their keys, and folders that builds keep.
//!
//! ```text
//! build/cache/ID.json     one record; unreadable ones are lost, which only costs time
//! build/folders/ID/       a cache mount or a client's context
//! ```
//! The record of a layer holds it, so that it outlives its image. A layer's record is removed only after all records
//! that were built on it, because those could never be found again.

use std::collections::{BTreeMap, HashMap};
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use rustix::fs::{statvfs, syncfs};
use serde::{Deserialize, Serialize};
use skep_archive::remove::remove_tree;
use skep_engine::containers::boot_id;
use skep_engine::images::{Clock, Hold, ImageLayer, Images};
use skep_io::file;
use skep_proto::model::Timestamp;

use super::Fingerprint;

/// Raised when an older daemon cannot read the records.
const FORMAT: u32 = 1;
/// Kinds of records (Engine API, `BuildCache`).
const LAYER: &str = "regular";
/// A record without content: the time of an instruction that makes no layer.
const MARK: &str = "internal";
/// Folders unused for this long are removed once they exceed [`MAX_FOLDERS`] bytes, as by BuildKit.
const FOLDER_AGE: Duration = Duration::from_secs(48 * 3600);
const MAX_FOLDERS: u64 = 512 << 20;
/// Anything unused for this long is removed.
const MAX_AGE: Duration = Duration::from_secs(60 * 24 * 3600);
/// Records without content count towards no size, and each release of an application adds some.
const MAX_MARKS: usize = 1000;
/// The cache may take this part of the disk.
const DISK_SHARE: u64 = 10;

/// A record.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct CacheEntry {
    format: u32,
    pub id: String,
    /// `regular`, `exec.cachemount` or `source.local`.
    pub kind: String,
    pub keys: Vec<String>,
    /// `None` for a folder.
    pub layer: Option<ImageLayer>,
    /// The record of the layer below; empty for none.
    pub parent: String,
    pub description: String,
    pub created: Timestamp,
    pub last_used: Timestamp,
    pub uses: u64,
    /// Bytes of its files, when it was last used.
    pub size: u64,
    /// The boot in which a build has used its folder, until the folder is flushed. In a later boot its files may be
    /// empty or full of zeros, so the folder is dropped.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    unflushed_in: Option<String>,
}

/// The result of a step.
#[derive(Debug, Clone)]
pub struct NewEntry {
    pub keys: Vec<String>,
    pub layer: ImageLayer,
    pub parent: String,
    pub description: String,
    pub created: Timestamp,
}

/// What to remove.
#[derive(Debug, Clone, Default)]
pub struct Prune {
    /// Also layers that images have.
    pub all: bool,
    pub unused_for: Option<Duration>,
    /// Bytes of the latest used records that stay.
    pub keep: u64,
    /// Beyond `keep`, only what exceeds this many bytes goes; 0 for no such bound.
    pub max_used: u64,
    /// Beyond `keep`, records go only until the disk has this many bytes free; 0 for no such bound.
    pub min_free: u64,
    /// Only these ids or kinds, unless empty.
    pub ids: Vec<String>,
    pub kinds: Vec<String>,
}

#[derive(Clone)]
pub struct Cache(Arc<Inner>);

struct Inner {
    root: PathBuf,
    images: Images,
    clock: Clock,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    entries: BTreeMap<String, (CacheEntry, Option<Hold>)>,
    keys: HashMap<String, String>,
    /// Folders that a build uses now.
    in_use: HashMap<String, usize>,
}

/// A folder that stays until this is dropped.
pub struct Folder {
    pub path: PathBuf,
    id: String,
    cache: Cache,
}

impl Cache {
    /// Reads the records below `root` (`build/`). Blocks.
    ///
    /// # Errors
    /// When the directories cannot be made or read.
    pub fn open(root: PathBuf, images: Images, clock: Clock) -> io::Result<Self> {
        for name in ["cache", "folders"] {
            fs::create_dir_all(root.join(name))?;
        }
        fs::set_permissions(&root, std::os::unix::fs::PermissionsExt::from_mode(0o700))?;
        let mut state = State::default();
        let mut entries = Vec::new();
        for file in fs::read_dir(root.join("cache"))? {
            let path = file?.path();
            let read = fs::read(&path).ok().and_then(|text| serde_json::from_slice::<CacheEntry>(&text).ok());
            let entry = read.filter(|entry| entry.format == FORMAT && entry.is_intact());
            let held = entry.and_then(|entry| {
                let hold = images.new_hold();
                let exists = match &entry.layer {
                    Some(layer) => images.hold_layers(&hold, std::slice::from_ref(layer)),
                    None => entry.kind == MARK || root.join("folders").join(&entry.id).is_dir(),
                };
                exists.then_some((entry, hold))
            });
            match held {
                Some(held) => entries.push(held),
                None => fs::remove_file(path)?,
            }
        }
        // Of two records with one key the later counts, as before the restart.
        entries.sort_by_key(|(entry, _)| entry.created);
        entries.into_iter().for_each(|(entry, hold)| state.insert(entry, Some(hold)));
        for folder in fs::read_dir(root.join("folders"))? {
            let folder = folder?;
            if !state.entries.contains_key(&*folder.file_name().to_string_lossy()) {
                remove_tree(&folder.path())?;
            }
        }
        Ok(Self(Arc::new(Inner { root, images, clock, state: Mutex::new(state) })))
    }

    /// The result that has one of the keys; `hold` keeps its layer.
    pub fn find(&self, keys: &[String], hold: &Hold) -> Option<CacheEntry> {
        let mut state = self.lock();
        let id =
            keys.iter().filter_map(|key| state.keys.get(key)).find(|id| state.entries.contains_key(*id)).cloned()?;
        let (entry, _) = state.entries.get_mut(&id)?;
        if !entry.layer.iter().all(|layer| self.0.images.hold_layers(hold, std::slice::from_ref(layer))) {
            return None;
        }
        entry.uses += 1;
        entry.last_used = (self.0.clock)();
        let found = entry.clone();
        // Other keys lead to the same result from now on: a client's folder that was moved, or a stage built again.
        for key in keys.iter().filter(|key| !found.keys.contains(key)) {
            state.keys.insert(key.clone(), id.clone());
        }
        drop(state);
        self.save(&found);
        Some(found)
    }

    /// Records the result of a step.
    pub fn add(&self, new: NewEntry) -> CacheEntry {
        let hold = self.0.images.new_hold();
        self.0.images.hold_layers(&hold, std::slice::from_ref(&new.layer));
        let entry = CacheEntry {
            format: FORMAT,
            id: Fingerprint::new("record").and(new.keys.concat()).finish()[..25].to_owned(),
            kind: LAYER.to_owned(),
            size: self.0.images.layer_use(&new.layer).0,
            keys: new.keys,
            layer: Some(new.layer),
            parent: new.parent,
            description: new.description,
            created: new.created,
            last_used: (self.0.clock)(),
            uses: 1,
            unflushed_in: None,
        };
        self.lock().insert(entry.clone(), Some(hold));
        self.save(&entry);
        entry
    }

    /// When an instruction without a layer was first executed, and whether that was before. `again` makes it now. Blocks.
    pub fn mark(&self, key: &str, again: bool) -> (Timestamp, bool) {
        let keys = vec![key.to_owned()];
        if !again && let Some(found) = self.find(&keys, &self.0.images.new_hold()) {
            return (found.created, true);
        }
        let now = (self.0.clock)();
        let entry = CacheEntry {
            keys,
            ..CacheEntry::empty(Fingerprint::new(MARK).and(key).finish()[..25].to_owned(), MARK, now)
        };
        self.lock().insert(entry.clone(), None);
        self.save(&entry);
        (now, false)
    }

    /// The folder of a cache mount or context, which is made if it does not exist; true if another build uses it.
    ///
    /// # Errors
    /// As mkdir(2).
    pub fn folder(&self, kind: &str, name: &str, description: &str) -> io::Result<(Folder, bool)> {
        let id = Fingerprint::new(kind).and(name).finish()[..25].to_owned();
        let path = self.0.root.join("folders").join(&id);
        let now = (self.0.clock)();
        let mut state = self.lock();
        fs::create_dir_all(&path)?;
        let users = state.in_use.entry(id.clone()).or_default();
        *users += 1;
        let is_shared = *users > 1;
        let entry = match state.entries.get_mut(&id) {
            Some((entry, _)) => {
                entry.uses += 1;
                entry.last_used = now;
                entry.unflushed_in = Some(boot_id());
                entry.clone()
            }
            None => {
                let entry = CacheEntry {
                    description: description.to_owned(),
                    unflushed_in: Some(boot_id()),
                    ..CacheEntry::empty(id.clone(), kind, now)
                };
                state.insert(entry.clone(), None);
                entry
            }
        };
        drop(state);
        self.save(&entry);
        Ok((Folder { path, id, cache: self.clone() }, is_shared))
    }

    /// All records, the latest used first. Blocks.
    pub fn list(&self) -> Vec<ListedEntry> {
        let state = self.lock();
        let mut all: Vec<ListedEntry> = state
            .entries
            .values()
            .map(|(entry, _)| {
                let is_shared = entry.layer.as_ref().is_some_and(|layer| self.0.images.layer_use(layer).1);
                ListedEntry { entry: entry.clone(), in_use: state.in_use.contains_key(&entry.id), is_shared }
            })
            .collect();
        all.sort_by_key(|listed| std::cmp::Reverse(listed.entry.last_used));
        all
    }

    /// Removes records; returns them. Call [`Images::free_unused`] afterwards. Blocks.
    ///
    /// # Errors
    /// When a file cannot be removed.
    pub fn prune(&self, prune: &Prune) -> io::Result<Vec<CacheEntry>> {
        let now = (self.0.clock)();
        let listed = self.list();
        let mut removed = Vec::new();
        let disk = statvfs(&self.0.root)?;
        for id in plan(&listed, prune, now, disk.f_bavail * disk.f_frsize) {
            let mut state = self.lock();
            if state.in_use.contains_key(&id) {
                continue;
            }
            let Some((entry, hold)) = state.remove(&id) else { continue };
            for result in [fs::remove_file(self.path(&id)), remove_tree(&self.0.root.join("folders").join(&id))] {
                match result {
                    Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
                    _ => {}
                }
            }
            drop((state, hold));
            removed.push(entry);
        }
        self.lock().forget_unused_keys();
        Ok(removed)
    }

    /// Removes what is old, and what is more than the cache may have of the disk. Blocks.
    ///
    /// # Errors
    /// As [`Self::prune`].
    pub fn collect(&self) -> io::Result<Vec<CacheEntry>> {
        let disk = statvfs(&self.0.root)?;
        let keep = disk.f_blocks * disk.f_frsize / DISK_SHARE;
        let kinds = vec!["exec.cachemount".to_owned(), "source.local".to_owned()];
        let folders = Prune { keep: MAX_FOLDERS, unused_for: Some(FOLDER_AGE), kinds, ..Prune::default() };
        let old = Prune { all: true, unused_for: Some(MAX_AGE), ..Prune::default() };
        let marks = self.list().into_iter().filter(|listed| !listed.entry.has_content());
        let ids: Vec<_> = marks.skip(MAX_MARKS).map(|listed| listed.entry.id).collect();
        let marks = (!ids.is_empty()).then(|| Prune { ids, ..Prune::default() });
        let mut removed = Vec::new();
        for prune in [folders, old, Prune { keep, ..Prune::default() }].into_iter().chain(marks) {
            removed.extend(self.prune(&prune)?);
        }
        Ok(removed)
    }

    /// Flushes a folder that no build uses, and records that unless a build has taken it meanwhile. Blocks.
    fn flush_folder(&self, id: &str, path: &Path) {
        let state = self.lock();
        let Some((entry, _)) = state.entries.get(id) else { return };
        let uses = entry.uses;
        if state.in_use.contains_key(id) {
            return;
        }
        drop(state);
        if let Err(error) = fs::File::open(path).and_then(|folder| Ok(syncfs(folder)?)) {
            tracing::debug!(path = %path.display(), %error, "cannot flush a folder of the build cache");
            return;
        }
        // Saved under the lock, so that it cannot replace the record of the next use.
        if let Some((entry, _)) = self.lock().entries.get_mut(id)
            && entry.uses == uses
        {
            entry.unflushed_in = None;
            self.save(entry);
        }
    }

    fn path(&self, id: &str) -> PathBuf {
        self.0.root.join("cache").join(format!("{id}.json"))
    }

    /// A record that cannot be written is lost at the next start.
    fn save(&self, entry: &CacheEntry) {
        let path = self.path(&entry.id);
        let write = |path: &Path| file::replace(path, &serde_json::to_vec(entry)?, file::Kind::Volatile);
        if let Err(error) = write(&path) {
            tracing::warn!(path = %path.display(), %error, "cannot write a record of the build cache");
        }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        // Maps that are changed by single inserts and removals; a key without its record finds nothing.
        self.0.state.lock()
    }
}

impl CacheEntry {
    fn empty(id: String, kind: &str, now: Timestamp) -> Self {
        Self {
            format: FORMAT,
            id,
            kind: kind.to_owned(),
            keys: Vec::new(),
            layer: None,
            parent: String::new(),
            description: String::new(),
            created: now,
            last_used: now,
            uses: 1,
            size: 0,
            unflushed_in: None,
        }
    }

    /// False if the machine has booted before the entry's folder was flushed.
    fn is_intact(&self) -> bool {
        self.unflushed_in.as_ref().is_none_or(|boot| *boot == boot_id())
    }

    /// Whether it has a layer or a folder. Clients are shown no others.
    pub fn has_content(&self) -> bool {
        self.kind != MARK
    }
}

impl Prune {
    /// The bytes that may stay of `total` on a disk with `free` bytes; `None` if nothing need stay.
    fn allowed(&self, total: u64, free: u64) -> Option<u64> {
        let by_size = (self.max_used > 0).then_some(self.max_used);
        let by_disk = (self.min_free > 0).then(|| total.saturating_sub(self.min_free.saturating_sub(free)));
        by_size
            .into_iter()
            .chain(by_disk)
            .min()
            .map(|bound| bound.max(self.keep))
            .or((self.keep > 0).then_some(self.keep))
    }
}

impl State {
    fn insert(&mut self, entry: CacheEntry, hold: Option<Hold>) {
        for key in &entry.keys {
            self.keys.insert(key.clone(), entry.id.clone());
        }
        self.entries.insert(entry.id.clone(), (entry, hold));
    }

    fn remove(&mut self, id: &str) -> Option<(CacheEntry, Option<Hold>)> {
        self.entries.remove(id)
    }

    fn forget_unused_keys(&mut self) {
        self.keys.retain(|_, id| self.entries.contains_key(id));
    }
}

impl Drop for Folder {
    fn drop(&mut self) {
        let path = std::mem::take(&mut self.path);
        let id = std::mem::take(&mut self.id);
        let cache = self.cache.clone();
        // At once, so that the next build finds it unused.
        let mut state = cache.lock();
        if let Some(users) = state.in_use.get_mut(&id) {
            *users -= 1;
            if *users == 0 {
                state.in_use.remove(&id);
            }
        }
        drop(state);
        let release = move || {
            let size = skep_engine::disk::used(&path);
            let mut state = cache.lock();
            let entry = state.entries.get_mut(&id).map(|(entry, _)| {
                entry.size = size;
                entry.clone()
            });
            drop(state);
            if let Some(entry) = &entry {
                cache.save(entry);
            }
            cache.flush_folder(&id, &path);
        };
        // Measuring and flushing take a while. Without a runtime the daemon is ending.
        match tokio::runtime::Handle::try_current() {
            Ok(runtime) => drop(runtime.spawn_blocking(release)),
            Err(_) => release(),
        }
    }
}

/// A record, with what needs it.
pub struct ListedEntry {
    pub entry: CacheEntry,
    /// A build uses it now.
    pub in_use: bool,
    /// An image has its layer.
    pub is_shared: bool,
}

/// The ids to remove, in their order: the least recently used first, and each before those that it was built on.
fn plan(listed: &[ListedEntry], prune: &Prune, now: Timestamp, free: u64) -> Vec<String> {
    let at: HashMap<&str, usize> = listed.iter().enumerate().map(|(at, one)| (&one.entry.id[..], at)).collect();
    let parent = |of: usize| at.get(&listed[of].entry.parent[..]).copied().filter(|parent| *parent != of);
    let ancestors = |of: usize| std::iter::successors(parent(of), |next| parent(*next)).take(listed.len());
    let depths: Vec<usize> = (0..listed.len()).map(|of| ancestors(of).count()).collect();
    // A record counts as used when something that was built on it is used.
    let mut used: Vec<Timestamp> = listed.iter().map(|one| one.entry.last_used).collect();
    let mut is_kept = vec![false; listed.len()];
    let mut order: Vec<usize> = (0..listed.len()).collect();
    order.sort_by_key(|of| std::cmp::Reverse(depths[*of]));
    for of in &order {
        let ListedEntry { entry, in_use, is_shared } = &listed[*of];
        let is_wanted = (prune.ids.is_empty() || prune.ids.iter().any(|id| entry.id.starts_with(id)))
            && (prune.kinds.is_empty() || prune.kinds.contains(&entry.kind));
        let is_old = prune.unused_for.is_none_or(|age| now.since(used[*of]) >= age);
        is_kept[*of] |= *in_use || (*is_shared && !prune.all) || !is_wanted || !is_old;
        if let Some(parent) = parent(*of) {
            used[parent] = used[parent].max(used[*of]);
            is_kept[parent] |= is_kept[*of];
        }
    }
    order.retain(|of| !is_kept[*of]);
    order.sort_by_key(|of| (used[*of], std::cmp::Reverse(depths[*of])));
    let selects = |entry: &CacheEntry| prune.kinds.is_empty() || prune.kinds.contains(&entry.kind);
    let mut total: u64 = listed.iter().filter(|one| selects(&one.entry)).map(|one| one.entry.size).sum();
    let mut removed = Vec::new();
    let allowed = prune.allowed(total, free);
    for of in order {
        if allowed.is_some_and(|allowed| total <= allowed) {
            break;
        }
        total = total.saturating_sub(listed[of].entry.size);
        removed.push(listed[of].entry.id.clone());
    }
    removed
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(id: &str, parent: &str, last_used: u64, size: u64) -> ListedEntry {
        let entry = CacheEntry {
            format: FORMAT,
            id: id.into(),
            kind: LAYER.into(),
            keys: Vec::new(),
            layer: None,
            parent: parent.into(),
            description: String::new(),
            created: Timestamp(0),
            last_used: Timestamp(last_used),
            uses: 1,
            size,
            unflushed_in: None,
        };
        ListedEntry { entry, in_use: false, is_shared: false }
    }

    #[test]
    fn an_unflushed_folder_is_trusted_only_until_the_next_boot() {
        let flushed = CacheEntry::empty("a".into(), "exec.cachemount", Timestamp(0));
        assert!(flushed.is_intact());
        assert!(CacheEntry { unflushed_in: Some(boot_id()), ..flushed.clone() }.is_intact());
        assert!(!CacheEntry { unflushed_in: Some("an earlier boot".into()), ..flushed }.is_intact());
    }

    #[test]
    fn the_least_recently_used_go_first_and_children_before_their_parents() {
        let now = Timestamp(100_000);
        let listed =
            [entry("a", "", 1, 10), entry("b", "a", 2, 10), entry("c", "b", 50_000, 10), entry("d", "a", 3, 10)];
        let ids = |prune: Prune| plan(&listed, &prune, now, 100).concat();
        assert_eq!(ids(Prune::default()), "dcba");
        assert_eq!(ids(Prune { keep: 30, ..Prune::default() }), "d");
        assert_eq!(ids(Prune { unused_for: Some(Duration::from_secs(60)), ..Prune::default() }), "d");
        assert_eq!(ids(Prune { max_used: 20, ..Prune::default() }), "dc");
        assert_eq!(ids(Prune { min_free: 100, ..Prune::default() }), "");
        assert_eq!(ids(Prune { min_free: 115, ..Prune::default() }), "dc");
        assert_eq!(ids(Prune { min_free: 200, keep: 30, ..Prune::default() }), "d");
        assert_eq!(ids(Prune { ids: vec!["b".into()], ..Prune::default() }), "");
        assert_eq!(ids(Prune { ids: vec!["c".into()], ..Prune::default() }), "c");
        let shared = [entry("a", "", 1, 10), ListedEntry { is_shared: true, ..entry("b", "a", 2, 10) }];
        assert_eq!(plan(&shared, &Prune::default(), now, 100), Vec::<String>::new());
        assert_eq!(plan(&shared, &Prune { all: true, ..Prune::default() }, now, 100).concat(), "ba");
    }
}
