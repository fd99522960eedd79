//! Rounds that learn their changes from the kernel's tracepoints.

use std::slice;

use rustix::fs::{Advice, CWD, RenameFlags, XattrFlags, fadvise, renameat_with, setxattr};

use super::disk::Disk;
use super::primary::{LargeFiles, Link, change_trees_between_all_steps, sample, steps};
use super::random::{Writer, changes};
use super::*;

fn on_each_file_system(test: impl Fn(&Folders)) {
    ["ext4", "xfs"].into_iter().for_each(|kind| test(&Folders::on(&Disk::new(kind))));
}

/// Makes changes during a scrub, and until the round is prepared.
fn prepare_beside<T>(link: &mut Link, changes: impl Iterator<Item = T>, apply: impl FnMut(T)) {
    std::thread::scope(|scope| {
        let preparing = scope.spawn(|| {
            link.scrub_primary().unwrap();
            link.prepare().unwrap();
        });
        changes.take_while(|_| !preparing.is_finished()).for_each(apply);
    });
}

fn saboteur(link: &Link) -> impl Fn() + use<> {
    link.primary.sources[0].traced.as_ref().unwrap().subscription.saboteur()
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
        let files = LargeFiles::new(folders);
        let mut link = Link::traced(slice::from_ref(&folders.from));
        for round in 0..150 {
            link.prepare().unwrap();
            files.apply(&steps(0..5));
            if round % 11 == 5 {
                saboteur(&link)();
            }
            link.finish(|| files.apply(&steps(0..5)));
            if round % 13 == 5 {
                saboteur(&link)();
            }
        }
    });
}

#[test]
#[ignore = "needs root"]
fn files_that_were_read_beside_a_writer_become_equal() {
    on_each_file_system(|folders| {
        let files = LargeFiles::new(folders);
        let mut link = Link::traced(slice::from_ref(&folders.from));
        for round in 0..60 {
            let steps = steps(100..101);
            let lose_records = saboteur(&link);
            prepare_beside(&mut link, steps.chunks(1).cycle().take(1000).enumerate(), |(number, one)| {
                if round % 2 == 1 && number < round / 2 {
                    lose_records();
                }
                files.apply(one);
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
        let mut read = (1..=20).map(|seed| {
            link.prepare().unwrap();
            // Otherwise the write dirties a large folio.
            fadvise(edit(&file), 0, None, Advice::DontNeed).unwrap();
            write_at(&file, 1501 * BLOCK, &content(seed, BLOCK));
            link.finish(|| ())
        });
        assert!(read.any(|bytes| bytes <= 16 * BLOCK));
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

/// A scan may then find one inode under both names.
#[test]
#[ignore = "needs root"]
fn files_that_exchange_their_names_during_a_scan_become_equal() {
    let disk = Disk::new("ext4");
    let folders = Folders::on(&disk);
    let [first, last] = ["a", "z"].map(|name| folders.write(name, content(0, 64 * BLOCK)));
    (0..300).for_each(|number| drop(folders.write(format!("m{number}"), "")));
    let files = [edit(&first), edit(&last)];
    let mut link = Link::traced(slice::from_ref(&folders.from));
    for round in 0..40 {
        files.iter().for_each(|file| file.write_all_at(&[round + 1], (u64::from(round) | 1) * BLOCK).unwrap());
        prepare_beside(&mut link, std::iter::repeat(()), |()| {
            renameat_with(CWD, &first, CWD, &last, RenameFlags::EXCHANGE).unwrap();
            std::thread::sleep(Duration::from_micros(200));
        });
        link.finish(|| ());
    }
}

#[test]
#[ignore = "needs root"]
fn a_tree_that_was_scanned_beside_a_writer_becomes_equal() {
    on_each_file_system(|folders| {
        let mut writer = Writer::new(&folders.from);
        let mut link = Link::traced(slice::from_ref(&folders.from));
        for _ in 0..60 {
            let changes = sample(changes(60..61));
            prepare_beside(&mut link, changes.chunks(1).cycle().take(1000), |one| writer.apply_all(one));
            link.finish(|| ());
        }
    });
}
