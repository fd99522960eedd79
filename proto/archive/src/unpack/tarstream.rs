//! Reads a tar stream entry by entry in bounded memory: ustar, PAX (POSIX pax, "pax Header Block") and GNU extensions.
//!
//! The `tar` crate decodes numbers and names in header blocks. Its own iterator is not used, because it holds extension
//! records of any size in memory, and layers are untrusted.

use std::io::{self, Read};

use tar::{EntryType, GnuExtSparseHeader, GnuSparseHeader, Header};

use super::ArchiveError;
use super::sparse::{Lines, MAX_PIECES, Map, Piece, Records};

const BLOCK: usize = 512;
/// Number fields of a header block (POSIX, ustar). Some writers leave unused ones blank, which means 0.
const MODE: std::ops::Range<usize> = 100..108;
const UID: std::ops::Range<usize> = 108..116;
const GID: std::ops::Range<usize> = 116..124;
const MTIME: std::ops::Range<usize> = 136..148;
/// Limit on a path or link target. Linux accepts 4,095 bytes in one call.
const MAX_PATH: usize = 4096;
/// Limit on an extension record. Enough for a few extended attributes, each of which Linux limits to 64 KiB.
const MAX_EXTENSION: u64 = 1 << 20;

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Kind {
    /// The content follows in the stream.
    File,
    /// A sparse file: its data segments, stored one after another in the stream.
    Sparse(Vec<Piece>),
    Directory,
    /// A symbolic link to `Entry::link`.
    Symlink,
    /// A hard link to `Entry::link`, a path in the archive.
    HardLink,
    CharDevice,
    BlockDevice,
    Fifo,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Entry {
    /// The original path, not cleaned.
    pub path: Vec<u8>,
    /// The original target of a link.
    pub link: Vec<u8>,
    pub kind: Kind,
    /// Permission bits, at most 07777.
    pub mode: u32,
    pub uid: u32,
    pub gid: u32,
    /// Seconds since the Unix epoch and nanoseconds.
    pub mtime: (i64, u32),
    /// Major and minor number of a device.
    pub device: (u32, u32),
    /// Bytes of the unpacked file.
    pub size: u64,
    pub xattrs: Vec<(Vec<u8>, Vec<u8>)>,
}

/// Extension records for the next entry.
#[derive(Debug, Clone, Default)]
struct Extensions {
    path: Option<Vec<u8>>,
    link: Option<Vec<u8>>,
    size: Option<u64>,
    uid: Option<u32>,
    gid: Option<u32>,
    mtime: Option<(i64, u32)>,
    xattrs: Vec<(Vec<u8>, Vec<u8>)>,
    sparse: Option<Records>,
}

/// A tar stream.
#[derive(Debug)]
pub struct TarStream<R> {
    source: R,
    /// Unread bytes of the current entry's content.
    content: u64,
    /// Bytes between the content and the next block.
    padding: u64,
    /// Offset in the stream.
    position: u64,
}

impl<R: Read> TarStream<R> {
    /// `source` should be buffered.
    pub fn new(source: R) -> Self {
        Self { source, content: 0, padding: 0, position: 0 }
    }

    /// The next entry; `None` at the end of the archive. Skips unread content of the previous one.
    ///
    /// # Errors
    /// A malformed header, an extension above its limit, a truncated archive, or an error of the source.
    pub fn next_entry(&mut self) -> Result<Option<Entry>, ArchiveError> {
        let mut local = Extensions::default();
        loop {
            self.skip(self.content)?;
            self.content = 0;
            let padding = std::mem::take(&mut self.padding);
            match self.skip(padding) {
                // Go's reader accepts an archive that ends with its last file's content, and umoci has written such.
                Err(ArchiveError::Truncated) => return Ok(None),
                skipped => skipped?,
            }
            let Some(header) = self.header()? else { return Ok(None) };
            let size = header.entry_size().map_err(|e| self.broken(&e))?;
            match header.entry_type() {
                EntryType::GNULongName => local.path = Some(trim_nul(self.extension(size)?)),
                EntryType::GNULongLink => local.link = Some(trim_nul(self.extension(size)?)),
                EntryType::XHeader => {
                    let records = self.extension(size)?;
                    self.read_pax(&records, &mut local)?;
                }
                // Go's reader applies these records to no entry.
                EntryType::XGlobalHeader => drop(self.extension(size)?),
                kind => return self.entry(&header, kind, size, local).map(Some),
            }
        }
    }

    /// The rest of the source after the end of the archive: padding that is part of the layer's digest.
    pub fn into_source(self) -> R {
        self.source
    }

    fn entry(&mut self, header: &Header, kind: EntryType, size: u64, local: Extensions) -> Result<Entry, ArchiveError> {
        let broken = |e: io::Error| self.broken(&e);
        let mut size = local.size.unwrap_or(size);
        let sparse_name = local.sparse.as_ref().and_then(|sparse| sparse.name.clone());
        let path = sparse_name.or(local.path);
        let path = path.unwrap_or_else(|| header.path_bytes().into_owned());
        let link =
            local.link.or_else(|| header.link_name_bytes().map(std::borrow::Cow::into_owned)).unwrap_or_default();
        if path.len() > MAX_PATH || link.len() > MAX_PATH {
            return Err(ArchiveError::PathTooLong { limit: MAX_PATH });
        }
        if path.contains(&0) || link.contains(&0) {
            return Err(self.broken(&"a path contains a NUL byte"));
        }
        let field = |range: std::ops::Range<usize>, value: io::Result<u64>| match value {
            Err(_) if header.as_bytes()[range].iter().all(|b| matches!(b, 0 | b' ')) => Ok(0),
            value => value.map_err(broken),
        };
        let id = |range, value| -> Result<u32, ArchiveError> {
            u32::try_from(field(range, value)?).map_err(|_| self.broken(&"an owner's id exceeds 32 bits"))
        };
        let mut entry = Entry {
            mode: u32::try_from(field(MODE, header.mode().map(u64::from))?).unwrap_or_default() & 0o7777,
            uid: local.uid.map_or_else(|| id(UID, header.uid()), Ok)?,
            gid: local.gid.map_or_else(|| id(GID, header.gid()), Ok)?,
            mtime: match local.mtime {
                Some(time) => time,
                // A time before 1970 is a negative number in base 256, which the `tar` crate returns as a huge one.
                None => (i64::from_ne_bytes(field(MTIME, header.mtime())?.to_ne_bytes()), 0),
            },
            device: (
                header.device_major().ok().flatten().unwrap_or_default(),
                header.device_minor().ok().flatten().unwrap_or_default(),
            ),
            kind: Kind::File,
            size: 0,
            path,
            link,
            xattrs: local.xattrs,
        };
        entry.kind = match kind {
            EntryType::Regular if local.sparse.is_some() => {
                let map = self.sparse_map(local.sparse.unwrap_or_default(), &mut size)?;
                entry.size = map.size;
                Kind::Sparse(map.pieces)
            }
            // Before POSIX, a directory was a file with a trailing slash in its name.
            EntryType::Regular if entry.path.ends_with(b"/") && size == 0 => Kind::Directory,
            EntryType::Regular | EntryType::Continuous => Kind::File,
            EntryType::Directory => Kind::Directory,
            EntryType::Symlink => Kind::Symlink,
            EntryType::Link => Kind::HardLink,
            EntryType::Char => Kind::CharDevice,
            EntryType::Block => Kind::BlockDevice,
            EntryType::Fifo => Kind::Fifo,
            EntryType::GNUSparse => {
                let map = self.old_sparse_map(header, size)?;
                entry.size = map.size;
                Kind::Sparse(map.pieces)
            }
            other => {
                return Err(ArchiveError::UnsupportedEntry {
                    path: super::shown(&entry.path),
                    kind: char::from(other.as_byte()),
                });
            }
        };
        match entry.kind {
            Kind::File => entry.size = size,
            Kind::Sparse(_) => {}
            // These entries may state a size, but have no content.
            Kind::Symlink | Kind::HardLink | Kind::CharDevice | Kind::BlockDevice | Kind::Fifo | Kind::Directory => {
                size = 0
            }
        }
        self.content = size;
        self.padding = padding_of(size);
        Ok(entry)
    }

    /// Reads a header block; `None` at the end of the archive.
    fn header(&mut self) -> Result<Option<Header>, ArchiveError> {
        let mut header = Header::new_old();
        if !self.block(header.as_mut_bytes(), true)? {
            return Ok(None);
        }
        if header.as_bytes().iter().all(|b| *b == 0) {
            // An archive ends with two blocks of zeros; a single one at the end of the stream is accepted, too.
            if self.block(header.as_mut_bytes(), true)? && header.as_bytes().iter().any(|b| *b != 0) {
                return Err(self.broken(&"there is a block of zeros inside the archive"));
            }
            return Ok(None);
        }
        if !has_right_checksum(&header) {
            return Err(self.broken(&"wrong checksum, this is not a tar archive, or it is damaged"));
        }
        Ok(Some(header))
    }

    /// Reads one block. `Ok(false)`: the source ended before it, which is an error unless `may_end`.
    fn block(&mut self, block: &mut [u8; BLOCK], may_end: bool) -> Result<bool, ArchiveError> {
        let mut filled = 0;
        while filled < BLOCK {
            match self.source.read(&mut block[filled..]) {
                Ok(0) if filled == 0 && may_end => return Ok(false),
                Ok(0) => return Err(ArchiveError::Truncated),
                Ok(n) => filled += n,
                Err(e) if e.kind() == io::ErrorKind::Interrupted => {}
                Err(e) => return Err(e.into()),
            }
        }
        self.position += BLOCK as u64;
        Ok(true)
    }

    /// Reads the content of an extension entry.
    fn extension(&mut self, size: u64) -> Result<Vec<u8>, ArchiveError> {
        if size > MAX_EXTENSION {
            return Err(ArchiveError::ExtensionTooLarge { size, limit: MAX_EXTENSION });
        }
        let mut content = Vec::new();
        (&mut self.source).take(size).read_to_end(&mut content)?;
        if (content.len() as u64) < size {
            return Err(ArchiveError::Truncated);
        }
        self.position += size;
        self.skip(padding_of(size))?;
        Ok(content)
    }

    /// Reads the records of a PAX header: `LENGTH KEY=VALUE
    /// `, where LENGTH includes itself.
    fn read_pax(&self, mut records: &[u8], into: &mut Extensions) -> Result<(), ArchiveError> {
        while !records.is_empty() {
            let PaxRecord { key, value, rest } =
                split_pax(records).ok_or_else(|| self.broken(&"a PAX record is malformed"))?;
            records = rest;
            let number = || std::str::from_utf8(value).ok().and_then(|v| v.parse::<u64>().ok());
            let id = || {
                number()
                    .and_then(|v| u32::try_from(v).ok())
                    .ok_or_else(|| self.broken(&"an owner in a PAX record is not a 32-bit number"))
            };
            match key {
                // An empty value cancels the record, so the header's value applies.
                b"path" if value.is_empty() => into.path = None,
                b"linkpath" if value.is_empty() => into.link = None,
                b"size" if value.is_empty() => into.size = None,
                b"uid" if value.is_empty() => into.uid = None,
                b"gid" if value.is_empty() => into.gid = None,
                b"mtime" if value.is_empty() => into.mtime = None,
                b"path" => into.path = Some(value.to_vec()),
                b"linkpath" => into.link = Some(value.to_vec()),
                b"size" => {
                    into.size = Some(number().ok_or_else(|| self.broken(&"a size in a PAX record is not a number"))?);
                }
                b"uid" => into.uid = Some(id()?),
                b"gid" => into.gid = Some(id()?),
                b"mtime" => {
                    into.mtime =
                        Some(parse_time(value).ok_or_else(|| self.broken(&"a time in a PAX record is not a number"))?);
                }
                _ if key.starts_with(b"SCHILY.xattr.") => {
                    into.xattrs.push((key[b"SCHILY.xattr.".len()..].to_vec(), value.to_vec()));
                }
                _ if key.starts_with(b"GNU.sparse.") => {
                    let records = into.sparse.get_or_insert_default();
                    let taken = records.take(&key[b"GNU.sparse.".len()..], value);
                    taken.ok_or_else(|| self.broken(&"a sparse file's record is malformed"))?;
                }
                _ => {}
            }
        }
        Ok(())
    }

    /// Reads the map of a sparse file in the old GNU format.
    fn old_sparse_map(&mut self, header: &Header, stored: u64) -> Result<Map, ArchiveError> {
        let gnu = header.as_gnu().ok_or_else(|| self.broken(&"a sparse file without a GNU header"))?;
        let size = gnu.real_size().map_err(|e| self.broken(&e))?;
        let mut pieces = Vec::new();
        let mut add = |list: &[GnuSparseHeader]| {
            let read =
                |piece: &GnuSparseHeader| Some(Piece { offset: piece.offset().ok()?, length: piece.length().ok()? });
            pieces.extend(list.iter().filter(|p| !p.is_empty()).map(read).collect::<Option<Vec<_>>>()?);
            (pieces.len() <= MAX_PIECES).then_some(())
        };
        let malformed = "a sparse file's map is malformed or too long";
        add(&gnu.sparse).ok_or_else(|| self.broken(&malformed))?;
        let mut more = gnu.is_extended();
        while more {
            let mut block = GnuExtSparseHeader::new();
            self.block(block.as_mut_bytes(), false)?;
            add(block.sparse()).ok_or_else(|| self.broken(&malformed))?;
            more = block.is_extended();
        }
        Map::new(pieces, size, stored).map_err(|e| self.broken(&e))
    }

    /// Reads the map of a sparse file in a PAX archive. If the map is part of the content, its length is subtracted
    /// from `size`.
    fn sparse_map(&mut self, mut records: Records, size: &mut u64) -> Result<Map, ArchiveError> {
        if records.map_in_content {
            let mut lines = Lines::default();
            records.numbers = loop {
                let mut block = [0; BLOCK];
                let left = size.checked_sub(BLOCK as u64);
                *size = left.ok_or_else(|| self.broken(&"the map of a sparse file is truncated"))?;
                self.block(&mut block, false)?;
                if let Some(numbers) = lines.take(&block).map_err(|e| self.broken(&e))? {
                    break numbers;
                }
            };
        }
        let pieces = records.numbers.as_chunks().0.iter().map(|&[offset, length]| Piece { offset, length }).collect();
        Map::new(pieces, records.size, *size).map_err(|e| self.broken(&e))
    }

    fn skip(&mut self, bytes: u64) -> Result<(), ArchiveError> {
        let skipped = io::copy(&mut (&mut self.source).take(bytes), &mut io::sink())?;
        self.position = self.position.saturating_add(skipped);
        if skipped < bytes { Err(ArchiveError::Truncated) } else { Ok(()) }
    }

    fn broken(&self, reason: &dyn std::fmt::Display) -> ArchiveError {
        ArchiveError::Broken { position: self.position.saturating_sub(BLOCK as u64), reason: reason.to_string() }
    }
}

/// Reads the current entry's content.
impl<R: Read> Read for TarStream<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let want = usize::try_from(self.content).unwrap_or(usize::MAX).min(buffer.len());
        if want == 0 {
            return Ok(0);
        }
        let n = self.source.read(&mut buffer[..want])?;
        if n == 0 {
            return Err(io::Error::new(io::ErrorKind::UnexpectedEof, ArchiveError::Truncated));
        }
        self.content -= n as u64;
        self.position += n as u64;
        Ok(n)
    }
}

/// POSIX sums the bytes as unsigned ones. Some old programs took them for signed ones, which Go's reader accepts too.
fn has_right_checksum(header: &Header) -> bool {
    let bytes = header.as_bytes();
    let summed = || bytes[..148].iter().chain(&[b' '; 8]).chain(&bytes[156..]);
    let Ok(stated) = header.cksum().map(i64::from) else { return false };
    stated == summed().map(|byte| i64::from(*byte)).sum::<i64>()
        || stated == summed().map(|byte| i64::from(byte.cast_signed())).sum::<i64>()
}

fn padding_of(size: u64) -> u64 {
    (BLOCK as u64 - size % BLOCK as u64) % BLOCK as u64
}

fn trim_nul(mut text: Vec<u8>) -> Vec<u8> {
    if let Some(end) = text.iter().position(|b| *b == 0) {
        text.truncate(end);
    }
    text
}

#[derive(Debug, PartialEq, Eq)]
struct PaxRecord<'a> {
    key: &'a [u8],
    value: &'a [u8],
    /// The records after this one.
    rest: &'a [u8],
}

/// Splits off the first record.
fn split_pax(records: &[u8]) -> Option<PaxRecord<'_>> {
    let space = records.iter().position(|b| *b == b' ')?;
    let length: usize = std::str::from_utf8(&records[..space]).ok()?.parse().ok()?;
    let record = records.get(space + 1..length)?.strip_suffix(b"\n")?;
    let equals = record.iter().position(|b| *b == b'=')?;
    Some(PaxRecord { key: &record[..equals], value: &record[equals + 1..], rest: &records[length..] })
}

/// Parses seconds since the Unix epoch with an optional fraction.
fn parse_time(value: &[u8]) -> Option<(i64, u32)> {
    let text = std::str::from_utf8(value).ok()?;
    let (whole, fraction) = text.split_once('.').unwrap_or((text, ""));
    let seconds: i64 = whole.parse().ok()?;
    if !fraction.bytes().all(|b| b.is_ascii_digit()) {
        return None;
    }
    let nanos: u32 = format!("{:0<9.9}", fraction).parse().ok()?;
    // The fraction of a negative time counts away from zero, but nanoseconds always count upwards.
    if whole.starts_with('-') && nanos > 0 {
        return Some((seconds.checked_sub(1)?, 1_000_000_000 - nanos));
    }
    Some((seconds, nanos))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pax_times_keep_their_fraction() {
        assert_eq!(parse_time(b"12.5"), Some((12, 500_000_000)));
        assert_eq!(parse_time(b"12"), Some((12, 0)));
        assert_eq!(parse_time(b"-1.25"), Some((-2, 750_000_000)));
        assert_eq!(parse_time(b"1.0123456789"), Some((1, 12_345_678)));
        assert_eq!(parse_time(b"x"), None);
    }

    #[test]
    fn pax_records_are_split_by_their_length() {
        assert_eq!(split_pax(b"8 a=b c\n6 d=e\n"), Some(PaxRecord { key: b"a", value: b"b c", rest: b"6 d=e\n" }));
        assert_eq!(split_pax(b"99 a=b\n"), None);
        assert_eq!(split_pax(b"2 a=b\n"), None);
    }

    #[test]
    fn an_extension_above_its_limit_is_refused_without_reading_it() {
        let mut header = Header::new_gnu();
        header.set_entry_type(EntryType::GNULongName);
        header.set_size(8 << 30);
        header.set_cksum();
        let endless = (&header.as_bytes()[..]).chain(io::repeat(b'a'));
        let error = TarStream::new(endless).next_entry().unwrap_err();
        assert!(matches!(error, ArchiveError::ExtensionTooLarge { .. }), "{error}");
    }

    #[test]
    fn a_truncated_archive_is_distinguished_from_a_complete_one() {
        let mut builder = tar::Builder::new(Vec::new());
        let mut header = Header::new_gnu();
        header.set_size(1000);
        builder.append_data(&mut header, "file", &[7; 1000][..]).unwrap();
        let whole = builder.into_inner().unwrap();

        let mut finished = TarStream::new(&whole[..1536]);
        assert!(finished.next_entry().unwrap().is_some());
        assert!(finished.next_entry().unwrap().is_none(), "the closing blocks of zeros may be missing");

        let mut cut = TarStream::new(&whole[..700]);
        assert!(cut.next_entry().unwrap().is_some());
        assert!(matches!(cut.next_entry(), Err(ArchiveError::Truncated)));
        assert!(matches!(TarStream::new(&whole[..100]).next_entry(), Err(ArchiveError::Truncated)));
    }
}
