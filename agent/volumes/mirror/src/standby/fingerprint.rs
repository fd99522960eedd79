//! What a copy held at the end of a round. It shows damage when the table is gone, as after a restart.

use std::path::Path;

use crate::digest::{Digest, digest_of_blocks};
use crate::disk::Root;
use crate::hash::{Hash, Hasher, Key};
use crate::replica::{Reading, survey};
use crate::table::Table;
use crate::wire::{Decode, Encode, Input, fields};
use crate::{Error, Progress, Replica};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Fingerprint {
    /// Of the hashes in the table.
    pub key: Key,
    /// Of the names, types, sizes and attributes.
    outline: Digest,
    /// Of those and the content. Blocks of zeros are left out, since a file system may store them as holes.
    whole: Digest,
}

impl Fingerprint {
    pub fn of(replica: &mut Replica) -> Self {
        let zeros = replica.hasher.zeros();
        Self { key: replica.key, outline: outline(&replica.table), whole: whole(&replica.table, zeros) }
    }

    /// Compares the copy, with its content if that has at most `readable` bytes. What is read is subtracted from them.
    pub fn matches(&self, copy: &Path, readable: &mut u64, progress: &Progress) -> Result<bool, Error> {
        let root = Root::open(copy)?;
        let mut hasher = Hasher::new(&self.key);
        let table = survey(&root, &mut hasher, Reading::NoContent, progress)?;
        if outline(&table) != self.outline {
            return Ok(false);
        }
        let Some(rest) = readable.checked_sub(table.allocated()) else { return Ok(true) };
        *readable = rest;
        let table = survey(&root, &mut hasher, Reading::Content, progress)?;
        Ok(whole(&table, hasher.zeros()) == self.whole)
    }
}

fn whole(table: &Table, zeros: Hash) -> Digest {
    digest_of_blocks(table, table.names().map(|(path, id)| (&**path, id)), |block| block.hash != zeros)
}

fn outline(table: &Table) -> Digest {
    digest_of_blocks(table, table.names().map(|(path, id)| (&**path, id)), |_| false)
}

impl Encode for Fingerprint {
    fn encode(&self, out: &mut Vec<u8>) {
        fields!(out, self.key, self.outline, self.whole);
    }
}

impl Decode<'_> for Fingerprint {
    fn decode(input: &mut Input<'_>) -> Result<Self, Error> {
        Ok(Self { key: input.read()?, outline: input.read()?, whole: input.read()? })
    }
}
