//! Records on disk: a format number, then the value in postcard. A record is written to a temporary file and renamed,
//! so that a reader sees either the old or the new one.

use std::fs;
use std::io;
use std::path::Path;

use rustix::fs::{CWD, RenameFlags, renameat_with};
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::error::NetworkError;

/// Format of all records in this crate. A change that older code cannot read needs the next number.
const FORMAT: u16 = 1;

/// Bytes that postcard cannot decode.
pub type Malformed = postcard::DeserializerError<postcard::UnexpectedEnd, !>;

pub fn write<T: Serialize>(path: &Path, value: &T) -> Result<(), NetworkError> {
    write_with(path, value, &[]).map(drop)
}

/// Writes a record with a trailer after the value; returns its size in bytes.
pub fn write_with<T: Serialize>(path: &Path, value: &T, trailer: &[u8]) -> Result<usize, NetworkError> {
    replace(path, value, trailer, |temporary| fs::rename(temporary, path))
}

/// Writes a record that changes often and is of no use after a reboot. A power failure may leave an empty file.
///
/// When a rename replaces a file, ext4 and Btrfs write the new one to disk at once (ext4(5), `auto_da_alloc`). An
/// exchange is just as atomic, and stays in the page cache.
pub fn write_volatile<T: Serialize>(path: &Path, value: &T) -> Result<(), NetworkError> {
    let exchange = |temporary: &Path| match renameat_with(CWD, temporary, CWD, path, RenameFlags::EXCHANGE) {
        Ok(()) => fs::remove_file(temporary),
        // It is the first record, or the file system cannot exchange files.
        Err(_) => fs::rename(temporary, path),
    };
    replace(path, value, &[], exchange).map(drop)
}

fn replace<T: Serialize>(
    path: &Path,
    value: &T,
    trailer: &[u8],
    put_in_place: impl FnOnce(&Path) -> io::Result<()>,
) -> Result<usize, NetworkError> {
    let failed = |source| NetworkError::Record { step: "write", path: path.display().to_string(), source };
    let mut bytes = FORMAT.to_le_bytes().to_vec();
    postcard::to_extend(value, &mut bytes).map_err(|error| failed(io::Error::other(error)))?;
    bytes.extend(trailer);
    let temporary = path.with_extension("new");
    // No sync: after a power failure the kernel's part of the state is lost as well, and both are rebuilt.
    let written = fs::write(&temporary, &bytes).and_then(|()| put_in_place(&temporary));
    // A full disk leaves an empty file, which nothing would remove later.
    written.inspect_err(|_| _ = fs::remove_file(&temporary)).map_err(failed)?;
    Ok(bytes.len())
}

/// Reads a record; `None` when there is none.
///
/// # Errors
/// [`NetworkError::Record`], with `InvalidData` when the file is damaged or has another format.
pub fn read<T: DeserializeOwned>(path: &Path) -> Result<Option<T>, NetworkError> {
    Ok(read_with::<T, ()>(path)?.map(|(value, ())| value))
}

/// Reads what [`write_volatile`] wrote; `None` when there is no record, or a power failure has emptied it.
pub fn read_volatile<T: DeserializeOwned>(path: &Path) -> Result<Option<T>, NetworkError> {
    if fs::metadata(path).is_ok_and(|file| file.len() == 0) { Ok(None) } else { read(path) }
}

/// Reads a record that was written as a pair. A record from an older daemon has only the first value; the second one is
/// then the default. Older daemons read the first value and ignore the rest.
pub fn read_with<T: DeserializeOwned, U: DeserializeOwned + Default>(
    path: &Path,
) -> Result<Option<(T, U)>, NetworkError> {
    Ok(read_parts::<T, U, ()>(path)?.map(|(value, more, ())| (value, more)))
}

/// Reads a record that was written in three parts. Records from older daemons may lack the last ones.
pub fn read_parts<T, U, V>(path: &Path) -> Result<Option<(T, U, V)>, NetworkError>
where
    T: DeserializeOwned,
    U: DeserializeOwned + Default,
    V: DeserializeOwned + Default,
{
    read_as(path, parts)
}

/// Reads a record with a custom parser.
pub fn read_as<T>(path: &Path, parse: impl FnOnce(&[u8]) -> Result<T, Malformed>) -> Result<Option<T>, NetworkError> {
    let failed = |source| NetworkError::Record { step: "read", path: path.display().to_string(), source };
    let bytes = match fs::read(path) {
        Ok(bytes) => bytes,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(failed(error)),
    };
    let damaged = |text: String| failed(io::Error::new(io::ErrorKind::InvalidData, text));
    match bytes.split_at_checked(2) {
        Some((format, rest)) if format == FORMAT.to_le_bytes() => {
            parse(rest).map(Some).map_err(|error| damaged(error.to_string()))
        }
        Some((format, _)) => Err(damaged(format!("format {}", u16::from_le_bytes([format[0], format[1]])))),
        None => Err(damaged("too short".into())),
    }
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

fn parts<T, U, V>(bytes: &[u8]) -> Result<(T, U, V), Malformed>
where
    T: DeserializeOwned,
    U: DeserializeOwned + Default,
    V: DeserializeOwned + Default,
{
    let (first, mut rest) = postcard::take_from_bytes(bytes)?;
    Ok((first, next_part(&mut rest)?, next_part(&mut rest)?))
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
    fn a_volatile_record_is_replaced_without_leftovers_and_may_be_empty() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("a");
        for value in [vec![1u32, 2], vec![3]] {
            write_volatile(&path, &value).unwrap();
            assert_eq!(read_volatile(&path).unwrap(), Some(value));
            assert_eq!(fs::read_dir(&folder).unwrap().count(), 1);
        }
        fs::write(&path, []).unwrap();
        assert_eq!(read_volatile::<Vec<u32>>(&path).unwrap(), None);
    }

    #[test]
    fn a_record_is_read_back_and_a_damaged_one_is_an_error() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("a");
        assert_eq!(read::<Vec<u32>>(&path).unwrap(), None);
        write(&path, &vec![1u32, 2]).unwrap();
        assert_eq!(read::<Vec<u32>>(&path).unwrap(), Some(vec![1, 2]));
        assert_eq!(read_with::<Vec<u32>, u8>(&path).unwrap(), Some((vec![1, 2], 0)));
        write(&path, &(vec![1u32, 2], 7u8)).unwrap();
        assert_eq!(read_with::<Vec<u32>, u8>(&path).unwrap(), Some((vec![1, 2], 7)));
        assert_eq!(read::<Vec<u32>>(&path).unwrap(), Some(vec![1, 2]));
        fs::write(&path, [1, 0, 9]).unwrap();
        assert!(read::<Vec<u32>>(&path).is_err());
        fs::write(&path, [7, 0, 0]).unwrap();
        assert!(read::<Vec<u32>>(&path).is_err());
    }
}
