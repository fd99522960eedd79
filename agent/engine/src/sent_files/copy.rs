//! Fills the volume of one container, which cannot write to it. Its files share the inodes of the image.

use std::io;
use std::path::Path;

use rustix::fs::{self, AtFlags};
use skep_archive::Node;
use skep_proto::digest::Digest;
use skep_proto::model::sent_files::{CONTENT, Content, Entry, join};

use super::disk::{Disk, create, find, make_folder, mode_of, set_metadata};
use super::record::Record;
use super::{Delivery, Scope, Trees};
use crate::images::SentLayers;

/// Entries from which a part comes from a shared tree. Fewer are linked in about the time of a mount.
const LARGE: usize = 500;

#[derive(PartialEq, Eq)]
enum Put {
    OnlyMetadata,
    Copied,
}

/// `parts` are all of the mount, each before those below it. A call that was interrupted can be repeated.
pub fn copy(volume: &Path, parts: &[(&Delivery, SentLayers)], trees: &Trees) -> io::Result<()> {
    let is_large = |layers: &SentLayers| layers.listing.0.len() >= LARGE;
    let large: Vec<_> = parts.iter().filter(|(_, layers)| is_large(layers)).collect();
    let is_on_tree = !volume.join(CONTENT).exists() && mount_tree(volume, &large, trees);
    let disk = Disk::open(volume)?;
    let mut record = Record::lock(&disk)?;
    // A container restarts on this volume after a loss of power. Its own record flushes the links to its disk, but not
    // the content of a file that was copied, as from an image on another file system.
    record.is_durable = false;
    for (Delivery { service, part, scope }, layers) in parts {
        let SentLayers { listing, undo, .. } = layers;
        let removed = undo.entries.0.keys().rev().filter(|path| !listing.0.contains_key(*path));
        let removed = removed.map(|path| join(scope.location.as_bytes(), path));
        removed.filter(|path| scope.has(path)).try_for_each(|path| disk.remove(&path))?;
        let is_due = |(path, entry): &(&Vec<u8>, &Entry)| {
            !(is_on_tree && is_large(layers))
                || undo.removed.contains(*path)
                || undo.entries.0.get(*path).is_some_and(|first| !first.is_like(entry))
        };
        for entry in listing.0.iter().filter(is_due) {
            record.is_durable |= put(&disk, scope, entry, layers)? == Put::Copied;
        }
        record.state.at_mut(&scope.location).services.insert(service.clone(), (part.listing.clone(), part.overwrite));
    }
    record.flush()?;
    record.save_state()
}

/// Whether the volume now shows the first layers of these parts.
fn mount_tree(volume: &Path, parts: &[&(&Delivery, SentLayers)], trees: &Trees) -> bool {
    let mut key = Vec::new();
    for (Delivery { scope, .. }, layers) in parts {
        key.extend([layers.folder.as_os_str().as_encoded_bytes(), scope.location.as_bytes()]);
        key.extend(scope.nested.iter().map(Vec::as_slice));
    }
    let fill = |disk: &Disk| {
        parts.iter().try_for_each(|(delivery, layers)| {
            layers.first_listing().0.iter().try_for_each(|entry| put(disk, &delivery.scope, entry, layers).map(drop))
        })
    };
    let layers: Vec<_> = parts.iter().map(|(_, layers)| layers.folder.as_path()).collect();
    let warn = |error: &io::Error| tracing::warn!(%error, "sent files cannot be shared, and are linked one by one");
    !parts.is_empty() && trees.mount(&Digest::of(&key.join(&0)), &layers, volume, fill).inspect_err(warn).is_ok()
}

fn put(disk: &Disk, scope: &Scope, (path, entry): (&Vec<u8>, &Entry), layers: &SentLayers) -> io::Result<Put> {
    let path = join(scope.location.as_bytes(), path);
    if !scope.has(&path) {
        return Ok(Put::OnlyMetadata);
    }
    let Some((parent, name)) = disk.parent(&path)? else { return Ok(Put::OnlyMetadata) };
    if find(&parent, name)?.is_some_and(|old| !old.is_dir() || entry.content != Content::Directory) {
        disk.remove(&path)?;
    }
    match &entry.content {
        Content::Directory => make_folder(&parent, name)?,
        Content::Link(target) => fs::symlinkat(&target[..], &parent, name)?,
        Content::File { digest, .. } => {
            let from = layers.file(digest)?;
            let stat = from.stat();
            if (mode_of(&from), stat.st_uid, stat.st_gid, stat.st_mtime)
                == (entry.mode, entry.uid, entry.gid, entry.mtime)
                && fs::linkat(fs::CWD, from.path(), &parent, name, AtFlags::SYMLINK_FOLLOW).is_ok()
            {
                return Ok(Put::OnlyMetadata);
            }
            io::copy(&mut from.read()?, &mut create(&parent, name)?)?;
        }
    }
    set_metadata(&Node::open(&parent, name)?, entry)?;
    Ok(if matches!(entry.content, Content::File { .. }) { Put::Copied } else { Put::OnlyMetadata })
}
