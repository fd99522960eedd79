//! Events on disk, so that a restart does not hide what changed before it.
//!
//! One line of JSON each, in two files: when the newer one is full, it replaces the older one. They are for people to
//! read, and nothing else depends on them: an unreadable line is skipped, and a full disk loses events.

use std::fs::{File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use super::Event;

/// Bytes of each of the two files.
const MAX_BYTES: u64 = 1 << 20;

#[derive(Debug)]
pub struct EventFile {
    path: PathBuf,
    file: File,
    size: u64,
}

fn older(path: &Path) -> PathBuf {
    path.with_extension("old")
}

impl EventFile {
    /// Opens the file, and returns the events of both, oldest first.
    pub fn open(path: PathBuf) -> io::Result<(Self, Vec<Event>)> {
        let mut events = Vec::new();
        let mut is_cut_off = false;
        for path in [older(&path), path.clone()] {
            match std::fs::read(path) {
                Ok(text) => {
                    is_cut_off = text.last().is_some_and(|last| *last != b'\n');
                    events.extend(Event::from_lines(&text));
                }
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                Err(error) => return Err(error),
            }
        }
        let mut file = Self::append(&path)?;
        if is_cut_off {
            // After a power cut, the next event must not continue half a line. A full disk takes neither.
            let _ = file.write_all(b"\n");
        }
        let size = file.metadata()?.len();
        Ok((Self { path, file, size }, events))
    }

    fn append(path: &Path) -> io::Result<File> {
        OpenOptions::new().create(true).append(true).mode(0o600).open(path)
    }

    /// Some hundred bytes to the page cache: short enough for any thread.
    pub fn add(&mut self, line: &[u8]) -> io::Result<()> {
        if self.size >= MAX_BYTES {
            std::fs::rename(&self.path, older(&self.path))?;
            self.file = Self::append(&self.path)?;
            self.size = 0;
        }
        self.file.write_all(line)?;
        self.size += line.len() as u64;
        Ok(())
    }
}
