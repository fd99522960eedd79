//! Digests of the files in a mounted path that people edit, as opposed to the data of a local `docker compose up`.

use std::ffi::OsStr;
use std::fs;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use skep_proto::digest::Digest;
use skep_proto::model::sent_files::join;
use skep_proto::model::stack::wanted::checkout::Digests;
use skep_proto::model::survey::MAX_COMPARED_BYTES;

use super::Source;

/// Each apply reads these files, and each revision stores their digests.
const MAX_FILES: usize = 2000;
const MAX_BYTES: u64 = 16 << 20;

/// In a repository those are the tracked files, and elsewhere the files that are not ignored.
pub fn of(root: &Path, project: &Path) -> Option<Digests> {
    if root.is_file() {
        return read(root, vec![root.canonicalize().ok()?], false);
    }
    match super::tracking::tracked(root) {
        Some(names) if names.len() > MAX_FILES => None,
        Some(names) => read(root, names.iter().map(|name| root.join(OsStr::from_bytes(name))).collect(), true),
        None => {
            let source = Source { root: root.into(), project: project.into(), ..Source::default() };
            let super::scan::Exclusions { ignore, prefix, .. } = source.ignore().ok()?;
            let is_ignored =
                |path: &PathBuf| ignore.excludes(&join(prefix, path.trim_prefix(root).as_os_str().as_bytes()));
            read(root, walk(root, MAX_FILES)?.into_iter().filter(|path| !is_ignored(path)).collect(), false)
        }
    }
}

/// For a checkout that has only what git tracks.
pub fn of_commit(root: &Path) -> Option<Digests> {
    if root.is_dir() { read(root, walk(root, MAX_FILES)?, true) } else { of(root, root) }
}

fn walk(root: &Path, limit: usize) -> Option<Vec<PathBuf>> {
    let mut found = Vec::new();
    let mut folders = vec![root.to_owned()];
    while let Some(folder) = folders.pop() {
        for entry in fs::read_dir(folder).ok()?.flatten().filter(|entry| entry.file_name() != ".git") {
            if found.len() == limit {
                return None;
            }
            if entry.file_type().ok()?.is_dir() {
                folders.push(entry.path());
            }
            found.push(entry.path());
        }
    }
    Some(found)
}

/// Leaves out links. A file that is large, or that this user cannot read, is known by its size.
fn read(root: &Path, paths: Vec<PathBuf>, are_tracked: bool) -> Option<Digests> {
    let mut digests = Digests { are_tracked, ..Digests::default() };
    let mut bytes = 0;
    for path in paths {
        let Some(size) = fs::symlink_metadata(&path).ok().filter(fs::Metadata::is_file).map(|found| found.len()) else {
            continue;
        };
        let content = if size <= MAX_COMPARED_BYTES { fs::read(&path).ok() } else { None };
        let content = content.unwrap_or_else(|| size.to_be_bytes().into());
        bytes += content.len() as u64;
        if bytes > MAX_BYTES {
            return None;
        }
        let name = if root.is_dir() { format!("/{}", path.strip_prefix(root).ok()?.display()) } else { String::new() };
        digests.files.insert(name, Digest::of(&content));
    }
    Some(digests)
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;

    #[test]
    fn in_a_repository_only_tracked_files_count_and_elsewhere_all_up_to_the_limit() {
        let folder = tempfile::tempdir().unwrap();
        let root = folder.path();
        let write = |name: &str| fs::write(folder.path().join(name), name).unwrap();
        let names =
            |path: &Path| of(path, root).map(|found| (found.files.into_keys().collect::<Vec<_>>(), found.are_tracked));
        fs::create_dir(root.join("sites")).unwrap();
        ["a.conf", "sites/b.conf"].into_iter().for_each(write);
        std::os::unix::fs::symlink("/etc/passwd", root.join("link")).unwrap();
        assert_eq!(names(root), Some((vec!["/a.conf".into(), "/sites/b.conf".into()], false)));
        assert_eq!(names(&root.join("a.conf")), Some((vec![String::new()], false)));
        assert_eq!(names(&root.join("missing")), None);

        fs::write(root.join(".skepignore"), "sites\n.skepignore").unwrap();
        assert_eq!(names(root), Some((vec!["/a.conf".into()], false)));

        (0..MAX_FILES).for_each(|number| write(&format!("table-{number}")));
        assert_eq!(names(root), None);
        for arguments in [&["init", "-q"][..], &["add", "sites"]] {
            assert!(Command::new("git").args(arguments).current_dir(root).status().unwrap().success());
        }
        assert_eq!(names(root), Some((vec!["/sites/b.conf".into()], true)));
    }
}
