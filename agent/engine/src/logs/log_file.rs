//! One file of a log, plain or compressed. Offsets count uncompressed bytes. Blocking.

use std::fs::File;
use std::io::ErrorKind::{InvalidData, InvalidInput, UnexpectedEof};
use std::io::{self, BufRead, BufReader, Read};
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::Path;
use std::sync::Arc;

use flate2::read::GzDecoder;

use super::line;

/// Bytes per read.
pub const CHUNK: usize = 64 * 1024;
/// Limit on the search for the end of the first line, above any entry that the shim writes.
const MAX_FIRST_LINE: u64 = 1 << 20;

pub struct LogFile {
    file: Arc<File>,
    pub inode: u64,
    content: Content,
}

enum Content {
    Plain(Cursor),
    Compressed(Box<GzDecoder<BufReader<Cursor>>>),
}

/// Reads at an offset of its own.
struct Cursor {
    file: Arc<File>,
    offset: u64,
}

impl Read for Cursor {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let len = self.file.read_at(buffer, self.offset)?;
        self.offset += len as u64;
        Ok(len)
    }
}

impl Read for LogFile {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        match &mut self.content {
            Content::Plain(cursor) => cursor.read(buffer),
            // A damaged file ends where the damage begins, so that the newer ones remain readable.
            Content::Compressed(decoder) => match decoder.read(buffer) {
                Err(e) if matches!(e.kind(), InvalidInput | InvalidData | UnexpectedEof) => Ok(0),
                read => read,
            },
        }
    }
}

impl LogFile {
    /// Opens a file at its beginning. A name that ends in `.gz` means a compressed one.
    ///
    /// # Errors
    /// As open(2).
    pub fn open(path: &Path) -> io::Result<Self> {
        let file = Arc::new(File::open(path)?);
        let inode = file.metadata()?.ino();
        let content = Content::new(&file, path.extension().is_some_and(|e| e == "gz"));
        Ok(Self { file, inode, content })
    }

    /// A compressed file has lost its number.
    pub fn number(&self) -> u64 {
        skep_shim::protocol::log_file_number(&self.file)
    }

    fn is_compressed(&self) -> bool {
        matches!(self.content, Content::Compressed(_))
    }

    /// The time of the first line, in nanoseconds since the Unix epoch. It identifies the file, also after its
    /// compression. `None` while there is no complete line.
    ///
    /// # Errors
    /// As read(2).
    pub fn first_time(&self) -> io::Result<Option<u64>> {
        let mut text = Vec::new();
        let content = Content::new(&self.file, self.is_compressed());
        let start = Self { file: self.file.clone(), inode: self.inode, content };
        BufReader::with_capacity(4096, start.take(MAX_FIRST_LINE)).read_until(b'\n', &mut text)?;
        Ok(text.strip_suffix(b"\n").and_then(line::parse).map(|line| line.at_nanos))
    }

    /// Skips bytes from the beginning.
    ///
    /// # Errors
    /// As read(2).
    pub fn skip(&mut self, bytes: u64) -> io::Result<()> {
        match &mut self.content {
            Content::Plain(cursor) => cursor.offset = bytes,
            Content::Compressed(_) => drop(io::copy(&mut self.take(bytes), &mut io::sink())?),
        }
        Ok(())
    }

    /// Skips everything before the last `wanted` complete lines. Returns how many there are.
    ///
    /// # Errors
    /// As read(2).
    pub fn skip_to_last_lines(&mut self, wanted: usize) -> io::Result<usize> {
        let (start, lines) = match &self.content {
            Content::Plain(_) => last_lines(&self.file, wanted)?,
            Content::Compressed(_) => {
                let all = self.line_offsets(usize::MAX)?.1;
                let skipped = all.saturating_sub(wanted);
                (self.line_offsets(skipped)?.0, all - skipped)
            }
        };
        self.skip(start)?;
        Ok(lines)
    }

    /// The offset after the first `limit` lines, and the number of lines up to there. Rewinds the file.
    fn line_offsets(&mut self, limit: usize) -> io::Result<(u64, usize)> {
        let mut chunk = vec![0; CHUNK];
        let mut offset = 0;
        let mut lines = 0;
        self.content = Content::new(&self.file, self.is_compressed());
        while lines < limit {
            let len = self.read(&mut chunk)?;
            if len == 0 {
                break;
            }
            for (at, _) in chunk[..len].iter().enumerate().filter(|(_, b)| **b == b'\n') {
                lines += 1;
                if lines == limit {
                    self.content = Content::new(&self.file, self.is_compressed());
                    return Ok((offset + at as u64 + 1, lines));
                }
            }
            offset += len as u64;
        }
        self.content = Content::new(&self.file, self.is_compressed());
        Ok((if limit == 0 { 0 } else { offset }, lines))
    }
}

impl Content {
    fn new(file: &Arc<File>, compressed: bool) -> Self {
        let cursor = Cursor { file: file.clone(), offset: 0 };
        if compressed {
            return Self::Compressed(Box::new(GzDecoder::new(BufReader::with_capacity(CHUNK, cursor))));
        }
        Self::Plain(cursor)
    }
}

/// The offset of the last `wanted` complete lines of the file, and how many there are.
fn last_lines(file: &File, wanted: usize) -> io::Result<(u64, usize)> {
    let mut end = file.metadata()?.len();
    let mut chunk = vec![0; CHUNK];
    // Line feeds found so far, counted from the end. The one before the first wanted line is not part of it.
    let mut seen = 0;
    while end > 0 {
        let start = end.saturating_sub(CHUNK as u64);
        let part = &mut chunk[..usize::try_from(end - start).map_err(io::Error::other)?];
        file.read_exact_at(part, start)?;
        for (at, _) in part.iter().enumerate().rev().filter(|(_, b)| **b == b'\n') {
            if seen == wanted {
                return Ok((start + at as u64 + 1, wanted));
            }
            seen += 1;
        }
        end = start;
    }
    Ok((0, seen))
}
