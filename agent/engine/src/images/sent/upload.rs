//! Turns an upload into the top layer of its image.

use std::collections::HashSet;
use std::io::{self, Read, Write};

use skep_archive::unpack::{Entry as TarEntry, Kind};
use skep_archive::{ArchiveError, TarWriter};
use skep_proto::digest::DigestReader;
use skep_proto::model::sent_files::{Changes, ListedFile, Listing, MAX_LISTING_BYTES};

use super::{CHANGES, LISTING, SentLayers};

/// An image with more would merge those above its first.
const MAX_LAYERS: usize = 8;
/// Bytes that an entry adds to a layer, at most and for a usual path: its header, padding and line in the listing.
const ENTRY_BYTES: u64 = 1200;

/// `stored` are the bytes of the layers of `base`. Returns how many of those layers the new one needs below it.
pub fn write_layer(
    mut upload: impl Read,
    base: Option<&SentLayers>,
    stored: u64,
    out: impl Write,
) -> Result<usize, ArchiveError> {
    let encoded = read_list(&mut upload)?;
    let (listing, changes) = match base {
        Some(base) if Changes::is_encoded_in(&encoded) => {
            let mut listing = base.listing.clone();
            Changes::decode(&encoded).map_err(broken)?.apply_to(&mut listing);
            let changes = changes_since(&base.first_listing(), &listing, stored);
            (listing, changes)
        }
        Some(_) | None => (Listing::decode(&encoded).map_err(broken)?, None),
    };
    listing.check().map_err(broken)?;
    let layers = base.map_or(0, |base| base.further.len() + 1);
    let (shared, name, list) = match changes {
        Some(changes) => (if layers < MAX_LAYERS { layers } else { 1 }, CHANGES, changes.encode()),
        None => (0, LISTING, listing.encode()),
    };
    if list.len() > MAX_LISTING_BYTES {
        return Err(ArchiveError::TooLarge { limit: MAX_LISTING_BYTES as u64 });
    }
    let mut archive = TarWriter::new(out);
    // Viewers see the digests of layers, and could otherwise test guesses of a password in a file.
    let salt = rand::random::<[u8; 16]>();
    for (name, bytes) in [(&b"salt"[..], &salt[..]), (name, &list[..])] {
        archive.begin(&header(name, bytes.len() as u64))?;
        archive.write_all(bytes)?;
    }
    let known = base.map(|base| base.listing.positions()).unwrap_or_default();
    let mut written = HashSet::new();
    for (position, ListedFile { path, entry, size, digest }) in listing.files().enumerate() {
        let source: Box<dyn Read + '_> = match base.zip(known.get(&digest)) {
            Some((base, _)) if shared == layers || (shared == 1 && base.position(&digest).is_some()) => continue,
            Some((base, _)) => Box::new(base.file(&digest)?.read()?),
            None => Box::new(&mut upload),
        };
        let mut content = DigestReader::new(source.take(size));
        if shared == 0 || written.insert(digest) {
            let name = format!("files/{}", if shared == 0 { position.to_string() } else { digest.hex() });
            let mode = entry.mode;
            let uid = entry.uid;
            let gid = entry.gid;
            let mtime = (entry.mtime, 0);
            archive.begin(&TarEntry { mode, uid, gid, mtime, ..header(name.as_bytes(), size) })?;
            io::copy(&mut content, &mut archive)?;
        } else {
            io::copy(&mut content, &mut io::sink())?;
        }
        if content.finish() != (digest, size) {
            return Err(broken(format!("{:?} has other content than listed", String::from_utf8_lossy(path))));
        }
    }
    if upload.read(&mut [0])? > 0 {
        return Err(broken("it has more content than listed"));
    }
    archive.finish()?;
    Ok(shared)
}

fn read_list(upload: &mut impl Read) -> Result<Vec<u8>, ArchiveError> {
    let mut length = [0; 8];
    let mut encoded = Vec::new();
    upload.read_exact(&mut length)?;
    let length = u64::from_be_bytes(length);
    let limit = MAX_LISTING_BYTES as u64;
    if length > limit {
        return Err(ArchiveError::TooLarge { limit });
    }
    if upload.take(length).read_to_end(&mut encoded)? as u64 == length {
        Ok(encoded)
    } else {
        Err(ArchiveError::Truncated)
    }
}

/// `None` once half of the entries or of the stored bytes are out of date. A new first layer then costs no more than
/// the changes have.
fn changes_since(first: &Listing, new: &Listing, stored: u64) -> Option<Changes> {
    let changes = Changes::between(first, new);
    let other =
        changes.entries.0.iter().filter(|(path, entry)| !first.0.get(*path).is_some_and(|old| old.is_like(entry)));
    let needed = new.bytes().saturating_add(ENTRY_BYTES * new.0.len() as u64);
    (other.count() + changes.removed.len() <= new.0.len() / 2 && stored / 2 <= needed).then_some(changes)
}

fn broken(reason: impl std::fmt::Display) -> ArchiveError {
    ArchiveError::Broken { position: 0, reason: reason.to_string() }
}

fn header(name: &[u8], size: u64) -> TarEntry {
    let path = name.to_vec();
    let link = Vec::new();
    let xattrs = Vec::new();
    TarEntry { path, link, kind: Kind::File, mode: 0o600, uid: 0, gid: 0, mtime: (0, 0), device: (0, 0), size, xattrs }
}
