//! What a copy preserves.

use std::ffi::OsStr;
use std::fs::Permissions;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{MetadataExt, PermissionsExt, lchown, symlink};
use std::os::unix::net::UnixListener;

use rustix::fs::{AtFlags, CWD, OFlags, SeekFrom, Timespec, Timestamps, XattrFlags};

use super::*;

fn chmod(path: &Path, mode: u32) {
    fs::set_permissions(path, Permissions::from_mode(mode)).unwrap();
}

fn set_xattr(path: &Path, name: impl AsRef<[u8]>, value: &[u8]) {
    rustix::fs::lsetxattr(path, name.as_ref(), value, XattrFlags::empty()).unwrap();
}

/// `user::rwx user:1234:r-x group::--- mask::r-x other::---`, as in linux/posix_acl_xattr.h.
fn acl() -> Vec<u8> {
    let entries = [(1u16, 7u16, u32::MAX), (2, 5, 1234), (4, 0, u32::MAX), (0x10, 5, u32::MAX), (0x20, 0, u32::MAX)];
    let entries =
        entries.map(|(tag, rights, id)| [&tag.to_le_bytes()[..], &rights.to_le_bytes(), &id.to_le_bytes()].concat());
    [2u32.to_le_bytes().to_vec(), entries.concat()].concat()
}

/// The ranges of a file that are not holes.
fn extents(path: &Path) -> Vec<(u64, u64)> {
    let file = File::open(path).unwrap();
    let mut found = Vec::<(u64, u64)>::new();
    while let Ok(start) = rustix::fs::seek(&file, SeekFrom::Data(found.last().map_or(0, |last| last.1))) {
        found.push((start, rustix::fs::seek(&file, SeekFrom::Hole(start)).unwrap()));
    }
    found
}

#[test]
fn content_of_any_length_is_copied() {
    let folders = Folders::copy_in_memory();
    let lengths = [0, 1, BLOCK - 1, BLOCK, BLOCK + 1, 32 * BLOCK, 100 * BLOCK + 7];
    for length in lengths {
        folders.write(format!("a/b/{length}"), content(1, length));
    }
    let allocated = |name: &PathBuf| folders.at(name).metadata().unwrap().blocks() * 512;
    let size = walk::names(&folders.from).iter().map(allocated).sum();
    let bytes = lengths.iter().sum();
    assert_eq!(folders.copy(), PassSummary { kind: Pass::Last, files: 7, size, read: bytes, sent: bytes });
}

#[test]
fn modes_and_times_are_kept_also_of_folders_links_and_the_root() {
    let folders = Folders::copy_in_memory();
    chmod(&folders.write("folder/program", "x"), 0o6751);
    chmod(&folders.at("folder"), 0o3770);
    chmod(&folders.from, 0o750);
    symlink("nowhere", folders.at("link")).unwrap();
    for (name, tv_sec) in [("folder/program", -86_400), ("folder", 1), ("link", 2), ("", 2_000_000_000)] {
        let time = Timespec { tv_sec, tv_nsec: 123_456_789 };
        let times = Timestamps { last_access: time, last_modification: time };
        rustix::fs::utimensat(CWD, folders.at(name), &times, AtFlags::SYMLINK_NOFOLLOW).unwrap();
    }
    folders.copy();
    let meta = folders.to.join("folder/program").metadata().unwrap();
    assert_eq!((meta.mode(), meta.mtime(), meta.mtime_nsec()), (0o106751, -86_400, 123_456_789));
}

#[test]
fn a_folder_keeps_its_time_when_a_file_in_it_is_replaced_without_trace() {
    let folders = Folders::copy_in_memory();
    folders.write("folder/old", "x");
    let mut pair = folders.open();
    pair.settle();
    let time = folders.at("folder").metadata().unwrap().modified().unwrap();
    fs::rename(folders.at("folder/old"), folders.at("folder/new")).unwrap();
    File::open(folders.at("folder")).unwrap().set_modified(time).unwrap();
    folders.finish(&mut pair);
}

#[test]
fn extended_attributes_and_acls_are_set_changed_and_removed() {
    let folders = Folders::on_disk();
    let file = folders.write("folder/file", "x");
    let plain = folders.write("folder/plain", "x");
    set_xattr(&file, b"user.\xff", &content(0, 1000));
    set_xattr(&file, "user.empty", b"");
    set_xattr(&file, "system.posix_acl_access", &acl());
    set_xattr(&folders.from, "user.root", b"1");
    set_xattr(&folders.at("folder"), "system.posix_acl_default", &acl());
    let mut pair = folders.open();
    pair.settle();
    assert_eq!(walk::xattrs(&folders.to.join("folder/file"))[&b"system.posix_acl_access"[..]], acl());

    rustix::fs::removexattr(&file, "user.empty").unwrap();
    set_xattr(&folders.from, "user.root", b"2");
    // The new file of the copy inherits an ACL, which the source's does not have.
    fs::rename(folders.write("new", "y"), plain.with_file_name("new")).unwrap();
    folders.finish(&mut pair);
}

#[test]
#[ignore = "needs root"]
fn owners_set_id_bits_and_capabilities_survive_a_later_write() {
    let folders = Folders::on_disk();
    let program = folders.write("program", content(0, 2 * BLOCK));
    symlink("program", folders.at("link")).unwrap();
    for (name, id) in [("", 999), ("program", 4_000_000_000), ("link", 7)] {
        lchown(folders.at(name), Some(id), Some(id + 1)).unwrap();
    }
    set_xattr(&folders.at("link"), "trusted.note", b"of the link");
    // Revision 2, effective, CAP_NET_RAW.
    let capability = [0x0200_0001u32, 1 << 13, 0, 0, 0].map(u32::to_le_bytes).concat();
    let mut pair = folders.open();
    for byte in [1, 2] {
        write_at(&program, 0, &[byte]);
        chmod(&program, 0o6755);
        set_xattr(&program, "security.capability", &capability);
        folders.finish(&mut pair);
        assert_eq!(walk::xattrs(&folders.to.join("program"))[&b"security.capability"[..]], capability);
    }
}

#[test]
#[ignore = "needs root"]
fn devices_are_created_and_never_opened() {
    let folders = Folders::copy_in_memory();
    // This major number is reserved for local use and has no driver, so opening would fail.
    let make = |name, kind, minor| {
        rustix::fs::mknodat(CWD, folders.at(name), kind, Mode::RUSR, rustix::fs::makedev(60, minor)).unwrap();
    };
    make("character", FileType::CharacterDevice, 1);
    make("block", FileType::BlockDevice, 70_000);
    folders.copy();
    fs::remove_file(folders.at("character")).unwrap();
    make("character", FileType::CharacterDevice, 2);
    folders.copy();
}

#[test]
fn symbolic_links_pipes_and_odd_names_are_copied_and_sockets_are_not() {
    let folders = Folders::copy_in_memory();
    folders.write(OsStr::from_bytes(b"\xff\xfe/\n"), "x");
    folders.write("n".repeat(255), "x");
    symlink(OsStr::from_bytes(b"../\xff"), folders.at("up")).unwrap();
    symlink("/", folders.at("absolute")).unwrap();
    make_pipe(&folders.at("pipe")).unwrap();
    UnixListener::bind(folders.at("socket")).unwrap();
    fs::create_dir(&folders.to).unwrap();
    UnixListener::bind(folders.to.join("socket")).unwrap();
    assert_eq!(folders.copy().files, 5);
    assert!(!folders.to.join("socket").exists());
}

#[test]
fn hard_links_are_sent_once_and_can_be_split_and_joined() {
    let folders = Folders::copy_in_memory();
    let file = folders.write("a/file", "content");
    symlink("x", folders.at("link")).unwrap();
    for (from, to) in [("a/file", "b"), ("a/file", "c"), ("link", "link2")] {
        fs::hard_link(folders.at(from), folders.at(to)).unwrap();
    }
    assert_eq!(folders.copy().sent, 7);
    assert_eq!(folders.to.join("b").metadata().unwrap().nlink(), 3);

    fs::remove_file(folders.at("b")).unwrap();
    folders.write("b", "content");
    folders.copy();
    fs::remove_file(&file).unwrap();
    fs::hard_link(folders.at("b"), &file).unwrap();
    folders.copy();
}

#[test]
fn a_sparse_terabyte_costs_only_its_data() {
    let folders = Folders::on_disk();
    let file = folders.write("sparse", "");
    edit(&file).set_len(1 << 40).unwrap();
    write_at(&file, 1 << 39, &content(0, BLOCK));
    let summary = folders.open().pass(Pass::Last).unwrap();
    assert_eq!((summary.read, summary.sent), (BLOCK, BLOCK));
    let copy = folders.to.join("sparse");
    assert_eq!((copy.metadata().unwrap().len(), extents(&copy)), (1 << 40, vec![(1 << 39, (1 << 39) + BLOCK)]));

    let mut inventory = Vec::new();
    folders.open().replica.describe(&mut inventory).unwrap();
    assert!(inventory.len() < 200, "{}", inventory.len());
}

#[test]
fn holes_are_punched_and_filled_and_written_zeros_stay_allocated() {
    let folders = Folders::copy_in_memory();
    let file = folders.write("file", [content(0, 6 * BLOCK), vec![0; 2 * BLOCK as usize + 5]].concat());
    let mut pair = folders.open();
    pair.settle();
    assert_eq!(extents(&folders.to.join("file")), [(0, 8 * BLOCK + 5)]);
    punch(&edit(&file), BLOCK, 3 * BLOCK).unwrap();
    punch(&edit(&file), 7 * BLOCK, 2 * BLOCK).unwrap();
    assert_eq!(folders.finish(&mut pair).sent, 0);
    assert_eq!(extents(&folders.to.join("file")), [(0, BLOCK), (4 * BLOCK, 7 * BLOCK)]);
    write_at(&file, 2 * BLOCK, &content(1, BLOCK));
    assert_eq!(folders.finish(&mut pair).sent, BLOCK);
    assert_eq!(extents(&folders.to.join("file")), extents(&file));
}

#[test]
fn a_deep_tree_is_copied_up_to_the_longest_path_and_refused_beyond() {
    let folders = Folders::copy_in_memory();
    let open = |root: &Path, path: &str| {
        rustix::fs::openat(File::open(root).unwrap(), path, OFlags::RDONLY, Mode::empty()).unwrap()
    };
    let names = vec!["n".repeat(31); 128];
    let mut folder = open(&folders.from, ".");
    for name in &names {
        rustix::fs::mkdirat(&folder, name, Mode::RWXU).unwrap();
        folder = rustix::fs::openat(&folder, name, OFlags::RDONLY, Mode::empty()).unwrap();
    }
    folders.open().pass(Pass::Last).unwrap();
    assert_eq!(names.join("/").len(), 4095);
    open(&folders.to, &names.join("/"));

    rustix::fs::mkdirat(&folder, "x", Mode::RWXU).unwrap();
    let error = folders.open().pass(Pass::Live).unwrap_err().to_string();
    assert!(error.ends_with("...\": its path within the folder is longer than 4095 bytes"), "{error}");
}
