//! The zone changes since the zones were last written in full, so that the cost of a change does not depend on the size
//! of the zones.
//!
//! ```text
//! format (2 bytes) { length (4) | CRC-32 of the update (4) | Update in postcard }*
//! ```
//! Each update contains the revision that it is based on. Updates that the full record already includes, and updates of
//! other zones, are therefore skipped. Updates are only appended; after a write error the journal is abandoned and all
//! zones are written. So nothing behind a damaged update was ever acknowledged.
//!
//! Like the records, the journal is not synced: data written by a process survives its crash. After a power failure the
//! sandboxes are gone as well, and the daemon sends all zones again.

use std::fs::{File, OpenOptions};
use std::io::{self, BufReader, Read, Write};
use std::path::Path;

use crate::netd::zone_snapshot::{Update, ZoneSnapshot};

/// Format of the file. A change that older code cannot read needs the next number.
const FORMAT: u16 = 1;
/// Size in bytes up to which a journal may grow even if the full record is smaller: rewriting so little data gains
/// nothing.
const MIN_LIMIT: u64 = 256 << 10;
/// Longest update in bytes. For a longer one all zones are written instead.
const MAX_UPDATE: usize = 1 << 20;
/// Bytes of an update's length and checksum.
const HEAD: usize = 8;

#[derive(Debug)]
pub struct Journal {
    file: File,
    length: u64,
    limit: u64,
}

impl Journal {
    /// Starts an empty journal in place of the former one. `record` is the size in bytes of the full record, which must
    /// include everything from the former journal.
    pub fn begin(path: &Path, record: usize) -> io::Result<Self> {
        let mut file = OpenOptions::new().create(true).write(true).truncate(true).open(path)?;
        file.write_all(&FORMAT.to_le_bytes())?;
        // At most the size of the record, so that reading both at a start takes no longer than reading the record
        // twice.
        let limit = u64::try_from(record).unwrap_or(u64::MAX).max(MIN_LIMIT);
        Ok(Self { file, length: 2, limit })
    }

    /// Appends an update; false when it does not fit and all zones must be written instead. After an error nothing more
    /// may be appended.
    pub fn append(&mut self, update: &Update) -> io::Result<bool> {
        let mut entry = vec![0; HEAD];
        postcard::to_extend(update, &mut entry).map_err(io::Error::other)?;
        let (head, body) = entry.split_at_mut(HEAD);
        if body.len() > MAX_UPDATE {
            return Ok(false);
        }
        let Ok(length) = u32::try_from(body.len()) else { return Ok(false) };
        head[..4].copy_from_slice(&length.to_le_bytes());
        head[4..].copy_from_slice(&crc32fast::hash(body).to_le_bytes());
        let after = self.length + u64::try_from(entry.len()).unwrap_or(u64::MAX);
        if after > self.limit {
            return Ok(false);
        }
        self.file.write_all(&entry)?;
        self.length = after;
        Ok(true)
    }
}

/// Applies the updates in the journal to the zones of the full record. Returns how many were applied, and whether
/// invalid data follows the last valid update.
pub fn replay(path: &Path, snapshot: &mut ZoneSnapshot) -> io::Result<(usize, bool)> {
    let mut file = match File::open(path) {
        Ok(file) => BufReader::new(file),
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok((0, false)),
        Err(error) => return Err(error),
    };
    let format = bytes(&mut file, 2)?;
    if format != FORMAT.to_le_bytes() {
        return Ok((0, !format.is_empty()));
    }
    let mut taken = 0;
    loop {
        let head = bytes(&mut file, HEAD)?;
        if head.is_empty() {
            return Ok((taken, false));
        }
        let Some(update) = update(&head, &mut file)? else { return Ok((taken, true)) };
        taken += usize::from(snapshot.apply(&update));
    }
}

/// Reads the update after a head; `None` for invalid data.
fn update(head: &[u8], file: &mut impl Read) -> io::Result<Option<Update>> {
    let word = |at: usize| head.get(at..at + 4)?.try_into().ok().map(u32::from_le_bytes);
    let (Some(length), Some(checksum)) = (word(0), word(4)) else { return Ok(None) };
    let Some(length) = usize::try_from(length).ok().filter(|length| *length <= MAX_UPDATE) else { return Ok(None) };
    let body = bytes(file, length)?;
    if body.len() != length || crc32fast::hash(&body) != checksum {
        return Ok(None);
    }
    Ok(postcard::from_bytes(&body).ok())
}

/// Reads `count` bytes, or as many as are left.
fn bytes(file: &mut impl Read, count: usize) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    file.take(u64::try_from(count).unwrap_or(u64::MAX)).read_to_end(&mut bytes)?;
    Ok(bytes)
}

#[cfg(test)]
mod tests;
