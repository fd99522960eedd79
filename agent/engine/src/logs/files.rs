//! The files of one log: finds, opens and follows them across rotations. Blocking.

use std::collections::VecDeque;
use std::fs;
use std::io::{self, Read};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use skep_proto::model::engine::LogLine;

use super::line;
use super::log_file::{CHUNK, LogFile};

/// Limit on the search for rotated files, above any configured number.
const MAX_FILES: u32 = 1000;

/// A log that is being read: the files not yet read to their end, oldest first.
pub struct Files {
    path: PathBuf,
    unread: VecDeque<LogFile>,
    partial: Vec<u8>,
    position: Position,
    /// The next line is the first of its file.
    at_file_start: bool,
    /// The inode of a file that follows one that was deleted unread.
    after_gap: Option<u64>,
}

/// A place between two lines of a log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Position {
    /// The time of the file's first line, in nanoseconds since the Unix epoch; 0 for the beginning of the log.
    pub file: u64,
    /// Uncompressed bytes of the file before this place.
    pub offset: u64,
    /// Lines of the log before this place, including those of deleted files.
    pub line: u64,
}

impl Files {
    /// Opens the log, `tail` lines before its end or at its beginning.
    pub fn open(path: PathBuf, tail: Option<usize>) -> io::Result<Self> {
        let mut unread = open_all(&path)?;
        if let Some(tail) = tail {
            unread = from_tail(unread, tail)?;
        }
        Ok(Self {
            path,
            unread,
            partial: Vec::new(),
            position: Position::default(),
            at_file_start: true,
            after_gap: None,
        })
    }

    /// Opens the log at `from`, or at its oldest line if that file was deleted. Also returns the number of lines that
    /// were deleted in between.
    pub fn resume(path: PathBuf, from: Position) -> io::Result<(Self, u64)> {
        let mut unread = open_all(&path)?;
        let mut times = Vec::with_capacity(unread.len());
        for file in &unread {
            times.push(file.first_time()?);
        }
        if let Some(at) = times.iter().position(|time| from.file != 0 && *time == Some(from.file)) {
            unread.drain(..at);
            unread[0].skip(from.offset)?;
            return Ok((
                Self { path, unread, partial: Vec::new(), position: from, at_file_start: false, after_gap: None },
                0,
            ));
        }
        let oldest = times.first().copied().flatten();
        let line = oldest.and_then(|time| lines_before(&path, time)).unwrap_or(from.line).max(from.line);
        let position = Position { line, ..Position::default() };
        Ok((
            Self { path, unread, partial: Vec::new(), position, at_file_start: true, after_gap: None },
            line - from.line,
        ))
    }

    /// Whether the log had a file when it was opened.
    pub fn exists(&self) -> bool {
        !self.unread.is_empty()
    }

    /// The place after the lines that were returned so far.
    pub fn position(&self) -> Position {
        self.position
    }

    /// Whether a file was deleted unread, just before the one from which the last lines came.
    pub fn has_missed_a_file(&self) -> bool {
        self.unread.front().is_some_and(|file| Some(file.inode) == self.after_gap)
    }

    /// The next lines; empty if there are none yet.
    pub fn next_lines(&mut self) -> io::Result<Vec<LogLine>> {
        let mut chunk = vec![0; CHUNK];
        loop {
            let Some(file) = self.unread.front_mut() else {
                self.unread = open_all(&self.path)?;
                if self.unread.is_empty() {
                    return Ok(Vec::new());
                }
                continue;
            };
            let len = file.read(&mut chunk)?;
            if len == 0 {
                if !self.advance()? {
                    return Ok(Vec::new());
                }
                continue;
            }
            self.partial.extend_from_slice(&chunk[..len]);
            let lines = self.take_lines()?;
            if !lines.is_empty() {
                return Ok(lines);
            }
        }
    }

    fn take_lines(&mut self) -> io::Result<Vec<LogLine>> {
        let Some(end) = self.partial.iter().rposition(|b| *b == b'\n') else { return Ok(Vec::new()) };
        let rest = self.partial.split_off(end + 1);
        let whole = std::mem::replace(&mut self.partial, rest);
        if std::mem::take(&mut self.at_file_start)
            && let Some(file) = self.unread.front()
        {
            self.position.file = file.first_time()?.unwrap_or_default();
            self.position.offset = 0;
        }
        self.position.offset += whole.len() as u64;
        self.position.line += whole.iter().filter(|b| **b == b'\n').count() as u64;
        Ok(whole.split(|b| *b == b'\n').filter_map(line::parse).collect())
    }

    /// Advances to the next file after the current one was read to its end; `false` if that is the file being written.
    fn advance(&mut self) -> io::Result<bool> {
        if self.unread.len() == 1 {
            let newer = self.rotated_since()?;
            if newer.is_empty() {
                return Ok(false);
            }
            let rotations = newer.last().map_or(0, LogFile::number).saturating_sub(self.unread[0].number());
            self.after_gap = (rotations > newer.len() as u64).then(|| newer[0].inode);
            self.unread.extend(newer);
            // The current file may have grown between the last read and its rotation, so it is read once more.
            return Ok(true);
        }
        self.unread.pop_front();
        // The shim writes each line to one file, so this remainder is an incomplete line.
        self.partial.clear();
        self.at_file_start = true;
        Ok(true)
    }

    /// Files newer than the last open one.
    fn rotated_since(&self) -> io::Result<Vec<LogFile>> {
        let Some(held) = self.unread.back() else { return Ok(Vec::new()) };
        if inode(&self.path) == Some(held.inode) {
            return Ok(Vec::new());
        }
        let mut files = open_all(&self.path)?;
        let held_time = held.first_time()?;
        // If it is gone, every remaining file is newer, and some in between may have been deleted.
        let mut newer = 0;
        for (at, file) in files.iter().enumerate() {
            // Its compressed copy is another file with the same first line.
            if file.inode == held.inode || (held_time.is_some() && file.first_time()? == held_time) {
                newer = at + 1;
            }
        }
        Ok(files.drain(newer..).collect())
    }
}

fn inode(path: &Path) -> Option<u64> {
    path.metadata().ok().map(|m| m.ino())
}

/// Opens all files of the log, oldest first. Starts over if a rotation moved them in the meantime.
fn open_all(path: &Path) -> io::Result<VecDeque<LogFile>> {
    loop {
        let found = find_all(path);
        let mut files = VecDeque::new();
        for (path, _) in &found {
            match LogFile::open(path) {
                Ok(file) => files.push_back(file),
                Err(e) if e.kind() == io::ErrorKind::NotFound => {}
                Err(e) => return Err(e),
            }
        }
        if files.iter().map(|f| f.inode).eq(found.iter().map(|(_, inode)| *inode)) && find_all(path) == found {
            return Ok(files);
        }
    }
}

/// The files of the log with their inodes, oldest first.
fn find_all(path: &Path) -> Vec<(PathBuf, u64)> {
    let with_inode = |path: PathBuf| inode(&path).map(|inode| (path, inode));
    let mut found: Vec<_> = with_inode(path.to_owned()).into_iter().collect();
    let mut gap = false;
    for number in 1..MAX_FILES {
        let plain = PathBuf::from(format!("{}.{number}", path.display()));
        let compressed = PathBuf::from(format!("{}.gz", plain.display()));
        match with_inode(plain).or_else(|| with_inode(compressed)) {
            Some(file) => found.push(file),
            // During a rotation one number is free.
            None if !gap => gap = true,
            None => break,
        }
    }
    found.reverse();
    found
}

/// The number of lines before the file whose first line has this time, from what the shim records.
fn lines_before(path: &Path, time: u64) -> Option<u64> {
    let numbers = fs::read_to_string(format!("{}.lines", path.display())).ok()?;
    let of_file = |line: &str| {
        let (at, lines) = line.split_once(' ')?;
        (at.parse() == Ok(time)).then(|| lines.parse().ok())?
    };
    numbers.lines().find_map(of_file)
}

/// Skips everything before the last `tail` lines.
fn from_tail(mut files: VecDeque<LogFile>, tail: usize) -> io::Result<VecDeque<LogFile>> {
    let mut kept = VecDeque::new();
    let mut missing = tail;
    while let Some(mut file) = files.pop_back() {
        missing -= file.skip_to_last_lines(missing)?;
        kept.push_front(file);
        if missing == 0 {
            break;
        }
    }
    Ok(kept)
}
