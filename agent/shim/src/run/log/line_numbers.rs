//! The numbers of a log's lines, so that a reader that returns late knows how many it has missed.
//!
//! `LOG.lines` has a line for each file, oldest first: the time of the file's first line, in nanoseconds since the Unix
//! epoch, which identifies the file, and the number of lines in all files before it.

use std::collections::VecDeque;
use std::fmt::Write;
use std::fs::{self, File};
use std::io::{self, BufRead, BufReader};
use std::path::{Path, PathBuf};

struct FileStart {
    at_nanos: u64,
    lines_before: u64,
}

pub struct LineNumbers {
    path: PathBuf,
    files: VecDeque<FileStart>,
    max_files: usize,
    /// Lines written so far.
    lines: u64,
}

impl LineNumbers {
    /// Continues the numbers of the log at `log`.
    ///
    /// # Errors
    /// When the current file cannot be read.
    pub fn open(log: &Path, max_files: u32) -> io::Result<Self> {
        let path = PathBuf::from(format!("{}.lines", log.display()));
        let text = fs::read_to_string(&path).unwrap_or_default();
        let parse = |line: &str| {
            let (at, number) = line.split_once(' ')?;
            Some(FileStart { at_nanos: at.parse().ok()?, lines_before: number.parse().ok()? })
        };
        let files: VecDeque<FileStart> = text.lines().filter_map(parse).collect();
        let before = files.back().map_or(0, |file| file.lines_before);
        Ok(Self { path, files, max_files: max_files as usize, lines: before + count_lines(log)? })
    }

    /// Must be called before the first line of a file is written.
    pub fn begin_file(&mut self, at_nanos: u64) {
        self.files.push_back(FileStart { at_nanos, lines_before: self.lines });
        while self.files.len() > self.max_files {
            self.files.pop_front();
        }
        let mut text = String::new();
        for FileStart { at_nanos, lines_before } in &self.files {
            let _ = writeln!(text, "{at_nanos} {lines_before}");
        }
        // Without the file a reader still gets its lines, but not the number of those that it missed.
        let _ = fs::write(&self.path, text);
    }

    pub fn add_line(&mut self) {
        self.lines += 1;
    }
}

fn count_lines(log: &Path) -> io::Result<u64> {
    let mut file = BufReader::with_capacity(64 * 1024, File::open(log)?);
    let mut lines = 0;
    loop {
        let chunk = file.fill_buf()?;
        if chunk.is_empty() {
            return Ok(lines);
        }
        lines += chunk.iter().filter(|b| **b == b'\n').count() as u64;
        let len = chunk.len();
        file.consume(len);
    }
}
