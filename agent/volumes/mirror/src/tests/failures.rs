//! What fails a pass, and what the operator reads then.

use rustix::fs::IFlags;

use super::*;

#[test]
fn any_change_during_the_last_pass_fails_it() {
    type Disturbance = fn(&Folders);
    let changes: [(&str, Disturbance); 3] = [
        ("folder/file", |folders| write_at(&folders.at("folder/file"), 0, b"y")),
        ("folder", |folders| drop(folders.write("folder/new", ""))),
        ("folder", |folders| fs::remove_file(folders.at("folder/file")).unwrap()),
    ];
    for (name, change) in changes {
        let folders = Folders::copy_in_memory();
        folders.write("folder/file", "x");
        let mut pair = folders.open();
        pair.settle();
        let mut out = AfterScan::new(|| change(&folders));
        let error = pair.source.pass(Pass::Last, &mut out, &Progress::default()).unwrap_err();
        let expected = format!("\"{}", folders.at(name).display());
        assert!(matches!(&error, Error::Changed { path } if path.starts_with(&expected)), "{error}");
        assert!(pair.replica.apply(&mut out.stream.as_slice(), &Progress::default()).is_err());
    }
}

#[test]
fn damaged_content_fails_the_digest() {
    let folders = Folders::copy_in_memory();
    folders.write("file", "some content");
    let mut pair = folders.open();
    let mut stream = pair.stream(Pass::Last);
    let at = stream.windows(7).position(|bytes| bytes == b"content").unwrap();
    stream[at] ^= 1;
    let error = pair.replica.apply(&mut stream.as_slice(), &Progress::default()).unwrap_err();
    assert_eq!(error.to_string(), format!("the copy in {:?} differs from its source after the last pass", folders.to));
    assert!(!error.is_connection());
}

#[test]
fn after_a_failed_stream_both_sides_must_be_opened_again() {
    let folders = Folders::copy_in_memory();
    let Pair { mut source, mut replica } = folders.open();
    let progress = Progress::default();
    assert!(source.pass(Pass::Live, &mut &mut [0; 8][..], &progress).unwrap_err().is_connection());
    let error = replica.apply(&mut std::io::empty(), &progress).unwrap_err();
    assert_eq!(error.to_string(), "the connection to the other node failed: the stream ended early");

    assert!(matches!(source.pass(Pass::Live, &mut Vec::new(), &progress), Err(Error::Interrupted)));
    assert!(matches!(replica.apply(&mut std::io::empty(), &progress), Err(Error::Interrupted)));
    assert!(matches!(replica.describe(&mut Vec::new()), Err(Error::Interrupted)));
}

#[test]
fn cancelling_ends_a_running_pass_and_later_calls() {
    let folders = Folders::copy_in_memory();
    folders.write("file", "x");
    let mut pair = folders.open();
    let progress = Progress::default();
    let mut out = AfterScan::new(|| progress.cancel());
    assert!(matches!(pair.source.pass(Pass::Live, &mut out, &progress), Err(Error::Cancelled)));
    assert!(matches!(pair.replica.apply(&mut out.stream.as_slice(), &progress), Err(Error::Cancelled)));
    assert!(matches!(Replica::open(&folders.to, &progress), Err(Error::Cancelled)));
}

#[test]
fn another_format_is_refused_with_both_numbers() {
    let folders = Folders::copy_in_memory();
    let stream = [4, 0, 0, 0, 2, 0, 0, 0];
    let expected = "the other node sent format 2, and this node reads format 1: upgrade the older node";
    assert_eq!(Source::open(&folders.from, &mut &stream[..]).err().unwrap().to_string(), expected);
    assert_eq!(folders.open().replica.apply(&mut &stream[..], &Progress::default()).unwrap_err().to_string(), expected);
}

#[test]
#[ignore = "needs root"]
fn a_tree_that_does_not_fit_is_refused_before_the_first_write() {
    let folders = Folders::on_disk();
    let _disk = Mounted::new(&folders.to, c"size=1m");
    folders.write("first", content(0, 768 << 10));
    let mut pair = folders.open();
    pair.settle();
    // What the copy holds counts as room, whether it was written or found.
    folders.finish(&mut pair);
    folders.copy();

    folders.write("second", content(0, 512 << 10));
    let error = pair.pass(Pass::Live).unwrap_err().to_string();
    // A quarter of the disk, without the reserve of a twentieth.
    assert!(error.ends_with("bytes: 209716 bytes are free for copies, and the copy already holds 786432"), "{error}");
    assert!(!folders.to.join("second").exists());
}

#[test]
#[ignore = "needs root"]
fn a_disk_that_fills_during_a_pass_names_the_file_and_the_copy_can_continue() {
    let mut folders = Folders::on_disk();
    let disk = Mounted::new(&folders.to, c"size=1m");
    folders.to = disk.0.join("copy");
    let file = folders.write("file", "");
    let mut pair = folders.open();
    // The file grows after its size was announced.
    let mut out = AfterScan::new(|| write_at(&file, 0, &content(0, 2 << 20)));
    pair.source.pass(Pass::Live, &mut out, &Progress::default()).unwrap();
    let error = pair.replica.apply(&mut out.stream.as_slice(), &Progress::default()).unwrap_err();
    let expected = format!("cannot write {:?}: the rest of the disk is kept for services", folders.to.join("file"));
    assert_eq!((error.to_string(), error.is_connection()), (expected, false));

    rustix::mount::mount_remount(&disk.0, MountFlags::empty(), c"size=3m").unwrap();
    assert_eq!(folders.copy().sent, (2 << 20) - (768 << 10), "three blocks did fit beside the reserve");
}

#[test]
#[ignore = "needs root"]
fn a_mount_point_in_the_tree_is_refused() {
    let folders = Folders::copy_in_memory();
    let expected = |name| format!("cannot copy {:?}: another file system is mounted there", folders.at(name));
    let mounted = Mounted::new(&folders.at("folder"), c"size=1m");
    assert_eq!(folders.open().pass(Pass::Live).unwrap_err().to_string(), expected("folder"));
    drop(mounted);

    rustix::mount::mount_bind(folders.write("other", ""), folders.write("file", "")).unwrap();
    let _mounted = Mounted(folders.at("file"));
    assert_eq!(folders.open().pass(Pass::Live).unwrap_err().to_string(), expected("file"));
}

#[test]
#[ignore = "needs root"]
fn immutable_and_append_only_files_are_refused() {
    let folders = Folders::copy_in_memory();
    let file = File::open(folders.write("file", "x")).unwrap();
    let usual = rustix::fs::ioctl_getflags(&file).unwrap();
    for flag in [IFlags::IMMUTABLE, IFlags::APPEND] {
        let mut pair = folders.open();
        rustix::fs::ioctl_setflags(&file, usual | flag).unwrap();
        let result = pair.pass(Pass::Live);
        rustix::fs::ioctl_setflags(&file, usual).unwrap();
        assert!(result.unwrap_err().to_string().contains("/file\": it is immutable or append-only"));
    }
}
