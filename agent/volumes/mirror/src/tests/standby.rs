//! Standby copies: whatever fails, they recover to a complete generation.

use std::collections::BTreeMap;
use std::os::unix::fs::symlink;

use proptest::prelude::*;
use proptest::sample::Index;

use super::disk::Disk;
use super::random::{Writer, changes, reframe};
use super::untrusted::{close, stream};
use super::*;
use crate::table::Shape;
use crate::wire::Record;
use crate::{Generation, Spool, Standby};

type Trees = Vec<BTreeMap<PathBuf, walk::Found>>;

/// The volumes are folders in `folders.from`, and the standby is `folders.to`.
struct Group {
    folders: Folders,
    names: Vec<String>,
}

struct Session {
    sources: Vec<Source>,
    standby: Standby,
}

/// A round as it was sent, and the sources at its last passes.
struct Round {
    stream: Vec<u8>,
    trees: Trees,
    read: u64,
}

impl Group {
    fn new(folders: Folders) -> Self {
        for volume in ["one", "two"] {
            for (seed, name) in (0..).zip(["a/a/a", "a/b", "b", "c"]) {
                folders.write(Path::new(volume).join(name), content(seed, 3 * BLOCK + 9));
            }
        }
        Self { folders, names: vec!["one".into(), "two".into()] }
    }

    fn in_memory() -> Self {
        Self::new(Folders::in_memory())
    }

    fn open(&self) -> Session {
        let standby = Standby::open(&self.folders.to, &self.names, &Progress::default()).unwrap();
        let mut inventories = Vec::new();
        standby.describe(&mut inventories).unwrap();
        let mut input = inventories.as_slice();
        let mut sources: Vec<_> =
            self.names.iter().map(|name| Source::open(&self.folders.at(name), &mut input).unwrap()).collect();
        sources.iter_mut().for_each(|source| source.rules().min_age = Duration::ZERO);
        Session { sources, standby }
    }

    fn send(&self, session: &mut Session, between: impl FnOnce()) -> Round {
        let mut stream = Vec::new();
        let mut spool = Spool::new(&self.folders.from);
        let progress = Progress::default();
        let sources = &mut session.sources;
        let live: u64 = sources.iter_mut().map(|s| s.pass(Pass::Live, &mut stream, &progress).unwrap().read).sum();
        between();
        let last: u64 = sources.iter_mut().map(|s| s.pass(Pass::Last, &mut spool, &progress).unwrap().read).sum();
        spool.send(&mut stream).unwrap();
        let trees = self.names.iter().map(|name| walk::walk(&self.folders.at(name))).collect();
        Round { stream, trees, read: live + last }
    }

    #[track_caller]
    fn round(&self, session: &mut Session, note: &[u8]) -> Round {
        let round = self.send(session, || {});
        session.receive(&round.stream, note).unwrap();
        assert_eq!(self.copies(), round.trees);
        round
    }

    fn copies(&self) -> Trees {
        self.names.iter().map(|name| walk::walk(&Standby::content(&self.folders.to, name))).collect()
    }

    /// Returns the note.
    #[track_caller]
    fn recover(&self) -> Option<Vec<u8>> {
        let shown = Standby::generation(&self.folders.to).unwrap();
        assert_eq!(Standby::recover(&self.folders.to).unwrap(), shown);
        assert!(!self.folders.to.join("round").exists());
        shown.map(|generation| generation.note)
    }

    /// A round with every kind of record, in which each pass undoes a part of what came before.
    fn send_busy_round(&self, session: &mut Session) -> Round {
        let at = |name: &str| self.folders.at(name);
        let rename = |from, to| fs::rename(at(from), at(to)).unwrap();
        for (from, to) in [("one/b", "one/x"), ("one/a", "one/b"), ("one/x", "one/a")] {
            rename(from, to);
        }
        edit(&at("one/c")).set_len(100).unwrap();
        self.folders.write("one/new", content(7, 2 * BLOCK));
        write_at(&at("two/b"), BLOCK, b"live");
        self.send(session, || {
            write_at(&at("one/c"), 4 * BLOCK, b"last");
            write_at(&at("one/new"), 0, b"last");
            fs::hard_link(at("one/c"), at("one/b/c")).unwrap();
            punch(&edit(&at("two/b")), BLOCK, BLOCK).unwrap();
            rename("two/b", "two/c");
            symlink("c", at("two/b")).unwrap();
        })
    }
}

impl Session {
    fn receive(&mut self, mut stream: &[u8], note: &[u8]) -> Result<(), Error> {
        self.standby.receive(&mut stream, note, &Progress::default())
    }

    /// Stops as a killed process would, after `steps` steps from the commit on. Returns whether it got to the end.
    fn receive_until(mut self, mut stream: &[u8], note: &[u8], mut steps: usize) -> bool {
        let mut proceed = || steps.checked_sub(1).map(|left| steps = left).ok_or(Error::Cancelled);
        match self.standby.receive_stepwise(&mut stream, note, &Progress::default(), &mut proceed) {
            Err(Error::Cancelled) => false,
            result => result.map(|()| true).unwrap(),
        }
    }
}

/// Passes with each record in a frame of its own.
fn reframe_round(mut stream: &[u8]) -> Vec<u8> {
    let mut pieces = Vec::new();
    while !stream.is_empty() {
        let pass = stream;
        crate::wire::read_records(&mut stream, |_| Ok(())).unwrap();
        pieces.extend(reframe(&pass[..pass.len() - stream.len()]));
    }
    pieces
}

/// Interrupts the busy round at every `stride`th step, calls `crash`, and recovers.
fn interrupt_everywhere(new: impl Fn() -> Group, stride: usize, crash: impl Fn(usize)) {
    for steps in (0..).step_by(stride) {
        let group = new();
        let mut session = group.open();
        let old = group.round(&mut session, b"old");
        let round = group.send_busy_round(&mut session);
        let is_finished = session.receive_until(&round.stream, b"new", steps);
        crash(steps);
        let (note, trees) = if steps == 0 { (b"old", old.trees) } else { (b"new", round.trees) };
        assert_eq!((group.recover(), group.copies()), (Some(note.to_vec()), trees), "after {steps} steps");
        if is_finished {
            return assert!(steps > 40);
        }
    }
}

#[derive(Debug, Clone)]
enum Ending {
    Complete,
    Cut(Index),
    Killed(usize),
}

fn ending() -> impl Strategy<Value = Ending> {
    prop_oneof![Just(Ending::Complete), any::<Index>().prop_map(Ending::Cut), (0..60usize).prop_map(Ending::Killed)]
}

proptest! {
    #![proptest_config(ProptestConfig { cases: ProptestConfig::default().cases / 8, ..ProptestConfig::default() })]

    #[test]
    fn the_copies_are_at_a_generation_after_any_changes_and_failures(
        rounds in prop::collection::vec(([changes(0..8), changes(0..8), changes(0..6), changes(0..6)], ending()), 1..7),
    ) {
        let group = Group::in_memory();
        let roots = ["one", "two"].map(|name| group.folders.at(name));
        let mut writers = roots.each_ref().map(|root| Writer::new(root));
        let mut session = group.open();
let mut latest = None;
        for (note, (batches, ending)) in (0u8..).zip(rounds) {
            writers.iter_mut().zip(&batches).for_each(|(writer, changes)| writer.apply_all(changes));
            let round = group.send(&mut session, || {
                writers.iter_mut().zip(&batches[2..]).for_each(|(writer, changes)| writer.apply_all(changes));
            });
            let (is_committed, kept) = match ending {
                Ending::Complete => (session.receive(&round.stream, &[note]).map(|()| true).unwrap(), Some(session)),
                Ending::Cut(at) => {
                    let stream = reframe_round(&round.stream);
                    let error = session.receive(&stream[..at.index(stream.len())], &[note]).unwrap_err();
                    prop_assert!(error.is_connection(), "{}", error);
                    (false, None)
                }
                Ending::Killed(steps) => (session.receive_until(&round.stream, &[note], steps) || steps > 0, None),
            };
            if is_committed {
                latest = Some((vec![note], round.trees));
            }
            prop_assert_eq!(&group.recover().map(|note| (note, group.copies())), &latest);
            session = kept.unwrap_or_else(|| group.open());
        }
    }
}

#[test]
fn a_group_recovers_together_from_an_interruption_at_any_step() {
    interrupt_everywhere(Group::in_memory, 1, |_| {});
}

#[test]
#[ignore = "needs root"]
fn a_group_recovers_from_a_power_failure() {
    for kind in ["xfs", "ext4"] {
        let disk = Disk::new(kind);
        let new = || {
            let to = tempfile::tempdir_in(&disk.path).unwrap().keep();
            Group::new(Folders { to, ..Folders::in_memory() })
        };
        interrupt_everywhere(new, 3, |steps| disk.lose_power(steps % 2 == 1));
    }
}

#[test]
fn a_stream_that_ends_in_or_after_any_record_leaves_the_generation() {
    let group = Group::in_memory();
    let mut session = group.open();
    let old = group.round(&mut session, b"old").trees;
    group.send_busy_round(&mut session);
    for cut in 0.. {
        let mut session = group.open();
        let stream = reframe_round(&group.send(&mut session, || {}).stream);
        let next = |&start: &usize| Some(start + 4 + u32::from_le_bytes(*stream[start..].first_chunk()?) as usize);
        let start = std::iter::successors(Some(0), next).nth(cut).unwrap();
        if start == stream.len() {
            break;
        }
        // Between frames, within a length, or within a record.
        let error = session.receive(&stream[..start + [0, 2, 5][cut % 3]], b"new").unwrap_err();
        assert!(error.is_connection(), "{error}");
        assert!(matches!(session.receive(&stream, b"new"), Err(Error::Interrupted)));
        assert_eq!(group.copies(), old);
        assert_eq!(group.recover().unwrap(), b"old");
    }
}

#[test]
fn damage_in_the_last_volume_leaves_the_generation_of_all() {
    let group = Group::in_memory();
    let mut session = group.open();
    let old = group.round(&mut session, b"old").trees;
    group.folders.write("one/b", "changed");
    let mut stream = group.send(&mut session, || drop(group.folders.write("two/b", "some content"))).stream;
    let at = stream.windows(7).position(|bytes| bytes == b"content").unwrap();
    stream[at] ^= 1;
    assert!(matches!(session.receive(&stream, b"new"), Err(Error::DigestMismatch { .. })));
    assert_eq!((group.recover().unwrap(), group.copies()), (b"old".to_vec(), old));
}

#[test]
fn what_could_not_be_applied_is_refused_before_the_commit() {
    let Record::Close { mut attributes } = close(0o600) else { unreachable!() };
    attributes.xattrs.insert(b"unknown.namespace".to_vec(), Vec::new());
    let passes = [
        stream(&[Record::Remove { path: b"a" }]),
        stream(&[Record::MakeFolder { path: b"missing/new" }]),
        stream(&[Record::Link { from: b"b", to: b"c/new" }]),
        stream(&[Record::Rename { from: b"b", to: &[b'n'; 256] }]),
        stream(&[Record::Create { path: b"b", shape: Shape::File, size: 0 }, close(0o600)]),
        stream(&[Record::Change { path: b"b", size: i64::MAX as u64 }, close(0o600)]),
        stream(&[Record::Change { path: b"b", size: 0 }, Record::Close { attributes }]),
        stream(&[]).repeat(3),
        b"garbage".to_vec(),
    ];
    let group = Group::in_memory();
    let old = group.round(&mut group.open(), b"old").trees;
    for pass in passes {
        let error = group.open().receive(&pass, b"new").unwrap_err();
        assert!(!error.is_connection(), "{pass:?}");
        assert_eq!((group.recover().unwrap(), &group.copies()), (b"old".to_vec(), &old));
    }
}

#[test]
fn idle_files_are_not_read_in_later_rounds() {
    let group = Group::new(Folders::copy_in_memory());
    let mut session = group.open();
    group.round(&mut session, b"");
    let round = group.send(&mut session, || drop(group.folders.write("one/b", "busy")));
    session.receive(&round.stream, b"").unwrap();
    await_tick();
    group.round(&mut session, b"");
    let note = content(0, 1 << 20);
    let read = group.round(&mut session, &note).read;
    assert!(read == 0 || !session.sources[0].rules().sees_mapped_stores);
    assert!(group.recover() == Some(note));
}

#[test]
fn a_first_copy_resumes_and_is_no_generation_until_it_is_complete() {
    let group = Group::in_memory();
    assert_eq!(group.recover(), None);
    let mut session = group.open();
    let stream = group.send(&mut session, || {}).stream;
    session.receive(&stream[..stream.len() - 1], b"").unwrap_err();
    assert_eq!(group.recover(), None);
    assert!(group.round(&mut group.open(), b"").stream.len() < 1000);
}

#[test]
fn a_generation_with_other_names_stays_until_the_next_is_complete() {
    let mut group = Group::in_memory();
    let old = group.round(&mut group.open(), b"old").trees;
    let before = group.names.clone();
    let after = vec!["three".to_owned(), "one".to_owned()];
    group.folders.write("three/file", "new");
    group.folders.write("one/b", "changed");
    group.names = after.clone();
    let mut session = group.open();
    let stream = group.send(&mut session, || {}).stream;
    session.receive(&stream[..stream.len() - 1], b"new").unwrap_err();
    group.names = before.clone();
    let Generation { names, note, .. } = Standby::recover(&group.folders.to).unwrap().unwrap();
    assert_eq!((names, note), (before, b"old".into()));
    assert_eq!(group.copies(), old);

    group.names = after.clone();
    group.round(&mut group.open(), b"new");
    let Generation { names, note, .. } = Standby::recover(&group.folders.to).unwrap().unwrap();
    assert_eq!((names, note), (after, b"new".into()));
    assert!(!group.folders.to.join("volumes/two").exists());
}

#[test]
fn a_generation_that_was_promoted_does_not_come_back_empty() {
    let group = Group::in_memory();
    group.round(&mut group.open(), b"old");
    fs::rename(Standby::content(&group.folders.to, "two"), group.folders.to.with_file_name("promoted")).unwrap();
    assert_eq!(group.recover().unwrap(), b"old");
    let mut session = group.open();
    assert_eq!(group.recover(), None);
    group.round(&mut session, b"new");
}

#[test]
fn a_damaged_generation_a_bad_name_and_a_second_user_are_refused() {
    let group = Group::in_memory();
    let mut session = group.open();
    let dir = &group.folders.to;
    for names in [&["..".into()][..], &["a/b".into()], &[String::new()], &["a".into(), "a".into()]] {
        assert!(matches!(Standby::open(dir, names, &Progress::default()), Err(Error::Unsupported { .. })));
    }
    let stream = group.send(&mut session, || {}).stream;
    let mut recover = || {
        assert!(Standby::recover(dir).unwrap_err().to_string().ends_with("another call is using it"));
        Ok(())
    };
    session.standby.receive_stepwise(&mut stream.as_slice(), b"note", &Progress::default(), &mut recover).unwrap();
    write_at(&dir.join("generation"), 8, b"N");
    assert!(Standby::recover(dir).unwrap_err().to_string().contains("generation\": it is damaged"));
}

#[test]
#[ignore = "needs root"]
fn a_full_disk_leaves_the_generation_and_frees_the_round() {
    // No room for the journal, and none for applying it.
    for (options, action) in [(c"size=1500k", "cannot write"), (c"size=2500k", "cannot apply the journal in")] {
        let group = Group::in_memory();
        let disk = Mounted::new(&group.folders.to, options);
        group.folders.write("two/large", content(0, 1 << 20));
        let mut session = group.open();
        let old = group.round(&mut session, b"old").trees;
        group.folders.write("two/large", content(1, 1 << 20));
        let stream = group.send(&mut session, || {}).stream;
        let error = session.receive(&stream, b"new").unwrap_err();
        assert!(error.to_string().starts_with(action) && !disk.0.join("round").exists(), "{error}");
        assert_eq!((group.recover().unwrap(), group.copies()), (b"old".to_vec(), old));

        rustix::mount::mount_remount(&disk.0, MountFlags::empty(), c"size=4m").unwrap();
        group.round(&mut group.open(), b"new");
    }
}
