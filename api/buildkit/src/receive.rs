//! Folders of a client, received into a directory of this node.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::io;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;
use rustix::fs::{AtFlags, CWD, Dir, FileType, Mode, OFlags, ResolveFlags, Timespec, Timestamps, XattrFlags};
use rustix::io::Errno;
use skep_backend::build::{BuildError, BuildErrorKind, ClientFiles, Selection};
use skep_proto::path::clean_relative;

use crate::Face;
use crate::transfer::{self, Sink, go_mode};
use crate::wire::Stat;

/// The only extended attribute of clients that reaches an image: others belong to their machine.
const CAPABILITY: &str = "security.capability";
/// Limit on the links that lead to a Dockerfile or `.dockerignore`.
const MAX_LINKS: usize = 40;
/// Bytes below which a file is small.
const SMALL: i64 = 1 << 20;
/// So many of the small files that look unchanged are compared all the same: the newest ones. A client names its folder
/// only by its base name, and a checkout or a script gives different files in two folders the same size and time.
const COMPARED: usize = 500;

/// A folder that the client offers on a session.
pub struct SessionFiles {
    pub face: Arc<Face>,
    pub session: String,
    /// The client's name for the folder.
    pub folder: String,
}

#[async_trait]
impl ClientFiles for SessionFiles {
    async fn read(&self, path: &str, limit: usize) -> Result<Option<Bytes>, BuildError> {
        let session = self.face.sessions.get(&self.session).await?;
        let invalid = |text: String| BuildError::new(BuildErrorKind::Invalid, text);
        let mut wanted = clean_relative(path);
        for _ in 0..MAX_LINKS {
            // Clients take the path for a pattern.
            let selected = Selection { include: vec![wanted.replace('[', "[[]")], ..Selection::default() };
            let sink = Content { path: wanted, limit, found: Found::Nothing, content: Vec::new() };
            let sink = transfer::receive(&session, &self.folder, &selected, sink, &|_| ()).await?;
            match sink.found {
                Found::Nothing => return Ok(None),
                Found::File if sink.content.len() > limit => {
                    return Err(invalid(format!("{path} has more than {limit} bytes")));
                }
                Found::File => return Ok(Some(sink.content.into())),
                Found::Link(target) => wanted = target,
                // It would count as absent otherwise, and what it excludes would get into the image.
                Found::Outside => {
                    return Err(invalid(format!(
                        "{path} is a link that leads out of its folder, which the client does not send: copy the file there"
                    )));
                }
            }
        }
        Err(invalid(format!("{path}: too many levels of symbolic links")))
    }

    async fn copy(
        &self,
        selected: &Selection,
        into: &Path,
        received: &(dyn Fn(u64) + Send + Sync),
    ) -> Result<(), BuildError> {
        let session = self.face.sessions.get(&self.session).await?;
        let sink = Directory::open(into, selected.is_fresh).map_err(|error| {
            BuildError::new(
                BuildErrorKind::Internal,
                format!("the directory {} for the context: {error}", into.display()),
            )
        })?;
        transfer::receive(&session, &self.folder, selected, sink, received).await.map(drop)
    }

    fn identity(&self) -> Option<String> {
        Some(format!("{}/{}", self.face.sessions.shared_key(&self.session)?, self.folder))
    }
}

/// Takes the content of one file.
struct Content {
    path: String,
    limit: usize,
    found: Found,
    content: Vec<u8>,
}

#[derive(Debug, PartialEq, Eq)]
enum Found {
    Nothing,
    File,
    /// The path has a link, and stands for this one.
    Link(String),
    /// The path has a link to a place outside of the folder.
    Outside,
}

impl Sink for Content {
    fn entry(&mut self, _: u32, stat: &Stat) -> io::Result<bool> {
        let rest = self.path.strip_prefix(&stat.path).filter(|rest| rest.is_empty() || rest.starts_with('/'));
        match (stat.mode & go_mode::TYPES, rest) {
            (0, Some("")) => self.found = Found::File,
            (go_mode::SYMLINK, Some(rest)) => {
                let parent = stat.path.rsplit_once('/').map_or("", |(parent, _)| parent);
                let target = format!("{parent}/{}{rest}", stat.linkname);
                let is_outside =
                    stat.linkname.starts_with('/') || !clean_relative(&format!("\0/{target}")).starts_with('\0');
                self.found = if is_outside { Found::Outside } else { Found::Link(clean_relative(&target)) };
                return Ok(false);
            }
            _ => return Ok(false),
        }
        Ok(true)
    }

    fn data(&mut self, _: u32, data: &[u8]) -> io::Result<()> {
        // One byte more than the limit says that there is more.
        let room = (self.limit + 1).saturating_sub(self.content.len());
        self.content.extend(&data[..data.len().min(room)]);
        Ok(())
    }

    fn complete(&mut self, _: u32) -> io::Result<()> {
        Ok(())
    }

    fn finish(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Makes a directory equal to what arrives, and writes only files that differ from those it has. Every operation is
/// relative to an open directory and follows no link, so nothing from a client leads out of it.
struct Directory {
    root: OwnedFd,
    /// The root, then the directories that lead to the current entry.
    open: Vec<OpenDirectory>,
    /// Files whose content arrives.
    files: HashMap<u32, Arriving>,
    /// The newest small files that look unchanged, by their times and ids.
    newest: BTreeMap<(i64, u32), Arriving>,
    /// No file is trusted for its size and time.
    is_fresh: bool,
}

/// A file that is compared with what arrives, and written from the first difference on. An equal one stays untouched, so
/// that its digest need not be computed again.
struct Arriving {
    file: File,
    stat: Stat,
    position: u64,
    is_changed: bool,
}

impl Arriving {
    fn take(&mut self, data: &[u8]) -> io::Result<()> {
        if !self.is_changed {
            let mut old = vec![0; data.len()];
            self.is_changed = self.file.read_exact_at(&mut old, self.position).is_err() || old != data;
        }
        if self.is_changed {
            self.file.write_all_at(data, self.position)?;
        }
        self.position += data.len() as u64;
        Ok(())
    }

    fn complete(self) -> io::Result<()> {
        if !self.is_changed && i64::try_from(self.position) == Ok(self.stat.size) {
            return Ok(());
        }
        self.file.set_len(self.position)?;
        finish(self.file.as_fd(), &self.stat)
    }
}

struct OpenDirectory {
    path: String,
    fd: OwnedFd,
    /// Entries that the client has; others are removed.
    names: HashSet<OsString>,
    /// `None` for the root, which keeps its mode and time.
    stat: Option<Stat>,
}

impl Directory {
    fn open(root: &Path, is_fresh: bool) -> io::Result<Self> {
        let fd = rustix::fs::open(root, OFlags::DIRECTORY | OFlags::CLOEXEC, Mode::empty())?;
        let root = fd.try_clone()?;
        let top = OpenDirectory { path: String::new(), fd, names: HashSet::new(), stat: None };
        Ok(Self { root, open: vec![top], files: HashMap::new(), newest: BTreeMap::new(), is_fresh })
    }

    /// Takes a file that looks unchanged. Returns whether its content is wanted now, to be compared.
    fn keep(&mut self, id: u32, stat: &Stat, file: File, is_trusted: bool) -> bool {
        if stat.size == 0 || (is_trusted && stat.size >= SMALL) {
            return false;
        }
        let arriving = Arriving { file, stat: stat.clone(), position: 0, is_changed: false };
        if !is_trusted {
            self.files.insert(id, arriving);
            return true;
        }
        self.newest.insert((stat.mod_time, id), arriving);
        if self.newest.len() > COMPARED {
            self.newest.pop_first();
        }
        false
    }

    /// Closes directories until the last one is that of `parent`.
    fn enter(&mut self, parent: &str) -> io::Result<()> {
        while self.open.len() > 1 && self.open.last().is_some_and(|last| last.path != parent) {
            self.close()?;
        }
        if self.open.last().is_some_and(|last| last.path == parent) {
            return Ok(());
        }
        Err(io::Error::new(
            io::ErrorKind::InvalidData,
            format!("the client sends files of {parent:?} before the folder"),
        ))
    }

    /// Removes what the client does not have, and sets mode and time, which changes of entries would alter.
    fn close(&mut self) -> io::Result<()> {
        let Some(OpenDirectory { fd, names, stat, .. }) = self.open.pop() else { return Ok(()) };
        for entry in Dir::read_from(&fd)? {
            let entry = entry?;
            let name = OsStr::from_bytes(entry.file_name().to_bytes());
            if name != "." && name != ".." && !names.contains(name) {
                remove(fd.as_fd(), name)?;
            }
        }
        match stat {
            Some(stat) => finish(fd.as_fd(), &stat),
            None => Ok(()),
        }
    }
}

impl Sink for Directory {
    fn entry(&mut self, id: u32, stat: &Stat) -> io::Result<bool> {
        let (parent, name) = stat.path.rsplit_once('/').unwrap_or(("", &stat.path));
        self.enter(parent)?;
        let Some(directory) = self.open.last_mut() else { return Ok(false) };
        let fd = directory.fd.as_fd();
        let name = OsStr::new(name);
        match stat.mode & go_mode::TYPES {
            0 => {
                directory.names.insert(name.into());
                if !stat.linkname.is_empty() {
                    return link(self.root.as_fd(), &stat.linkname, fd, name).map(|()| false);
                }
                if let Some(file) = open_alike(fd, name, stat) {
                    // A time in whole seconds was set by a tool, and says nothing of the content.
                    let is_trusted = !self.is_fresh && time(stat).tv_nsec != 0;
                    return Ok(self.keep(id, stat, file, is_trusted));
                }
                remove(fd, name)?;
                let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::NOFOLLOW | OFlags::CLOEXEC;
                let file = rustix::fs::openat(fd, name, flags, Mode::RUSR | Mode::WUSR)?;
                if stat.size == 0 {
                    return finish(file.as_fd(), stat).map(|()| false);
                }
                self.files
                    .insert(id, Arriving { file: file.into(), stat: stat.clone(), position: 0, is_changed: true });
                Ok(true)
            }
            go_mode::DIRECTORY => {
                directory.names.insert(name.into());
                let fd = open_or_create(fd, name)?;
                let path = stat.path.clone();
                let stat = Some(stat.clone());
                self.open.push(OpenDirectory { path, fd, names: HashSet::new(), stat });
                Ok(false)
            }
            go_mode::SYMLINK => {
                directory.names.insert(name.into());
                let old = rustix::fs::readlinkat(fd, name, Vec::new());
                if old.is_ok_and(|old| old.as_bytes() == stat.linkname.as_bytes()) {
                    return Ok(false);
                }
                remove(fd, name)?;
                rustix::fs::symlinkat(stat.linkname.as_str(), fd, name)?;
                Ok(false)
            }
            // Devices, pipes and sockets are no part of a context.
            _ => Ok(false),
        }
    }

    fn listed(&mut self) -> Vec<u32> {
        let ids = self.newest.keys().map(|(_, id)| *id).collect();
        self.files.extend(std::mem::take(&mut self.newest).into_iter().map(|((_, id), file)| (id, file)));
        ids
    }

    fn data(&mut self, id: u32, data: &[u8]) -> io::Result<()> {
        match self.files.get_mut(&id) {
            Some(file) => file.take(data),
            None => Err(io::Error::new(io::ErrorKind::InvalidData, "the client sends a file that was not requested")),
        }
    }

    fn complete(&mut self, id: u32) -> io::Result<()> {
        match self.files.remove(&id) {
            Some(file) => file.complete(),
            None => Ok(()),
        }
    }

    fn finish(&mut self) -> io::Result<()> {
        while !self.open.is_empty() {
            self.close()?;
        }
        Ok(())
    }
}

/// Opens the file of an earlier build if it has the same metadata, and no other name that a change would affect.
fn open_alike(directory: BorrowedFd<'_>, name: &OsStr, stat: &Stat) -> Option<File> {
    let old = rustix::fs::statat(directory, name, AtFlags::SYMLINK_NOFOLLOW).ok()?;
    let time = time(stat);
    let is_alike = FileType::from_raw_mode(old.st_mode) == FileType::RegularFile
        && (old.st_size, old.st_nlink) == (stat.size, 1)
        && (old.st_mtime, i64::try_from(old.st_mtime_nsec).unwrap_or_default()) == (time.tv_sec, time.tv_nsec)
        && old.st_mode & 0o7777 == permissions(stat.mode).as_raw_mode()
        && !stat.xattrs.contains_key(CAPABILITY);
    let flags = OFlags::RDWR | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    let file = is_alike.then(|| rustix::fs::openat(directory, name, flags, Mode::empty()).ok())??;
    let has_capability = rustix::fs::fgetxattr(&file, CAPABILITY, &mut [0u8; 64][..]).is_ok();
    (!has_capability).then(|| file.into())
}

fn open_or_create(directory: BorrowedFd<'_>, name: &OsStr) -> io::Result<OwnedFd> {
    let flags = OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    if let Ok(existing) = rustix::fs::openat(directory, name, flags, Mode::empty()) {
        return Ok(existing);
    }
    remove(directory, name)?;
    rustix::fs::mkdirat(directory, name, Mode::RWXU)?;
    Ok(rustix::fs::openat(directory, name, flags, Mode::empty())?)
}

/// Links a name to an earlier file of the same folder.
fn link(root: BorrowedFd<'_>, target: &str, directory: BorrowedFd<'_>, name: &OsStr) -> io::Result<()> {
    remove(directory, name)?;
    let resolve = ResolveFlags::BENEATH | ResolveFlags::NO_SYMLINKS;
    let flags = OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    let target = rustix::fs::openat2(root, target, flags, Mode::empty(), resolve)?;
    Ok(rustix::fs::linkat(CWD, path_of(target.as_fd()), directory, name, AtFlags::SYMLINK_FOLLOW)?)
}

/// Removes an entry of any type; one that does not exist is no error.
fn remove(directory: BorrowedFd<'_>, name: &OsStr) -> io::Result<()> {
    match rustix::fs::unlinkat(directory, name, AtFlags::empty()) {
        Ok(()) | Err(Errno::NOENT) => Ok(()),
        // It does not follow links below the directory either.
        Err(Errno::ISDIR | Errno::PERM) => std::fs::remove_dir_all(path_of(directory).join(name)),
        Err(error) => Err(error.into()),
    }
}

fn path_of(fd: BorrowedFd<'_>) -> PathBuf {
    format!("/proc/self/fd/{}", fd.as_raw_fd()).into()
}

fn finish(fd: BorrowedFd<'_>, stat: &Stat) -> io::Result<()> {
    if let Some(value) = stat.xattrs.get(CAPABILITY) {
        rustix::fs::fsetxattr(fd, CAPABILITY, value, XattrFlags::empty())?;
    }
    rustix::fs::fchmod(fd, permissions(stat.mode))?;
    let time = time(stat);
    Ok(rustix::fs::futimens(fd, &Timestamps { last_access: time, last_modification: time })?)
}

fn permissions(mode: u32) -> Mode {
    let special = [(go_mode::SETUID, Mode::SUID), (go_mode::SETGID, Mode::SGID), (go_mode::STICKY, Mode::SVTX)];
    let special = special.into_iter().filter(|(bit, _)| mode & bit != 0).map(|(_, mode)| mode);
    special.fold(Mode::from_raw_mode(mode & 0o777), |all, mode| all | mode)
}

fn time(stat: &Stat) -> Timespec {
    let second = 1_000_000_000;
    Timespec { tv_sec: stat.mod_time.div_euclid(second), tv_nsec: stat.mod_time.rem_euclid(second) }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::MetadataExt;

    use super::*;

    fn stat(path: &str, mode: u32, size: i64) -> Stat {
        Stat { path: path.into(), mode, size, mod_time: 1_500_000_000, ..Stat::default() }
    }

    /// Sends entries, and the text of each file that is wanted.
    fn send(root: &Path, entries: &[(Stat, &str)]) -> io::Result<usize> {
        let mut directory = Directory::open(root, false)?;
        let mut wanted = Vec::new();
        for (id, (stat, _)) in (0..).zip(entries) {
            if directory.entry(id, stat)? {
                wanted.push(id);
            }
        }
        wanted.extend(directory.listed());
        for &id in &wanted {
            directory.data(id, entries[id as usize].1.as_bytes())?;
            directory.complete(id)?;
        }
        directory.finish()?;
        Ok(wanted.len())
    }

    #[test]
    fn a_second_transfer_requests_only_what_differs_and_removes_the_rest() {
        let root = tempfile::tempdir().unwrap();
        let folder = (stat("d", go_mode::DIRECTORY | 0o755, 0), "");
        let hard = Stat { linkname: "d/a".into(), ..stat("e", 0o644, 0) };
        let first = [folder.clone(), (stat("d/a", 0o640, 3), "one"), (stat("d/b", 0o644, 3), "two"), (hard, "")];
        assert_eq!(send(root.path(), &first).unwrap(), 2);
        assert_eq!(std::fs::read_to_string(root.path().join("e")).unwrap(), "one");
        let metadata = std::fs::metadata(root.path().join("d/a")).unwrap();
        assert_eq!((metadata.mode() & 0o7777, metadata.mtime(), metadata.mtime_nsec()), (0o640, 1, 500_000_000));
        let changed = Stat { mod_time: 7, ..stat("d/a", 0o640, 5) };
        assert_eq!(send(root.path(), &[folder, (changed, "other")]).unwrap(), 1);
        assert_eq!(std::fs::read_to_string(root.path().join("d/a")).unwrap(), "other");
        assert!(!root.path().join("d/b").exists() && !root.path().join("e").exists());
    }

    #[test]
    fn content_counts_unless_a_file_is_large_and_has_a_time_of_its_own() {
        let root = tempfile::tempdir().unwrap();
        let after = |stat: &Stat, text: &str| {
            let wanted = send(root.path(), &[(stat.clone(), text)]).unwrap();
            (wanted, std::fs::read_to_string(root.path().join("f")).unwrap() == text)
        };
        let small = stat("f", 0o644, 4);
        assert_eq!([after(&small, "shop"), after(&small, "blog"), after(&small, "blog")], [(1, true); 3]);
        let large = stat("f", 0o644, SMALL);
        let [a, b] = ["a", "b"].map(|text| text.repeat(1 << 20));
        assert_eq!([after(&large, &a), after(&large, &a)], [(1, true), (0, true)]);
        assert!(Directory::open(root.path(), true).unwrap().entry(0, &large).unwrap());
        let fixed = Stat { mod_time: 0, ..large };
        assert_eq!([after(&fixed, &a), after(&fixed, &b)], [(1, true); 2]);
    }

    #[test]
    fn of_many_small_files_only_the_newest_are_compared() {
        let root = tempfile::tempdir().unwrap();
        let mut entries: Vec<_> = (0..COMPARED + 20).map(|at| (stat(&format!("f{at:04}"), 0o644, 4), "shop")).collect();
        entries[0].0.mod_time += 1;
        assert_eq!(send(root.path(), &entries).unwrap(), COMPARED + 20);
        entries[0].1 = "blog";
        assert_eq!(send(root.path(), &entries).unwrap(), COMPARED);
        assert_eq!(std::fs::read_to_string(root.path().join("f0000")).unwrap(), "blog");
    }

    #[test]
    fn links_to_a_file_are_followed_within_the_folder() {
        let found = |path: &str, link: &str, target: &str| {
            let mut sink = Content { path: path.into(), limit: 9, found: Found::Nothing, content: Vec::new() };
            assert!(!sink.entry(0, &Stat { linkname: target.into(), ..stat(link, go_mode::SYMLINK, 0) }).unwrap());
            sink.found
        };
        assert_eq!(found(".dockerignore", ".dockerignore", ".gitignore"), Found::Link(".gitignore".into()));
        assert_eq!(found("a/b/Dockerfile", "a/b", "../c"), Found::Link("c/Dockerfile".into()));
        assert_eq!(
            [found("a", "a", "../b"), found("a", "a", "/b"), found("ab", "a", "c")],
            [Found::Outside, Found::Outside, Found::Nothing]
        );
    }

    #[test]
    fn nothing_is_written_through_links() {
        let root = tempfile::tempdir().unwrap();
        let outside = tempfile::tempdir().unwrap();
        std::fs::write(outside.path().join("f"), "mine").unwrap();
        let out = Stat { linkname: outside.path().to_str().unwrap().into(), ..stat("l", go_mode::SYMLINK | 0o777, 0) };
        let into = send(root.path(), &[(out.clone(), ""), (stat("l/f", 0o644, 3), "bad")]);
        assert_eq!(into.unwrap_err().kind(), io::ErrorKind::InvalidData);
        let linked = Stat { linkname: "l/f".into(), ..stat("m", 0o644, 0) };
        assert!(send(root.path(), &[(out, ""), (linked, "")]).is_err());
        // The link of the earlier transfer becomes a directory.
        send(root.path(), &[(stat("l", go_mode::DIRECTORY | 0o755, 0), ""), (stat("l/f", 0o644, 3), "new")]).unwrap();
        assert_eq!(std::fs::read_to_string(outside.path().join("f")).unwrap(), "mine");
    }
}
