//! The segments of the archive: `SERVICE_ID/NUMBER.zst`, each a sequence of blocks that only grows.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use skep_proto::model::ContainerId;
use skep_proto::model::history::Origin;

use super::block::{HEADER, Header};
use super::tail::Cursor;
use super::{number_of, paths_in};

pub struct Catalog {
    root: PathBuf,
    /// By id.
    pub services: BTreeMap<String, Service>,
    /// Of containers whose own logs exist.
    pub archived: BTreeMap<ContainerId, Archived>,
    /// The number of the next segment, of any service.
    next: u64,
}

/// The part of a container's log that the archive has.
#[derive(Default)]
pub struct Archived {
    /// Its end.
    pub cursor: Cursor,
    /// The time of its first line in each segment, by the segment's number.
    starts: BTreeMap<u64, u64>,
}

#[derive(Default)]
pub struct Service {
    /// That of its newest release.
    pub origin: Origin,
    /// A label can change.
    pub stacks: BTreeSet<String>,
    /// Oldest first.
    pub segments: VecDeque<Segment>,
    /// Blocks may be added to the last segment. One of an earlier process is never continued.
    is_open: bool,
}

#[derive(Debug, Clone)]
pub struct Segment {
    pub number: u64,
    pub path: PathBuf,
    /// Bytes of the file.
    pub size: u64,
    /// Bytes of the blocks that can be found. The rest is damaged.
    pub readable: u64,
    /// The times of its earliest and latest lines.
    pub first: u64,
    pub last: u64,
    /// It has blocks that may not be on the disk yet.
    pub is_dirty: bool,
}

impl Catalog {
    /// Reads the headers of all blocks, and the cursors of the `live` containers from them.
    pub fn load(root: PathBuf, live: &BTreeSet<ContainerId>) -> io::Result<Self> {
        let mut catalog = Self { root, services: BTreeMap::new(), archived: BTreeMap::new(), next: 0 };
        for folder in paths_in(&catalog.root)?.into_iter().filter(|path| path.is_dir()) {
            let id = folder.file_name().unwrap_or_default().to_string_lossy().into_owned();
            for path in paths_in(&folder)? {
                let Some(number) = number_of(&path) else { continue };
                catalog.next = catalog.next.max(number.saturating_add(1));
                // One bad file must not hide the others.
                if let Err(error) = catalog.load_segment(&id, number, &path, live) {
                    tracing::warn!(path = %path.display(), %error, "cannot read a segment of the log archive");
                }
            }
        }
        Ok(catalog)
    }

    fn load_segment(&mut self, id: &str, number: u64, path: &Path, live: &BTreeSet<ContainerId>) -> io::Result<()> {
        let file = OpenOptions::new().read(true).write(true).open(path)?;
        let found = file.metadata()?;
        let service = self.services.entry(id.to_owned()).or_default();
        let mut segment = Segment { size: found.len(), ..Segment::new(number, path.to_owned()) };
        let mut head = Vec::new();
        while segment.readable < segment.size {
            let header = read_header(&file, segment.readable)?;
            let needed = header.map_or(HEADER, |header| header.size()) as u64;
            if segment.readable + needed > segment.size {
                // A crash interrupted this write. Its lines are still in the container's log.
                file.set_len(segment.readable)?;
                segment.size = segment.readable;
                break;
            }
            let Some(header) = header else { break };
            head.resize(header.head_size(), 0);
            file.read_exact_at(&mut head, segment.readable)?;
            // A search reports the damage.
            if let Ok(origin) = header.origin(&head) {
                service.describe(&origin);
            }
            segment.add(&header);
            if live.contains(&header.container) {
                self.archived.entry(header.container).or_default().add(number, &header);
            }
        }
        if segment.readable == 0 {
            segment.last = u64::try_from(found.mtime()).unwrap_or_default().saturating_mul(1_000_000_000);
        }
        service.segments.push_back(segment);
        Ok(())
    }

    /// Adds a block to its service's last segment, or to a new one if that `is_complete`.
    pub fn append(&mut self, origin: &Origin, block: &[u8], is_complete: impl Fn(&Segment) -> bool) -> io::Result<()> {
        let header = Header::parse(block).ok_or(io::ErrorKind::InvalidInput)?;
        let folder = self.root.join(&origin.service_id);
        let service = self.services.entry(origin.service_id.clone()).or_default();
        service.describe(origin);
        if !service.is_open || service.segments.back().is_none_or(is_complete) {
            fs::create_dir_all(&folder)?;
            service.segments.push_back(Segment::new(self.next, folder.join(format!("{:012}.zst", self.next))));
            self.next = self.next.saturating_add(1);
        }
        let segment = service.segments.back_mut().expect("one was added if there was none");
        let file = OpenOptions::new().create(true).truncate(false).write(true).mode(0o600).open(&segment.path);
        let written = file.and_then(|file| {
            // If this fails too, the next start removes the incomplete block.
            file.write_all_at(block, segment.size).inspect_err(|_| drop(file.set_len(segment.size)))
        });
        service.is_open = written.is_ok();
        written?;
        segment.add(&header);
        segment.size = segment.readable;
        segment.is_dirty = true;
        self.archived.entry(header.container).or_default().add(segment.number, &header);
        Ok(())
    }

    /// Removes the oldest segment of a service.
    pub fn remove_oldest(&mut self, id: &str) -> io::Result<()> {
        let Some(service) = self.services.get_mut(id) else { return Ok(()) };
        match service.segments.front().map(|segment| fs::remove_file(&segment.path)) {
            Some(Err(error)) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => {}
        }
        if let Some(removed) = service.segments.pop_front() {
            self.archived.values_mut().for_each(|archived| _ = archived.starts.remove(&removed.number));
        }
        if service.segments.is_empty() {
            self.services.remove(id);
            // Fails if somebody has put other files there.
            let _ = fs::remove_dir(self.root.join(id));
        }
        Ok(())
    }
}

impl Archived {
    /// The time of its first line; `None` if all its blocks were removed.
    pub fn start(&self) -> Option<u64> {
        self.starts.values().next().copied()
    }

    fn add(&mut self, segment: u64, header: &Header) {
        self.cursor = header.cursor;
        self.starts.entry(segment).or_insert(header.first);
    }
}

impl Service {
    fn describe(&mut self, origin: &Origin) {
        if !self.stacks.contains(&origin.stack) {
            self.stacks.insert(origin.stack.clone());
        }
        if origin.version >= self.origin.version {
            self.origin.clone_from(origin);
        }
    }
}

impl Segment {
    fn new(number: u64, path: PathBuf) -> Self {
        Self { number, path, size: 0, readable: 0, first: u64::MAX, last: 0, is_dirty: false }
    }

    fn add(&mut self, header: &Header) {
        self.readable += header.size() as u64;
        self.first = self.first.min(header.first);
        self.last = self.last.max(header.cursor.last);
    }
}

/// `None` if there is no header at this place.
pub fn read_header(file: &File, offset: u64) -> io::Result<Option<Header>> {
    let mut bytes = [0; HEADER];
    match file.read_exact_at(&mut bytes, offset) {
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Ok(None),
        read => read.map(|()| Header::parse(&bytes)),
    }
}
