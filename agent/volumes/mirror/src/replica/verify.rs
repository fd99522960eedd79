//! The copy's side of a scrub: its disk must have exactly what the rounds have written.

use std::io;
use std::num::NonZeroU64;

use rustix::fs::{Advice, OFlags, fadvise};

use super::Replica;
use crate::Error;
use crate::disk::{Lister, is_disk_failure, is_replaced};
use crate::path::SharedPath;
use crate::scrub::{Compared, Verify, compare};
use crate::table::{InodeId, Shape, Table};
use crate::wire::hash_attributes;

enum Verdict {
    Equal(Compared),
    Differs(&'static str),
}

impl Verify for &mut Replica {
    fn table(&self) -> &Table {
        &self.table
    }

    fn verify(&mut self, path: &SharedPath, id: InodeId, offset: u64, buffer: &mut [u8]) -> Result<Compared, Error> {
        let how = match self.compare_inode(path, id, offset, buffer) {
            Ok(Verdict::Equal(_)) if self.table[id].shape == Shape::Folder && !self.has_same_names(path)? => {
                "has lost or gained a name"
            }
            Ok(Verdict::Equal(compared)) => return Ok(compared),
            Ok(Verdict::Differs(how)) => how,
            Err(error) if is_replaced(&error) => "is missing",
            Err(error) if is_disk_failure(&error) => "cannot be read from the disk",
            Err(cause) => return Err(Error::Disk { action: "read", path: self.root.shown(path), cause }),
        };
        Err(Error::Differs { path: self.root.shown(path), how })
    }
}

impl Replica {
    fn compare_inode(&mut self, path: &[u8], id: InodeId, offset: u64, buffer: &mut [u8]) -> io::Result<Verdict> {
        let expected = &self.table[id];
        let (handle, status) = self.root.open_inode(path, OFlags::RDONLY)?;
        let file = handle.file();
        if status.shape(file, b"")? != expected.shape || status.stamp().size != expected.size {
            return Ok(Verdict::Differs("has another type or size"));
        }
        if Some(hash_attributes(&mut self.hasher, &handle.attributes(&status)?)) != expected.attributes {
            return Ok(Verdict::Differs("was changed by another program"));
        }
        if expected.shape != Shape::File {
            return Ok(Verdict::Equal(Compared::default()));
        }
        // The cache may have what the disk has lost.
        if offset == 0 {
            fadvise(file, 0, None, Advice::DontNeed)?;
        }
        let compared = compare(file, offset..expected.size, &expected.blocks, &mut self.hasher, buffer)?;
        fadvise(file, 0, compared.resume_at.and_then(NonZeroU64::new), Advice::DontNeed)?;
        Ok(if compared.differing.is_empty() { Verdict::Equal(compared) } else { Verdict::Differs("has other content") })
    }

    fn has_same_names(&self, folder: &[u8]) -> Result<bool, Error> {
        let listed = Lister::new(&self.root)?.list(folder)?;
        let expected = self.table.children(folder).map(|(name, _)| name);
        Ok(listed.iter().map(|(name, _)| name.as_slice()).eq(expected))
    }
}
