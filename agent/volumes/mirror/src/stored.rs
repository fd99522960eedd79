//! Small files of this crate's own, which are replaced as a whole: a format number, a body, and the SHA-256 of both.

use std::io::{self, Read, Write};

use ring::digest::{Context as Sha, SHA256, SHA256_OUTPUT_LEN};
use rustix::fs::OFlags;

use crate::Error;
use crate::disk::{Context, Root};
use crate::table::Shape;

const FORMAT: [u8; 4] = 1u32.to_le_bytes();
const UNFINISHED: &[u8] = b"unfinished";

/// Replaces the file atomically and durably.
pub fn write(dir: &Root, name: &[u8], body: &[u8]) -> Result<(), Error> {
    remove_if_present(dir, UNFINISHED)?;
    let write = || {
        let handle = dir.create(UNFINISHED, &Shape::File)?;
        [&FORMAT, body, &checksum(body)].into_iter().try_for_each(|part| handle.file().write_all(part))?;
        handle.file().sync_all()?;
        dir.rename(UNFINISHED, name)
    };
    write().context("write", dir, name)?;
    dir.sync(b"")
}

/// The body, or `None` if there is no such file.
pub fn read(dir: &Root, name: &[u8]) -> Result<Option<Vec<u8>>, Error> {
    let mut bytes = Vec::new();
    match dir.open_inode(name, OFlags::RDONLY).and_then(|(handle, _)| handle.file().read_to_end(&mut bytes)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        result => result.context("read", dir, name)?,
    };
    match bytes.strip_prefix(&FORMAT).and_then(<[u8]>::split_last_chunk) {
        Some((body, sum)) if *sum == checksum(body) => Ok(Some(body.to_vec())),
        _ => Err(damaged(dir, name)),
    }
}

/// Returns whether the file was there. The removal is not yet durable.
pub fn remove_if_present(dir: &Root, name: &[u8]) -> Result<bool, Error> {
    match dir.remove(name) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
        result => result.map(|()| true).context("remove", dir, name),
    }
}

pub fn damaged(dir: &Root, name: &[u8]) -> Error {
    let cause = io::Error::new(io::ErrorKind::InvalidData, "it is damaged, or a newer version has written it");
    Error::Disk { action: "read", path: dir.shown(name), cause }
}

fn checksum(body: &[u8]) -> [u8; SHA256_OUTPUT_LEN] {
    let mut sha = Sha::new(&SHA256);
    sha.update(&FORMAT);
    sha.update(body);
    sha.finish().as_ref().try_into().expect("SHA-256 has 32 bytes")
}
