//! A repository in a local folder.

use std::fs::{self, DirBuilder, DirEntry, File, OpenOptions};
use std::io::{self, ErrorKind, Read, Seek, SeekFrom, Take, Write};
use std::ops::Range;
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::Once;
use std::time::Duration;

use bytes::Bytes;

use super::{Kind, Listed, MAX_FILE, Name, Store, too_large};
use crate::Error;
use crate::error::shown;
use crate::format::Id;

/// Begins the name of a file that is being written.
const TEMPORARY: &str = ".new-";
/// A temporary file of this age was left by a process that was killed.
const ABANDONED: Duration = Duration::from_secs(24 * 3600);

pub struct Folder {
    path: PathBuf,
    swept: Once,
}

impl Folder {
    pub fn new(path: PathBuf) -> Self {
        Self { path, swept: Once::new() }
    }

    /// The reader's limit is the number of bytes that it has.
    pub fn reader(&self, name: Name, range: Option<Range<u64>>) -> Result<Option<Take<File>>, Error> {
        let path = self.path_of(name);
        let range = range.unwrap_or(0..u64::MAX);
        let open = || {
            let mut file = File::open(&path)?;
            let end = range.end.min(file.metadata()?.len());
            let start = file.seek(SeekFrom::Start(range.start.min(end)))?;
            Ok(file.take(end - start))
        };
        match unless_missing(open()).map_err(|cause| Error::disk("read", shown(&path), cause))? {
            Some(reader) if reader.limit() > MAX_FILE => Err(too_large(name)),
            reader => Ok(reader),
        }
    }

    /// The file appears only if `fill` succeeds.
    pub fn write(&self, name: Name, fill: impl FnOnce(&mut File) -> io::Result<()>) -> Result<(), Error> {
        // A failure to free space must not fail a write.
        self.swept.call_once(|| _ = self.sweep());
        let path = self.path_of(name);
        let folder = path.parent().unwrap_or(&self.path);
        let temporary = self.path.join(format!("{TEMPORARY}{:032x}", rand::random::<u128>()));
        let write = || {
            make_folder(folder)?;
            let mut file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(&temporary)?;
            fill(&mut file)?;
            file.sync_all()?;
            fs::rename(&temporary, &path)?;
            File::open(folder)?.sync_all()
        };
        write().map_err(|cause| {
            _ = fs::remove_file(&temporary);
            Error::disk("write", shown(&path), cause)
        })
    }

    fn sweep(&self) -> io::Result<()> {
        for entry in entries(&self.path)? {
            let is_temporary = entry.file_name().to_str().is_some_and(|name| name.starts_with(TEMPORARY));
            if is_temporary && entry.metadata()?.modified()?.elapsed().is_ok_and(|age| age > ABANDONED) {
                fs::remove_file(entry.path())?;
            }
        }
        Ok(())
    }

    fn path_of(&self, name: Name) -> PathBuf {
        self.path.join(name.to_string())
    }
}

impl Store for Folder {
    fn get(&self, name: Name, range: Option<Range<u64>>) -> Result<Option<Bytes>, Error> {
        let Some(mut reader) = self.reader(name, range)? else { return Ok(None) };
        let mut content = Vec::with_capacity(reader.limit() as usize);
        reader.read_to_end(&mut content).map_err(|cause| Error::disk("read", shown(&self.path_of(name)), cause))?;
        Ok(Some(content.into()))
    }

    fn put(&self, name: Name, content: Bytes) -> Result<(), Error> {
        self.write(name, |file| file.write_all(&content))
    }

    fn list(&self, kind: Kind) -> Result<Vec<Listed>, Error> {
        let Some(top) = kind.folder().map(|folder| self.path.join(folder)) else { return Ok(Vec::new()) };
        let list = || {
            let mut folders = vec![top.clone()];
            if kind == Kind::Pack {
                folders = entries(&top)?.iter().map(DirEntry::path).filter(|path| path.is_dir()).collect();
            }
            let mut files = Vec::new();
            for folder in folders {
                for entry in entries(&folder)? {
                    let id = entry.file_name().to_str().and_then(Id::parse);
                    if let Some((id, status)) = id.zip(unless_missing(entry.metadata())?) {
                        let written_at = status.modified()?.try_into().unwrap_or_default();
                        files.push(Listed { id, size: status.len(), written_at });
                    }
                }
            }
            io::Result::Ok(files)
        };
        list().map_err(|cause| Error::disk("list", shown(&top), cause))
    }

    fn remove(&self, name: Name) -> Result<(), Error> {
        let path = self.path_of(name);
        // A snapshot or an index that came back after a power failure would name packs that were deleted later.
        let removed = fs::remove_file(&path).and_then(|()| File::open(path.parent().unwrap_or(&self.path))?.sync_all());
        unless_missing(removed).map(drop).map_err(|cause| Error::disk("remove", shown(&path), cause))
    }
}

/// Creates the folder and its parents durably.
fn make_folder(path: &Path) -> io::Result<()> {
    let Some(parent) = path.parent() else { return Ok(()) };
    if path.is_dir() {
        return Ok(());
    }
    make_folder(parent)?;
    match DirBuilder::new().mode(0o700).create(path) {
        Err(error) if error.kind() != ErrorKind::AlreadyExists => Err(error),
        _ => File::open(path.join(".."))?.sync_all(),
    }
}

fn entries(folder: &Path) -> io::Result<Vec<DirEntry>> {
    unless_missing(fs::read_dir(folder))?.into_iter().flatten().collect()
}

fn unless_missing<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}
