//! Unpacks an archive into files of the client's user, with the calls that every Unix has.

use std::ffi::OsStr;
use std::fs::{self, File, Permissions};
use std::io::{self, Read, Seek, SeekFrom};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::{Path, PathBuf};
use std::time::{Duration, UNIX_EPOCH};

use rustix::fs::FileType;

use super::{ArchiveError, Entry, Extract, Kind, TarStream, check_kind, clean, hard_link, shown};

/// As `extract` below the directory `root`, for an archive that is not compressed. It writes through no link, sets no
/// owner and no extended attribute, and leaves out devices and pipes.
///
/// # Errors
/// [`ArchiveError`]; what came before the error is unpacked.
pub fn extract_own(source: impl Read, root: &Path, options: &Extract) -> Result<(), ArchiveError> {
    let mut archive = TarStream::new(source);
    let target = clean(&options.target)?;
    let mut directories = Vec::new();
    let inside = |path: &[&'_ [u8]]| {
        path.get(options.strip..).unwrap_or_default().iter().map(|part| part.to_vec()).collect::<Vec<_>>()
    };
    while let Some(entry) = archive.next_entry()? {
        let below = inside(&clean(&entry.path)?);
        let link = inside(&hard_link(&entry)?);
        if below.is_empty() && !options.is_content {
            continue;
        }
        let [parts, link] = [&below, &link]
            .map(|rest| target.iter().copied().chain(rest.iter().map(Vec::as_slice)).collect::<Vec<_>>());
        let path = place(root, &parts)?;
        let existing = rustix::fs::lstat(&path).ok().map(|found| FileType::from_raw_mode(found.st_mode));
        check_kind(existing, entry.kind == Kind::Directory, &parts, options)?;
        let failed = |error: io::Error| ArchiveError::Entry { path: shown(&entry.path), reason: error.to_string() };
        if existing.is_some() && matches!(entry.kind, Kind::Symlink | Kind::HardLink) {
            fs::remove_file(&path).map_err(failed)?;
        }
        match &entry.kind {
            Kind::Directory => fs::create_dir_all(&path).map(|()| directories.push((path, entry.clone()))),
            Kind::File | Kind::Sparse(_) => replace_file(&path, &entry, &mut archive),
            Kind::Symlink => symlink(OsStr::from_bytes(&entry.link), &path),
            Kind::HardLink => fs::hard_link(place(root, &link)?, &path),
            Kind::CharDevice | Kind::BlockDevice | Kind::Fifo => Ok(()),
        }
        .map_err(failed)?;
    }
    // Last, since a directory may not be writable, and its content changes its time.
    directories.iter().rev().try_for_each(|(path, entry)| set_metadata(&File::open(path)?, entry))?;
    io::copy(&mut archive.into_source(), &mut io::sink())?;
    Ok(())
}

/// The path of an entry, whose directories exist afterwards and are no links.
fn place(root: &Path, parts: &[&[u8]]) -> Result<PathBuf, ArchiveError> {
    let mut path = root.to_owned();
    for (position, part) in parts.iter().enumerate() {
        path.push(OsStr::from_bytes(part));
        if position + 1 < parts.len() {
            if path.is_symlink() {
                return Err(ArchiveError::Escape { path: shown(&parts.join(&b'/')) });
            }
            fs::create_dir_all(&path)?;
        }
    }
    Ok(path)
}

/// An archive that breaks off leaves the earlier file.
fn replace_file(path: &Path, entry: &Entry, content: &mut impl Read) -> io::Result<()> {
    let partial = path.with_file_name(format!(".skep-partial-{}", std::process::id()));
    let replaced = write_file(&partial, entry, content).and_then(|()| fs::rename(&partial, path));
    replaced.inspect_err(|_| drop(fs::remove_file(&partial)))
}

fn write_file(path: &Path, entry: &Entry, content: &mut impl Read) -> io::Result<()> {
    let mut file = File::create_new(path)?;
    if let Kind::Sparse(pieces) = &entry.kind {
        for piece in pieces {
            file.seek(SeekFrom::Start(piece.offset))?;
            io::copy(&mut content.take(piece.length), &mut file)?;
        }
        file.set_len(entry.size)?;
    } else {
        io::copy(content, &mut file)?;
    }
    set_metadata(&file, entry)
}

fn set_metadata(file: &File, entry: &Entry) -> io::Result<()> {
    let time =
        u64::try_from(entry.mtime.0).ok().and_then(|seconds| UNIX_EPOCH.checked_add(Duration::from_secs(seconds)));
    if let Some(time) = time {
        file.set_modified(time)?;
    }
    file.set_permissions(Permissions::from_mode(entry.mode & 0o777))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Node, pack_tree};

    fn packed(path: &Path, name: &str) -> Vec<u8> {
        let mut archive = Vec::new();
        pack_tree(&Node::of_user(path).unwrap(), Some(name.as_bytes()), &mut archive, &|| Ok(())).unwrap();
        archive
    }

    #[test]
    fn a_file_is_replaced_whole_and_without_its_set_id_bits() {
        let [from, to] = [(); 2].map(|()| tempfile::tempdir().unwrap());
        let [source, copy] = [&from, &to].map(|dir| dir.path().join("file"));
        fs::write(&source, [1; 100_000]).unwrap();
        fs::set_permissions(&source, Permissions::from_mode(0o4755)).unwrap();
        fs::write(&copy, "old").unwrap();
        let archive = packed(&source, "file");
        assert!(extract_own(&archive[..50_000], to.path(), &Extract::default()).is_err());
        assert_eq!((fs::read(&copy).unwrap(), fs::read_dir(&to).unwrap().count()), (b"old".to_vec(), 1));
        extract_own(&archive[..], to.path(), &Extract::default()).unwrap();
        assert_eq!(copy.metadata().unwrap().permissions().mode() & 0o7777, 0o755);
    }

    #[test]
    fn a_tree_arrives_under_its_new_name_and_nothing_is_written_through_a_link() {
        let [from, to, outside] = [(); 3].map(|()| tempfile::tempdir().unwrap());
        fs::create_dir(from.path().join("sub")).unwrap();
        fs::write(from.path().join("sub/file"), "text").unwrap();
        fs::hard_link(from.path().join("sub/file"), from.path().join("twin")).unwrap();
        symlink(outside.path(), from.path().join("link")).unwrap();
        let options = Extract { target: b"copy".to_vec(), strip: 1, is_content: true, ..Extract::default() };
        for _again in 0..2 {
            extract_own(&packed(from.path(), "top")[..], to.path(), &options).unwrap();
        }
        let copy = to.path().join("copy");
        assert_eq!(fs::read_to_string(copy.join("twin")).unwrap(), "text");
        assert_eq!(fs::read_link(copy.join("link")).unwrap(), outside.path());

        let through = extract_own(&packed(&from.path().join("twin"), "top/link/file")[..], to.path(), &options);
        assert!(matches!(through, Err(ArchiveError::Escape { .. })), "{through:?}");
        assert_eq!(fs::read_dir(outside.path()).unwrap().count(), 0);
    }
}
