use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::atomic::{AtomicIsize, Ordering::Relaxed};

use bytes::Bytes;
use jiff::SignedDuration;

use super::*;
use crate::store::Store;

/// Fails every change after a number of them, except those of locks.
struct Failing(Arc<dyn Store>, AtomicIsize);

impl Failing {
    fn count(&self, name: Name) -> Result<(), Error> {
        if name.kind == Kind::Lock || self.1.fetch_sub(1, Relaxed) > 0 {
            Ok(())
        } else {
            Err(Error::worker("interrupted"))
        }
    }
}

impl Store for Failing {
    fn get(&self, name: Name, range: Option<Range<u64>>) -> Result<Option<Bytes>, Error> {
        self.0.get(name, range)
    }

    fn put(&self, name: Name, content: Bytes) -> Result<(), Error> {
        self.count(name).and_then(|()| self.0.put(name, content))
    }

    fn list(&self, kind: Kind) -> Result<Vec<Listed>, Error> {
        self.0.list(kind)
    }

    fn remove(&self, name: Name) -> Result<(), Error> {
        self.count(name).and_then(|()| self.0.remove(name))
    }
}

/// One backup of 20 KB is left, in a pack with 200 KB that nothing needs, beside a pack that no index names.
fn partly_used() -> (World, Backup) {
    let world = World::new();
    world.write("kept", noise(1, 20_000));
    let gone = world.write("gone", noise(2, 200_000));
    let first = world.save(1);
    fs::remove_file(gone).unwrap();
    world.session().put(Kind::Pack, noise(3, 50_000).into()).unwrap();
    let second = world.save(2);
    let session = world.session();
    session.store.remove(Name { kind: Kind::Snapshot, id: Id::parse(&first.id).unwrap() }).unwrap();
    (world, second)
}

fn stored(world: &World) -> u64 {
    world.session().store.list(Kind::Pack).unwrap().iter().map(|file| file.size).sum()
}

#[test]
fn a_prune_that_is_interrupted_anywhere_loses_nothing_and_later_ones_finish_it() {
    for changes in 0.. {
        let (world, backup) = partly_used();
        let mut session = world.session();
        session.store = Arc::new(Failing(session.store, changes.into()));
        let outcome = prune_after(0, &mut session).and_then(|()| prune_after(2, &mut session));
        world.assert_restores(&backup);
        [4, 6].into_iter().for_each(|days| prune_after(days, &mut world.session()).unwrap());
        assert!(stored(&world) < 25_000, "{changes}");
        assert_eq!(world.files(Kind::Index).len(), 1, "{changes}");
        world.assert_restores(&backup);
        world.assert_valid();
        if outcome.is_ok() {
            return assert!(changes >= 8, "{changes}");
        }
    }
}

#[test]
fn a_prune_without_anything_to_do_changes_nothing() {
    let (world, _) = partly_used();
    prune_after(0, &mut world.session()).unwrap();
    let mut session = world.session();
    session.store = Arc::new(Failing(session.store, 0.into()));
    assert_eq!(prune_after(0, &mut session), Ok(()));
}

#[test]
fn marked_packs_are_read_and_return_for_a_backup_that_ran_beside_the_prune() {
    for is_verified in [false, true] {
        let world = World::new();
        world.write("file", noise(1, 100_000));
        let backup = world.save(1);
        let snapshot = world.files(Kind::Snapshot).remove(0);
        fs::rename(&snapshot, world.at("later")).unwrap();
        prune_after(2, &mut world.session()).unwrap();
        fs::rename(world.at("later"), snapshot).unwrap();
        world.assert_restores(&backup);
        let marked =
            || crate::format::Index::load(&world.session()).unwrap().packs.iter().filter(|pack| pack.is_marked).count();
        assert_eq!(marked(), 2);
        if is_verified {
            assert_eq!((world.verify(), marked()), (Ok(Outcome::Done), 0));
        }
        prune_after(4, &mut world.session()).unwrap();
        world.assert_valid();
    }
}

#[test]
fn a_backup_that_cannot_be_read_whole_prevents_any_change() {
    let (world, _) = partly_used();
    fs::remove_file(world.files(Kind::Pack).remove(0)).unwrap();
    let before = [Kind::Index, Kind::Pack].map(|kind| world.files(kind).into_iter().collect::<BTreeSet<_>>());
    assert!(matches!(prune_after(2, &mut world.session()), Err(Error::Damaged { .. })));
    assert_eq!([Kind::Index, Kind::Pack].map(|kind| world.files(kind).into_iter().collect::<BTreeSet<_>>()), before);
}

/// Release 0.3.0 pruned with the library rustic_core. Its worker saved a file of 6,000 bytes, then `kept` in its place,
/// and removed the first backup, which marked that one's packs.
#[test]
fn the_marks_of_release_0_3_0_are_honoured() {
    let marked_at: jiff::Timestamp = "2027-01-03T06:17:25Z".parse().unwrap();
    let world = World::new();
    let recorded = Path::new(env!("CARGO_MANIFEST_DIR")).join("testdata/marked-by-0.3.0");
    assert!(
        std::process::Command::new("cp").arg("-r").args([recorded, world.at("target")]).status().unwrap().success()
    );
    let stored_after = |hours| {
        let mut session = world.session();
        session.clock.offset = marked_at.duration_since(jiff::Timestamp::now()) + SignedDuration::from_hours(hours);
        let pruned = hold(&session, Purpose::Delete, |lock| crate::prune::prune(&session, lock, Haste::None));
        assert_eq!(pruned, Ok(Pruned::Done));
        stored(&world)
    };
    assert!(stored_after(23) > 8_000);
    assert!(stored_after(25) < 2_500);
    world.restore(&Snapshots::load(&world.session()).unwrap().backups()[0].0.id).unwrap();
    assert_eq!(fs::read(world.at("restored/kept")).unwrap().len(), 1000);
    world.assert_valid();
}

#[test]
fn a_damaged_pack_is_reported_and_kept_while_others_are_deleted() {
    let (world, _) = partly_used();
    let [damaged, unindexed] = [0, 1].map(|rank| world.files(Kind::Pack).remove(rank));
    fs::write(&damaged, vec![0; fs::read(&damaged).unwrap().len()]).unwrap();
    assert!(matches!(prune_after(0, &mut world.session()), Err(Error::Damaged { .. })));
    assert_eq!(prune_after(2, &mut world.session()), Ok(()));
    assert!(matches!(world.verify(), Err(Error::Damaged { .. })));
    assert_eq!([damaged.exists(), unindexed.exists()], [true, false]);
}

#[test]
fn an_expired_pack_stays_while_the_other_copy_of_one_of_its_blobs_is_damaged() {
    let (world, backup) = partly_used();
    let before = world.files(Kind::Pack);
    prune_after(0, &mut world.session()).unwrap();
    let copy = world.files(Kind::Pack).into_iter().find(|pack| !before.contains(pack)).unwrap();
    let content = fs::read(&copy).unwrap();
    fs::write(&copy, vec![0; content.len()]).unwrap();
    assert!(matches!(prune_after(2, &mut world.session()), Err(Error::Damaged { .. })));
    assert!(before[0].exists());
    world.assert_restores(&backup);
    [4, 6].into_iter().for_each(|days| prune_after(days, &mut world.session()).unwrap());
    assert!(!before[0].exists() && !copy.exists());
    world.assert_valid();
}

#[test]
fn a_restore_takes_another_copy_of_each_damaged_blob() {
    let (world, backup) = partly_used();
    let before = world.files(Kind::Pack);
    prune_after(0, &mut world.session()).unwrap();
    let copies: Vec<_> = world.files(Kind::Pack).into_iter().filter(|pack| !before.contains(pack)).collect();
    assert!(!copies.is_empty());
    copies.iter().for_each(|copy| fs::write(copy, vec![0; fs::read(copy).unwrap().len()]).unwrap());
    world.assert_restores(&backup);
}
