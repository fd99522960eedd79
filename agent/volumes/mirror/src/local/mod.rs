//! A copy on the same node. The source's records go straight to the disk, so there is one table and no digest.

pub mod state;

use std::path::Path;
use std::time::{Duration, Instant};

use self::state::Circumstances;
use crate::disk::{Context, Root, Status, sys};
use crate::hash::{Hasher, Key};
use crate::replica::{Reading, survey};
use crate::source::Output;
use crate::write::{Unsynced, Writer};
use crate::{Error, Pass, PassSummary, Progress, Source};

/// After a live pass that was this short, little is left for the last one: with clones, and without.
const SHORT_CLONING: Duration = Duration::from_millis(50);
const SHORT_READING: Duration = Duration::from_millis(500);
const MAX_LIVE_PASSES: usize = 8;
/// For the passes after the first. They delay a round, and so add to what a failover loses.
const MAX_REPEATING: Duration = Duration::from_secs(5);

/// A consistent copy of a folder on the same node: live passes, a last pass while no writer runs, then `close`.
pub struct LocalCopy {
    pub(crate) source: Source,
    dir: Root,
    key: Key,
    pub(crate) writer: Writer,
    clones: bool,
}

impl LocalCopy {
    /// Creates `dir` and the copy `dir/_data` if they are missing. Hashes what the copy holds, unless it will clone or
    /// the previous [`close`](Self::close) has kept a state that is still valid.
    pub fn open(source: &Path, dir: &Path, progress: &Progress) -> Result<Self, Error> {
        progress.check()?;
        let source = Root::open(source)?;
        let copy = Root::create_all(&dir.join("_data"))?;
        let dir = Root::open(dir)?;
        let clones = can_clone(&source, &dir)?;
        let (key, table, unsynced) = match state::take(&dir, || Circumstances::read(&copy, clones, progress))? {
            Some((key, table)) => (key, table, Unsynced::nothing()),
            None => {
                let key = Key::generate()?;
                let reading = if clones { Reading::NoContent } else { Reading::Content };
                // An interrupted copy may have left data that are only in the page cache.
                (key, survey(&copy, &mut Hasher::new(&key), reading, progress)?, Unsynced::Everything)
            }
        };
        let mut writer = Writer::new(copy, unsynced);
        writer.compares_extents =
            clones && rustix::fs::fstatfs(&dir).context("read", &dir, b"")?.f_type as u32 == sys::XFS;
        Ok(Self { source: Source::new(source, &key, table)?, dir, key, writer, clones })
    }

    /// Runs live passes over all copies until a further one would not shorten the last pass.
    pub fn catch_up(copies: &mut [Self], progress: &Progress) -> Result<(), Error> {
        let clones = copies.iter().all(|copy| copy.clones);
        let mut times = Vec::new();
        while needs_pass(clones, &times) {
            let began = Instant::now();
            copies.iter_mut().try_for_each(|copy| copy.pass(Pass::Live, progress).map(drop))?;
            times.push(began.elapsed());
        }
        Ok(())
    }

    /// Brings the copy up to date, and syncs nothing. Cloned bytes count as neither read nor sent.
    ///
    /// # Errors
    /// [`Error::NoSpace`] before the first change; [`Error::Changed`] if something writes during a last pass. After
    /// any error, later calls fail with [`Error::Interrupted`]: open it again.
    pub fn pass(&mut self, kind: Pass, progress: &Progress) -> Result<PassSummary, Error> {
        self.source.pass_to(kind, Output::Folder { writer: &mut self.writer, clones: self.clones }, progress)
    }

    /// Makes the copy durable. With `keep_state`, the next `open` and its passes skip unchanged files.
    pub fn close(mut self, keep_state: bool, progress: &Progress) -> Result<(), Error> {
        progress.check()?;
        let table = self.source.table()?;
        let copy = &self.writer.root;
        self.writer.unsynced.sync(copy, table, progress)?;
        if keep_state {
            state::keep(&self.dir, &Circumstances::read(copy, self.clones, progress)?, &self.key, table)?;
        }
        Ok(())
    }
}

/// Whether the file system of `dir` has reflinks.
pub fn has_clones(dir: &Path) -> bool {
    Root::open(dir).is_ok_and(|dir| probe(&dir).is_ok())
}

pub fn can_clone(source: &Root, dir: &Root) -> Result<bool, Error> {
    let device = |root| Status::at(root, b"").map(|status| status.device()).context("read", root, b"");
    Ok(device(source)? == device(dir)? && probe(dir).is_ok())
}

/// Uses two files of its own, because nothing may be created in the source.
fn probe(dir: &Root) -> std::io::Result<()> {
    Ok(rustix::fs::ioctl_ficlone(dir.create_unnamed()?, dir.create_unnamed()?)?)
}

/// `times` are those of the live passes so far. A pass that clones handles what was written during the previous one, so
/// the times fall to a floor. A pass that reads takes as long as the second.
fn needs_pass(clones: bool, times: &[Duration]) -> bool {
    match *times {
        [] => true,
        [first] => first > if clones { SHORT_CLONING } else { SHORT_READING },
        [.., previous, last] => {
            // A pass that took much longer than the previous one has met a burst, such as a checkpoint.
            let is_steady = last.abs_diff(previous) < previous / 4;
            let is_spent = times.len() >= MAX_LIVE_PASSES || times[1..].iter().sum::<Duration>() > MAX_REPEATING;
            clones && last > SHORT_CLONING && !is_steady && !is_spent
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn live_passes_end_when_they_are_short_or_steady_or_many() {
        let passes = |clones, millis: &[u64]| {
            let times: Vec<_> = millis.iter().copied().map(Duration::from_millis).collect();
            (0..=times.len()).find(|&count| !needs_pass(clones, &times[..count]))
        };
        assert_eq!(passes(true, &[900, 200, 40, 10]), Some(3));
        assert_eq!(passes(true, &[900, 200, 800, 300, 280, 270]), Some(5));
        assert_eq!(passes(true, &[900, 200].repeat(9)), Some(MAX_LIVE_PASSES));
        assert_eq!(passes(true, &[9000, 4000, 2000, 900]), Some(3));
        assert_eq!([passes(false, &[400, 100]), passes(false, &[9000, 900, 90])], [Some(1), Some(2)]);
    }
}
