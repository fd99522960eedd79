use std::os::unix::fs::{MetadataExt, symlink};

use tempfile::TempDir;

use super::*;

fn tree(files: &[(&str, &str)]) -> TempDir {
    let dir = tempfile::tempdir().unwrap();
    for (path, content) in files {
        std::fs::create_dir_all(dir.path().join(path).parent().unwrap()).unwrap();
        std::fs::write(dir.path().join(path), content).unwrap();
    }
    dir
}

fn archive(path: &Path) -> Vec<u8> {
    let mut bytes = Vec::new();
    skep_archive::pack_tree(&open(path).unwrap(), Some(b"top"), &mut bytes, &|| Ok(())).unwrap();
    bytes
}

fn put(root: &TempDir, path: &str, archive: &[u8]) -> Result<(), ArchiveError> {
    let target = StoragePath::new(root.path(), path)?;
    let markers = tree(&[]);
    Upload::receive(&target, archive, markers.path())?.commit(&target, false)
}

fn listed(root: &TempDir, path: &str) -> Vec<String> {
    StoragePath::new(root.path(), path).unwrap().list().unwrap().into_iter().map(|entry| entry.name).collect()
}

fn read(root: &TempDir, path: &str) -> String {
    std::fs::read_to_string(root.path().join(path)).unwrap()
}

#[test]
fn an_upload_adds_to_a_folder_and_rewrites_files_in_place() {
    let root = tree(&[("a/old", "longer"), ("a/stays", "")]);
    let local = tree(&[("a/old", "new"), ("b/c", "x")]);
    let inode = || root.path().join("a/old").metadata().unwrap().ino();
    let before = inode();
    put(&root, "", &archive(local.path())).unwrap();
    assert_eq!((read(&root, "a/old"), inode(), read(&root, "b/c")), ("new".into(), before, "x".into()));
    for target in ["a", "a/named"] {
        put(&root, target, &archive(&local.path().join("b/c"))).unwrap();
    }
    assert_eq!(listed(&root, "a"), [".", "named", "old", "stays", "top"]);
    assert!(put(&root, "a/old", &archive(local.path())).is_err());
}

#[test]
fn an_upload_that_breaks_off_changes_nothing() {
    let root = tree(&[("a", "old")]);
    let local = tree(&[("a", "new"), ("b", &"x".repeat(100_000))]);
    assert!(put(&root, "", &archive(local.path())[..50_000]).is_err());
    assert_eq!((read(&root, "a"), listed(&root, "")), ("old".into(), vec![".".into(), "a".into()]));
}

#[test]
fn no_link_leads_out_of_the_storage() {
    let root = tree(&[]);
    let outside = tree(&[("key", "secret")]);
    let local = tree(&[("a", ""), ("out/key", "x")]);
    symlink(outside.path(), root.path().join("out")).unwrap();
    symlink(outside.path().join("key"), root.path().join("file")).unwrap();
    let through = StoragePath::new(root.path(), "out/key").unwrap();
    assert!(through.list().is_err() && through.clear(true).is_err());
    assert!(put(&root, "", &archive(local.path())).is_err());
    let file = archive(&local.path().join("out/key"));
    assert!(put(&root, "out/key", &file).is_err());
    put(&root, "file", &file).unwrap();
    assert_eq!(listed(&root, "../.."), [".", "file", "out"]);
    StoragePath::new(root.path(), "").unwrap().clear(true).unwrap();
    assert_eq!((read(&outside, "key"), listed(&root, "").len()), ("secret".into(), 1));
}

#[test]
fn only_the_stage_of_an_abandoned_upload_is_removed() {
    let root = tree(&[("dead/.skep-upload/a", ""), ("dead/b", ""), ("live/c", "")]);
    let markers = tree(&[]);
    symlink(root.path().canonicalize().unwrap().join("dead"), markers.path().join("1")).unwrap();
    let target = StoragePath::new(root.path(), "live/c").unwrap();
    let live = Upload::receive(&target, &archive(&target.0)[..], markers.path()).unwrap();
    Upload::remove_abandoned(markers.path());
    assert_eq!(listed(&root, "dead"), [".", "b"]);
    assert_eq!(listed(&markers, "").len(), 2);
    live.commit(&target, false).unwrap();
    assert_eq!(listed(&markers, ""), ["."]);
}
