//! Rounds from a primary to a standby, and clones that are updated by their extents.

use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::sync::atomic::{AtomicBool, Ordering};

use proptest::prelude::*;
use proptest::strategy::ValueTree;
use proptest::test_runner::TestRunner;

use super::disk::Disk;
use super::random::{Writer, changes, populated};
use super::sys::Mapping;
use super::*;
use crate::wire::{Record, read_records};
use crate::{Primary, Standby, Tracing};

/// Sizes up to this are on both sides of the limit for large files.
const SPAN: u64 = 1 << 20;
const PAGE: u64 = 4096;

pub struct Link {
    roots: Vec<PathBuf>,
    pub primary: Primary,
    pub standby: Standby,
    stream: Vec<u8>,
    pub copies: TempDir,
    _scratch: TempDir,
}

#[derive(Debug, Clone)]
pub enum Edit {
    Write,
    WriteDirectly,
    Append,
    Store,
    Truncate,
    Allocate(FallocateFlags),
    Sync,
    CloneOther,
    Exchange,
}

/// A file's index, what happens to it, an offset, a length and a seed.
pub type Step = (usize, Edit, u64, u64, u8);

/// Two files that stay open and mapped.
pub struct LargeFiles {
    paths: [PathBuf; 2],
    mappings: [Mapping; 2],
}

impl Link {
    pub fn open(roots: &[PathBuf]) -> Self {
        Self::with(roots, None)
    }

    pub fn traced(roots: &[PathBuf]) -> Self {
        Self::with(roots, Some(&Tracing::default()))
    }

    pub fn with(roots: &[PathBuf], tracing: Option<&Tracing>) -> Self {
        Self::connect(roots, tracing, memory_folder())
    }

    /// A new connection for the same copies.
    pub fn reopen(self, tracing: Option<&Tracing>) -> Self {
        Self::connect(&self.roots, tracing, self.copies)
    }

    fn connect(roots: &[PathBuf], tracing: Option<&Tracing>, copies: TempDir) -> Self {
        let progress = Progress::default();
        let mut inventories = Vec::new();
        let names: Vec<_> = (0..roots.len()).map(|index| format!("v{index}")).collect();
        let standby = Standby::open(copies.path(), &names, &progress).unwrap();
        standby.describe(&mut inventories).unwrap();
        let scratch = tempfile::tempdir_in(roots[0].parent().unwrap()).unwrap();
        let mut primary = Primary::open(roots, scratch.path(), tracing, &mut &*inventories, &progress).unwrap();
        assert!(primary.untraced().is_none(), "{:?}", primary.untraced());
        primary.sources.iter_mut().for_each(|source| source.rules().min_age = Duration::ZERO);
        primary.clones.iter_mut().for_each(|clone| clone.source.rules().min_age = Duration::ZERO);
        Self { roots: roots.into(), primary, standby, stream: Vec::new(), copies, _scratch: scratch }
    }

    pub fn prepare(&mut self) -> Result<(), Error> {
        await_tick();
        self.primary.prepare(&mut self.stream, &Progress::default())
    }

    /// The copy of the first root.
    pub fn copy(&self) -> PathBuf {
        Standby::content(self.copies.path(), "v0")
    }

    /// From the start to the end.
    pub fn scrub_primary(&mut self) -> Result<(), Error> {
        self.primary.scrub(u64::MAX, &Progress::default()).map(|scrubbed| assert!(scrubbed.is_complete))
    }

    pub fn scrub_standby(&mut self) -> Result<(), Error> {
        self.standby.scrub(u64::MAX, &Progress::default()).map(|scrubbed| assert!(scrubbed.is_complete))
    }

    pub fn without_records(&self, mut work: impl FnMut()) {
        self.primary.sources[0].traced.as_ref().unwrap().subscription.deafener()(&mut work);
    }

    /// A round whose result is not compared.
    pub fn try_round(&mut self) -> Result<(), Error> {
        let progress = Progress::default();
        self.prepare()?;
        self.primary.capture(&progress)?;
        self.primary.send(&mut self.stream, &progress)?;
        self.standby.receive(&mut &*std::mem::take(&mut self.stream), b"", &progress)
    }

    /// Checks that the standby gets the moment before `after_thaw`, and that no check raises a false alarm.
    /// Returns the bytes that were read to send it.
    #[track_caller]
    pub fn finish(&mut self, after_thaw: impl FnOnce()) -> u64 {
        let progress = Progress::default();
        self.primary.capture(&progress).unwrap();
        let expected: Vec<_> = self.roots.iter().map(|root| walk::walk(root)).collect();
        after_thaw();
        self.primary.send(&mut self.stream, &progress).unwrap();
        let stream = std::mem::take(&mut self.stream);
        self.standby.receive(&mut &*stream, b"", &progress).unwrap();
        for (index, tree) in expected.iter().enumerate() {
            assert_eq!(&walk::walk(&Standby::content(self.copies.path(), &format!("v{index}"))), tree);
        }
        self.scrub_primary().unwrap();
        self.scrub_standby().unwrap();
        assert_eq!(Standby::find_damaged(self.copies.path(), u64::MAX, &progress).unwrap(), None);
        let mut rest = &*stream;
        let mut total = 0;
        while !rest.is_empty() {
            let counted = read_records(&mut rest, |record| {
                if let Record::End { read, .. } = record {
                    total += read;
                }
                Ok(())
            });
            counted.unwrap();
        }
        total
    }

    #[track_caller]
    pub fn round(&mut self) -> u64 {
        self.prepare().unwrap();
        self.finish(|| ())
    }
}

impl LargeFiles {
    pub fn new(folders: &Folders) -> Self {
        let paths = [0, 1].map(|seed| folders.write(seed.to_string(), content(seed, SPAN)));
        Self { mappings: paths.each_ref().map(|path| Mapping::new(edit(path), SPAN as usize)), paths }
    }

    pub fn apply(&self, steps: &[Step]) {
        #[repr(align(4096))]
        struct Page([u8; PAGE as usize]);

        for &(index, ref change, offset, length, seed) in steps {
            let path = &self.paths[index];
            let other = &self.paths[1 - index];
            let file = edit(path);
            let aligned = offset / PAGE * PAGE;
            let result = match *change {
                Edit::Write => file.write_all_at(&content(seed, length), offset),
                Edit::WriteDirectly => {
                    let file = File::options().write(true).custom_flags(libc::O_DIRECT).open(path).unwrap();
                    let page = Page([seed; PAGE as usize]);
                    file.write_all_at(&page.0, aligned)
                }
                Edit::Append => file.write_all_at(&content(seed, length), file.metadata().unwrap().len()),
                Edit::Store => {
                    // Few pages, so that stores hit dirty ones.
                    self.mappings[index].store((offset % 4 * 9 * PAGE) as usize, seed);
                    Ok(())
                }
                Edit::Truncate => file.set_len(offset),
                Edit::Allocate(flags) => rustix::fs::fallocate(&file, flags, offset, length).map_err(Into::into),
                Edit::Sync => file.sync_data(),
                Edit::CloneOther => rustix::fs::ioctl_ficlone(&file, edit(other)).map_err(Into::into),
                Edit::Exchange => {
                    let here = rustix::fs::CWD;
                    let exchange = rustix::fs::RenameFlags::EXCHANGE;
                    rustix::fs::renameat_with(here, path, here, other, exchange).map_err(Into::into)
                }
            };
            // These need a range that suits the blocks and the size of the file.
            let may_fail = matches!(change, Edit::Allocate(_) | Edit::CloneOther);
            assert!(result.is_ok() || may_fail, "{change:?}: {result:?}");
        }
    }
}

pub fn steps(count: std::ops::Range<usize>) -> Vec<Step> {
    use FallocateFlags as Flags;
    let bytes = |most: u64| prop_oneof![1 => 1..most, 2 => (1..most / PAGE).prop_map(|pages| pages * PAGE)];
    let keep = Flags::KEEP_SIZE;
    let hole = Flags::KEEP_SIZE | Flags::PUNCH_HOLE;
    let flags = vec![Flags::empty(), keep, hole, hole, Flags::ZERO_RANGE, Flags::COLLAPSE_RANGE, Flags::INSERT_RANGE];
    let change = prop_oneof![
        8 => Just(Edit::Write),
        2 => Just(Edit::WriteDirectly),
        2 => Just(Edit::Append),
        4 => Just(Edit::Store),
        2 => Just(Edit::Truncate),
        7 => prop::sample::select(flags).prop_map(Edit::Allocate),
        2 => Just(Edit::Sync),
        1 => Just(Edit::CloneOther),
        1 => Just(Edit::Exchange),
    ];
    sample(prop::collection::vec((0..2usize, change, bytes(SPAN), bytes(SPAN / 12), any::<u8>()), count))
}

pub fn sample<S: Strategy>(strategy: S) -> S::Value {
    strategy.new_tree(&mut TestRunner::default()).unwrap().current()
}

pub fn change_trees_between_all_steps(folders: &Folders, open: fn(&[PathBuf]) -> Link, rounds: usize) {
    let roots = [folders.from.clone(), folders.from.with_file_name("second")];
    fs::create_dir(&roots[1]).unwrap();
    let mut link = open(&roots);
    let mut writers = roots.each_ref().map(|root| Writer::new(root));
    let mut change = || writers.iter_mut().for_each(|writer| writer.apply_all(&sample(changes(0..8))));
    for _ in 0..rounds {
        link.prepare().unwrap();
        change();
        link.finish(&mut change);
    }
}

#[test]
fn a_round_has_the_trees_as_they_were_captured() {
    change_trees_between_all_steps(&populated(), Link::open, 30);
}

#[test]
#[ignore = "needs root"]
fn a_round_from_clones_has_the_trees_as_they_were_captured() {
    change_trees_between_all_steps(&Folders::on(&Disk::new("xfs")), Link::open, 30);
}

#[test]
#[ignore = "needs root"]
fn two_standbys_and_a_local_copy_follow_any_edits_of_large_files() {
    let disk = Disk::new("xfs");
    let folders = Folders::on(&disk);
    let files = LargeFiles::new(&folders);
    let mut links = [(); 2].map(|()| Link::open(std::slice::from_ref(&folders.from)));
    for round in 0..150 {
        let link = &mut links[usize::from(round % 3 == 0)];
        for _ in 0..2 {
            link.prepare().unwrap();
            files.apply(&steps(0..5));
            // The edits are then shared with another file than the link's clone.
            if round % 5 == 0 {
                folders.snapshot(&[Pass::Live, Pass::Last], round % 2 == 0);
            }
        }
        link.finish(|| files.apply(&steps(0..5)));
    }
}

#[test]
#[ignore = "needs root"]
fn clones_that_were_updated_beside_a_writer_become_equal() {
    let disk = Disk::new("xfs");
    let folders = Folders::on(&disk);
    let files = LargeFiles::new(&folders);
    let mut link = Link::open(std::slice::from_ref(&folders.from));
    for _ in 0..40 {
        let steps = steps(100..101);
        let is_done = AtomicBool::new(false);
        std::thread::scope(|scope| {
            scope.spawn(|| {
                let prepared = (0..4).try_for_each(|_| link.prepare());
                is_done.store(true, Ordering::Relaxed);
                prepared.unwrap();
            });
            steps.chunks(1).cycle().take_while(|_| !is_done.load(Ordering::Relaxed)).for_each(|one| files.apply(one));
        });
        link.finish(|| ());
    }
}

#[test]
#[ignore = "needs root"]
fn a_round_reads_only_changed_blocks_and_the_tail_of_a_file_with_many_extents() {
    let disk = Disk::new("xfs");
    let folders = Folders::on(&disk);
    let file = folders.write("file", content(0, 2048 * BLOCK));
    let mut link = Link::open(std::slice::from_ref(&folders.from));
    let tail = 8 * BLOCK;
    assert_eq!([link.round(), link.round()], [2048 * BLOCK, 0]);
    // Older kernels write a large folio back whole.
    let write = |block: u64| {
        rustix::fs::fadvise(edit(&file), 0, None, rustix::fs::Advice::DontNeed).unwrap();
        write_at(&file, block * BLOCK, &content(1, BLOCK));
    };
    (0..600).for_each(|index| write(2 * index));
    assert_eq!(link.round(), 600 * BLOCK + tail);
    write(1501);
    assert_eq!(link.round(), BLOCK + tail);

    punch(&edit(&file), 0, 2000 * BLOCK).unwrap();
    assert_eq!(link.round(), tail);
    let copy = link.copy().join("file");
    assert_eq!(copy.metadata().unwrap().blocks() * 512, 48 * BLOCK);
}

#[test]
#[ignore = "needs root"]
fn more_large_files_than_one_batch_are_cloned_durably() {
    let disk = Disk::new("xfs");
    let folders = Folders::on(&disk);
    for seed in 0..140 {
        write_at(&folders.write(seed.to_string(), [seed]), SPAN / 4, b"end");
    }
    folders.snapshot(&[Pass::Live, Pass::Last], true);
    write_at(&folders.at("7"), 0, b"changed");
    folders.snapshot(&[Pass::Last], true);
    let expected = walk::walk(&folders.from);
    disk.lose_power(false);
    assert_eq!(walk::walk(&folders.to.join("_data")), expected);
}
