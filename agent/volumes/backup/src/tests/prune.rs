use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::atomic::{AtomicIsize, Ordering::Relaxed};

use bytes::Bytes;

use super::*;
use crate::prune::{GRACE, prune};
use crate::store::Store;

/// Fails every change after a number of them.
struct Failing(Arc<dyn Store>, AtomicIsize);

impl Failing {
    fn count(&self) -> Result<(), Error> {
        if self.1.fetch_sub(1, Relaxed) > 0 { Ok(()) } else { Err(Error::worker("interrupted")) }
    }
}

impl Store for Failing {
    fn get(&self, name: Name, range: Option<Range<u64>>) -> Result<Option<Bytes>, Error> {
        self.0.get(name, range)
    }

    fn put(&self, name: Name, content: Bytes) -> Result<(), Error> {
        self.count().and_then(|()| self.0.put(name, content))
    }

    fn list(&self, kind: Kind) -> Result<Vec<(Id, u64)>, Error> {
        self.0.list(kind)
    }

    fn remove(&self, name: Name) -> Result<(), Error> {
        self.count().and_then(|()| self.0.remove(name))
    }
}

fn after_days(days: i32) -> jiff::Timestamp {
    jiff::Timestamp::now() + GRACE * days
}

/// One backup of 20 KB is left, in a pack with 200 KB that nothing needs, beside a pack that no index names.
fn partly_used() -> (World, Backup) {
    let world = World::new();
    world.write("kept", noise(1, 20_000));
    let gone = world.write("gone", noise(2, 200_000));
    let first = world.save(1);
    fs::remove_file(gone).unwrap();
    let second = world.save(2);
    let session = world.session();
    session.store.remove(Name { kind: Kind::Snapshot, id: Id::parse(&first.id).unwrap() }).unwrap();
    session.put(Kind::Pack, noise(3, 50_000).into()).unwrap();
    (world, second)
}

fn stored(world: &World) -> u64 {
    world.session().store.list(Kind::Pack).unwrap().iter().map(|(_, size)| size).sum()
}

#[test]
fn a_prune_that_is_interrupted_anywhere_loses_nothing_and_later_ones_finish_it() {
    for changes in 0.. {
        let (world, backup) = partly_used();
        let mut session = world.session();
        session.store = Arc::new(Failing(session.store, changes.into()));
        let outcome = prune(&session, after_days(0)).and_then(|()| prune(&session, after_days(2)));
        world.assert_restores(&backup);
        [4, 6].into_iter().for_each(|days| prune(&world.session(), after_days(days)).unwrap());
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
    prune(&world.session(), after_days(0)).unwrap();
    let mut session = world.session();
    session.store = Arc::new(Failing(session.store, 0.into()));
    assert_eq!(prune(&session, after_days(0)), Ok(()));
}

#[test]
fn marked_packs_return_for_a_backup_that_ran_beside_the_prune() {
    let world = World::new();
    world.write("file", noise(1, 100_000));
    let backup = world.save(1);
    let snapshot = world.files(Kind::Snapshot).remove(0);
    fs::rename(&snapshot, world.at("later")).unwrap();
    prune(&world.session(), after_days(0)).unwrap();
    fs::rename(world.at("later"), snapshot).unwrap();
    prune(&world.session(), after_days(2)).unwrap();
    world.assert_restores(&backup);
    world.assert_valid();
}

#[test]
fn a_backup_that_cannot_be_read_whole_prevents_any_change() {
    let (world, _) = partly_used();
    fs::remove_file(world.files(Kind::Pack).remove(0)).unwrap();
    let before = [Kind::Index, Kind::Pack].map(|kind| BTreeSet::from_iter(world.files(kind)));
    assert!(matches!(prune(&world.session(), after_days(2)), Err(Error::Damaged { .. })));
    assert_eq!([Kind::Index, Kind::Pack].map(|kind| BTreeSet::from_iter(world.files(kind))), before);
}

#[test]
fn this_release_and_earlier_ones_honour_each_others_marks() {
    for is_ours_first in [true, false] {
        let (world, backup) = partly_used();
        let run = |is_ours, days: i32| match is_ours {
            true => prune(&world.session(), after_days(days)),
            false => rustic::prune(&world.session(), if days > 0 { 0 } else { 24 }),
        };
        run(is_ours_first, 0).unwrap();
        run(!is_ours_first, 0).unwrap();
        assert!(stored(&world) > 270_000);
        run(!is_ours_first, 2).unwrap();
        assert!(stored(&world) < 25_000, "{is_ours_first}: {}", stored(&world));
        world.assert_restores(&backup);
        world.assert_valid();
    }
}

#[test]
fn a_damaged_pack_is_reported_and_kept_while_others_are_deleted() {
    let (world, _) = partly_used();
    let [damaged, unindexed] = [0, 1].map(|rank| world.files(Kind::Pack).remove(rank));
    fs::write(&damaged, vec![0; fs::read(&damaged).unwrap().len()]).unwrap();
    for days in [0, 2] {
        assert!(matches!(prune(&world.session(), after_days(days)), Err(Error::Damaged { .. })));
    }
    assert_eq!([damaged.exists(), unindexed.exists()], [true, false]);
}

#[test]
fn an_expired_pack_stays_while_the_other_copy_of_one_of_its_blobs_is_damaged() {
    let (world, _) = partly_used();
    let before = world.files(Kind::Pack);
    prune(&world.session(), after_days(0)).unwrap();
    let copy = world.files(Kind::Pack).into_iter().find(|pack| !before.contains(pack)).unwrap();
    let content = fs::read(&copy).unwrap();
    fs::write(&copy, vec![0; content.len()]).unwrap();
    assert!(matches!(prune(&world.session(), after_days(2)), Err(Error::Damaged { .. })));
    assert!(before[0].exists());
    fs::write(&copy, content).unwrap();
    prune(&world.session(), after_days(2)).unwrap();
    assert!(!before[0].exists());
}
