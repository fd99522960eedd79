//! Damage on either side is found, whatever it is, and the next connection repairs it.

use std::fs::Permissions;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::slice;

use rustix::fs::{Advice, fadvise};

use super::disk::Disk;
use super::primary::Link;
use super::sys::move_extents;
use super::*;
use crate::trace::ways::{Editor, Way};
use crate::{Standby, Untraced};

/// More than one part of a scrub.
const LARGE: u64 = 600 * BLOCK;

struct Damage {
    what: &'static str,
    /// Otherwise it shows without reading any content.
    is_in_content: bool,
    apply: fn(&Path),
}

const DAMAGES: &[Damage] = &[
    outline("a lost file", |copy| fs::remove_file(copy.join("folder/small")).unwrap()),
    outline("a lost folder", |copy| fs::remove_dir_all(copy.join("folder")).unwrap()),
    outline("a lost volume", |copy| fs::remove_dir_all(copy).unwrap()),
    outline("a further file", |copy| keeping_time(copy, || fs::write(copy.join("further"), "").unwrap())),
    outline("an emptied file", |copy| {
        keeping_time(&copy.join("large"), || edit(&copy.join("large")).set_len(0).unwrap());
    }),
    outline("another mode", |copy| fs::set_permissions(copy.join("large"), Permissions::from_mode(0o400)).unwrap()),
    outline("another target", |copy| {
        keeping_time(copy, || {
            fs::remove_file(copy.join("link")).unwrap();
            symlink("elsewhere", copy.join("link")).unwrap();
        });
    }),
    in_content("the first byte", |copy| rot(&copy.join("large"), 0)),
    in_content("the last byte", |copy| rot(&copy.join("large"), LARGE - 1)),
    in_content("a small file", |copy| rot(&copy.join("folder/small"), 2)),
    in_content("data in a hole", |copy| rot(&copy.join("sparse"), 3 * BLOCK)),
    in_content("a hole in data", |copy| {
        keeping_time(&copy.join("large"), || punch(&edit(&copy.join("large")), 550 * BLOCK, BLOCK).unwrap());
    }),
];

const fn outline(what: &'static str, apply: fn(&Path)) -> Damage {
    Damage { what, is_in_content: false, apply }
}

const fn in_content(what: &'static str, apply: fn(&Path)) -> Damage {
    Damage { what, is_in_content: true, apply }
}

fn keeping_time(path: &Path, change: impl FnOnce()) {
    let modified = path.metadata().unwrap().modified().unwrap();
    change();
    File::open(path).unwrap().set_modified(modified).unwrap();
}

fn rot(path: &Path, offset: u64) {
    let mut byte = [0];
    edit(path).read_exact_at(&mut byte, offset).unwrap();
    keeping_time(path, || write_at(path, offset, &[!byte[0]]));
}

fn fill(folders: &Folders) {
    folders.write("large", content(0, LARGE));
    folders.write("folder/small", "small");
    write_at(&folders.write("sparse", ""), 9 * BLOCK, b"end");
    symlink("large", folders.at("link")).unwrap();
}

#[test]
fn any_damage_of_a_copy_is_found_by_the_scrub_and_after_a_restart_and_is_repaired() {
    let folders = Folders::in_memory();
    fill(&folders);
    let mut link = Link::open(slice::from_ref(&folders.from));
    link.round();
    for Damage { what, is_in_content, apply } in DAMAGES {
        apply(&link.copy());
        let before_takeover = |readable| Standby::find_damaged(link.copies.path(), readable, &Progress::default());
        assert_eq!(before_takeover(0).unwrap().is_none(), *is_in_content, "{what}");
        assert_eq!(before_takeover(u64::MAX).unwrap().as_deref(), Some("v0"), "{what}");
        assert!(matches!(link.scrub_standby(), Err(Error::Differs { .. })), "{what}");
        link = link.reopen(None);
        assert_eq!(link.standby.damaged(), Some("v0"), "{what}");
        link.round();
        link = link.reopen(None);
        assert_eq!(link.standby.damaged(), None, "{what}");
        link.round();
    }
}

#[test]
fn a_step_costs_about_its_budget_and_reads_linked_files_once() {
    let folders = Folders::in_memory();
    let large = folders.write("large", content(0, 3 * LARGE));
    fs::hard_link(large, folders.at("second")).unwrap();
    let mut link = Link::open(slice::from_ref(&folders.from));
    link.round();
    let mut costs = Vec::new();
    loop {
        let scrubbed = link.standby.scrub(1 << 20, &Progress::default()).unwrap();
        costs.push(scrubbed.cost >> 20);
        if scrubbed.is_complete {
            break;
        }
    }
    assert_eq!(costs, [4, 4, 4, 2, 0]);
}

#[test]
#[ignore = "needs root"]
fn a_write_without_a_record_beside_other_writes_is_found_by_the_scrub() {
    for kind in ["ext4", "xfs"] {
        let disk = Disk::new(kind);
        let folders = Folders::on(&disk);
        let file = folders.write("file", content(0, 2048 * BLOCK));
        let mut link = Link::traced(slice::from_ref(&folders.from));
        link.round();
        // Records that other programs cause to be lost make a round read everything, which leaves nothing to find.
        let is_found = (1..=20).any(|seed| {
            link.without_records(|| write_at(&file, 1501 * BLOCK, &content(seed, 10)));
            write_at(&file, 0, &content(seed, 10));
            link.scrub_primary().unwrap();
            matches!(link.try_round(), Err(Error::Differs { path, .. }) if path.contains("from/file"))
        });
        assert!(is_found, "{kind}");
        link.reopen(None).round();
    }
}

#[test]
#[ignore = "needs root"]
fn a_change_that_sets_no_time_is_found_without_tracing() {
    for kind in ["ext4", "xfs"] {
        let disk = Disk::new(kind);
        let folders = Folders::on(&disk);
        let file = folders.write("file", content(0, 64 * BLOCK));
        let outside = disk.path.join("outside");
        fs::write(&outside, content(1, 64 * BLOCK)).unwrap();
        let mut link = Link::open(slice::from_ref(&folders.from));
        link.round();
        edit(&outside).sync_all().unwrap();
        if kind == "ext4" {
            move_extents(&edit(&outside), &edit(&file), 0, 16).unwrap();
            fadvise(edit(&file), 0, None, Advice::DontNeed).unwrap();
        } else {
            Editor::default().apply(Way::SwapExtents, &file, &outside, 0..0, 0).unwrap();
        }
        assert!(matches!(link.scrub_primary(), Err(Error::Differs { .. })), "{kind}");
        link.reopen(None).round();
    }
}

#[test]
#[ignore = "needs root"]
fn a_file_that_has_changed_without_a_range_is_read_whole() {
    let disk = Disk::new("ext4");
    let folders = Folders::on(&disk);
    let file = folders.write("file", content(0, LARGE));
    let mut link = Link::traced(slice::from_ref(&folders.from));
    link.round();
    link.without_records(|| write_at(&file, 501 * BLOCK, b"before the round"));
    link.round();

    link.prepare().unwrap();
    link.without_records(|| write_at(&file, 503 * BLOCK, b"before the pause"));
    fs::set_permissions(&file, Permissions::from_mode(0o600)).unwrap();
    link.finish(|| ());
}

#[test]
#[ignore = "needs root"]
fn a_round_fails_when_records_no_longer_arrive() {
    let disk = Disk::new("xfs");
    let folders = Folders::on(&disk);
    let mut link = Link::traced(slice::from_ref(&folders.from));
    link.round();
    let without_records = link.primary.sources[0].traced.as_ref().unwrap().subscription.deafener();
    without_records(&mut || assert!(matches!(link.try_round(), Err(Error::TracingEnded(Untraced::Unreported(_))))));
}
