//! Unpacks a client's archive into the file system of a container, whose processes may change it at the same time.

use std::io::{self, Read};
use std::os::fd::OwnedFd;

use super::layer::create;
use super::tree::Tree;
use super::{
    ArchiveError, Decompressed, Extract, FileOwner, Kind, LimitedReader, Limits, TarStream, check_kind, clean,
    hard_link,
};

/// Unpacks an archive, compressed or not, into a directory below `root`. Links in existing paths are followed as by a
/// process whose root it is. `go_on` is asked before each entry.
///
/// # Errors
/// [`ArchiveError`]; what came before the error is unpacked.
pub fn extract(
    source: impl Read,
    root: OwnedFd,
    options: &Extract,
    limits: &Limits,
    go_on: &dyn Fn() -> io::Result<()>,
) -> Result<(), ArchiveError> {
    let content = LimitedReader::new(Decompressed::new(source)?, limits.bytes);
    let mut archive = TarStream::new(content);
    let mut tree = Tree::new(root);
    let target = clean(&options.target)?;
    let mut entries = 0;
    while let Some(mut entry) = archive.next_entry()? {
        go_on()?;
        entries += 1;
        if entries > limits.entries {
            return Err(ArchiveError::TooManyEntries { limit: limits.entries });
        }
        if let Some(FileOwner { uid, gid }) = options.owner {
            entry.uid = uid;
            entry.gid = gid;
        }
        let below = clean(&entry.path)?;
        let below = below.get(options.strip..).unwrap_or_default();
        if below.is_empty() && !options.is_content {
            // The target itself, which exists and keeps its owner and mode.
            continue;
        }
        let path = [&target[..], below].concat();
        if options.keep_kinds {
            check_kind(tree.kind_at(&path), entry.kind == Kind::Directory, &path, options)?;
        }
        let link = [&target[..], hard_link(&entry)?.get(options.strip..).unwrap_or_default()].concat();
        create(&path, &link, &entry, &mut archive, &mut tree)?;
    }
    tree.set_times()?;
    // The client must not see a broken connection because of unread padding.
    io::copy(&mut archive.into_source(), &mut io::sink())?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;
    use std::path::Path;

    use super::*;

    fn archive(entries: &[(&str, tar::EntryType, &str)]) -> Vec<u8> {
        let mut builder = tar::Builder::new(Vec::new());
        for (path, kind, content) in entries {
            let mut header = tar::Header::new_gnu();
            header.as_old_mut().name[..path.len()].copy_from_slice(path.as_bytes());
            header.set_entry_type(*kind);
            header.set_mode(0o755);
            let uid = rustix::process::getuid().as_raw();
            let gid = rustix::process::getgid().as_raw();
            header.set_uid(uid.into());
            header.set_gid(gid.into());
            let is_link = matches!(kind, tar::EntryType::Symlink | tar::EntryType::Link);
            if is_link {
                header.as_old_mut().linkname[..content.len()].copy_from_slice(content.as_bytes());
            }
            let body = if is_link { &[][..] } else { content.as_bytes() };
            header.set_size(body.len() as u64);
            header.set_cksum();
            builder.append(&header, body).unwrap();
        }
        builder.into_inner().unwrap()
    }

    fn put(root: &Path, target: &str, keep_kinds: bool, archive: &[u8]) -> Result<(), String> {
        let fd = rustix::fs::open(root, rustix::fs::OFlags::DIRECTORY, rustix::fs::Mode::empty()).unwrap();
        let options = Extract { target: target.into(), keep_kinds, ..Extract::default() };
        extract(archive, fd, &options, &Limits::default(), &|| Ok(())).map_err(|e| e.to_string())
    }

    use tar::EntryType::{Directory, Link, Regular, Symlink};

    #[test]
    fn links_of_the_container_lead_to_its_own_root() {
        let outside = tempfile::tempdir().unwrap();
        let root = tempfile::tempdir().unwrap();
        std::fs::create_dir_all(root.path().join("usr/lib")).unwrap();
        std::fs::create_dir(root.path().join("srv")).unwrap();
        symlink("/usr/lib", root.path().join("srv/lib")).unwrap();
        symlink(outside.path(), root.path().join("srv/out")).unwrap();
        put(root.path(), "srv", true, &archive(&[("lib/a", Regular, "x"), (".", Directory, "")])).unwrap();
        assert_eq!(std::fs::read_to_string(root.path().join("usr/lib/a")).unwrap(), "x");
        assert!(put(root.path(), "srv", true, &archive(&[("out/a", Regular, "x")])).is_err());
        let by_own_link = archive(&[("l", Symlink, outside.path().to_str().unwrap()), ("l/a", Regular, "x")]);
        assert!(put(root.path(), "srv", false, &by_own_link).is_err());
        assert_eq!(std::fs::read_dir(outside.path()).unwrap().count(), 0);
        for path in ["../a", "b/../../a"] {
            assert!(put(root.path(), "srv", false, &archive(&[(path, Regular, "x")])).is_err(), "{path}");
        }
        assert!(!root.path().join("a").exists());
    }

    #[test]
    fn names_of_whiteouts_are_ordinary_files_and_hard_links_are_below_the_target() {
        let root = tempfile::tempdir().unwrap();
        std::fs::create_dir(root.path().join("d")).unwrap();
        let entries = [(".wh.a", Regular, "x"), ("b", Link, ".wh.a"), ("/c", Regular, "y")];
        put(root.path(), "d", true, &archive(&entries)).unwrap();
        let read = |name: &str| std::fs::read_to_string(root.path().join(name)).unwrap();
        assert_eq!((read("d/.wh.a"), read("d/b"), read("d/c")), ("x".into(), "x".into(), "y".into()));
    }

    #[test]
    fn a_directory_and_a_file_replace_each_other_only_if_they_may() {
        let root = tempfile::tempdir().unwrap();
        std::fs::create_dir_all(root.path().join("d/below")).unwrap();
        std::fs::write(root.path().join("f"), "").unwrap();
        let file = archive(&[("d", Regular, "x")]);
        let directory = archive(&[("f/", Directory, "")]);
        let texts = [
            "cannot overwrite directory \"/d\" with non-directory \"/\"",
            "cannot overwrite non-directory \"/f\" with directory \"/\"",
        ];
        assert_eq!(put(root.path(), "", true, &file), Err(texts[0].into()));
        assert_eq!(put(root.path(), "", true, &directory), Err(texts[1].into()));
        put(root.path(), "", false, &file).unwrap();
        put(root.path(), "", false, &directory).unwrap();
        assert!(root.path().join("d").is_file() && root.path().join("f").is_dir());
    }

    #[test]
    fn the_top_of_an_archive_can_get_another_name() {
        let root = tempfile::tempdir().unwrap();
        let archive = archive(&[("old/", Directory, ""), ("old/a", Regular, "x"), ("old/b", Link, "old/a")]);
        let fd = rustix::fs::open(root.path(), rustix::fs::OFlags::DIRECTORY, rustix::fs::Mode::empty()).unwrap();
        let options = Extract { target: "new".into(), strip: 1, is_content: true, ..Extract::default() };
        extract(&archive[..], fd, &options, &Limits::default(), &|| Ok(())).unwrap();
        assert_eq!(std::fs::read_to_string(root.path().join("new/b")).unwrap(), "x");
        assert_eq!(std::fs::read_dir(root.path()).unwrap().count(), 1);
    }
}
