//! The sending side of a standby's rounds.
//!
//! ```text
//!                    prepare              capture (no writer runs)    send
//! with reflinks      update the clones    update the clones           both passes, from the clones
//! without            send live passes     spool the last passes       the spool
//! ```

use std::io::{Read, Write};
use std::path::{Path, PathBuf};

use crate::disk::Root;
use crate::local::can_clone;
use crate::write::Written;
use crate::{Error, LocalCopy, Pass, Progress, Source, Spool};

/// Each round calls `prepare`, `capture` and `send`. After any error, open both sides again.
pub struct Primary {
    sources: Vec<Source>,
    /// One for each source, which reads it; empty without reflinks.
    pub(crate) clones: Vec<LocalCopy>,
    scratch: PathBuf,
    /// `Some` between `capture` and `send`. It stays empty with reflinks.
    captured: Option<Spool>,
}

impl Primary {
    /// Reads the inventories that [`Standby::describe`](crate::Standby::describe) wrote for `roots`.
    ///
    /// `scratch` is a new folder on their file system. Nothing in it is needed later, so the caller deletes it
    /// afterwards, and after a crash.
    pub fn open(
        roots: &[PathBuf],
        scratch: &Path,
        inventories: &mut impl Read,
        progress: &Progress,
    ) -> Result<Self, Error> {
        let (dir, mut has_clones) = (Root::create_all(scratch)?, true);
        for root in roots {
            has_clones &= can_clone(&Root::open(root)?, &dir)?;
        }
        let (mut sources, mut clones) = (Vec::new(), Vec::new());
        for (index, root) in roots.iter().enumerate() {
            if has_clones {
                let dir = scratch.join(index.to_string());
                let mut clone = LocalCopy::open(root, &dir, progress)?;
                clone.writer.written = Some(Written::default());
                clones.push(clone);
                sources.push(Source::open(&dir.join("_data"), inventories)?);
            } else {
                sources.push(Source::open(root, inventories)?);
            }
        }
        Ok(Self { sources, clones, scratch: scratch.into(), captured: None })
    }

    /// Does all that can be done while the writers run. Call `capture` directly afterwards.
    pub fn prepare(&mut self, out: &mut impl Write, progress: &Progress) -> Result<(), Error> {
        if self.clones.is_empty() {
            self.pass(Pass::Live, out, progress)
        } else {
            LocalCopy::catch_up(&mut self.clones, progress)
        }
    }

    /// No writer may run. It does not use the network.
    pub fn capture(&mut self, progress: &Progress) -> Result<(), Error> {
        let mut spool = Spool::new(&self.scratch);
        if self.clones.is_empty() {
            self.pass(Pass::Last, &mut spool, progress)?;
        }
        self.clones.iter_mut().try_for_each(|clone| clone.pass(Pass::Last, progress).map(drop))?;
        self.captured = Some(spool);
        Ok(())
    }

    /// Sends the rest of the round. The writers may run again. Fails unless `capture` has succeeded.
    pub fn send(&mut self, out: &mut impl Write, progress: &Progress) -> Result<(), Error> {
        let spool = self.captured.take().ok_or(Error::Interrupted)?;
        if self.clones.is_empty() {
            return spool.send(out);
        }
        // The standby expects both kinds. The second finds nothing written, and adds the digest.
        for kind in [Pass::Live, Pass::Last] {
            for (source, clone) in self.sources.iter_mut().zip(&mut self.clones) {
                source.written = clone.writer.written.replace(Written::default());
            }
            self.pass(kind, out, progress)?;
        }
        Ok(())
    }

    fn pass(&mut self, kind: Pass, out: &mut impl Write, progress: &Progress) -> Result<(), Error> {
        self.sources.iter_mut().try_for_each(|source| source.pass(kind, out, progress).map(drop))
    }
}
