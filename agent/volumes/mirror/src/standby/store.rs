//! The folder of a standby, and the order of the steps by which it passes from one generation to the next.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use super::journal::{self, Proceed};
use super::{Generation, Standby};
use crate::disk::{Context, Root};
use crate::{Error, stored};

/// The generation that the copies equal, unless [`COMMITTED`] exists.
const GENERATION: &[u8] = b"generation";
/// The generation that the copies equal once the journals in [`ROUND`] are applied.
const COMMITTED: &[u8] = b"committed";
const ROUND: &str = "round";
pub const VOLUMES: &str = "volumes";

/// Exclusive access. A second user would drop the round of the first.
pub struct Store {
    path: PathBuf,
    root: Root,
    lock: File,
}

impl Store {
    pub fn lock(path: &Path) -> Result<Self, Error> {
        let root = Root::open(path)?;
        let lock = File::from(root.open_folder(b"").context("open", &root, b"")?);
        let locked = lock.try_lock().map_err(|error| match error {
            fs::TryLockError::WouldBlock => io::Error::new(io::ErrorKind::ResourceBusy, "another call is using it"),
            fs::TryLockError::Error(error) => error,
        });
        locked.context("lock", &root, b"")?;
        Ok(Self { path: path.into(), root, lock })
    }

    /// Needs no lock, because a committed round only ever becomes the generation.
    pub fn latest(root: &Root) -> Result<Option<Generation>, Error> {
        Generation::read(root, COMMITTED)?.map_or_else(|| Generation::read(root, GENERATION), |next| Ok(Some(next)))
    }

    pub fn recover(&self, proceed: Proceed<'_>) -> Result<Option<Generation>, Error> {
        // A process that was killed may have left a rename that a power failure would still undo.
        self.root.sync(b"")?;
        match Generation::read(&self.root, COMMITTED)? {
            Some(next) => self.apply(&next, proceed).map(|()| Some(next)),
            None => self.drop_round().and_then(|()| Generation::read(&self.root, GENERATION)),
        }
    }

    pub fn forget(&self) -> Result<(), Error> {
        stored::remove_if_present(&self.root, GENERATION)?;
        self.root.sync(b"")
    }

    /// Where the round of `name` is staged.
    pub fn stage(&self, name: &str) -> PathBuf {
        self.path.join(ROUND).join(name)
    }

    /// Records a round that has no journal.
    pub fn record(&self, next: &Generation) -> Result<(), Error> {
        next.write(&self.root, GENERATION)?;
        self.clean(next)
    }

    /// Marks the round as complete for all names. Their stages are durable.
    pub fn commit(&self, next: &Generation) -> Result<(), Error> {
        self.root.sync(ROUND.as_bytes())?;
        self.root.sync(b"")?;
        next.write(&self.root, COMMITTED)
    }

    pub fn apply(&self, next: &Generation, proceed: Proceed<'_>) -> Result<(), Error> {
        let staged = list(&self.path.join(ROUND))?;
        for name in next.names.iter().filter(|name| staged.contains(&self.stage(name))) {
            journal::replay(&self.stage(name), &Standby::content(&self.path, name), proceed)?;
        }
        proceed()?;
        self.root.rename(COMMITTED, GENERATION).context("write", &self.root, GENERATION)?;
        self.root.sync(b"")?;
        proceed()?;
        self.clean(next)
    }

    /// Only while no round is committed.
    pub fn drop_round(&self) -> Result<(), Error> {
        remove_tree(&self.path.join(ROUND))
    }

    fn clean(&self, generation: &Generation) -> Result<(), Error> {
        self.drop_round()?;
        let is_gone = |volume: &PathBuf| !generation.names.iter().any(|name| volume.ends_with(name));
        list(&self.path.join(VOLUMES))?.into_iter().filter(is_gone).try_for_each(|volume| remove_tree(&volume))
    }
}

impl Drop for Store {
    /// Closing does not suffice while a child process that was just forked has the descriptor.
    fn drop(&mut self) {
        _ = self.lock.unlock();
    }
}

pub fn remove_tree(path: &Path) -> Result<(), Error> {
    match fs::remove_dir_all(path) {
        Err(cause) if cause.kind() != io::ErrorKind::NotFound => Err(Error::disk("remove", path, cause)),
        _ => Ok(()),
    }
}

fn list(folder: &Path) -> Result<Vec<PathBuf>, Error> {
    let paths = fs::read_dir(folder).and_then(|entries| entries.map(|entry| Ok(entry?.path())).collect());
    paths.map_err(|cause| Error::disk("read", folder, cause))
}
