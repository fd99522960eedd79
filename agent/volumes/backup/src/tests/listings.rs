//! Stores that list wrongly, or lose what they have accepted.

use parking_lot::Mutex;

use super::bucket::{Bucket, Call};
use super::*;
use crate::format::Index;
use crate::store::Store;

#[test]
fn a_file_that_is_listed_twice_is_one_file() {
    let bucket = Bucket::new().listing(|_| 2);
    saved(bucket.save(1, 1, "daily=7,weekly=4"));
    let backup = saved(bucket.save(2, 2, "daily=7,weekly=4"));
    bucket.assert_has(&backup, 2);
    assert_eq!(bucket.run(LIST), Ok(listed(vec![backup.clone()])));
    saved(bucket.save(3, 3, "last=2"));
    bucket.assert_has(&backup, 2);
}

#[test]
fn snapshots_and_packs_that_no_listing_has_are_found_by_their_names() {
    let bucket = Bucket::new();
    let blind = bucket.listing(|name| usize::from(!matches!(name.kind, Kind::Snapshot | Kind::Pack)));
    let first = saved(bucket.save(1, 1, "all"));
    let second = saved(bucket.save(2, 2, "all"));
    assert_eq!(blind.run(Job::List { latest: second.id.clone() }), Ok(listed(vec![first.clone(), second.clone()])));
    bucket.prune().unwrap();
    let third = saved(blind.save(3, 3, "last=9"));
    for client in [blind, bucket.listing(|name| usize::from(name.kind != Kind::Snapshot))] {
        for _ in 0..2 {
            bucket.pass(GRACE);
            client.prune().unwrap();
        }
    }
    [first, second, third].iter().for_each(|backup| bucket.assert_has(backup, backup.sequence));
}

#[test]
fn a_file_that_is_stored_wrongly_fails_the_backup_and_blocks_no_other() {
    for kind in [Kind::Pack, Kind::Index, Kind::Snapshot] {
        let bucket = Bucket::new();
        let first = saved(bucket.save(1, 1, "all"));
        let old = bucket.names(kind);
        let disk = bucket.clone();
        let faulty = bucket.before(move |call| {
            if let Call::Get(name) = call
                && name.kind == kind
                && !old.contains(&name)
            {
                disk.state().files.entry(name).and_modify(|file| *file = vec![0; file.len()].into());
            }
            Ok(())
        });
        assert!(matches!(faulty.save(2, 2, "last=1"), Err(Error::NotStored { .. })), "{kind:?}");
        assert_eq!(bucket.run(LIST), Ok(listed(vec![first])));
        bucket.assert_has(&saved(bucket.save(2, 2, "last=1")), 2);
    }
}

#[test]
fn a_backup_whose_data_vanishes_meanwhile_fails_and_expires_no_other() {
    let bucket = Bucket::new();
    let first = saved(bucket.save(1, 1, "all"));
    assert!(matches!(losing(&bucket, Kind::Pack).save(2, 1, "last=1"), Err(Error::Damaged { .. })));
    assert_eq!(bucket.run(LIST), Ok(listed(vec![first])));
}

#[test]
fn a_backup_whose_index_vanishes_meanwhile_writes_it_again() {
    let bucket = Bucket::new();
    saved(bucket.save(1, 1, "all"));
    bucket.assert_has(&saved(losing(&bucket, Kind::Index).save(2, 1, "last=1")), 1);
    restic::check(&bucket.session());
}

/// A client that loses the present files of a kind before it writes its snapshot.
fn losing(bucket: &Bucket, kind: Kind) -> Bucket {
    let old = bucket.names(kind);
    bucket.before_writing(Kind::Snapshot, move |other| old.iter().for_each(|name| other.remove(*name).unwrap()))
}

#[test]
fn a_backup_is_read_back_after_its_prune() {
    for kind in [Kind::Pack, Kind::Index, Kind::Snapshot] {
        let bucket = Bucket::new();
        saved(bucket.save(1, 1, "all"));
        let other = bucket.clone();
        let last_step = Call::Remove(bucket.names(Kind::Index)[0]);
        let client = bucket.before(move |call| {
            if call == last_step {
                other.names(kind).into_iter().try_for_each(|name| other.remove(name))
            } else {
                Ok(())
            }
        });
        let outcome = client.save(2, 2, "last=1");
        if kind == Kind::Index {
            bucket.assert_has(&saved(outcome), 2);
        } else {
            assert!(matches!(outcome, Err(Error::Damaged { .. } | Error::NoBackup { .. })), "{kind:?}");
        }
    }
}

#[test]
fn a_backup_and_a_removal_that_see_no_locks_leave_no_needed_pack_marked() {
    for is_backup_last in [true, false] {
        let bucket = Bucket::new().listing(|name| usize::from(name.kind != Kind::Lock));
        let remove = Job::Remove(removal(&saved(bucket.save(1, 1, "all"))));
        if is_backup_last {
            saved(
                bucket
                    .before_writing(Kind::Snapshot, move |other| drop(other.run(remove.clone()).unwrap()))
                    .save(2, 1, "all"),
            );
        } else {
            bucket.before_writing(Kind::Index, |other| drop(saved(other.save(2, 1, "all")))).run(remove).unwrap();
        }
        let session = bucket.session();
        let blob = Id::of(&noise(1, 20_000));
        assert!(Index::load(&session).unwrap().can_reuse(&session, crate::format::BlobKind::Data, blob));
    }
}

#[test]
fn reading_back_reads_no_old_file_again() {
    let bucket = Bucket::new();
    bucket.world.write("folder/large", noise(9, 100_000));
    (1..4).for_each(|number| drop(saved(bucket.save(number, number, "all"))));
    let old = [Kind::Pack, Kind::Index, Kind::Snapshot].map(|kind| bucket.names(kind)).concat();
    let has_saved = Mutex::new(false);
    let strict = bucket.denying(move |call| {
        let mut has_saved = has_saved.lock();
        *has_saved |= matches!(call, Call::Put(Name { kind: Kind::Snapshot, .. }));
        *has_saved && matches!(call, Call::Get(name) if old.contains(&name))
    });
    saved(strict.save(4, 4, "all"));
}
