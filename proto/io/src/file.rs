//! Replaces files atomically: a reader sees the old content or the new one.
//!
//! A power cut is another matter. A file system may store the rename and lose the content, so each file of skep is
//! either flushed before it counts, or its reader copes with finding it damaged.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

/// What a file needs beside atomicity.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// Not flushed. After a power cut the file may be missing, old, empty, truncated or full of zeros, so the old
    /// content can be lost together with the new one. The reader must be able to continue without both.
    Volatile,
    /// The new content is on the disk when the call returns.
    Durable,
    /// Durable, and only its owner may read it.
    Secret,
    /// A secret that several processes may write at the same time.
    SharedSecret,
}

/// Writes `content` to a file beside `path` whose name ends in `.new`, and renames that.
///
/// # Errors
/// As open(2), write(2), fsync(2) and rename(2).
pub fn replace(path: &Path, content: &[u8], kind: Kind) -> io::Result<()> {
    let writer = if kind == Kind::SharedSecret { format!("{}.", std::process::id()) } else { String::new() };
    let temporary = path.with_added_extension(format!("{writer}new"));
    if let Err(error) = write_new(&temporary, content, kind) {
        // A full disk leaves an empty file, which nothing would remove later.
        let _ = fs::remove_file(&temporary);
        return Err(error);
    }
    fs::rename(&temporary, path)?;
    if kind == Kind::Volatile { Ok(()) } else { flush_name(path) }
}

fn write_new(path: &Path, content: &[u8], kind: Kind) -> io::Result<()> {
    let mode = if matches!(kind, Kind::Secret | Kind::SharedSecret) { 0o600 } else { 0o666 };
    let create = || OpenOptions::new().write(true).create_new(true).mode(mode).open(path);
    let mut file = match create() {
        // A file that a crash left may have other permissions, so it is not reused.
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => fs::remove_file(path).and_then(|()| create()),
        created => created,
    }?;
    file.write_all(content)?;
    if kind == Kind::Volatile { Ok(()) } else { file.sync_all() }
}

/// Makes the creation, renaming or removal of `path` survive a power cut, by flushing the folder that has the name.
///
/// # Errors
/// As open(2) and fsync(2).
pub fn flush_name(path: &Path) -> io::Result<()> {
    let folder = path.parent().filter(|folder| !folder.is_empty());
    File::open(folder.unwrap_or(Path::new(".")))?.sync_all()
}

/// Renames a damaged file to [`damaged_path`], so that a new one can take its place.
///
/// # Errors
/// As rename(2) and fsync(2).
pub fn set_aside(path: &Path) -> io::Result<()> {
    fs::rename(path, damaged_path(path))?;
    flush_name(path)
}

/// Where [`set_aside`] keeps a file. As long as it exists, it shows that something was lost.
pub fn damaged_path(path: &Path) -> PathBuf {
    path.with_added_extension("damaged")
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[test]
    fn a_secret_does_not_inherit_the_permissions_of_what_a_crash_left() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("node.key");
        replace(&path, b"old", Kind::Volatile).unwrap();
        fs::write(folder.path().join("node.key.new"), "half of something longer").unwrap();
        replace(&path, b"new", Kind::Secret).unwrap();
        assert_eq!(fs::read(&path).unwrap(), b"new");
        assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
        assert_eq!(fs::read_dir(folder.path()).unwrap().count(), 1);
    }
}
