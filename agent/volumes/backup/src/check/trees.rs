//! Follows the trees of backups to each blob.

use std::collections::{BTreeSet, HashSet};

use skep_mirror::tree::{Shape, shown};

use crate::Error;
use crate::format::{BlobKind, Id, Index, IndexFile, Location, Notes, TreeReader};
use crate::session::Session;

pub struct TreeCheck<'a> {
    session: &'a Session<'a>,
    index: &'a Index,
    reader: TreeReader<'a>,
    trusted_packs: usize,
    read: HashSet<(BlobKind, Id)>,
    /// The numbers of the marked packs that are needed.
    marked: BTreeSet<u32>,
}

impl<'a> TreeCheck<'a> {
    pub fn new(session: &'a Session<'a>, index: &'a Index) -> Self {
        Self {
            session,
            index,
            reader: TreeReader::new(session, index),
            trusted_packs: 0,
            read: Default::default(),
            marked: Default::default(),
        }
    }

    /// Skips the trees in so many first packs of the index.
    pub fn trusting(self, trusted_packs: usize) -> Self {
        Self { trusted_packs, ..self }
    }

    pub fn walk(&mut self, backup: &str, root: Id) -> Result<(), Error> {
        let session = self.session;
        let mut pending = vec![root];
        while let Some(id) = pending.pop() {
            session.failure.check()?;
            let is_trusted =
                self.locate(BlobKind::Tree, id).is_some_and(|blob| (blob.pack as usize) < self.trusted_packs);
            if is_trusted || !self.read.insert((BlobKind::Tree, id)) {
                continue;
            }
            let mut cursor = self.reader.open(id)?;
            while let Some((name, node)) = cursor.next(session)? {
                let damaged = |reason: &str| session.damaged(format!("{} of backup {backup} {reason}", shown(&name)));
                let (shape, _) = node.shape().zip(node.attributes()).ok_or_else(|| damaged("is invalid"))?;
                if shape == Shape::Folder {
                    pending.push(node.subtree.ok_or_else(|| damaged("is invalid"))?);
                } else if shape == Shape::File {
                    match self.size_of(node.content.as_deref().unwrap_or_default()) {
                        Err(Error::Damaged { reason, .. }) => {
                            return Err(damaged(&format!("cannot be read: {reason}")));
                        }
                        Err(error) => return Err(error),
                        Ok(size) if size != node.size => return Err(damaged("has the wrong size")),
                        Ok(_) => {}
                    }
                }
            }
        }
        Ok(())
    }

    /// Takes the marks off the packs that the backups need: restic does not read marked packs.
    pub fn unmark(self) -> Result<(), Error> {
        IndexFile::write_all(self.session, self.index.entries(&self.marked), &Notes::default())
    }

    /// Of a file with these blobs. Those in damaged or marked packs are read.
    fn size_of(&mut self, blobs: &[Id]) -> Result<u64, Error> {
        let mut size = 0;
        for &id in blobs {
            let blob =
                self.locate(BlobKind::Data, id).ok_or_else(|| self.session.damaged("one of its packs is missing"))?;
            let pack = self.index.pack(blob);
            let is_doubtful = pack.is_marked || self.session.seen().damaged.contains(&pack.id);
            if is_doubtful && self.read.insert((BlobKind::Data, id)) {
                self.reader.blob(BlobKind::Data, id)?;
            }
            size += blob.size();
        }
        Ok(size)
    }

    fn locate(&mut self, kind: BlobKind, id: Id) -> Option<&'a Location> {
        let blob = self.index.find(kind, &id)?;
        if self.index.pack(blob).is_marked {
            self.marked.insert(blob.pack);
        }
        Some(blob)
    }
}
