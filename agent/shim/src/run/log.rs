//! Writes the container's log in Docker's json-file format, with rotation.
//!
//! Each line of output is one line of JSON:
//! `{"log":"text\n","stream":"stdout","time":"2026-01-02T03:04:05.000000006Z"}`. A line longer than 16 KiB is split
//! into several entries, of which only the last one ends in a line feed. If the disk is full, log lines are lost, but
//! the container continues. Attributes of the container stand in each entry as `attrs`. What is not UTF-8 is replaced;
//! with [`Params::log_bytes`] such an entry also has the original, as `hex`.

mod compressor;
mod line_numbers;

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use crate::protocol::{LOG_FILE_NUMBER, Params, log_file_number};
use rustix::fs::XattrFlags;
use rustix::process::Pid;

use self::compressor::Compressor;
pub use self::compressor::compress;
use self::line_numbers::LineNumbers;
use super::time;

/// Bytes of a line in one entry, as in Docker.
const MAX_LINE: usize = 16 * 1024;

/// A power cut may leave half an entry, or zeros. The next entry would be unreadable if it continued that line.
fn end_last_line(mut file: &File) -> io::Result<()> {
    let mut last = *b"\n";
    file.read_at(&mut last, file.metadata()?.len().saturating_sub(1))?;
    if last == *b"\n" { Ok(()) } else { file.write_all(b"\n") }
}

pub struct Log {
    path: PathBuf,
    file: Option<File>,
    size: u64,
    max_size: u64,
    max_files: u32,
    partial: [Vec<u8>; 2],
    entries: Vec<u8>,
    /// A JSON object; empty for none.
    attributes: String,
    keeps_bytes: bool,
    compressor: Option<Compressor>,
    numbers: Option<LineNumbers>,
    file_number: u64,
    /// A write has failed.
    pub is_incomplete: bool,
}

impl Log {
    /// Opens or continues the container's log; `None` if it has none.
    ///
    /// # Errors
    /// When the file cannot be opened for appending.
    pub fn open(params: &Params) -> io::Result<Option<Self>> {
        if params.log_path.is_empty() {
            return Ok(None);
        }
        let path = PathBuf::from(&params.log_path);
        let file = OpenOptions::new().create(true).read(true).append(true).mode(0o640).open(&path)?;
        // The container must start also on a full disk.
        let _ = end_last_line(&file);
        let size = file.metadata()?.len();
        let max_files = params.log_max_files.max(1);
        Ok(Some(Self {
            file_number: log_file_number(&file),
            is_incomplete: false,
            file: Some(file),
            size,
            max_size: params.log_max_size,
            max_files,
            partial: [Vec::new(), Vec::new()],
            entries: Vec::new(),
            attributes: params.log_attributes.clone(),
            keeps_bytes: params.log_bytes,
            compressor: params.log_compress.then(|| Compressor::new(&path, max_files)),
            numbers: params.log_line_numbers.then(|| LineNumbers::open(&path, max_files)).transpose()?,
            path,
        }))
    }

    /// Handles the exit of a child process; `false` if it does not belong to the log.
    pub fn reaped(&mut self, pid: Pid, code: i32) -> bool {
        self.compressor.as_mut().is_some_and(|compressor| compressor.reaped(pid, code))
    }

    /// Writes output of a stream (0: standard output, 1: standard error), in pieces of any size.
    pub fn write(&mut self, stream: usize, mut bytes: &[u8]) {
        while !bytes.is_empty() {
            let room = MAX_LINE - self.partial[stream].len();
            let window = &bytes[..bytes.len().min(room)];
            match window.iter().position(|b| *b == b'\n') {
                Some(end) => {
                    let (line, rest) = bytes.split_at(end + 1);
                    self.finish(stream, line);
                    bytes = rest;
                }
                None if window.len() == room => {
                    let (piece, rest) = bytes.split_at(room);
                    self.finish(stream, piece);
                    bytes = rest;
                }
                None => {
                    self.partial[stream].extend_from_slice(window);
                    break;
                }
            }
        }
        self.flush();
    }

    /// Writes incomplete lines.
    pub fn close(&mut self) {
        for stream in 0..2 {
            if !self.partial[stream].is_empty() {
                self.finish(stream, &[]);
            }
        }
        self.flush();
    }

    fn finish(&mut self, stream: usize, rest: &[u8]) {
        let partial = std::mem::take(&mut self.partial[stream]);
        let name = if stream == 0 { "stdout" } else { "stderr" };
        let now = time::now_nanos();
        if let Some(numbers) = &mut self.numbers {
            if self.size == 0 && self.entries.is_empty() {
                numbers.begin_file(now);
            }
            numbers.add_line();
        }
        if partial.is_empty() {
            put_entry(&mut self.entries, rest, name, &self.attributes, self.keeps_bytes, now);
        } else {
            let mut line = partial;
            line.extend_from_slice(rest);
            put_entry(&mut self.entries, &line, name, &self.attributes, self.keeps_bytes, now);
        }
        if self.max_size > 0 && self.size + self.entries.len() as u64 >= self.max_size {
            self.flush();
            self.rotate();
        }
    }

    fn flush(&mut self) {
        if self.entries.is_empty() {
            return;
        }
        if self.file.is_none() {
            // The last rotation failed halfway.
            self.begin_file();
        }
        if let Some(file) = &mut self.file
            && file.write_all(&self.entries).is_ok()
        {
            self.size += self.entries.len() as u64;
        } else {
            self.is_incomplete = true;
        }
        // Unwritten entries are lost, because the container must not wait for a full disk.
        self.entries.clear();
        self.entries.shrink_to(64 * 1024);
    }

    fn begin_file(&mut self) {
        self.file = OpenOptions::new().create(true).append(true).mode(0o640).open(&self.path).ok();
        if let Some(file) = &self.file {
            // Without the number a reader still gets its lines, but cannot see that it has missed a file.
            let _ = rustix::fs::fsetxattr(file, LOG_FILE_NUMBER, &self.file_number.to_le_bytes(), XattrFlags::empty());
        }
    }

    fn rotate(&mut self) {
        // Each of these fails until the log has been rotated that often.
        let last = self.max_files - 1;
        for oldest in [numbered(&self.path, last), compressed(&self.path, last)] {
            let _ = fs::remove_file(oldest);
        }
        for n in (1..last).rev() {
            let _ = fs::rename(numbered(&self.path, n), numbered(&self.path, n + 1));
            let _ = fs::rename(compressed(&self.path, n), compressed(&self.path, n + 1));
        }
        if self.max_files > 1 {
            let _ = fs::rename(&self.path, numbered(&self.path, 1));
        } else {
            let _ = fs::remove_file(&self.path);
        }
        self.file_number += 1;
        self.begin_file();
        self.size = 0;
        if let Some(compressor) = &mut self.compressor {
            compressor.rotated();
        }
    }
}

fn numbered(log: &Path, number: u32) -> PathBuf {
    PathBuf::from(format!("{}.{number}", log.display()))
}

fn compressed(log: &Path, number: u32) -> PathBuf {
    PathBuf::from(format!("{}.{number}.gz", log.display()))
}

fn put_entry(out: &mut Vec<u8>, line: &[u8], stream: &str, attributes: &str, keeps_bytes: bool, at_nanos: u64) {
    out.extend_from_slice(b"{\"log\":\"");
    for chunk in line.utf8_chunks() {
        for c in chunk.valid().chars() {
            put_char(out, c);
        }
        if !chunk.invalid().is_empty() {
            out.extend_from_slice(b"\\ufffd");
        }
    }
    if keeps_bytes && std::str::from_utf8(line).is_err() {
        out.extend_from_slice(b"\",\"hex\":\"");
        let digit = |half: u8| b"0123456789abcdef"[usize::from(half)];
        out.extend(line.iter().flat_map(|byte| [digit(byte >> 4), digit(byte & 15)]));
    }
    out.extend_from_slice(b"\",\"stream\":\"");
    out.extend_from_slice(stream.as_bytes());
    out.push(b'"');
    if !attributes.is_empty() {
        out.extend_from_slice(b",\"attrs\":");
        out.extend_from_slice(attributes.as_bytes());
    }
    out.extend_from_slice(b",\"time\":\"");
    out.extend_from_slice(time::rfc3339(at_nanos).as_bytes());
    out.extend_from_slice(b"\"}\n");
}

/// Escapes like Go's encoding/json with HTML escaping, which Docker uses.
fn put_char(out: &mut Vec<u8>, c: char) {
    match c {
        '"' => out.extend_from_slice(b"\\\""),
        '\\' => out.extend_from_slice(b"\\\\"),
        '\n' => out.extend_from_slice(b"\\n"),
        '\r' => out.extend_from_slice(b"\\r"),
        '\t' => out.extend_from_slice(b"\\t"),
        '<' | '>' | '&' | '\u{2028}' | '\u{2029}' | '\0'..='\u{1f}' => {
            out.extend_from_slice(format!("\\u{:04x}", c as u32).as_bytes());
        }
        _ => {
            let mut buffer = [0; 4];
            out.extend_from_slice(c.encode_utf8(&mut buffer).as_bytes());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn open(path: &Path, max_size: u64, max_files: u32) -> Log {
        let log_path = path.display().to_string();
        Log::open(&Params { log_path, log_max_size: max_size, log_max_files: max_files, ..Params::default() })
            .unwrap()
            .unwrap()
    }

    fn lines(path: &Path) -> Vec<serde_json::Value> {
        fs::read_to_string(path).unwrap().lines().map(|l| serde_json::from_str(l).unwrap()).collect()
    }

    #[test]
    fn an_entry_has_exactly_dockers_format() {
        let mut out = Vec::new();
        put_entry(&mut out, b"a<\"\x01\xff\n", "stderr", "", false, 1_700_000_000_000_000_120);
        assert_eq!(
            String::from_utf8(out).unwrap(),
            "{\"log\":\"a\\u003c\\\"\\u0001\\ufffd\\n\",\"stream\":\"stderr\",\"time\":\"2023-11-14T22:13:20.00000012Z\"}\n"
        );
    }

    #[test]
    fn output_is_split_into_lines_independently_of_the_reads() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("log");
        let mut log = open(&path, 0, 1);
        log.write(0, b"on");
        log.write(1, b"err\n");
        log.write(0, b"e\ntwo\nthr");
        log.close();
        let got: Vec<_> = lines(&path).iter().map(|l| (l["log"].clone(), l["stream"].clone())).collect();
        assert_eq!(
            got,
            [("err\n", "stderr"), ("one\n", "stdout"), ("two\n", "stdout"), ("thr", "stdout")]
                .map(|(a, b)| (a.into(), b.into()))
        );
    }

    #[test]
    fn a_long_line_is_split_after_16_kib() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("log");
        let mut log = open(&path, 0, 1);
        for _ in 0..4 {
            log.write(0, &[b'x'; 5000]);
        }
        log.write(0, b"\n");
        let sizes: Vec<_> = lines(&path).iter().map(|l| l["log"].as_str().unwrap().len()).collect();
        assert_eq!(sizes, [MAX_LINE, 20_001 - MAX_LINE]);
    }

    #[test]
    fn rotation_keeps_the_configured_number_of_files() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("log");
        let mut log = open(&path, 500, 3);
        for n in 0..100 {
            log.write(0, format!("line {n}\n").as_bytes());
        }
        log.close();
        let mut names: Vec<_> = fs::read_dir(dir.path()).unwrap().map(|e| e.unwrap().file_name()).collect();
        names.sort();
        assert_eq!(names, ["log", "log.1", "log.2"]);
        assert!(fs::metadata(dir.path().join("log.1")).unwrap().len() < 700);
        let last = lines(&dir.path().join("log.1")).pop().or_else(|| lines(&path).pop()).unwrap();
        assert!(last["log"].as_str().unwrap().starts_with("line 9"));
    }

    #[test]
    fn attributes_stand_before_the_time_as_in_docker() {
        let mut out = Vec::new();
        put_entry(&mut out, b"a", "stdout", r#"{"tag":"x"}"#, false, 0);
        let want = r#"{"log":"a","stream":"stdout","attrs":{"tag":"x"},"time":"1970-01-01T00:00:00Z"}"#;
        assert_eq!(String::from_utf8(out).unwrap(), format!("{want}\n"));
    }

    #[test]
    fn line_numbers_continue_over_rotations_and_runs() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("log");
        let params = Params {
            log_path: path.display().to_string(),
            log_max_size: 500,
            log_max_files: 3,
            log_line_numbers: true,
            ..Params::default()
        };
        for run in 0..4 {
            let mut log = Log::open(&params).unwrap().unwrap();
            for n in 0..25 {
                log.write(0, format!("{}\n", run * 25 + n).as_bytes());
            }
            log.close();
        }
        let numbers = fs::read_to_string(dir.path().join("log.lines")).unwrap();
        assert!(numbers.lines().count() <= 3);
        for file in ["log.2", "log.1", "log"] {
            let Some(first) = lines(&dir.path().join(file)).into_iter().next() else { continue };
            let number = first["log"].as_str().unwrap().trim().to_owned();
            assert!(numbers.lines().any(|line| line.ends_with(&format!(" {number}"))), "{file}: {number} in {numbers}");
        }
    }
}
