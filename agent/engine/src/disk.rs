//! Disk usage of directories.

use std::collections::HashSet;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

/// Bytes of the files below a directory on its own file system. A file with several hard links counts once; one that
/// disappears during the walk, or cannot be read, counts as 0.
pub fn used(dir: &Path) -> u64 {
    let Ok(device) = fs::symlink_metadata(dir).map(|found| found.dev()) else { return 0 };
    let mut dirs: Vec<PathBuf> = vec![dir.to_owned()];
    let mut seen: HashSet<u64> = HashSet::new();
    let mut bytes: u64 = 0;
    while let Some(dir) = dirs.pop() {
        for entry in fs::read_dir(dir).into_iter().flatten().flatten() {
            let Ok(found) = entry.metadata() else { continue };
            if found.dev() != device {
                continue;
            }
            if found.is_dir() {
                dirs.push(entry.path());
            } else if found.nlink() == 1 || seen.insert(found.ino()) {
                bytes += found.size();
            }
        }
    }
    bytes
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hard_links_count_once_and_a_missing_directory_is_empty() {
        let root = tempfile::tempdir().unwrap();
        fs::create_dir_all(root.path().join("a/b")).unwrap();
        fs::write(root.path().join("a/b/file"), [0; 3000]).unwrap();
        fs::hard_link(root.path().join("a/b/file"), root.path().join("again")).unwrap();
        fs::write(root.path().join("other"), [0; 500]).unwrap();
        assert_eq!((used(root.path()), used(&root.path().join("none"))), (3500, 0));
    }
}
