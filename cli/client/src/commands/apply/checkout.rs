//! Looks at the relative paths of a Compose project, so that the manager can decide what they become.

use std::collections::BTreeSet;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, bail};
use skep_manifest::Stack;
use skep_proto::model::stack::wanted::Wanted;
use skep_proto::model::stack::wanted::checkout::{Checkout, ClientPath, FileIdentity, ImportSource, PathKind};

use super::files::digests;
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
    join_linked_paths(checkout);
    for path in checkout.paths.values_mut() {
        path.kind = match std::fs::metadata(&path.absolute) {
            Ok(found) if found.is_dir() => PathKind::Directory,
            Ok(found) if found.is_file() => PathKind::File,
            Ok(_) => PathKind::Special,
            Err(error) if error.kind() == std::io::ErrorKind::PermissionDenied => PathKind::Directory,
            Err(_) => PathKind::Missing,
        };
        path.digests = digests::of(Path::new(&path.absolute), Path::new(&checkout.directory));
        path.is_large = checkout.identity.is_some() && is_large(Path::new(&path.absolute));
    }
    imports.iter().try_for_each(|given| add_import(checkout, given).with_context(|| format!("--import {given}")))
}

/// The files of the last revision that are neither at their path nor in the project's directory.
pub fn missing_files(last: &Wanted, directory: &str) -> BTreeSet<String> {
    let mut files: BTreeSet<_> = last.origins.values().flatten().cloned().collect();
    files.retain(|file| {
        let path = Path::new(file);
        path.file_name().is_some_and(|name| !path.exists() && !Path::new(directory).join(name).exists())
    });
    files
}

/// Only a manager of this release keeps an environment out of production's folders.
pub async fn check_environment(stack: &mut Stack, client: &Client) -> anyhow::Result<()> {
    let Some(checkout) = stack.checkout.as_mut().filter(|checkout| checkout.production.is_some()) else {
        return Ok(());
    };
    super::production_files::keep_private(checkout);
    if checkout.identity.is_some() && client.is_daemon_earlier().await? {
        bail!(
            "this machine's daemon runs an earlier release, which would mount production's folders in {}; nothing \
             was changed: upgrade and restart the daemon, or use the `skep` of its release",
            stack.name
        );
    }
    Ok(())
}

/// Reads `PATH` or `PATH=NODE:/FOLDER`.
fn add_import(checkout: &mut Checkout, given: &str) -> anyhow::Result<()> {
    const FORM: &str = "write PATH, or PATH=NODE:/FOLDER as in ./db=w1:/opt/shop/db";
    let mounted = |given: &str| {
        let given = given.trim_end_matches('/');
        checkout.paths.keys().find(|path| *path == given || path.strip_prefix("./") == Some(given)).cloned()
    };
    let (path, source) = match (mounted(given), given.split_once('=')) {
        (None, Some((path, source))) => (mounted(path), Some(source.split_once(":/").context(FORM)?)),
        (path, _) => (path, None),
    };
    let path = path.with_context(|| format!("no service mounts that relative path: {FORM}"))?;
    if let Some((node, folder)) = source {
        checkout
            .import_sources
            .insert(path.clone(), ImportSource { node: node.to_owned(), path: format!("/{folder}") });
    }
    checkout.imports.insert(path);
    Ok(())
}

/// A path that leads through a link into another mounted one is a part of that.
fn join_linked_paths(checkout: &mut Checkout) {
    let real =
        |(path, found): (&String, &ClientPath)| Some((path.clone(), Path::new(&found.absolute).canonicalize().ok()?));
    let real: Vec<(String, PathBuf)> = checkout.paths.iter().filter_map(real).collect();
    let Ok(project) = Path::new(&checkout.directory).canonicalize() else { return };
    let direct = |path: &PathBuf| {
        Some(Path::new(".").join(path.strip_prefix(&project).ok()?).to_str()?.trim_end_matches('/').to_owned())
    };
    for (path, own) in &real {
        let Some(target) = direct(own).filter(|target| target != path) else { continue };
        if !real.iter().any(|(other, its)| other != path && (own.starts_with(its) || its.starts_with(own))) {
            continue;
        }
        let Some(found) = checkout.paths.remove(path) else { continue };
        let absolute = Path::new(&checkout.directory).join(target.trim_start_matches('.').trim_start_matches('/'));
        let absolute = absolute.display().to_string().trim_end_matches('/').to_owned();
        checkout.paths.entry(target.clone()).or_insert(ClientPath { absolute, ..found });
        let mounts = checkout.services.values_mut().flat_map(|mounts| mounts.relative.values_mut());
        mounts.filter(|mounted| *mounted == path).for_each(|mounted| mounted.clone_from(&target));
    }
}

/// What this user cannot read counts as large, because it could not be sent.
fn is_large(root: &Path) -> bool {
    let mut bytes = 0;
    let mut entries = 0;
    let mut open: Vec<(PathBuf, std::fs::Metadata)> =
        std::fs::metadata(root).map(|found| (root.to_owned(), found)).into_iter().collect();
    while let Some((path, found)) = open.pop() {
        if found.is_dir() {
            let Ok(children) = std::fs::read_dir(&path) else { return true };
            let children = children.flatten().filter_map(|child| Some((child.path(), child.metadata().ok()?)));
            open.extend(children.take(LARGE_ENTRIES + 1));
        } else if found.is_file() && found.mode() & 0o004 == 0 && std::fs::File::open(&path).is_err() {
            return true;
        }
        bytes += if found.is_file() { found.len() } else { 0 };
        entries += 1;
        if bytes > LARGE_BYTES || entries + open.len() > LARGE_ENTRIES {
            return true;
        }
    }
    false
}

#[cfg(test)]
mod tests {
    use skep_proto::model::stack::wanted::checkout::ServiceMounts;

    use super::*;

    #[test]
    fn a_link_to_a_mounted_folder_is_that_folder() {
        let project = tempfile::tempdir().unwrap();
        for (folder, link) in [("real/sub", "link"), ("alone", "current")] {
            std::fs::create_dir_all(project.path().join(folder)).unwrap();
            std::os::unix::fs::symlink(folder, project.path().join(link)).unwrap();
        }
        let directory = project.path().display().to_string();
        let paths = ["./current", "./link", "./real"];
        let found = |path: &str| ClientPath { absolute: format!("{directory}{}", &path[1..]), ..ClientPath::default() };
        let relative = paths.map(|path| (path[1..].to_owned(), path.to_owned())).into();
        let mut checkout = Checkout {
            paths: paths.map(|path| (path.to_owned(), found(path))).into(),
            services: [("web".to_owned(), ServiceMounts { relative, ..ServiceMounts::default() })].into(),
            directory: directory.clone(),
            ..Checkout::default()
        };
        join_linked_paths(&mut checkout);
        assert!(checkout.services["web"].relative.values().eq(["./current", "./real/sub", "./real"]));
        assert_eq!(checkout.paths["./real/sub"], found("./real/sub"));
    }
}
