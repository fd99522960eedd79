//! Random sequences of all ways to change a file. After each round the copy must equal the folder byte for byte.
//!
//! `SKEP_SEQUENCES=FIRST..END` chooses other seeds than the first few.

use std::collections::BTreeMap;
use std::fs::Permissions;
use std::io;
use std::ops::Range;
use std::os::unix::fs::PermissionsExt;
use std::slice;

use rand::prelude::*;
use rustix::fs::{Advice, CWD, RenameFlags, fadvise, fallocate, renameat_with};

use super::disk::Disk;
use super::primary::Link;
use super::sys::{Mapping, move_extents};
use super::*;
use crate::Tracing;
use crate::trace::ways::{Editor, Way};

const PAGE: u64 = 4096;
/// The smallest unit of a direct write.
const SECTOR: u64 = 512;
/// The first is below the size from which a file is read in parts. The last is above that of the largest folio.
const SIZES: [u64; 5] = [100 << 10, 256 << 10, (300 << 10) + 777, 1 << 20, 9 << 20];
const ROUNDS: usize = 4;

/// What else a program does to its files.
#[derive(Debug, Clone, Copy)]
enum Other {
    /// Through a mapping that stays, so that stores hit pages that are dirty already.
    StoreAgain,
    Allocate(FallocateFlags),
    Defragment,
    Sync,
    DropCache,
    RestoreTime,
    SetMode,
    ExchangeNames,
}

/// Two files, and the program that changes them.
struct Sequence<'a> {
    random: SmallRng,
    paths: [PathBuf; 2],
    mappings: [Mapping; 2],
    editor: &'a mut Editor,
    /// How often each way has succeeded.
    counts: &'a mut BTreeMap<&'static str, u32>,
}

#[test]
#[ignore = "needs root"]
fn a_copy_on_ext4_follows_all_ways_to_change_a_file() {
    run("ext4", &[Way::CloneRange, Way::SwapExtents, Way::ExchangeRange]);
}

/// Only recent versions of mkfs.xfs allow exchanges.
#[test]
#[ignore = "needs root"]
fn a_copy_on_xfs_follows_all_ways_to_change_a_file() {
    run("xfs", &[Way::ExchangeRange]);
}

fn run(kind: &str, may_lack: &[Way]) {
    let disk = Disk::new(kind);
    let new_folders = || Folders::within(tempfile::tempdir_in(&disk.path).unwrap(), memory_folder());
    let tracing = Tracing::default();
    let mut editor = Editor::default();
    let mut counts = BTreeMap::new();
    // It keeps the tracer, and the result of its self-test.
    let idle = new_folders();
    let mut idle_link = Link::with(slice::from_ref(&idle.from), Some(&tracing));
    for seed in seeds() {
        println!("seed {seed}");
        let folders = new_folders();
        let mut sequence = Sequence::new(seed, &folders, &mut editor, &mut counts);
        let mut link = Link::with(slice::from_ref(&folders.from), Some(&tracing));
        link.round();
        for _ in 0..ROUNDS {
            sequence.take_steps();
            link.prepare().unwrap();
            sequence.take_steps();
            link.finish(|| sequence.take_steps());
        }
        link.round();
        for name in ["0", "1"] {
            assert!(fs::read(link.copy().join(name)).unwrap() == fs::read(folders.at(name)).unwrap());
        }
        assert_eq!(link.reopen(None).standby.damaged(), None);
        idle_link.round();
    }
    println!("{counts:#?}");
    for way in Way::ALL.iter().filter(|way| !may_lack.contains(way)) {
        assert!(counts.contains_key(way.name()), "no sequence had {}", way.name());
    }
}

fn seeds() -> Range<u64> {
    let range = std::env::var("SKEP_SEQUENCES").unwrap_or("0..20".into());
    let (first, end) = range.split_once("..").unwrap();
    first.parse().unwrap()..end.parse().unwrap()
}

impl<'a> Sequence<'a> {
    fn new(seed: u64, folders: &Folders, editor: &'a mut Editor, counts: &'a mut BTreeMap<&'static str, u32>) -> Self {
        let mut random = SmallRng::seed_from_u64(seed);
        let size = *SIZES.choose_weighted(&mut random, |size| if *size > 1 << 20 { 1 } else { 4 }).unwrap();
        let paths = [0, 1].map(|number| folders.write(number.to_string(), content(number, size)));
        let mappings = paths.each_ref().map(|path| Mapping::new(edit(path), size as usize));
        Self { random, paths, mappings, editor, counts }
    }

    /// Often none, so that a single change decides what a round reads.
    fn take_steps(&mut self) {
        let count = *[0, 0, 1, 1, 2, 6].choose(&mut self.random).unwrap();
        (0..count).for_each(|_| self.take_step());
    }

    /// A step fails if its range does not suit the way or the file. It may have changed something all the same.
    fn take_step(&mut self) {
        let index = self.random.random_range(0..2);
        let bytes = self.range(self.paths[index].metadata().unwrap().len());
        let fill = self.random.random();
        if self.random.random_ratio(1, 4) {
            let other = self.choose_other();
            let result = self.apply(other, index, &bytes, fill);
            println!("{other:?} {bytes:?} of {index}: {result:?}");
            return;
        }
        let way = *Way::ALL.choose(&mut self.random).unwrap();
        if way == Way::SwapExtents {
            let size = self.paths[index].metadata().unwrap().len();
            edit(&self.paths[1 - index]).set_len(size).unwrap();
        }
        let result = self.editor.apply(way, &self.paths[index], &self.paths[1 - index], bytes.clone(), fill);
        println!("{way:?} {bytes:?} of {index}: {result:?}");
        if result.is_ok() {
            *self.counts.entry(way.name()).or_default() += 1;
        }
    }

    /// At the start, anywhere, up to the end, across it, at it or beyond it. It may be empty.
    fn range(&mut self, size: u64) -> Range<u64> {
        let random = &mut self.random;
        let unit = *[1, SECTOR, PAGE, PAGE, PAGE, PAGE].choose(random).unwrap();
        let length = match random.random_range(0..10) {
            0 => 0,
            1 => size.min(2 << 20),
            2..5 => unit,
            _ => random.random_range(0..=200 << 10),
        };
        let start = match random.random_range(0..10) {
            0..3 => 0,
            3 => size.saturating_sub(length),
            4 => size.saturating_sub(length / 2),
            5 => size + random.random_range(0..2) * 9 * PAGE,
            _ => random.random_range(0..=size),
        };
        let start = start / unit * unit;
        start..start + length / unit * unit
    }

    fn choose_other(&mut self) -> Other {
        let all = [
            Other::StoreAgain,
            Other::StoreAgain,
            Other::Allocate(FallocateFlags::empty()),
            Other::Allocate(FallocateFlags::KEEP_SIZE),
            Other::Allocate(FallocateFlags::UNSHARE_RANGE),
            Other::Defragment,
            Other::Sync,
            Other::DropCache,
            Other::RestoreTime,
            Other::SetMode,
            Other::ExchangeNames,
        ];
        *all.choose(&mut self.random).unwrap()
    }

    fn apply(&self, other: Other, index: usize, bytes: &Range<u64>, fill: u8) -> io::Result<()> {
        let file = edit(&self.paths[index]);
        match other {
            Other::StoreAgain => self.mappings[index].store((bytes.start % 3 * 9 * PAGE) as usize, fill),
            Other::Allocate(flags) => fallocate(&file, flags, bytes.start, bytes.end - bytes.start)?,
            Other::Defragment => {
                let donor = tempfile::tempfile_in(self.paths[0].parent().unwrap())?;
                fallocate(&donor, FallocateFlags::empty(), 0, bytes.end)?;
                move_extents(&file, &donor, bytes.start / PAGE, (bytes.end - bytes.start) / PAGE)?;
            }
            Other::Sync => file.sync_data()?,
            Other::DropCache => fadvise(&file, 0, None, Advice::DontNeed)?,
            Other::RestoreTime => file.set_modified(UNIX_EPOCH)?,
            Other::SetMode => file.set_permissions(Permissions::from_mode(0o600 | u32::from(fill & 0o77)))?,
            Other::ExchangeNames => renameat_with(CWD, &self.paths[0], CWD, &self.paths[1], RenameFlags::EXCHANGE)?,
        }
        Ok(())
    }
}
