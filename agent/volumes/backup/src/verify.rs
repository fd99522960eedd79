//! Checks that backups can be restored.

use std::collections::HashSet;

use skep_mirror::tree::{Shape, shown};

use crate::format::{BlobKind, Id, Index, Location, TreeReader};
use crate::session::Session;
use crate::store::{Kind, MAX_FILE, Name};
use crate::{Error, Progress};

pub fn verify(session: &Session, part: u32, parts: u32, progress: &Progress) -> Result<(), Error> {
    if part >= parts {
        return Err(Error::invalid("part to verify", format!("{part} is not below the number of parts, {parts}")));
    }
    // Before the index, which then has the blobs of each of them.
    let backups = session.all_backups()?;
    check_key_file(session)?;
    let index = Index::load(session)?;
    let (mut trees, mut seen) = (TreeReader::new(session, &index), HashSet::new());
    for (backup, tree) in backups {
        check_trees(session, &index, &mut trees, &mut seen, (&backup.id, tree))?;
    }

    // By its id, so that a pack stays in its part while others come and go.
    let is_due = |blob: &&Location| {
        let [a, b, c, d, ..] = index.pack(blob).0.0;
        u32::from_be_bytes([a, b, c, d]) % parts == part
    };
    let mut blobs: Vec<&Location> = index.data.iter().chain(&index.trees).filter(is_due).collect();
    blobs.sort_unstable();
    let packs: Vec<_> = blobs.chunk_by(|a, b| a.pack == b.pack).collect();
    progress.set_size(packs.iter().map(|blobs| index.pack(blobs[0]).1).fold(0, u64::saturating_add));
    let checked = session.in_parallel(&packs, |blobs, unpacker| {
        let (id, size) = index.pack(blobs[0]);
        let bytes = session.read_pack(id, 0, size.min(MAX_FILE))?;
        if Id::of(&bytes) != id {
            return Err(session.damaged(format!("pack {} does not match its checksums", Name { kind: Kind::Pack, id })));
        }
        blobs.iter().try_for_each(|blob| unpacker.unpack(id, 0, &bytes, blob).map(drop))?;
        progress.add(size);
        Ok(())
    });
    checked.map(drop)
}

/// skep does not need one, but the stock restic does.
fn check_key_file(session: &Session) -> Result<(), Error> {
    for (id, _) in session.store.list(Kind::Key)? {
        if session.store.get(Name { kind: Kind::Key, id }, None)?.is_some_and(|file| Id::of(&file) == id) {
            return Ok(());
        }
    }
    Err(session.damaged("it has no intact key file"))
}

fn check_trees(
    session: &Session,
    index: &Index,
    trees: &mut TreeReader<'_>,
    seen: &mut HashSet<Id>,
    (backup, root): (&str, Id),
) -> Result<(), Error> {
    let mut pending = vec![root];
    while let Some(id) = pending.pop() {
        if !seen.insert(id) {
            continue;
        }
        let mut cursor = trees.open(id)?;
        while let Some((name, node)) = cursor.next(session)? {
            let damaged = |reason| session.damaged(format!("{} of backup {backup} {reason}", shown(&name)));
            let (shape, _) = node.shape().zip(node.attributes()).ok_or_else(|| damaged("is invalid"))?;
            if shape == Shape::Folder {
                pending.push(node.subtree.ok_or_else(|| damaged("is invalid"))?);
            } else if shape == Shape::File {
                let sizes = node.content.iter().flatten().map(|id| index.find(BlobKind::Data, id).map(Location::size));
                if sizes.sum::<Option<u64>>().ok_or_else(|| damaged("is in a pack that is missing"))? != node.size {
                    return Err(damaged("has the wrong size"));
                }
            }
        }
    }
    Ok(())
}
