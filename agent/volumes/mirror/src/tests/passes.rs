//! What a later pass reads and sends.

use std::os::unix::fs::symlink;

use super::sys::Mapping;
use super::*;

/// Bytes that a pass reads of a settled file: none, unless the file system's ctimes are never believed.
fn unless_believed(pair: &mut Pair, length: u64) -> u64 {
    if pair.source.rules().sees_mapped_stores { 0 } else { length }
}

#[test]
fn a_pass_reads_only_changed_files_and_sends_only_changed_blocks() {
    let folders = Folders::copy_in_memory();
    folders.write("idle", content(0, 5 * BLOCK));
    let busy = folders.write("busy", content(0, 100 * BLOCK));
    let mut pair = folders.open();
    pair.settle();
    write_at(&busy, 32 * BLOCK - 1, b"\0\0");
    write_at(&busy, 70 * BLOCK, b"\0");
    let summary = folders.finish(&mut pair);
    assert_eq!((summary.read, summary.sent), (100 * BLOCK + unless_believed(&mut pair, 5 * BLOCK), 3 * BLOCK));
}

#[test]
fn a_file_is_read_again_if_it_was_young_or_read_by_a_last_pass() {
    let folders = Folders::copy_in_memory();
    folders.write("file", "content");
    let mut pair = folders.open();
    pair.source.rules().min_age = Duration::from_secs(3600);
    assert_eq!([pair.settle().read, pair.settle().read], [7, 7]);
    pair.source.rules().min_age = Duration::ZERO;
    assert_eq!([folders.finish(&mut pair).read, pair.settle().read], [7, 7]);
    assert_eq!(pair.settle().read, unless_believed(&mut pair, 7));
}

#[test]
fn a_second_store_into_a_mapped_page_is_noticed_on_disk_and_in_memory() {
    let in_memory = Folders::copy_in_memory();
    let scratch = memory_folder();
    for folders in [Folders::copy_in_memory(), Folders { from: scratch.path().into(), ..in_memory }] {
        let mapping = Mapping::new(edit(&folders.write("file", content(0, BLOCK))), BLOCK as usize);
        mapping.store(0, 100);
        let mut pair = folders.open();
        pair.settle();
        mapping.store(0, 200);
        assert_eq!(folders.finish(&mut pair).sent, BLOCK);
    }
}

#[test]
fn a_write_is_noticed_although_size_and_time_are_restored() {
    let folders = Folders::copy_in_memory();
    let file = folders.write("file", "one");
    let time = file.metadata().unwrap().modified().unwrap();
    let mut pair = folders.open();
    pair.settle();
    write_at(&file, 0, b"two");
    edit(&file).set_modified(time).unwrap();
    folders.finish(&mut pair);
}

#[test]
fn renamed_files_are_not_sent_again() {
    let folders = Folders::copy_in_memory();
    for (seed, name) in (0..).zip(["a", "b", "c", "folder/d"]) {
        folders.write(name, content(seed, BLOCK));
    }
    let mut pair = folders.open();
    pair.settle();
    // Two files swap their names, and so do a file and a folder.
    for (from, to) in [("a", "x"), ("b", "a"), ("x", "b"), ("c", "x"), ("folder", "c"), ("x", "folder")] {
        fs::rename(folders.at(from), folders.at(to)).unwrap();
    }
    assert_eq!(folders.finish(&mut pair).sent, 0);
}

#[test]
fn a_file_that_was_replaced_by_a_similar_one_is_a_delta() {
    let folders = Folders::copy_in_memory();
    let file = folders.write("file", content(0, 4 * BLOCK));
    let mut pair = folders.open();
    pair.settle();
    fs::rename(folders.write("new", content(0, 5 * BLOCK)), file).unwrap();
    assert_eq!(folders.finish(&mut pair).sent, BLOCK);
}

#[test]
fn a_torn_copy_is_repaired_although_sizes_and_times_are_right() {
    let folders = Folders::copy_in_memory();
    let time = folders.write("file", content(0, 4 * BLOCK)).metadata().unwrap().modified().unwrap();
    folders.copy();
    let copy = folders.to.join("file");
    write_at(&copy, BLOCK, &[0; 512]);
    edit(&copy).set_modified(time).unwrap();
    fs::create_dir_all(folders.to.join("left/over")).unwrap();
    assert_eq!(folders.copy().sent, BLOCK);
}

#[test]
fn a_live_pass_skips_what_is_swapped_after_its_scan() {
    let folders = Folders::copy_in_memory();
    let outside = folders.write("../outside/file", "secret");
    for name in ["folder/file", "pipe", "link", "gone", "linked"] {
        folders.write(name, "public");
    }
    fs::hard_link(folders.at("linked"), folders.at("linked2")).unwrap();
    let mut pair = folders.open();
    let mut out = AfterScan::new(|| {
        fs::remove_dir_all(folders.at("folder")).unwrap();
        ["pipe", "link", "gone", "linked"].iter().for_each(|name| fs::remove_file(folders.at(name)).unwrap());
        symlink(outside.parent().unwrap(), folders.at("folder")).unwrap();
        symlink(&outside, folders.at("link")).unwrap();
        make_pipe(&folders.at("pipe")).unwrap();
    });
    pair.source.pass(Pass::Live, &mut out, &Progress::default()).unwrap();
    pair.replica.apply(&mut out.stream.as_slice(), &Progress::default()).unwrap();
    assert_eq!(walk::names(&folders.to), ["", "folder", "linked2"].map(PathBuf::from));
    folders.finish(&mut pair);
}

#[test]
fn nothing_is_read_beyond_an_inventory_or_a_pass() {
    let folders = Folders::copy_in_memory();
    folders.write("file", content(0, 100 * BLOCK));
    let mut pair = folders.open();
    let mut inventory = Vec::new();
    pair.replica.describe(&mut inventory).unwrap();
    inventory.extend(b"rest");
    let mut input = inventory.as_slice();
    Source::open(&folders.from, &mut input).unwrap();
    assert_eq!(input, b"rest");

    let stream = [pair.stream(Pass::Live), pair.stream(Pass::Last), b"rest".to_vec()].concat();
    let mut input = stream.as_slice();
    let progress = Progress::default();
    let summaries = [(); 2].map(|()| pair.replica.apply(&mut input, &progress).unwrap());
    assert_eq!((summaries.map(|summary| summary.kind), input), ([Pass::Live, Pass::Last], &b"rest"[..]));
    assert_eq!((progress.bytes(), progress.size()), (100 * BLOCK, summaries[1].size));
}
