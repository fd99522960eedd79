//! Reads the headers of packs, which stand in for index files that are damaged or lost.

use super::{BlobKind, Id, IndexedBlob, IndexedPack};
use crate::Error;
use crate::session::Session;
use crate::store::{Listed, MAX_FILE};

/// Bytes of the header's length, with which a pack ends.
const LENGTH: u64 = 4;
/// restic's limit on a header, in bytes.
const MAX_HEADER: u64 = 16 << 20;

/// The entries of these packs. A pack that has vanished, or whose header is damaged, gets none.
pub fn read_headers(session: &Session, packs: &[Listed]) -> Result<Vec<IndexedPack>, Error> {
    let entries = session.in_parallel(packs, |pack, _| match read_header(session, pack) {
        Err(error) if error.is_damaged() => Ok(None),
        result => result,
    })?;
    Ok(entries.into_iter().flatten().collect())
}

fn read_header(session: &Session, &Listed { id, size, .. }: &Listed) -> Result<Option<IndexedPack>, Error> {
    if !(LENGTH..=MAX_FILE).contains(&size) {
        return Ok(None);
    }
    let end = size - LENGTH;
    let length = session.read_pack(id, end, LENGTH)?;
    let length = length.first_chunk().map_or(0, |bytes| u64::from(u32::from_le_bytes(*bytes)));
    if !(1..=end.min(MAX_HEADER)).contains(&length) {
        return Ok(None);
    }
    let sealed = session.read_pack(id, end - length, length)?;
    let blobs = session.cipher.open(&sealed).and_then(|header| parse(&header));
    let entry = blobs.map(|blobs| IndexedPack::new(id, blobs));
    Ok(entry.filter(|entry| entry.expected_size() == size))
}

/// Each blob has a type, its length, its length before compression if the type says so, and its id.
fn parse(mut header: &[u8]) -> Option<Vec<IndexedBlob>> {
    let mut blobs = Vec::new();
    let mut offset = 0_u32;
    while let Some([code]) = take(&mut header) {
        let kind = match code {
            0 | 2 => BlobKind::Data,
            1 | 3 => BlobKind::Tree,
            _ => return None,
        };
        let length = u32::from_le_bytes(take(&mut header)?);
        let uncompressed_length = if code >= 2 { Some(u32::from_le_bytes(take(&mut header)?)) } else { None };
        let id = Id(take(&mut header)?);
        blobs.push(IndexedBlob { id, kind, offset, length, uncompressed_length });
        offset = offset.checked_add(length)?;
    }
    Some(blobs)
}

fn take<const N: usize>(bytes: &mut &[u8]) -> Option<[u8; N]> {
    let (first, rest) = bytes.split_first_chunk()?;
    *bytes = rest;
    Some(*first)
}
