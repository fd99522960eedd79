//! The journal of one volume: the net effect of a round, in a form that can be applied again from any point.
//!
//! Every inode that the round touches, apart from folders, has a name in the stage that stays until the generation is
//! recorded. So no step depends on how far an earlier attempt came: blocks, sizes and attributes are absolute, and
//! every name that changes is first removed and then linked from the stage.

use std::fs::File;
use std::io::{self, Seek};
use std::path::Path;

use rustix::fs::OFlags;

use crate::disk::{Context, Root, is_replaced};
use crate::table::Shape;
use crate::wire::{FrameWriter, Record, read_records};
use crate::write::{Unsynced, Writer};
use crate::{Error, Progress, stored};

const FILE: &[u8] = b"journal";
const END: Record<'_> = Record::End { read: 0, digest: None };

/// Called before each step of applying, which ends with its error.
pub type Proceed<'a> = &'a mut dyn FnMut() -> Result<(), Error>;

/// Sections of records. The final one has paths in the copy, and the others have names in the stage.
pub struct Journal(File);

pub struct Section<'a> {
    frames: FrameWriter<'a>,
    /// For messages.
    path: String,
}

impl Journal {
    pub fn create(stage: &Root) -> Result<Self, Error> {
        let file = stage.create(FILE, &Shape::File).and_then(|handle| handle.file().try_clone());
        file.map(Self).context("create", stage, FILE)
    }

    pub fn section(&mut self, stage: &Root) -> Section<'_> {
        Section { frames: FrameWriter::new(&mut self.0), path: stage.shown(FILE) }
    }

    pub fn sync(&self, stage: &Root) -> Result<(), Error> {
        self.0.sync_all().context("sync", stage, FILE)
    }
}

impl Section<'_> {
    pub fn push(&mut self, record: &Record<'_>) -> Result<(), Error> {
        self.frames.push(record).map_err(|error| self.blame_disk(error))
    }

    pub fn end(mut self) -> Result<(), Error> {
        self.push(&END)?;
        self.frames.flush().map_err(|error| self.blame_disk(error))
    }

    fn blame_disk(&self, error: Error) -> Error {
        let Error::Connection(cause) = error else { return error };
        Error::Disk { action: "write", path: self.path.clone(), cause }
    }
}

/// Applies the journal in `stage` to `copy`, and makes the result durable.
pub fn replay(stage: &Path, copy: &Path, proceed: Proceed<'_>) -> Result<(), Error> {
    let open = |path| Root::open(path).map(|root| Writer::new(root, Unsynced::nothing()));
    let mut stage = open(stage)?;
    let mut copy = open(copy)?;
    apply(&mut stage, &mut copy, proceed).map_err(|error| {
        if let Error::Connection(cause) = error {
            return Error::Disk { action: "read", path: stage.root.shown(FILE), cause };
        }
        let is_damage = matches!(error, Error::Invalid(_) | Error::UnknownFormat { .. });
        if is_damage { stored::damaged(&stage.root, FILE) } else { error }
    })?;
    for mut writer in [stage, copy] {
        proceed()?;
        writer.unsynced.sync_added(&writer.root, &Progress::default())?;
    }
    Ok(())
}

fn apply(stage: &mut Writer, copy: &mut Writer, proceed: Proceed<'_>) -> Result<(), Error> {
    let (handle, status) = stage.root.open_inode(FILE, OFlags::RDONLY).context("open", &stage.root, FILE)?;
    let mut file = handle.file();
    let mut is_in_copy = false;
    while !is_in_copy {
        read_records(&mut file, |record| {
            proceed()?;
            match record {
                // It marks the final section.
                Record::Begin { .. } => is_in_copy = true,
                _ if !is_in_copy => stage.apply(&record)?,
                Record::Remove { path } => remove_if_present(&copy.root, path).context("remove", &copy.root, path)?,
                Record::Link { from, to } => {
                    copy.root.link_from(&stage.root, from, to).context("create the hard link", &copy.root, to)?;
                }
                _ => copy.apply(&record)?,
            }
            Ok(())
        })?;
    }
    match file.stream_position().context("read", &stage.root, FILE)? == status.stamp().size {
        true => Ok(()),
        false => Err(Error::Invalid("a record follows the end")),
    }
}

fn remove_if_present(copy: &Root, path: &[u8]) -> io::Result<()> {
    copy.remove(path).or_else(|error| if is_replaced(&error) { Ok(()) } else { Err(error) })
}
