//! Rounds that learn their changes from the kernel's tracepoints.

use std::slice;
use std::sync::atomic::{AtomicBool, Ordering};

use rustix::fs::{Advice, XattrFlags, fadvise, setxattr};

use super::disk::Disk;
use super::primary::{LargeFiles, Link, change_trees_between_all_steps, steps};
use super::*;

fn on_each_file_system(test: impl Fn(&Folders)) {
    ["ext4", "xfs"].into_iter().for_each(|kind| test(&Folders::on(&Disk::new(kind))));
}

fn lose_records(link: &Link) {
    link.primary.sources[0].traced.as_ref().unwrap().subscription.lose();
}

#[test]
#[ignore = "needs root"]
fn a_round_has_the_trees_as_they_were_captured() {
    on_each_file_system(|folders| change_trees_between_all_steps(folders, Link::traced, 150));
}

#[test]
#[ignore = "needs root"]
fn rounds_follow_any_edits_of_large_files_also_when_records_are_lost() {
    on_each_file_system(|folders| {
        let (files, mut link) = (LargeFiles::new(folders), Link::traced(slice::from_ref(&folders.from)));
        for round in 0..150 {
            link.prepare().unwrap();
            files.apply(&steps(0..5));
            if round % 11 == 5 {
                lose_records(&link);
            }
            link.finish(|| files.apply(&steps(0..5)));
            if round % 13 == 5 {
                lose_records(&link);
            }
        }
    });
}

#[test]
#[ignore = "needs root"]
fn files_that_were_read_beside_a_writer_become_equal() {
    on_each_file_system(|folders| {
        let (files, mut link) = (LargeFiles::new(folders), Link::traced(slice::from_ref(&folders.from)));
        for _ in 0..40 {
            let (steps, is_done) = (steps(100..101), AtomicBool::new(false));
            std::thread::scope(|scope| {
                scope.spawn(|| {
                    let prepared = link.prepare();
                    is_done.store(true, Ordering::Relaxed);
                    prepared.unwrap();
                });
                let some = steps.chunks(1).cycle().take(1000);
                some.take_while(|_| !is_done.load(Ordering::Relaxed)).for_each(|one| files.apply(one));
            });
            link.finish(|| ());
        }
    });
}

#[test]
#[ignore = "needs root"]
fn a_round_reads_only_the_written_blocks_of_a_large_file() {
    on_each_file_system(|folders| {
        let file = folders.write("file", content(0, 4096 * BLOCK));
        let mut link = Link::traced(slice::from_ref(&folders.from));
        link.round();
        // Records that other programs cause to be lost make a round read everything.
        let read = (1..=5).map(|seed| {
            link.prepare().unwrap();
            // Otherwise the write dirties a large folio.
            fadvise(edit(&file), 0, None, Advice::DontNeed).unwrap();
            write_at(&file, 1501 * BLOCK, &content(seed, BLOCK));
            link.finish(|| ())
        });
        assert!(read.min() <= Some(16 * BLOCK));
    });
}

#[test]
#[ignore = "needs root"]
fn the_pause_sees_changes_deep_in_a_settled_tree() {
    on_each_file_system(|folders| {
        for path in ["a/b/c/one", "a/b/c/two", "a/b.c", "a/d/three", "e/four"] {
            folders.write(path, path);
        }
        let mut link = Link::traced(slice::from_ref(&folders.from));
        let changes: [&dyn Fn(); _] = [
            &|| setxattr(folders.at("a/b/c/one"), "user.x", b"1", XattrFlags::empty()).unwrap(),
            &|| write_at(&folders.at("a/d/three"), 1, b"x"),
            &|| fs::rename(folders.at("a/b/c/two"), folders.at("e/four")).unwrap(),
            &|| fs::rename(folders.at("a/b"), folders.at("e/b")).unwrap(),
            &|| fs::hard_link(folders.at("a/d/three"), folders.at("e/b/c/link")).unwrap(),
            &|| fs::remove_dir_all(folders.at("e")).unwrap(),
        ];
        for change in changes {
            link.round();
            link.prepare().unwrap();
            change();
            link.finish(|| ());
        }
    });
}
