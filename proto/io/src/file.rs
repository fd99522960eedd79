//! Replaces files atomically: a reader sees the old content or the new one.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

/// What a file needs beside atomicity.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// Nothing: a power failure may bring back the old content.
    Cached,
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
    let mode = if matches!(kind, Kind::Secret | Kind::SharedSecret) { 0o600 } else { 0o666 };
    let create = || OpenOptions::new().write(true).create_new(true).mode(mode).open(&temporary);
    let mut file = match create() {
        // A file that a crash left may have other permissions, so it is not reused.
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {
            fs::remove_file(&temporary).and_then(|()| create())
        }
        created => created,
    }?;
    file.write_all(content)?;
    if kind == Kind::Cached {
        return fs::rename(&temporary, path);
    }
    file.sync_all()?;
    fs::rename(&temporary, path)?;
    let folder = path.parent().filter(|folder| !folder.is_empty());
    File::open(folder.unwrap_or(Path::new(".")))?.sync_all()
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[test]
    fn a_secret_does_not_inherit_the_permissions_of_what_a_crash_left() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("node.key");
        replace(&path, b"old", Kind::Cached).unwrap();
        fs::write(folder.path().join("node.key.new"), "half of something longer").unwrap();
        replace(&path, b"new", Kind::Secret).unwrap();
        assert_eq!(fs::read(&path).unwrap(), b"new");
        assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
        assert_eq!(fs::read_dir(folder.path()).unwrap().count(), 1);
    }
}
