//! The net effect of a round on the names of a copy.
//!
//! A replica leaves some checks to the kernel. Here they come first, since a committed journal must not fail.

use std::collections::{BTreeMap, BTreeSet};

use super::journal::Section;
use crate::attributes::Attributes;
use crate::table::{Shape, Table};
use crate::wire::Record;
use crate::{Error, Pass, path};

/// `NAME_MAX` of every file system that holds volumes.
const MAX_NAME: usize = 255;
/// A new folder, or a new block of entries, takes this many bytes.
const BYTES_PER_NAME: u64 = 4096;

#[derive(Default)]
pub struct Names {
    /// Names of the previous generation that are gone or lead to another inode.
    removed: BTreeSet<Vec<u8>>,
    /// With the inode's name in the stage, or `None` for a folder.
    added: BTreeMap<Vec<u8>, Option<Vec<u8>>>,
    folders: BTreeMap<Vec<u8>, Attributes>,
}

impl Names {
    /// Notes a name that `table` has just received.
    pub fn add(&mut self, table: &mut Table, path: &[u8], staged: Option<Vec<u8>>) -> Result<(), Error> {
        let (parent, name) = path::split(path);
        if name.len() > MAX_NAME || table[table.find(parent)?].shape != Shape::Folder {
            return Err(Error::Invalid("a name is too long or not in a folder"));
        }
        table.touch_parent(path);
        self.added.insert(path.to_vec(), staged);
        Ok(())
    }

    /// Removes the name from `table` too.
    pub fn remove(&mut self, table: &mut Table, path: &[u8]) -> Result<(), Error> {
        table.remove(path)?;
        if table.has_content(path) {
            return Err(Error::Invalid("a folder is removed before its content"));
        }
        table.touch_parent(path);
        self.folders.remove(path);
        if self.added.remove(path).is_none() {
            self.removed.insert(path.to_vec());
        }
        Ok(())
    }

    pub fn set_folder(&mut self, path: Vec<u8>, attributes: Attributes) {
        self.folders.insert(path, attributes);
    }

    /// An estimate of the bytes that applying needs.
    pub fn growth(&self) -> u64 {
        let bytes = |(path, staged): (&Vec<u8>, &Option<_>)| match staged {
            None => BYTES_PER_NAME,
            Some(_) => 2 * path::split(path).1.len() as u64 + 32,
        };
        self.added.iter().map(bytes).sum::<u64>() + self.folders.len() as u64 * BYTES_PER_NAME
    }

    /// Writes the final section of the journal.
    pub fn write(self, mut out: Section<'_>) -> Result<(), Error> {
        out.push(&Record::Begin { kind: Pass::Live, files: 0, size: 0 })?;
        // New names are removed too, because an earlier attempt may have made them.
        let changed: BTreeSet<_> = self.removed.iter().chain(self.added.keys()).collect();
        changed.into_iter().rev().try_for_each(|path| out.push(&Record::Remove { path }))?;
        for (path, staged) in &self.added {
            out.push(&staged.as_ref().map_or(Record::MakeFolder { path }, |from| Record::Link { from, to: path }))?;
        }
        for (path, attributes) in self.folders.into_iter().rev() {
            out.push(&Record::Change { path: &path, size: 0 })?;
            out.push(&Record::Close { attributes })?;
        }
        out.end()
    }
}
