//! Standby copies of a group of folders, which pass from one complete generation to the next together.
//!
//! ```text
//! receive: stage and check (stage.rs) -> sync -> commit -> apply (journal.rs) -> sync -> record the generation
//! recover: drops a round before its commit, and applies it again after
//! ```

mod fingerprint;
mod generation;
pub mod journal;
mod names;
pub mod stage;
mod store;

use std::io::{Read, Write};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use self::fingerprint::Fingerprint;
pub use self::generation::Generation;
use self::journal::Proceed;
use self::stage::Stage;
use self::store::{Store, VOLUMES, remove_tree};
use crate::disk::Root;
use crate::hash::Key;
use crate::replica::Reading;
use crate::scrub::Scrub;
use crate::write::check_growth;
use crate::{Error, Pass, Progress, Replica, Scrubbed, path};

/// The receiving side of standby copies.
///
/// `open`, `receive` and `recover` lock the folder while they run, and fail if another of them has locked it.
pub struct Standby {
    dir: PathBuf,
    volumes: Vec<Volume>,
    scrub: Scrub,
    damaged: Option<String>,
    is_interrupted: bool,
}

struct Volume {
    name: String,
    replica: Replica,
    /// Otherwise there is nothing to protect, and the copy is written in place.
    has_generation: bool,
    /// Of the table; `None` after a change.
    fingerprint: Option<Fingerprint>,
}

impl Standby {
    /// Creates what is missing, recovers, and hashes the copies of `names`.
    ///
    /// A stored generation with other names stays valid until the next one is complete. One that has lost a folder
    /// is forgotten.
    pub fn open(dir: &Path, names: &[String], progress: &Progress) -> Result<Self, Error> {
        progress.check()?;
        if let Some(name) = generation::find_invalid(names) {
            let reason = "the name of the volume is invalid or occurs twice";
            return Err(Error::Unsupported { path: path::shown(name.as_bytes()), reason });
        }
        Root::create_all(&dir.join(VOLUMES))?;
        let store = Store::lock(dir)?;
        let mut latest = store.recover(&mut || progress.check())?;
        let mut damaged = None;
        for name in latest.iter().flat_map(|latest| &latest.names) {
            if !exists(&Self::content(dir, name))? {
                damaged = Some(name.clone());
            }
        }
        if damaged.is_some() {
            store.forget()?;
            latest = None;
        }
        let mut volumes = Vec::new();
        for name in names {
            let stored = latest.as_ref().and_then(|latest| latest.fingerprint(name));
            let key = stored.map_or_else(Key::generate, |stored| Ok(stored.key))?;
            let mut volume = Volume {
                name: name.clone(),
                replica: Replica::open_with(&Self::content(dir, name), key, Reading::ContentOnDisk, progress)?,
                has_generation: latest.as_ref().is_some_and(|latest| latest.names.contains(name)),
                fingerprint: None,
            };
            if stored.is_some_and(|stored| *stored != volume.fingerprint()) {
                damaged = Some(name.clone());
            }
            volumes.push(volume);
        }
        Ok(Self { dir: dir.into(), volumes, scrub: Scrub::default(), damaged, is_interrupted: false })
    }

    /// A volume whose copy differed from its generation when it was opened. The first round repairs it.
    pub fn damaged(&self) -> Option<&str> {
        self.damaged.as_deref()
    }

    /// Returns a volume whose copy differs from the generation. It compares all names, sizes and attributes, and the
    /// content of the volumes that fit into `readable` bytes together. Call it after [`recover`](Self::recover).
    pub fn find_damaged(dir: &Path, mut readable: u64, progress: &Progress) -> Result<Option<String>, Error> {
        let Some(generation) = Self::generation(dir)? else { return Ok(None) };
        for name in &generation.names {
            let copy = Self::content(dir, name);
            let is_intact = match generation.fingerprint(name) {
                _ if !exists(&copy)? => false,
                Some(fingerprint) => fingerprint.matches(&copy, &mut readable, progress)?,
                None => true,
            };
            if !is_intact {
                return Ok(Some(name.clone()));
            }
        }
        Ok(None)
    }

    /// Compares the next part of the disk with what the rounds have written. Call it between rounds.
    ///
    /// # Errors
    /// After [`Error::Differs`], open both sides again: the first round then repairs the copy.
    pub fn scrub(&mut self, budget: u64, progress: &Progress) -> Result<Scrubbed, Error> {
        if self.is_interrupted {
            return Err(Error::Interrupted);
        }
        let mut replicas: Vec<_> = self.volumes.iter_mut().map(|volume| &mut volume.replica).collect();
        let result = self.scrub.step(&mut replicas, budget, progress);
        self.is_interrupted = matches!(result, Err(Error::Differs { .. }));
        result
    }

    /// The copy of `name`. It is at a generation only after [`recover`](Self::recover) or a successful `receive`.
    pub fn content(dir: &Path, name: &str) -> PathBuf {
        dir.join(VOLUMES).join(name).join("_data")
    }

    /// Replaces what an unfinished first copy of `name` has left by an empty folder, as that of a new volume.
    pub fn make_empty(dir: &Path, name: &str) -> Result<(), Error> {
        let content = Self::content(dir, name);
        remove_tree(&content)?;
        let root = Root::create_all(&content)?;
        let opened = std::fs::set_permissions(&content, std::fs::Permissions::from_mode(0o755));
        opened.map_err(|cause| Error::disk("set the mode of", &content, cause))?;
        root.sync(b"")
    }

    /// Writes the inventories in the order of the names. They contain keys, so the stream must be private.
    pub fn describe(&self, out: &mut impl Write) -> Result<(), Error> {
        if self.is_interrupted {
            return Err(Error::Interrupted);
        }
        self.volumes.iter().try_for_each(|volume| volume.replica.describe(out))
    }

    /// Receives one round, and reads nothing after it: a live pass for each name, then a last pass for each name.
    /// On success it is the durable generation, with `note`.
    ///
    /// # Errors
    /// After any error, later calls fail with [`Error::Interrupted`]: open both sides again. The generation is then
    /// the previous one, or this one if the error came after the commit.
    pub fn receive(&mut self, input: &mut impl Read, note: &[u8], progress: &Progress) -> Result<(), Error> {
        self.receive_stepwise(input, note, progress, &mut || progress.check())
    }

    /// Applies a committed round or drops an incomplete one, and returns the generation that the copies then equal.
    ///
    /// It does not look at the copies otherwise, so it still returns the generation when some were renamed away.
    pub fn recover(dir: &Path) -> Result<Option<Generation>, Error> {
        if exists(dir)? { Store::lock(dir)?.recover(&mut || Ok(())) } else { Ok(None) }
    }

    /// What [`recover`](Self::recover) would return. It only reads, and may run beside any other call.
    pub fn generation(dir: &Path) -> Result<Option<Generation>, Error> {
        if exists(dir)? { Store::latest(&Root::open(dir)?) } else { Ok(None) }
    }

    pub(crate) fn receive_stepwise(
        &mut self,
        input: &mut dyn Read,
        note: &[u8],
        progress: &Progress,
        proceed: Proceed<'_>,
    ) -> Result<(), Error> {
        progress.check()?;
        if std::mem::replace(&mut self.is_interrupted, true) {
            return Err(Error::Interrupted);
        }
        let store = Store::lock(&self.dir)?;
        let has_journal = self.stage(&store, input, progress).map_err(|error| {
            // This only frees the space early: the next recovery tries again, and reports a failure.
            _ = store.drop_round();
            progress.attribute(error)
        })?;
        let names = self.volumes.iter().map(|volume| volume.name.clone()).collect();
        let fingerprints = self.volumes.iter_mut().map(Volume::fingerprint).collect();
        let next = Generation { names, note: note.to_vec(), fingerprints };
        proceed()?;
        if has_journal {
            store.commit(&next)?;
            store.apply(&next, proceed)?;
        } else {
            store.record(&next)?;
        }
        self.volumes.iter_mut().for_each(|volume| volume.has_generation = true);
        self.is_interrupted = false;
        Ok(())
    }

    /// Receives the round, and makes it durable. Returns whether any volume has a journal.
    fn stage(&mut self, store: &Store, mut input: &mut dyn Read, progress: &Progress) -> Result<bool, Error> {
        let create = |volume: &Volume| volume.has_generation.then(|| Stage::create(&store.stage(&volume.name)));
        let mut stages = self.volumes.iter().map(|volume| create(volume).transpose()).collect::<Result<Vec<_>, _>>()?;
        for expected in [Pass::Live, Pass::Last] {
            for (Volume { replica, .. }, stage) in self.volumes.iter_mut().zip(&mut stages) {
                let kind = match stage {
                    Some(stage) => stage.receive(replica, input, progress)?,
                    None => replica.apply(&mut input, progress)?.kind,
                };
                if kind != expected {
                    return Err(Error::Invalid("the passes of the round are out of order"));
                }
            }
        }
        let mut growth = 0;
        let mut has_journal = false;
        for (volume, stage) in self.volumes.iter_mut().zip(stages) {
            match stage {
                Some(stage) if stage.is_empty() => remove_tree(&store.stage(&volume.name))?,
                Some(stage) => {
                    growth += stage.seal(progress)?;
                    has_journal = true;
                    volume.fingerprint = None;
                }
                None => volume.fingerprint = None,
            }
        }
        check_growth(&Root::open(&self.dir)?, growth)?;
        Ok(has_journal)
    }
}

impl Volume {
    fn fingerprint(&mut self) -> Fingerprint {
        *self.fingerprint.get_or_insert_with(|| Fingerprint::of(&mut self.replica))
    }
}

fn exists(path: &Path) -> Result<bool, Error> {
    path.try_exists().map_err(|cause| Error::disk("read", path, cause))
}
