//! What a volume records about sent files, in `sent/`.
//!
//! | file | has |
//! |---|---|
//! | `state` | [`State`] as JSON |
//! | `files` | the [`Listing`] of what was sent, with paths from the volume's root |
//! | `next` | the same after the delivery that is in progress, or that a crash has interrupted |
//! | `stage/` | the new files of that delivery |
//!
//! A damaged file counts as a missing one: all content is then the containers', and nothing is overwritten.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{self, Read, Write};

use rustix::fs::{self, AtFlags, FileType, FlockOperation, Mode, OFlags};
use rustix::io::Errno;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use skep_archive::Node;
use skep_archive::remove::remove_tree_at;
use skep_proto::model::sent_files::{Listing, MAX_LISTING_BYTES, Sample};

use super::disk::{Disk, content_of, create, find, make_folder};

const FOLDER: &str = "sent";
const STATE: &str = "state";
const FILES: &str = "files";
const NEXT: &str = "next";
const STAGE: &str = "stage";
/// Several applies may have sent files to one volume.
const MAX_BYTES: u64 = 4 * MAX_LISTING_BYTES as u64;

/// Fields may only be added.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct State {
    pub locations: BTreeMap<String, Location>,
    pub rewriting: Option<InPlaceWrite>,
    pub import: Option<Import>,
}

/// A file that is being written in place.
#[derive(Debug, Clone)]
pub struct InPlaceWrite {
    pub location: String,
    /// The name of its content in the stage.
    pub staged: String,
}

/// The file `state` has it as an array.
impl Serialize for InPlaceWrite {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        (&self.location, &self.staged).serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for InPlaceWrite {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let (location, staged) = Deserialize::deserialize(deserializer)?;
        Ok(Self { location, staged })
    }
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Location {
    pub is_data: bool,
    pub is_withheld: bool,
    /// Ids of the listings that were written, oldest first.
    pub listings: Vec<String>,
    /// The decisions to overwrite or to discard that were followed, oldest first.
    pub overwrites: Vec<u64>,
    /// The listing and the decision that each service came with last. Its tasks then restart without a delivery, and
    /// do not undo the later one of another service.
    pub services: BTreeMap<String, (String, Option<u64>)>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Import {
    /// The copy is whole, and may have become the content.
    Copied,
    Complete,
}

impl State {
    /// Needs no lock.
    pub fn read(disk: &Disk) -> io::Result<Self> {
        let bytes = read(disk, STATE)?;
        Ok(bytes.and_then(|bytes| serde_json::from_slice(&bytes).ok()).unwrap_or_default())
    }

    pub fn at(&self, location: &str) -> Location {
        self.locations.get(location).cloned().unwrap_or_default()
    }

    pub fn at_mut(&mut self, location: &str) -> &mut Location {
        self.locations.entry(location.to_owned()).or_default()
    }
}

/// One exists for a volume at a time.
pub struct Record {
    /// Locked.
    folder: File,
    pub state: State,
    /// False for the copy of one container, which does not outlive a loss of power.
    pub is_durable: bool,
}

impl Record {
    /// Waits for other users, and completes a file that a crash has left half written.
    pub fn lock(disk: &Disk) -> io::Result<Self> {
        make_folder(&disk.root, FOLDER.as_bytes())?;
        let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        let folder = File::from(fs::openat(&disk.root, FOLDER, flags, Mode::empty())?);
        rustix::io::retry_on_intr(|| fs::flock(&folder, FlockOperation::LockExclusive))?;
        let mut record = Self { folder, state: State::read(disk)?, is_durable: true };
        if let Some(InPlaceWrite { location, staged }) = record.state.rewriting.take() {
            let is_file = |node: &Node| node.kind() == FileType::RegularFile;
            let staged = find(&record.folder, format!("{STAGE}/{staged}").as_bytes())?.filter(is_file);
            if let Some((staged, file)) = staged.zip(disk.node(location.as_bytes())?.filter(is_file)) {
                let length = file.stat().st_size.unsigned_abs();
                if content_of(staged.read()?.take(length))? == content_of(file.read()?.take(length))? {
                    write_in_place(&staged, &file)?;
                }
            }
            record.save_state()?;
        }
        Ok(record)
    }

    /// What was sent, with as much of an interrupted delivery as has arrived.
    pub fn sent(&mut self, disk: &Disk) -> io::Result<Listing> {
        let listing = |name| Ok::<_, io::Error>(read(disk, name)?.and_then(|bytes| Listing::decode(&bytes).ok()));
        let mut sent = listing(FILES)?.unwrap_or_default();
        let Some(next) = listing(NEXT)? else { return Ok(sent) };
        for path in sent.0.keys().chain(next.0.keys()).cloned().collect::<BTreeSet<_>>() {
            let wanted = next.0.get(&path);
            let content = wanted.map(|entry| &entry.content);
            if sent.0.get(&path).map(|entry| &entry.content) != content && disk.look(&path, None, wanted)?.is(content) {
                sent.0.remove(&path);
                sent.0.extend(wanted.map(|entry| (path, entry.clone())));
            }
        }
        self.write(FILES, &sent.encode())?;
        fs::unlinkat(&self.folder, NEXT, AtFlags::empty())?;
        Ok(sent)
    }

    /// An empty folder on the volume's file system.
    pub fn new_stage(&self) -> io::Result<Node> {
        self.remove_stage()?;
        fs::mkdirat(&self.folder, STAGE, Mode::from_raw_mode(0o700))?;
        Ok(Node::open(&self.folder, STAGE.as_bytes())?)
    }

    pub fn remove_stage(&self) -> io::Result<()> {
        match remove_tree_at(&self.folder, STAGE.as_bytes()) {
            Ok(()) | Err(Errno::NOENT) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }

    /// Before the first change of the content. The staged files are on the disk afterwards.
    pub fn begin(&self, next: &Listing) -> io::Result<()> {
        self.write(NEXT, &next.encode())?;
        self.flush()
    }

    /// After the last change.
    pub fn commit(&self) -> io::Result<()> {
        self.flush()?;
        fs::renameat(&self.folder, NEXT, &self.folder, FILES)?;
        self.remove_stage()
    }

    /// Replaces the content of `file` by that of `name` in the stage. Containers that have the file mounted keep its inode.
    pub fn rewrite(&mut self, location: &str, file: &Node, stage: &Node, name: &str) -> io::Result<()> {
        self.state.rewriting = Some(InPlaceWrite { location: location.to_owned(), staged: name.to_owned() });
        self.save_state()?;
        write_in_place(&Node::open(stage, name.as_bytes())?, file)?;
        self.state.rewriting = None;
        self.save_state()
    }

    pub fn save_state(&self) -> io::Result<()> {
        self.write(STATE, &serde_json::to_vec(&self.state)?)
    }

    /// One call for all files takes less time than one for each.
    pub fn flush(&self) -> io::Result<()> {
        if self.is_durable { Ok(fs::syncfs(&self.folder)?) } else { Ok(()) }
    }

    fn write(&self, name: &str, bytes: &[u8]) -> io::Result<()> {
        let temporary = format!("{name}.new");
        // What a crash has left. If it stays, the next call fails.
        let _ = fs::unlinkat(&self.folder, &temporary, AtFlags::empty());
        let mut file = create(&self.folder, temporary.as_bytes())?;
        file.write_all(bytes)?;
        let flush = |file: &File| if self.is_durable { file.sync_all() } else { Ok(()) };
        flush(&file)?;
        fs::renameat(&self.folder, &temporary, &self.folder, name)?;
        flush(&self.folder)
    }
}

/// The files of the record that cannot be decoded. `sent` is what [`Record::sent`] has returned.
pub fn damaged(disk: &Disk, sent: &Listing) -> io::Result<Sample> {
    let mut damaged = Sample::default();
    if read(disk, STATE)?.is_some_and(|bytes| serde_json::from_slice::<State>(&bytes).is_err()) {
        damaged.add(STATE.as_bytes());
    }
    if sent.0.is_empty() && read(disk, FILES)?.is_some_and(|bytes| Listing::decode(&bytes).is_err()) {
        damaged.add(FILES.as_bytes());
    }
    Ok(damaged)
}

fn read(disk: &Disk, name: &str) -> io::Result<Option<Vec<u8>>> {
    let Some(node) = disk.node(format!("{FOLDER}/{name}").as_bytes())? else { return Ok(None) };
    let mut bytes = Vec::new();
    node.read()?.take(MAX_BYTES).read_to_end(&mut bytes)?;
    Ok(Some(bytes))
}

fn write_in_place(from: &Node, to: &Node) -> io::Result<()> {
    let mut file = File::options().write(true).truncate(true).open(to.path())?;
    io::copy(&mut from.read()?, &mut file)?;
    file.sync_all()
}
