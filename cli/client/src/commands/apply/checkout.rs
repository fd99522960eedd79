//! Looks at the relative paths of a Compose project, so that the manager can decide what they become.

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use anyhow::bail;
use skep_manifest::Stack;
use skep_manifest::plan::checkout::{FileIdentity, PathKind};

use crate::client::{Client, Endpoint};

/// A read-only folder of a node with more than this stays there, with its services: it is a library, not configuration.
const LARGE_BYTES: u64 = 64 << 20;
const LARGE_ENTRIES: usize = 20_000;

/// `imports` are the values of `--import`.
pub fn inspect(stack: &mut Stack, client: &Client, imports: &[String]) -> anyhow::Result<()> {
    let Some(checkout) = &mut stack.checkout else { return Ok(()) };
    if matches!(client.endpoint(), Endpoint::Unix(_)) {
        let directory = std::fs::metadata(&checkout.directory).ok();
        checkout.identity = directory.map(|found| FileIdentity { device: found.dev(), inode: found.ino() });
    }
    for path in checkout.paths.values_mut() {
        path.kind = match std::fs::metadata(&path.absolute) {
            Ok(found) if found.is_dir() => PathKind::Directory,
            Ok(found) if found.is_file() => PathKind::File,
            Ok(_) => PathKind::Special,
            Err(error) if error.kind() == std::io::ErrorKind::PermissionDenied => PathKind::Directory,
            Err(_) => PathKind::Missing,
        };
        path.is_large = checkout.identity.is_some() && is_large(Path::new(&path.absolute));
    }
    for given in imports {
        let given = given.trim_end_matches('/');
        match checkout.paths.keys().find(|path| *path == given || path.strip_prefix("./") == Some(given)) {
            Some(path) => checkout.imports.insert(path.clone()),
            None => bail!("--import {given}: no service mounts that relative path"),
        };
    }
    Ok(())
}

/// What this user cannot read counts as large, because it could not be sent.
fn is_large(root: &Path) -> bool {
    let (mut bytes, mut entries) = (0, 0);
    let mut open: Vec<(PathBuf, std::fs::Metadata)> =
        Vec::from_iter(std::fs::metadata(root).map(|found| (root.to_owned(), found)));
    while let Some((path, found)) = open.pop() {
        if found.is_dir() {
            let Ok(children) = std::fs::read_dir(&path) else { return true };
            let children = children.flatten().filter_map(|child| Some((child.path(), child.metadata().ok()?)));
            open.extend(children.take(LARGE_ENTRIES + 1));
        } else if found.is_file() && found.mode() & 0o004 == 0 && std::fs::File::open(&path).is_err() {
            return true;
        }
        (bytes, entries) = (bytes + if found.is_file() { found.len() } else { 0 }, entries + 1);
        if bytes > LARGE_BYTES || entries + open.len() > LARGE_ENTRIES {
            return true;
        }
    }
    false
}
