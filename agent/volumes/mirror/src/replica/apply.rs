//! Applies the records of one pass. The table checks each record before the disk sees it.

use std::io::Read;

use super::Replica;
use super::edit::Edit;
use crate::digest::{Digest, digest};
use crate::disk::Context;
use crate::table::Shape;
use crate::wire::{FrameReader, OUT_OF_ORDER, Record};
use crate::write::check_space;
use crate::{Error, Pass, PassSummary, Progress};

pub fn apply(replica: &mut Replica, input: &mut dyn Read, progress: &Progress) -> Result<PassSummary, Error> {
    let mut frames = FrameReader::new(input);
    let mut records = frames.next()?;
    let Record::Begin { kind, files, size } = records.read()? else { return Err(OUT_OF_ORDER) };
    progress.set_size(size);
    check_space(&replica.root, &replica.table, size)?;
    let mut open = None::<Edit>;
    let mut sent = 0;
    loop {
        progress.check()?;
        if records.is_empty() {
            records = frames.next()?;
        }
        match (records.read()?, &mut open) {
            (Record::MakeFolder { path }, None) => replica.make_folder(path)?,
            (Record::Remove { path }, None) => replica.remove(path)?,
            (Record::Rename { from, to }, None) => replica.rename(from, to)?,
            (Record::Link { from, to }, None) => replica.link(from, to)?,
            (Record::Create { path, shape, size }, None) => open = Some(Edit::create(replica, path, shape, size)?),
            (Record::Change { path, size }, None) => open = Some(Edit::change(replica, path, size)?),
            (Record::Write { block, content }, Some(edit)) => {
                edit.write(replica, block, content)?;
                sent += content.len() as u64;
                progress.add(content.len() as u64);
            }
            (Record::Punch { block, count }, Some(edit)) => edit.punch(replica, block, count)?,
            (Record::Close { attributes }, open) => {
                open.take().ok_or(OUT_OF_ORDER)?.close(replica, &attributes, kind)?
            }
            (Record::End { read, digest }, None) => {
                records.finish()?;
                replica.check_digest(kind, digest)?;
                replica.unsynced.sync(&replica.root, &replica.table, progress)?;
                return Ok(PassSummary { kind, files, size, read, sent });
            }
            (Record::Begin { .. }, _) | (Record::Write { .. } | Record::Punch { .. }, None) | (_, Some(_)) => {
                return Err(OUT_OF_ORDER);
            }
        }
    }
}

impl Replica {
    pub(crate) fn check_digest(&self, kind: Pass, expected: Option<Digest>) -> Result<(), Error> {
        let names = self.table.names().map(|(path, id)| (&**path, id));
        match (kind, expected) {
            (Pass::Live, None) => Ok(()),
            (Pass::Last, Some(expected)) if expected == digest(&self.table, names) => Ok(()),
            (Pass::Last, Some(_)) => Err(Error::DigestMismatch { path: self.root.shown(b"") }),
            (Pass::Live, Some(_)) | (Pass::Last, None) => Err(Error::Invalid("exactly the last pass has a digest")),
        }
    }

    fn make_folder(&mut self, path: &[u8]) -> Result<(), Error> {
        self.table.create(path.into(), Shape::Folder)?;
        self.table.touch_parent(path);
        self.root.make_folder(path).context("create", &self.root, path)
    }

    fn remove(&mut self, path: &[u8]) -> Result<(), Error> {
        self.table.remove(path)?;
        self.table.touch_parent(path);
        self.unsynced.lose(path);
        self.root.remove(path).context("remove", &self.root, path)
    }

    fn rename(&mut self, from: &[u8], to: &[u8]) -> Result<(), Error> {
        self.table.rename(from, to.into())?;
        self.table.touch_parent(from);
        self.table.touch_parent(to);
        self.unsynced.lose(from);
        self.root.rename(from, to).context("rename a file to", &self.root, to)
    }

    fn link(&mut self, from: &[u8], to: &[u8]) -> Result<(), Error> {
        self.table.link(from, to.into())?;
        self.table.touch_parent(to);
        self.root.link(from, to).context("create the hard link", &self.root, to)
    }
}
