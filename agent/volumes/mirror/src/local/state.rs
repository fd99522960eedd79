//! The table of a local copy, kept between two runs. It exists only while the copy is durable and equal to it.

use std::num::NonZeroU32;

use ring::digest::{Context, SHA256};

use crate::digest::Digest;
use crate::disk::{Root, Stamp, scan};
use crate::hash::Key;
use crate::table::{Identity, InodeId, Table};
use crate::wire::{Encode, Input, fields, inventory};
use crate::{Error, Pass, Progress, stored};

const FORMAT: u32 = 1;
const FILE: &[u8] = b"state";
const BOOT_ID: &str = "/proc/sys/kernel/random/boot_id";

/// A digest of all that must be unchanged for a state to be believed.
#[derive(PartialEq)]
pub struct Circumstances(Digest);

impl Circumstances {
    pub fn read(copy: &Root, clones: bool, progress: &Progress) -> Result<Self, Error> {
        let mut sha = Context::new(&SHA256);
        // After a power failure, a file of the source can have its latest ctime and older content.
        sha.update(&std::fs::read(BOOT_ID).map_err(|cause| Error::disk("read", BOOT_ID.as_ref(), cause))?);
        sha.update(&[clones.into()]);
        let mut bytes = Vec::new();
        for entry in scan(copy, &Table::default(), Pass::Live, progress)? {
            let Stamp { identity, size, changed } = entry.stamp;
            bytes.clear();
            fields!(&mut bytes, entry.path, identity.number, identity.born.get(), size, changed);
            sha.update(&bytes);
        }
        Ok(Self(sha.finish().as_ref().try_into().expect("SHA-256 has 32 bytes")))
    }
}

/// The content of the file.
pub struct State {
    circumstances: Circumstances,
    key: Key,
    table: Table,
}

pub fn keep(dir: &Root, circumstances: &Circumstances, key: &Key, table: &Table) -> Result<(), Error> {
    let mut body = circumstances.0.to_vec();
    inventory::write(key, table, &mut body)?;
    for (_, id) in table.names() {
        let inode = &table[id];
        let (number, born) = inode.origin.map_or((0, 0), |origin| (origin.number, origin.born.get()));
        fields!(&mut body, number, born, inode.settled_at, inode.allocated);
    }
    stored::write(dir, FILE, FORMAT, &body)
}

/// Removes the state durably, and returns it if it is intact and was kept under the `present` circumstances.
pub fn take(dir: &Root, present: impl FnOnce() -> Result<Circumstances, Error>) -> Result<Option<(Key, Table)>, Error> {
    let state = stored::read(dir, FILE, FORMAT).ok().flatten().and_then(|body| decode(&body).ok());
    let state = match state {
        Some(State { circumstances, key, table }) if circumstances == present()? => Some((key, table)),
        _ => None,
    };
    if stored::remove_if_present(dir, FILE)? {
        dir.sync(b"")?;
    }
    Ok(state)
}

pub fn decode(body: &[u8]) -> Result<State, Error> {
    let (digest, mut rest) = body.split_first_chunk().ok_or(Error::Invalid("the state is too short"))?;
    let (key, mut table) = inventory::read(&mut rest)?;
    let mut input = Input::new(rest);
    for id in table.names().map(|(_, id)| id).collect::<Vec<InodeId>>() {
        let inode = &mut table[id];
        let number = input.read()?;
        let born = input.read()?;
        inode.origin = NonZeroU32::new(born).map(|born| Identity { number, born });
        inode.settled_at = input.read()?;
        inode.allocated = input.read()?;
    }
    input.finish()?;
    Ok(State { circumstances: Circumstances(*digest), key, table })
}
