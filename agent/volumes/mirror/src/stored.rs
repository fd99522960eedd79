//! Small files of this crate's own, which are replaced as a whole: a format number, a body, and the SHA-256 of both.

use std::io::{self, Read, Write};

use ring::digest::{SHA256, SHA256_OUTPUT_LEN, digest};
use rustix::fs::OFlags;

use crate::Error;
use crate::disk::{Context, Root};
use crate::table::Shape;

const UNFINISHED: &[u8] = b"unfinished";

/// Replaces the file atomically and durably.
pub fn write(dir: &Root, name: &[u8], format: u32, body: &[u8]) -> Result<(), Error> {
    let content = [&format.to_le_bytes(), body].concat();
    remove_if_present(dir, UNFINISHED)?;
    let write = || {
        let handle = dir.create(UNFINISHED, &Shape::File)?;
        handle.file().write_all(&content)?;
        handle.file().write_all(digest(&SHA256, &content).as_ref())?;
        handle.file().sync_all()?;
        dir.rename(UNFINISHED, name)
    };
    write().context("write", dir, name)?;
    dir.sync(b"")
}

/// The body, or `None` if there is no such file. Its format is at most `latest_format`.
pub fn read(dir: &Root, name: &[u8], latest_format: u32) -> Result<Option<Vec<u8>>, Error> {
    let mut bytes = Vec::new();
    match dir.open_inode(name, OFlags::RDONLY).and_then(|(handle, _)| handle.file().read_to_end(&mut bytes)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        result => result.context("read", dir, name)?,
    };
    if let Some((content, sum)) = bytes.split_last_chunk::<SHA256_OUTPUT_LEN>()
        && sum == digest(&SHA256, content).as_ref()
        && let Some((format, body)) = content.split_first_chunk()
        && u32::from_le_bytes(*format) <= latest_format
    {
        return Ok(Some(body.to_vec()));
    }
    Err(damaged(dir, name))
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
