//! Holds a last pass until the writers run again, so that their pause does not depend on the network.

use std::fs::File;
use std::io::{self, Write};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use crate::Error;
use crate::disk::{CHUNK, Root};

const IN_MEMORY: usize = 32 << 20;

/// Keeps the first 32 MiB in memory, and the rest in a file without a name.
///
/// If its disk fails, [`Source::pass`](crate::Source::pass) returns [`Error::Disk`].
pub struct Spool {
    dir: PathBuf,
    memory: Vec<u8>,
    file: Option<File>,
    file_length: u64,
    has_failed: bool,
}

impl Spool {
    /// `dir` must exist by the time that the memory is full.
    pub fn new(dir: &Path) -> Self {
        Self { dir: dir.into(), memory: Vec::new(), file: None, file_length: 0, has_failed: false }
    }

    /// Writes everything to `out`, and flushes. Fails with [`Error::Interrupted`] if a write to the spool has failed.
    pub fn send(mut self, out: &mut impl Write) -> Result<(), Error> {
        if self.has_failed {
            return Err(Error::Interrupted);
        }
        out.write_all(&std::mem::take(&mut self.memory)).map_err(Error::Connection)?;
        if let Some(file) = &self.file {
            let mut buffer = vec![0; CHUNK];
            for offset in (0..self.file_length).step_by(CHUNK) {
                let chunk = &mut buffer[..(self.file_length - offset).min(CHUNK as u64) as usize];
                let read = file.read_exact_at(chunk, offset);
                read.map_err(|cause| Error::disk("read the spool file in", &self.dir, cause))?;
                out.write_all(chunk).map_err(Error::Connection)?;
            }
        }
        out.flush().map_err(Error::Connection)
    }

    fn spill(&mut self, bytes: &[u8]) -> Result<(), Error> {
        let failed = |cause| Error::disk("write the spool file in", &self.dir, cause);
        let file = match &mut self.file {
            Some(file) => file,
            none => none.insert(Root::open(&self.dir)?.create_unnamed().map_err(failed)?),
        };
        file.write_all_at(bytes, self.file_length).map_err(failed)?;
        self.file_length += bytes.len() as u64;
        Ok(())
    }
}

impl Write for Spool {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let (kept, rest) = bytes.split_at(bytes.len().min(IN_MEMORY - self.memory.len()));
        self.memory.extend_from_slice(kept);
        if !rest.is_empty() {
            // The writer of frames takes this crate's error out again.
            self.spill(rest).inspect_err(|_| self.has_failed = true).map_err(io::Error::other)?;
        }
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
