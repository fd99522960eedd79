use std::ffi::OsStr;
use std::fs::{File, Permissions};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{FileExt, MetadataExt, PermissionsExt, lchown, symlink};
use std::time::UNIX_EPOCH;

use rustix::fs::{CWD, FileType, Mode, XattrFlags, makedev, mknodat, setxattr};

use super::*;

#[test]
fn a_restored_folder_equals_its_source() {
    for world in [World::new(), World::new().over_socket()] {
        let source = world.at("source");
        // In the order of whole paths, `a.b` lies between `a` and its content.
        for path in ["a/x", "a.b", "a/y/z", "ab/c", "quote\"\\\n\u{1}\u{2028}é"] {
            world.write(path, path);
        }
        world.write("empty", "");
        world.write("zeros", [0; 100]);
        world.write("large", noise(1, 1_300_000));
        fs::write(source.join(OsStr::from_bytes(b"\xff\xfe")), "not UTF-8").unwrap();
        fs::create_dir(source.join("nothing")).unwrap();
        fs::hard_link(source.join("large"), source.join("a/link")).unwrap();
        symlink(OsStr::from_bytes(b"../\xff"), source.join("dangling")).unwrap();
        symlink("a", source.join("to-folder")).unwrap();
        mknodat(CWD, source.join("pipe"), FileType::Fifo, Mode::RWXU, 0).unwrap();
        UnixListener::bind(source.join("socket")).unwrap();
        let old = File::open(world.write("old", "old")).unwrap();
        old.set_modified(UNIX_EPOCH - Duration::new(5, 7)).unwrap();
        old.set_permissions(Permissions::from_mode(0o6751)).unwrap();
        fs::set_permissions(&source, Permissions::from_mode(0o1750)).unwrap();
        for name in [&b"user.a"[..], b"user.\xff"] {
            setxattr(source.join("a"), name, b"\0\xff", XattrFlags::empty()).unwrap();
        }
        world.assert_restores(&world.save(1));
        world.assert_valid();
    }
}

#[test]
fn restic_restores_names_of_any_bytes() {
    let world = World::new();
    let single = (1..=255).map(|byte| vec![b'-', byte]);
    for mut name in single.chain((0..250).map(|seed| [&b"+"[..], &noise(seed, 12)].concat())) {
        name.retain(|byte| !matches!(byte, 0 | b'/'));
        fs::write(world.at("source").join(OsStr::from_bytes(&name)), &name).unwrap();
    }
    let folder = format!("{}:/data/_data", world.save(1).id);
    let restored = world.at("restored");
    if restic::run(&world.session(), &["restore".as_ref(), folder.as_ref(), "--target".as_ref(), restored.as_ref()]) {
        let contents = |folder| describe(folder).into_iter().map(|(name, entry)| (name, entry.2)).collect::<Vec<_>>();
        assert_eq!(contents(&restored), contents(&world.at("source")));
    }
}

#[test]
fn holes_stay_holes() {
    let world = World::new();
    let file = File::create(world.at("source/sparse")).unwrap();
    file.set_len(9_000_001).unwrap();
    for offset in [70_000, 200_000, 5_000_000] {
        file.write_all_at(b"data", offset).unwrap();
    }
    world.assert_restores(&world.save(1));
    assert!(fs::metadata(world.at("restored/sparse")).unwrap().blocks() * 512 <= 64 << 10);
}

#[test]
fn a_tree_of_several_frames_is_read_by_both_implementations() {
    let world = World::new();
    for number in 0..2500 {
        world.write(&format!("{number:0250}"), "");
    }
    world.assert_restores(&world.save(1));
    world.assert_valid();
}

#[test]
#[ignore = "needs root"]
fn owners_devices_acls_and_capabilities_are_kept() {
    let world = World::new();
    let source = world.at("source");
    let program = world.write("program", "x");
    mknodat(CWD, source.join("null"), FileType::CharacterDevice, Mode::RUSR, makedev(1, 3)).unwrap();
    mknodat(CWD, source.join("disk"), FileType::BlockDevice, Mode::RUSR, makedev(4000, 70_000)).unwrap();
    symlink("program", source.join("link")).unwrap();
    for name in ["", "program", "null", "link"] {
        lchown(source.join(name), Some(999), Some(70_000)).unwrap();
    }
    fs::set_permissions(&program, Permissions::from_mode(0o4755)).unwrap();
    let capability = [0x0200_0001_u32, 1 << 10, 0, 0, 0].map(u32::to_le_bytes).concat();
    setxattr(&program, "security.capability", &capability, XattrFlags::empty()).unwrap();
    // Version 2, then pairs of tag with permissions, and id.
    let acl =
        [2, 0x7_0001, !0, 0x5_0002, 1234, 0x5_0004, !0, 0x5_0010, !0, 0x20, !0_u32].map(u32::to_le_bytes).concat();
    for name in ["system.posix_acl_access", "system.posix_acl_default"] {
        setxattr(&source, name, &acl, XattrFlags::empty()).unwrap();
    }
    world.assert_restores(&world.save(1));
    world.assert_valid();
}
