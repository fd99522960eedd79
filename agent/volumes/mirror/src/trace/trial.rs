//! Tracepoints are no stable interface, and other programs can hide their records. So each way to change a file is
//! tried before a copy relies on them, and the usual ways are tried again in each round.

use std::fs::{self, File, Permissions};
use std::io;
use std::ops::Range;
use std::os::fd::AsFd;
use std::os::unix::fs::{FileExt, MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::UNIX_EPOCH;

use rustix::fs::{XattrFlags, setxattr};

use super::ways::{Editor, UNIT, Way};
use super::{FileSystem, InodeChange, Subscription, Untraced};
use crate::disk::sys::write_back;

/// Bytes of each of the two files.
const SIZE: u64 = 4 * UNIT;
/// The smallest size of a page.
const PAGE: usize = 4096;
/// A busy host may lose the records of an attempt.
const ATTEMPTS: usize = 5;

/// Two files of our own on a traced file system.
pub struct Trial {
    file_system: Arc<FileSystem>,
    editor: Editor,
    dir: PathBuf,
    file: PathBuf,
    other: PathBuf,
}

/// What the kernel has reported about the files and their folder.
struct Reported(Vec<(u64, InodeChange)>);

impl Trial {
    /// Creates the folder `dir`. It tries every way, unless the file system has passed that test already.
    pub(super) fn pass(file_system: &Arc<FileSystem>, dir: &Path) -> Result<Self, Untraced> {
        let mut trial = Self {
            file_system: Arc::clone(file_system),
            editor: Editor::default(),
            dir: dir.into(),
            file: dir.join("file"),
            other: dir.join("other"),
        };
        // The rounds may need the room, if the disk is nearly full.
        trial.begin().inspect_err(|_| _ = fs::remove_dir_all(dir))?;
        Ok(trial)
    }

    /// It gets the changes of the same file system from now on.
    pub fn subscribe(&self) -> Subscription {
        Subscription::new(Arc::clone(&self.file_system))
    }

    /// Checks that records still arrive. It only overwrites, which a full disk allows.
    pub fn repeat(&mut self) -> Result<(), Untraced> {
        let result = self.try_usual();
        if result.is_err() {
            *self.file_system.is_tested.lock() = false;
        }
        result
    }

    fn begin(&mut self) -> Result<(), Untraced> {
        let not_written = |error| Untraced::Trial("a new file", error);
        fs::create_dir(&self.dir).map_err(not_written)?;
        let file_system = Arc::clone(&self.file_system);
        let mut is_tested = file_system.is_tested.lock();
        if !*is_tested {
            self.try_all()?;
            // This frees its context of AIO, of which a host has only so many.
            self.editor = Editor::default();
        }
        File::create(&self.other).map_err(not_written)?;
        fs::write(&self.file, vec![1; 2 * UNIT as usize]).map_err(not_written)?;
        self.try_usual()?;
        *is_tested = true;
        Ok(())
    }

    fn try_usual(&mut self) -> Result<(), Untraced> {
        let bytes = UNIT..2 * UNIT;
        for way in [Way::DirectWrite, Way::Write] {
            self.expect(way.name(), |trial| {
                // Only a write to a clean page has a record.
                write_back(File::open(&trial.file)?.as_fd())?;
                let inode = trial.file.metadata()?.ino();
                let reported = trial.observe(|trial| trial.edit(way, &bytes))?;
                Ok(reported.map(|reported| reported.covers(inode, &bytes)))
            })?;
        }
        self.try_metadata("a new mode", &self.file.clone(), |path| {
            fs::set_permissions(path, Permissions::from_mode(0o600))
        })
    }

    fn try_all(&mut self) -> Result<(), Untraced> {
        let block = self.dir.metadata().map_err(|error| Untraced::Trial("a new file", error))?.blksize().min(UNIT);
        let middle = 2 * UNIT..2 * UNIT + block;
        for &way in Way::ALL {
            for bytes in [0..UNIT, middle.clone(), SIZE - UNIT..SIZE] {
                self.expect(way.name(), |trial| match trial.try_content(way, &bytes) {
                    Err(error) if way.is_refused(&error) => Ok(Some(true)),
                    result => result,
                })?;
            }
        }
        let file = self.file.clone();
        self.try_metadata("a new time", &file, |path| File::open(path)?.set_modified(UNIX_EPOCH))?;
        self.try_metadata("an extended attribute", &file, |path| {
            Ok(setxattr(path, "user.trial", b"", XattrFlags::empty())?)
        })?;
        self.try_metadata("a new name", &self.dir.clone(), |dir| {
            fs::hard_link(&file, dir.join("link"))?;
            fs::remove_file(dir.join("link"))
        })
    }

    /// Whether the records cover every byte of both files that the way has changed.
    fn try_content(&mut self, way: Way, bytes: &Range<u64>) -> io::Result<Option<bool>> {
        self.reset()?;
        let Some(reported) = self.observe(|trial| trial.edit(way, bytes))? else { return Ok(None) };
        let mut has_changed = false;
        for (path, before) in self.contents() {
            let inode = path.metadata()?.ino();
            let mut after = fs::read(path)?;
            // A file that was shortened may grow again, with zeros.
            after.resize(before.len(), 0);
            for page in differing_pages(&before, &after) {
                if !reported.covers(inode, &page) {
                    return Ok(Some(false));
                }
                has_changed = true;
            }
        }
        if has_changed { Ok(Some(true)) } else { Err(io::Error::other("it has changed nothing")) }
    }

    fn try_metadata(
        &mut self,
        what: &'static str,
        path: &Path,
        change: impl Fn(&Path) -> io::Result<()>,
    ) -> Result<(), Untraced> {
        self.expect(what, |trial| {
            let inode = path.metadata()?.ino();
            match trial.observe(|_| change(path)) {
                // What the file system refuses changes nothing.
                Err(error) if error.raw_os_error() == Some(libc::EOPNOTSUPP) => Ok(Some(true)),
                result => Ok(result?.map(|reported| reported.has(inode))),
            }
        })
    }

    /// `attempt` returns whether its change was reported, or `None` if records were lost.
    fn expect(
        &mut self,
        what: &'static str,
        mut attempt: impl FnMut(&mut Self) -> io::Result<Option<bool>>,
    ) -> Result<(), Untraced> {
        for _ in 0..ATTEMPTS {
            match attempt(self).map_err(|error| Untraced::Trial(what, error))? {
                Some(true) => return Ok(()),
                Some(false) => break,
                None => {}
            }
        }
        Err(Untraced::Unreported(what))
    }

    /// `None` if records were lost.
    fn observe(&mut self, change: impl FnOnce(&mut Self) -> io::Result<()>) -> io::Result<Option<Reported>> {
        let mut own = Vec::new();
        for path in [&self.dir, &self.file, &self.other] {
            own.push(path.metadata()?.ino());
        }
        let mut subscription = self.subscribe();
        // These records are of earlier changes.
        _ = subscription.take(|_, _| {});
        change(self)?;
        let mut changes = Vec::new();
        let taken = subscription.take(|inode, change| {
            if own.contains(&inode) {
                changes.push((inode, change.clone()));
            }
        });
        Ok(taken.is_ok().then_some(Reported(changes)))
    }

    fn edit(&mut self, way: Way, bytes: &Range<u64>) -> io::Result<()> {
        self.editor.apply(way, &self.file, &self.other, bytes.clone(), u8::MAX)
    }

    /// Gives both files their first content, in clean pages.
    fn reset(&self) -> io::Result<()> {
        for (path, content) in self.contents() {
            let file = File::create(path)?;
            file.write_all_at(&content, 0)?;
            write_back(file.as_fd())?;
        }
        Ok(())
    }

    /// The files with their first content, in which no two pages are equal, and none has zeros or is filled by a way.
    fn contents(&self) -> [(&Path, Vec<u8>); 2] {
        let pages = |first: u8| {
            let numbers = first..first + (SIZE as usize / PAGE) as u8;
            numbers.map(|number| [number; PAGE]).collect::<Vec<_>>().concat()
        };
        [(&self.file, pages(1)), (&self.other, pages(101))]
    }
}

impl Reported {
    fn has(&self, inode: u64) -> bool {
        self.0.iter().any(|(own, _)| *own == inode)
    }

    fn covers(&self, inode: u64, bytes: &Range<u64>) -> bool {
        let changes = self.0.iter().filter(|(own, _)| *own == inode);
        let mut ranges: Vec<_> = changes.filter_map(|(_, change)| change.bytes()).collect();
        ranges.sort_unstable_by_key(|range| range.start);
        let mut covered_to = bytes.start;
        for range in ranges {
            if range.start <= covered_to {
                covered_to = covered_to.max(range.end);
            }
        }
        covered_to >= bytes.end
    }
}

fn differing_pages(before: &[u8], after: &[u8]) -> impl Iterator<Item = Range<u64>> {
    let offsets = (0..before.len()).step_by(PAGE);
    let differing = offsets.filter(|&at| before[at..at + PAGE] != after[at..at + PAGE]);
    differing.map(|at| at as u64..(at + PAGE) as u64)
}
