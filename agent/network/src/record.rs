//! Records on disk: a format number, then the value in postcard. A record is written to a temporary file and renamed,
//! so that a reader sees either the old or the new one.
//!
//! No record here is the only copy of anything: the daemon requests its bridges again, and the managers send their view
//! again. A record that cannot be read therefore counts as missing.

use std::fs;
use std::io;
use std::path::Path;

use rustix::fs::{CWD, RenameFlags, renameat_with};
use serde::Serialize;
use serde::de::DeserializeOwned;
use skep_io::file::{self, Kind};

use crate::error::NetworkError;

/// Format of all records in this crate. A change that older code cannot read needs the next number.
const FORMAT: u16 = 1;

/// Bytes that postcard cannot decode.
pub type Malformed = postcard::DeserializerError<postcard::UnexpectedEnd, !>;

/// Writes a record without a flush.
pub fn write<T: Serialize>(path: &Path, value: &T) -> Result<(), NetworkError> {
    write_with(path, value, &[]).map(drop)
}

/// Like [`write`], with a trailer after the value; returns the record's size in bytes.
pub fn write_with<T: Serialize>(path: &Path, value: &T, trailer: &[u8]) -> Result<usize, NetworkError> {
    let mut bytes = encode(path, value)?;
    bytes.extend(trailer);
    file::replace(path, &bytes, Kind::Volatile).map_err(|source| write_error(path, source))?;
    Ok(bytes.len())
}

/// Writes and flushes a record that rarely changes, unless the file has this value already.
pub fn write_durable<T: Serialize>(path: &Path, value: &T) -> Result<(), NetworkError> {
    let bytes = encode(path, value)?;
    if fs::read(path).is_ok_and(|stored| stored == bytes) {
        return Ok(());
    }
    file::replace(path, &bytes, Kind::Durable).map_err(|source| write_error(path, source))
}

/// Like [`write`], for a record that changes with each container.
///
/// When a rename replaces a file, ext4 and Btrfs write the new one to disk at once (ext4(5), `auto_da_alloc`). An
/// exchange is just as atomic, and stays in the page cache.
pub fn write_by_exchange<T: Serialize>(path: &Path, value: &T) -> Result<(), NetworkError> {
    let temporary = path.with_extension("new");
    let exchange = |()| match renameat_with(CWD, &temporary, CWD, path, RenameFlags::EXCHANGE) {
        Ok(()) => fs::remove_file(&temporary),
        // It is the first record, or the file system cannot exchange files.
        Err(_) => fs::rename(&temporary, path),
    };
    let written = fs::write(&temporary, encode(path, value)?).and_then(exchange);
    // A full disk leaves an empty file, which nothing would remove later.
    written.inspect_err(|_| _ = fs::remove_file(&temporary)).map_err(|source| write_error(path, source))
}

fn encode<T: Serialize>(path: &Path, value: &T) -> Result<Vec<u8>, NetworkError> {
    let mut bytes = FORMAT.to_le_bytes().to_vec();
    postcard::to_extend(value, &mut bytes).map_err(|error| write_error(path, io::Error::other(error)))?;
    Ok(bytes)
}

fn write_error(path: &Path, source: io::Error) -> NetworkError {
    NetworkError::Record { step: "write", path: path.display().to_string(), source }
}

/// Reads a record; `None` when there is none, or it cannot be read.
pub fn read<T: DeserializeOwned>(path: &Path) -> Option<T> {
    read_with::<T, ()>(path).map(|(value, ())| value)
}

/// Reads a record that was written as a pair. A record from an older daemon has only the first value; the second one is
/// then the default. Older daemons read the first value and ignore the rest.
pub fn read_with<T: DeserializeOwned, U: DeserializeOwned + Default>(path: &Path) -> Option<(T, U)> {
    read_as(path, |bytes| {
        let (first, mut rest) = postcard::take_from_bytes(bytes)?;
        Ok((first, next_part(&mut rest)?))
    })
}

/// Like [`read`], with a custom parser.
pub fn read_as<T>(path: &Path, parse: impl FnOnce(&[u8]) -> Result<T, Malformed>) -> Option<T> {
    let reason = match fs::read(path) {
        Ok(bytes) => match bytes.strip_prefix(&FORMAT.to_le_bytes()).map(parse) {
            Some(Ok(value)) => return Some(value),
            Some(Err(error)) => error.to_string(),
            None => format!("it does not begin with the format number {FORMAT}"),
        },
        Err(error) if error.kind() == io::ErrorKind::NotFound => return None,
        Err(error) => error.to_string(),
    };
    tracing::warn!(path = %path.display(), reason, "cannot read a record of the network; its content is rebuilt");
    None
}

/// Takes the next part of a record; the default when an older daemon wrote no such part.
pub fn next_part<T: DeserializeOwned + Default>(rest: &mut &[u8]) -> Result<T, Malformed> {
    if rest.is_empty() {
        return Ok(T::default());
    }
    let (part, left) = postcard::take_from_bytes(rest)?;
    *rest = left;
    Ok(part)
}

/// Deletes a record, if it exists.
pub fn delete(path: &Path) -> Result<(), NetworkError> {
    match fs::remove_file(path) {
        Err(source) if source.kind() != io::ErrorKind::NotFound => {
            Err(NetworkError::Record { step: "delete", path: path.display().to_string(), source })
        }
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_exchanged_record_is_replaced_without_leftovers() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("a");
        for value in [vec![1u32, 2], vec![3]] {
            write_by_exchange(&path, &value).unwrap();
            assert_eq!(read(&path), Some(value));
            assert_eq!(fs::read_dir(&folder).unwrap().count(), 1);
        }
    }

    #[test]
    fn a_record_is_read_back_and_a_damaged_one_counts_as_missing() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("a");
        assert_eq!(read::<Vec<u32>>(&path), None);
        write(&path, &vec![1u32, 2]).unwrap();
        assert_eq!(read::<Vec<u32>>(&path), Some(vec![1, 2]));
        assert_eq!(read_with::<Vec<u32>, u8>(&path), Some((vec![1, 2], 0)));
        write_durable(&path, &(vec![1u32, 2], 7u8)).unwrap();
        assert_eq!(read_with::<Vec<u32>, u8>(&path), Some((vec![1, 2], 7)));
        assert_eq!(read::<Vec<u32>>(&path), Some(vec![1, 2]));
        for damaged in [&[][..], &[1, 0, 9], &[0, 0, 0], &[7, 0, 0]] {
            fs::write(&path, damaged).unwrap();
            assert_eq!(read::<Vec<u32>>(&path), None);
        }
    }
}
