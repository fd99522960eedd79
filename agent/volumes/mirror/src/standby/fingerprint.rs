//! What a copy held at the end of a round. It shows damage when the table is gone, as after a restart.

use std::path::Path;

use crate::digest::{Digest, digest_of_blocks};
use crate::disk::Root;
use crate::hash::{Hasher, Key};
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
        let table = &replica.table;
        let names = table.names().map(|(path, id)| (&**path, id));
        Self {
            key: replica.key,
            outline: outline(table),
            whole: digest_of_blocks(table, names, |block| block.hash != zeros),
        }
    }

    /// Compares all but the content of files, which takes no time for their size.
    pub fn matches_outline(&self, copy: &Path, progress: &Progress) -> Result<bool, Error> {
        let table = survey(&Root::open(copy)?, &mut Hasher::new(&self.key), Reading::NoContent, progress)?;
        Ok(outline(&table) == self.outline)
    }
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
