//! The sending side of a standby's rounds.
//!
//! ```text
//!                    prepare                       capture (no writer runs)    send
//! traced             send live passes, catch up    spool what has changed      the spools, with their digests
//! with reflinks      update the clones             update the clones           both passes, from the clones
//! otherwise          send live passes              spool the last passes       the spools
//! ```

use std::io::{Read, Write};
use std::path::{Path, PathBuf};

use crate::disk::Root;
use crate::local::can_clone;
use crate::scrub::Scrub;
use crate::source::{Capture, Traced, Verifier, WriteErrors};
use crate::trace::Trial;
use crate::write::Written;
use crate::{Error, LocalCopy, Pass, Progress, Scrubbed, Source, Spool, Tracing, Untraced};

/// A step of catching up that reads fewer bytes than this leaves little for the pause.
const CAUGHT_UP: u64 = 8 << 20;
const MAX_STEPS: usize = 5;

/// Each round calls `prepare`, `capture` and `send`. After any error, open both sides again.
pub struct Primary {
    pub(crate) sources: Vec<Source>,
    /// One for each source, which reads it; empty without reflinks, and if the sources are traced.
    pub(crate) clones: Vec<LocalCopy>,
    /// If the sources are traced.
    trial: Option<Trial>,
    untraced: Option<Untraced>,
    scrub: Scrub,
    scratch: PathBuf,
    /// The last pass of each source so far. Only a traced one has a capture.
    spools: Vec<(Spool, Option<Capture>)>,
    is_captured: bool,
}

impl Primary {
    /// Reads the inventories that [`Standby::describe`](crate::Standby::describe) wrote for `roots`.
    ///
    /// `scratch` is a new folder on their file system. Nothing in it is needed later, so the caller deletes it
    /// afterwards, and after a crash.
    pub fn open(
        roots: &[PathBuf],
        scratch: &Path,
        tracing: Option<&Tracing>,
        inventories: &mut impl Read,
        progress: &Progress,
    ) -> Result<Self, Error> {
        let dir = Root::create_all(scratch)?;
        let (trial, untraced) = match tracing.map(|tracing| tracing.start(roots, scratch)) {
            Some(Ok(trial)) => (Some(trial), None),
            Some(Err(why)) => (None, Some(why)),
            None => (None, None),
        };
        let mut has_clones = trial.is_none();
        for root in roots {
            has_clones = has_clones && can_clone(&Root::open(root)?, &dir)?;
        }
        let mut sources = Vec::new();
        let mut clones = Vec::new();
        for (index, root) in roots.iter().enumerate() {
            if has_clones {
                let dir = scratch.join(index.to_string());
                let mut clone = LocalCopy::open(root, &dir, progress)?;
                clone.writer.written = Some(Written::default());
                clone.source.write_errors = WriteErrors::Note(None);
                clones.push(clone);
                sources.push(Source::open(&dir.join("_data"), inventories)?);
            } else {
                let mut source = Source::open(root, inventories)?;
                source.traced = trial.as_ref().map(|trial| Traced::new(trial.subscribe()));
                source.write_errors = WriteErrors::Note(None);
                sources.push(source);
            }
        }
        Ok(Self {
            sources,
            clones,
            trial,
            untraced,
            scrub: Scrub::default(),
            scratch: scratch.into(),
            spools: Vec::new(),
            is_captured: false,
        })
    }

    pub fn is_traced(&self) -> bool {
        self.trial.is_some()
    }

    /// Why the rounds cost more than what has changed.
    pub fn untraced(&self) -> Option<&Untraced> {
        self.untraced.as_ref()
    }

    /// Does all that can be done while the writers run. Call `capture` directly afterwards.
    pub fn prepare(&mut self, out: &mut impl Write, progress: &Progress) -> Result<(), Error> {
        if !self.clones.is_empty() {
            return LocalCopy::catch_up(&mut self.clones, progress);
        }
        for source in &mut self.sources {
            let live = source.pass(Pass::Live, out, progress)?;
            let mut spool = Spool::new(&self.scratch);
            let capture = source.traced.is_some().then(|| Capture::begin(live, &mut spool)).transpose()?;
            self.spools.push((spool, capture));
        }
        let mut before = u64::MAX;
        for _ in 0..MAX_STEPS {
            let mut read = 0;
            for (source, (spool, capture)) in self.sources.iter_mut().zip(&mut self.spools) {
                read += capture.as_mut().map_or(Ok(0), |capture| capture.catch_up(source, spool, progress))?;
            }
            if read < CAUGHT_UP || read > std::mem::replace(&mut before, read) / 4 * 3 {
                break;
            }
        }
        Ok(())
    }

    /// An [`Error::SourceDisk`] after which `prepare` has continued.
    pub fn take_write_error(&mut self) -> Option<Error> {
        let originals = self.clones.iter_mut().map(|clone| &mut clone.source);
        self.sources.iter_mut().chain(originals).find_map(|source| source.write_errors.take())
    }

    /// No writer may run. It does not use the network.
    pub fn capture(&mut self, progress: &Progress) -> Result<(), Error> {
        for (source, (spool, capture)) in self.sources.iter_mut().zip(&mut self.spools) {
            match capture {
                Some(capture) => capture.stop(source, spool, progress)?,
                None => drop(source.pass(Pass::Last, spool, progress)?),
            }
        }
        self.clones.iter_mut().try_for_each(|clone| clone.pass(Pass::Last, progress).map(drop))?;
        self.is_captured = true;
        Ok(())
    }

    /// Sends the rest of the round. The writers may run again.
    ///
    /// # Errors
    /// Unless `capture` has succeeded. [`Error::TracingEnded`] if the kernel's records no longer arrive, and
    /// [`Error::Differs`] if they lack a change that the scrub has found: the standby then drops the round.
    pub fn send(&mut self, out: &mut impl Write, progress: &Progress) -> Result<(), Error> {
        if !std::mem::take(&mut self.is_captured) {
            return Err(Error::Interrupted);
        }
        if let Some(trial) = &mut self.trial {
            trial.repeat().map_err(Error::TracingEnded)?;
        }
        self.sources.iter().try_for_each(Source::check_suspects)?;
        for (source, (spool, capture)) in self.sources.iter().zip(self.spools.drain(..)) {
            spool.send(out)?;
            capture.map_or(Ok(()), |capture| capture.end(source, out))?;
        }
        // The standby expects both kinds. The second finds nothing written, and adds the digest.
        for kind in [Pass::Live, Pass::Last] {
            for (source, clone) in self.sources.iter_mut().zip(&mut self.clones) {
                source.written = clone.writer.written.replace(Written::default());
                source.pass(kind, out, progress)?;
            }
        }
        Ok(())
    }

    /// Compares the next part of the folders with what the rounds have sent, while the writers run. Call it after
    /// `send`. What it has compared is verified once the next `send` has succeeded.
    ///
    /// # Errors
    /// After [`Error::Differs`], open both sides again: the first round then repairs the copy. After any other error
    /// the rounds can continue, and the next step begins at the next name.
    pub fn scrub(&mut self, budget: u64, progress: &Progress) -> Result<Scrubbed, Error> {
        let mut originals = self.clones.iter().map(|clone| &clone.source);
        let verifiers = self.sources.iter_mut().map(|source| Verifier { source, original: originals.next() });
        self.scrub.step(&mut verifiers.collect::<Vec<_>>(), budget, progress)
    }
}
