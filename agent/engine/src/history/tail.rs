//! The lines of a container's own log that the archive does not have yet, or no longer.

use std::io;
use std::path::Path;

use skep_proto::model::engine::OutputStream;

use super::lines::Lines;
use super::{LiveLog, LiveLogs};
use crate::logs::{Files, Position};

/// How far a container's log is archived.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Cursor {
    /// As in [`Position`].
    pub file: u64,
    pub offset: u64,
    /// The latest time in the last block.
    pub last: u64,
}

pub struct Tail {
    files: Files,
    /// Set if the cursor's file is gone. Older files may remain of a deletion that a crash interrupted.
    archived_until: Option<u64>,
    /// Reading ends at the first line of this time.
    end: Option<u64>,
    has_ended: bool,
}

impl Tail {
    /// `None` if the log does not exist.
    pub fn open(logs: &dyn LiveLogs, log: &LiveLog, cursor: Cursor) -> io::Result<Option<Self>> {
        if let Some(tail) = Self::at(&log.path, cursor)? {
            return Ok(Some(tail));
        }
        if log.path.parent().is_some_and(Path::exists) {
            return Ok(None);
        }
        // The container was removed since the list was made, which has moved its folder.
        let moved = logs.list().into_iter().find(|moved| moved.container == log.container);
        moved.map_or(Ok(None), |moved| Self::at(&moved.path, cursor))
    }

    fn at(path: &Path, cursor: Cursor) -> io::Result<Option<Self>> {
        let (files, _) =
            Files::resume(path.to_owned(), Position { file: cursor.file, offset: cursor.offset, line: 0 })?;
        let archived_until = (files.position().file == 0).then_some(cursor.last);
        Ok(files.exists().then_some(Self { files, archived_until, end: None, has_ended: false }))
    }

    pub fn before(self, end: u64) -> Self {
        Self { end: Some(end), ..self }
    }

    /// Appends the next lines; `false` if there are none yet.
    pub fn read(&mut self, lines: &mut Lines) -> io::Result<bool> {
        let read = if self.has_ended { Vec::new() } else { self.files.next_lines()? };
        for line in &read {
            if self.end.is_some_and(|end| line.at_nanos >= end) {
                self.has_ended = true;
                break;
            }
            if self.archived_until.is_none_or(|until| line.at_nanos > until) {
                self.archived_until = None;
                lines.push(line.at_nanos, line.stream == OutputStream::Stderr, &line.bytes);
            }
        }
        Ok(!read.is_empty())
    }

    /// The place after `lines`, which were read last.
    pub fn cursor(&self, lines: &Lines) -> Cursor {
        let Position { file, offset, .. } = self.files.position();
        Cursor { file, offset, last: lines.span().unwrap_or_default().latest }
    }
}
