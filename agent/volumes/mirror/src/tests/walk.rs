//! Describes a tree with the standard library, and without any code of the crate.

use std::collections::{BTreeMap, HashMap};
use std::fs;
use std::hash::{DefaultHasher, Hasher};
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::{Path, PathBuf};

#[derive(Debug, PartialEq)]
pub struct Found {
    mode: String,
    owner: (u32, u32),
    modified: (i64, i64),
    device: u64,
    target: Option<PathBuf>,
    /// Length and hash.
    content: Option<(usize, u64)>,
    xattrs: BTreeMap<Vec<u8>, Vec<u8>>,
    first_name: PathBuf,
}

/// Leaves out sockets.
pub fn walk(root: &Path) -> BTreeMap<PathBuf, Found> {
    let mut first_names = HashMap::new();
    let describe = |name: PathBuf| {
        let path = root.join(&name);
        let meta = path.symlink_metadata().unwrap();
        let found = Found {
            mode: format!("{:o}", meta.mode()),
            owner: (meta.uid(), meta.gid()),
            modified: (meta.mtime(), meta.mtime_nsec()),
            device: meta.rdev(),
            target: fs::read_link(&path).ok(),
            content: meta.is_file().then(|| summarize(&fs::read(&path).unwrap())),
            xattrs: xattrs(&path),
            first_name: first_names.entry(meta.ino()).or_insert_with(|| name.clone()).clone(),
        };
        (!meta.file_type().is_socket()).then_some((name, found))
    };
    names(root).into_iter().filter_map(describe).collect()
}

/// Sorted, and beginning with the empty name of the root.
pub fn names(root: &Path) -> Vec<PathBuf> {
    let mut names = vec![PathBuf::new()];
    let mut pending = vec![PathBuf::new()];
    while let Some(folder) = pending.pop() {
        for entry in fs::read_dir(root.join(&folder)).unwrap().map(Result::unwrap) {
            names.push(folder.join(entry.file_name()));
            if entry.file_type().unwrap().is_dir() {
                pending.push(folder.join(entry.file_name()));
            }
        }
    }
    names.sort();
    names
}

pub fn xattrs(path: &Path) -> BTreeMap<Vec<u8>, Vec<u8>> {
    let mut list = [0; 1024];
    let mut value = [0; 4096];
    let length = rustix::fs::llistxattr(path, &mut list).unwrap();
    let is_data = |name: &&[u8]| !name.is_empty() && *name != b"security.selinux";
    let read = |name: &[u8]| {
        let length = rustix::fs::lgetxattr(path, name, &mut value).unwrap();
        (name.to_vec(), value[..length].to_vec())
    };
    list[..length].split(|&b| b == 0).filter(is_data).map(read).collect()
}

fn summarize(content: &[u8]) -> (usize, u64) {
    let mut hasher = DefaultHasher::new();
    hasher.write(content);
    (content.len(), hasher.finish())
}
