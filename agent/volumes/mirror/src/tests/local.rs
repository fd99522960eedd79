//! Copies on the same node.

use std::os::unix::fs::MetadataExt;
use std::sync::atomic::{AtomicBool, Ordering};

use proptest::prelude::*;

use super::disk::Disk;
use super::random::{Writer, changes, populated};
use super::*;
use crate::LocalCopy;

type Changes = Vec<(&'static str, random::RandomChange)>;

impl Folders {
    fn open_local(&self) -> LocalCopy {
        let mut copy = LocalCopy::open(&self.from, &self.to, &Progress::default()).unwrap();
        copy.source.rules().min_age = Duration::ZERO;
        await_tick();
        copy
    }

    /// Runs `passes`, closes, and compares the folders. Returns the bytes read and written.
    #[track_caller]
    pub fn snapshot(&self, passes: &[Pass], keep_state: bool) -> (u64, u64) {
        let mut copy = self.open_local();
        let progress = Progress::default();
        let summaries: Vec<_> = passes.iter().map(|kind| copy.pass(*kind, &progress).unwrap()).collect();
        copy.close(keep_state, &progress).unwrap();
        assert_eq!(walk::walk(&self.to.join("_data")), walk::walk(&self.from));
        summaries.iter().fold((0, 0), |(read, sent), summary| (read + summary.read, sent + summary.sent))
    }

    pub fn on(disk: &Disk) -> Self {
        let from = disk.path.join("from");
        let to = disk.path.join("to");
        fs::create_dir(&from).unwrap();
        Self { from, to, ..Self::copy_in_memory() }
    }
}

fn ctime(path: &Path) -> (i64, i64) {
    path.metadata().map(|meta| (meta.ctime(), meta.ctime_nsec())).unwrap()
}

/// Changes the tree before each pass, and opens the copy again for each round.
fn run_rounds(folders: &Folders, rounds: Vec<([Changes; 2], bool)>) {
    let mut writer = Writer::new(&folders.from);
    let progress = Progress::default();
    for (batches, keep_state) in rounds {
        let mut copy = folders.open_local();
        for (kind, changes) in [Pass::Live, Pass::Last].into_iter().zip(batches) {
            writer.apply_all(&changes);
            await_tick();
            copy.pass(kind, &progress).unwrap();
        }
        copy.close(keep_state, &progress).unwrap();
        assert_eq!(walk::walk(&folders.to.join("_data")), walk::walk(&folders.from));
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: ProptestConfig::default().cases / 16, ..ProptestConfig::default() })]

    #[test]
    fn the_copy_equals_the_tree_after_any_changes(
        rounds in prop::collection::vec(([changes(0..12), changes(0..8)], prop::bool::weighted(0.8)), 1..5),
    ) {
        run_rounds(&populated(), rounds);
    }
}

#[test]
fn a_kept_state_skips_unchanged_files_and_notices_changed_ones() {
    let folders = Folders::copy_in_memory();
    folders.write("idle", content(0, 5 * BLOCK));
    let busy = folders.write("busy", content(1, 3 * BLOCK));
    let is_believed = folders.open_local().source.rules().sees_mapped_stores;
    assert_eq!(folders.snapshot(&[Pass::Live], true), (8 * BLOCK, 8 * BLOCK));
    let before = ctime(&folders.to.join("_data/idle"));

    write_at(&busy, BLOCK, b"\0");
    let read = if is_believed { 3 * BLOCK } else { 16 * BLOCK };
    assert_eq!(folders.snapshot(&[Pass::Live, Pass::Last], false), (read, BLOCK));
    assert_eq!(folders.snapshot(&[Pass::Live], false), (8 * BLOCK, 0));
    assert_eq!(ctime(&folders.to.join("_data/idle")), before);
}

#[test]
fn a_state_is_not_believed_if_it_or_the_copy_has_changed_or_a_run_was_not_closed() {
    type Doubt = fn(&Folders);
    let doubts: [(Doubt, u64); 4] = [
        (|folders| write_at(&folders.to.join("state"), 50, b"damage"), 0),
        (|folders| edit(&folders.to.join("state")).set_len(3).unwrap(), 0),
        (|folders| write_at(&folders.to.join("_data/file"), 0, b"\0"), BLOCK),
        (|folders| drop(folders.open_local()), 0),
    ];
    for (doubt, sent) in doubts {
        let folders = Folders::copy_in_memory();
        folders.write("file", content(0, 2 * BLOCK));
        folders.snapshot(&[Pass::Live], true);
        await_tick();
        doubt(&folders);
        assert_eq!(folders.snapshot(&[Pass::Live], false), (2 * BLOCK, sent));
        assert!(!folders.to.join("state").exists());
    }
}

#[test]
fn a_last_pass_fails_beside_a_writer_and_cannot_be_closed() {
    let folders = Folders::copy_in_memory();
    let file = folders.write("file", content(0, 100 * BLOCK));
    let mut copy = folders.open_local();
    let progress = Progress::default();
    let is_stopped = AtomicBool::new(false);
    let error = std::thread::scope(|scope| {
        scope.spawn(|| {
            while !is_stopped.load(Ordering::Relaxed) {
                write_at(&file, 0, b"x");
            }
        });
        let error = (0..10_000).find_map(|_| copy.pass(Pass::Last, &progress).err());
        is_stopped.store(true, Ordering::Relaxed);
        error
    });
    assert!(matches!(error, Some(Error::Changed { .. })), "{error:?}");
    assert!(matches!(copy.close(true, &progress), Err(Error::Interrupted)));
    progress.cancel();
    assert!(matches!(folders.open_local().pass(Pass::Last, &progress), Err(Error::Cancelled)));
}

#[test]
#[ignore = "needs root"]
fn a_local_copy_that_does_not_fit_is_refused_with_its_size() {
    let folders = Folders::on_disk();
    let _disk = Mounted::new(&folders.to, c"size=1m");
    folders.write("first", content(0, 768 << 10));
    folders.snapshot(&[Pass::Live, Pass::Last], true);
    folders.snapshot(&[Pass::Live], true);
    folders.write("second", content(0, 512 << 10));
    let error = folders.open_local().pass(Pass::Live, &Progress::default()).unwrap_err();
    assert!(matches!(error, Error::NoSpace { size: 1_310_720.., held: 786_432.., .. }), "{error}");
    assert!(!folders.to.join("_data/second").exists());
}

#[test]
#[ignore = "needs root"]
fn with_reflinks_a_copy_reads_nothing_and_takes_no_space() {
    let disk = Disk::new("xfs");
    let folders = Folders::on(&disk);
    folders.write("idle", content(0, 8 << 20));
    let busy = folders.write("busy", content(1, 3 * BLOCK + 5));
    // It takes more than one step to clone.
    write_at(&busy, 65 << 20, b"end");
    rustix::fs::syncfs(edit(&busy)).unwrap();
    let free = disk.free();
    assert_eq!(folders.snapshot(&[Pass::Live, Pass::Last], true), (0, 0));
    assert!(disk.free() + (1 << 20) > free);

    let before = ctime(&folders.to.join("_data/idle"));
    edit(&busy).set_len(BLOCK + 1).unwrap();
    assert_eq!(folders.snapshot(&[Pass::Last], true), (0, 0));
    assert_eq!(ctime(&folders.to.join("_data/idle")), before);

    let expected = walk::walk(&folders.from);
    write_at(&busy, 0, b"later");
    disk.lose_power(false);
    assert_eq!(walk::walk(&folders.to.join("_data")), expected);
}

#[test]
#[ignore = "needs root"]
fn clones_equal_the_tree_after_any_changes() {
    let disk = Disk::new("xfs");
    let folders = Folders::on(&disk);
    let rounds = prop::collection::vec(([changes(0..12), changes(0..8)], prop::bool::weighted(0.8)), 30);
    let mut runner = prop::test_runner::TestRunner::deterministic();
    run_rounds(&folders, prop::strategy::ValueTree::current(&rounds.new_tree(&mut runner).unwrap()));
}

#[test]
#[ignore = "needs root"]
fn live_passes_clone_a_file_whose_size_keeps_changing() {
    let disk = Disk::new("xfs");
    let folders = Folders::on(&disk);
    let file = folders.write("file", content(0, 9 * BLOCK));
    let mut copy = folders.open_local();
    let progress = Progress::default();
    let is_stopped = AtomicBool::new(false);
    let passes: Result<Vec<_>, _> = std::thread::scope(|scope| {
        scope.spawn(|| {
            for step in (1..).take_while(|_| !is_stopped.load(Ordering::Relaxed)) {
                edit(&file).set_len(step % 7 * 9999).unwrap();
            }
        });
        let passes = (0..200).map(|_| copy.pass(Pass::Live, &progress)).collect();
        is_stopped.store(true, Ordering::Relaxed);
        passes
    });
    passes.unwrap();
    write_at(&file, 5, b"last");
    assert_eq!(copy.pass(Pass::Last, &progress).unwrap().read, 0);
    assert_eq!(walk::walk(&folders.to.join("_data")), walk::walk(&folders.from));
}
