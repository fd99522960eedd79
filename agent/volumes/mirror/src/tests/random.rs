//! Random changes of a tree, between passes and during them.

use std::fs::Permissions;
use std::io;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use proptest::prelude::*;
use proptest::sample::Index;
use proptest::strategy::ValueTree;
use proptest::test_runner::TestRunner;

use super::sys::Mapping;
use super::*;

/// In byte order "a.b" stands between "a" and its content.
const NAMES: [&str; 9] = ["a", "a.b", "b", "c", "a/a", "a/b", "b/a", "a/a/a", "a/a/b"];
const SPAN: u64 = 6 * BLOCK;

#[derive(Debug, Clone)]
pub enum RandomChange {
    Write { offset: u64, length: u64, seed: u8 },
    Truncate(u64),
    Punch { offset: u64, length: u64 },
    Map,
    Store { offset: u64, byte: u8 },
    Rename(&'static str),
    Exchange(&'static str),
    Link(&'static str),
    Chmod(u32),
    Remove,
    BecomeFolder,
    BecomeSymlink(u8),
    BecomePipe,
}

#[derive(Debug, Clone)]
enum Ending {
    Live,
    /// A live pass whose stream ends early. Both sides are opened again.
    Cut(Index),
    Last,
}

/// Applies changes. Mappings stay open, so that stores hit pages that are dirty already.
pub struct Writer<'a> {
    root: &'a Path,
    mappings: Vec<Mapping>,
}

pub fn changes(count: std::ops::Range<usize>) -> impl Strategy<Value = Vec<(&'static str, RandomChange)>> {
    let name = || prop::sample::select(&NAMES[..]);
    let offset = || prop_oneof![0..SPAN, (0..12u64).prop_map(|half| half * BLOCK / 2)];
    let change = prop_oneof![
        6 => (offset(), offset(), any::<u8>())
            .prop_map(|(offset, length, seed)| RandomChange::Write { offset, length, seed }),
        2 => offset().prop_map(RandomChange::Truncate),
        2 => (offset(), offset()).prop_map(|(offset, length)| RandomChange::Punch { offset, length }),
        1 => Just(RandomChange::Map),
        2 => (0..3u64, any::<u8>()).prop_map(|(block, byte)| RandomChange::Store { offset: block * BLOCK, byte }),
        3 => name().prop_map(RandomChange::Rename),
        2 => name().prop_map(RandomChange::Exchange),
        3 => name().prop_map(RandomChange::Link),
        1 => (0..0o10000u32).prop_map(|mode| RandomChange::Chmod(mode | 0o700)),
        1 => Just(RandomChange::Remove),
        2 => Just(RandomChange::BecomeFolder),
        1 => (0..2u8).prop_map(RandomChange::BecomeSymlink),
        1 => Just(RandomChange::BecomePipe),
    ];
    prop::collection::vec((name(), change), count)
}

impl<'a> Writer<'a> {
    pub fn new(root: &'a Path) -> Self {
        Self { root, mappings: Vec::new() }
    }

    pub fn apply_all(&mut self, changes: &[(&str, RandomChange)]) {
        changes.iter().for_each(|(name, change)| _ = self.apply(name, change));
    }

    /// Fails where the tree does not suit the change.
    fn apply(&mut self, name: &str, change: &RandomChange) -> io::Result<()> {
        let path = self.root.join(name);
        let open = || File::options().read(true).write(true).create(true).truncate(false).open(&path);
        let remove = || _ = fs::remove_file(&path).or_else(|_| fs::remove_dir_all(&path));
        match *change {
            RandomChange::Write { offset, length, seed } => open()?.write_all_at(&content(seed, length), offset)?,
            RandomChange::Truncate(length) => open()?.set_len(length)?,
            RandomChange::Punch { offset, length } => punch(&open()?, offset, length)?,
            RandomChange::Map if self.mappings.len() < 8 && path.is_file() => {
                self.mappings.push(Mapping::new(open()?, SPAN as usize))
            }
            RandomChange::Map => self.mappings.clear(),
            RandomChange::Store { offset, byte } => {
                self.mappings.iter().for_each(|mapping| mapping.store(offset as usize, byte))
            }
            RandomChange::Rename(to) => fs::rename(&path, self.root.join(to))?,
            RandomChange::Exchange(with) => {
                let here = rustix::fs::CWD;
                let exchange = rustix::fs::RenameFlags::EXCHANGE;
                rustix::fs::renameat_with(here, &path, here, self.root.join(with), exchange)?;
            }
            RandomChange::Link(to) => fs::hard_link(&path, self.root.join(to))?,
            RandomChange::Chmod(mode) => fs::set_permissions(&path, Permissions::from_mode(mode))?,
            RandomChange::Remove => remove(),
            RandomChange::BecomeFolder => (remove(), fs::create_dir(&path)?).1,
            RandomChange::BecomeSymlink(target) => (remove(), symlink(format!("missing/{target}"), &path)?).1,
            RandomChange::BecomePipe => (remove(), make_pipe(&path)?).1,
        }
        Ok(())
    }
}

pub fn populated() -> Folders {
    let folders = Folders::copy_in_memory();
    for (seed, name) in (0..).zip(["a/a/a", "a/b", "b", "c"]) {
        folders.write(name, content(seed, 3 * BLOCK + 9));
    }
    folders
}

/// Puts each record into a frame of its own, so that a cut can fall between any two.
pub fn reframe(mut stream: &[u8]) -> Vec<u8> {
    let mut frames = crate::wire::FrameReader::new(&mut stream);
    let mut pieces = Vec::new();
    let mut out = crate::wire::FrameWriter::new(&mut pieces);
    while let Ok(mut records) = frames.next() {
        while !records.is_empty() {
            out.push(&records.read::<crate::wire::Record<'_>>().unwrap()).and_then(|()| out.flush()).unwrap();
        }
    }
    pieces
}

fn ending() -> impl Strategy<Value = Ending> {
    prop_oneof![3 => Just(Ending::Live), 2 => any::<Index>().prop_map(Ending::Cut), 1 => Just(Ending::Last)]
}

proptest! {
    #![proptest_config(ProptestConfig { cases: ProptestConfig::default().cases / 4, ..ProptestConfig::default() })]

    #[test]
    fn the_copy_equals_the_tree_after_any_changes_and_cuts(rounds in prop::collection::vec((changes(0..12), ending()), 1..7)) {
        let folders = populated();
        let mut pair = folders.open();
let mut writer = Writer::new(&folders.from);
        for (changes, ending) in rounds {
            writer.apply_all(&changes);
            match ending {
                Ending::Live => {
                    pair.settle();
                    prop_assert_eq!(walk::walk(&folders.to), walk::walk(&folders.from));
                }
                Ending::Cut(at) => {
                    let stream = reframe(&pair.stream(Pass::Live));
                    let result = pair.replica.apply(&mut &stream[..at.index(stream.len())], &Progress::default());
                    prop_assert!(result.unwrap_err().is_connection());
                    pair = folders.open();
                }
                Ending::Last => _ = folders.finish(&mut pair),
            }
        }
        folders.finish(&mut pair);
    }
}

#[test]
fn live_passes_succeed_beside_a_writer_and_the_last_pass_makes_the_copy_equal() {
    /// Stops the writer also when a pass panics.
    struct Stop<'a>(&'a AtomicBool);
    impl Drop for Stop<'_> {
        fn drop(&mut self) {
            self.0.store(true, Ordering::Relaxed);
        }
    }

    let folders = populated();
    let mut pair = folders.open();
    let mut runner = TestRunner::default();
    for _ in 0..5 {
        let changes = changes(300..301).new_tree(&mut runner).unwrap().current();
        let is_stopped = AtomicBool::new(false);
        let applied = AtomicUsize::new(0);
        std::thread::scope(|scope| {
            let writer = scope.spawn(|| {
                let mut writer = Writer::new(&folders.from);
                for (name, change) in changes.iter().cycle().take_while(|_| !is_stopped.load(Ordering::Relaxed)) {
                    _ = writer.apply(name, change);
                    applied.fetch_add(1, Ordering::Relaxed);
                }
            });
            let _stop = Stop(&is_stopped);
            let mut passes = 0;
            while (passes < 30 || applied.load(Ordering::Relaxed) < 1000) && !writer.is_finished() {
                pair.pass(Pass::Live).unwrap();
                passes += 1;
            }
        });
        folders.finish(&mut pair);
    }
}
