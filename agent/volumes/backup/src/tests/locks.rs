use jiff::SignedDuration;
use serde_json::{Value, json};

use super::bucket::{Bucket, Call};
use super::*;
use crate::store::Store;

/// With the fields of restic's `doc/design.rst`, from a host whose clock is far behind.
fn lock_as_restic(bucket: &Bucket, exclusive: bool) {
    let lock = json!({"time": "2015-06-27T12:18:51.7+02:00", "exclusive": exclusive, "hostname": "laptop", "username": "me", "pid": 7, "uid": 1000, "gid": 100});
    bucket.session().write(Kind::Lock, &lock).unwrap();
}

fn is_locked(outcome: Result<Outcome, Error>) -> bool {
    matches!(outcome, Err(Error::Locked { .. }))
}

fn restore(bucket: &Bucket, backup: &Backup) {
    bucket.run(Job::Restore { backup: backup.id.clone(), into: bucket.world.at("restored") }).unwrap();
}

#[test]
fn a_shared_lock_stops_only_removals_and_an_exclusive_one_all_but_restores() {
    let bucket = Bucket::new();
    lock_as_restic(&bucket, false);
    let first = saved(bucket.save(1, 1, "all"));
    assert!(matches!(bucket.save(2, 2, "last=1"), Ok(Outcome::SavedOnly(_, Error::Locked { .. }))));
    assert!(is_locked(bucket.run(Job::Remove(removal(&first)))));
    lock_as_restic(&bucket, true);
    assert!(is_locked(bucket.save(3, 3, "all")) && is_locked(bucket.run(VERIFY)));
    restore(&bucket, &first);
    assert_eq!(bucket.names(Kind::Lock).len(), 2);
}

#[test]
fn a_restore_postpones_retention_without_failing_the_backup() {
    let bucket = Bucket::new();
    saved(bucket.save(1, 1, "all"));
    saved(hold(&bucket.session(), Purpose::Restore, |_| bucket.save(2, 2, "last=1")));
    assert_eq!(bucket.names(Kind::Snapshot).len(), 2);
}

#[test]
fn a_lock_expires_by_the_clock_of_the_store() {
    for hours in [-5, 0, 5] {
        let mut bucket = Bucket::new();
        bucket.skew = SignedDuration::from_hours(hours);
        lock_as_restic(&bucket, true);
        bucket.pass(SignedDuration::from_mins(25));
        assert!(is_locked(bucket.save(1, 1, "all")), "{hours}");
        bucket.pass(SignedDuration::from_mins(6));
        saved(bucket.save(1, 1, "all"));
        assert_eq!(bucket.names(Kind::Lock), []);
    }
}

#[test]
fn our_own_lock_ends_with_its_process_or_elsewhere_after_ten_minutes() {
    let bucket = Bucket::new();
    let session = bucket.session();
    let mut lock: Value =
        hold(&session, Purpose::Delete, |_| session.read(bucket.names(Kind::Lock)[0])).unwrap().unwrap();
    // Above the kernel's limit.
    lock["pid"] = json!(1 << 23);
    session.write(Kind::Lock, &lock).unwrap();
    saved(bucket.save(1, 1, "all"));
    lock["skep_namespace"] = json!("another host");
    session.write(Kind::Lock, &lock).unwrap();
    assert!(is_locked(bucket.save(2, 2, "all")));
    bucket.pass(SignedDuration::from_mins(11));
    saved(bucket.save(2, 2, "all"));
}

#[test]
fn a_lock_that_cannot_be_decoded_counts_unless_it_is_empty() {
    let bucket = Bucket::new();
    for content in ["", "garbage"] {
        bucket.session().put(Kind::Lock, content.into()).unwrap();
        assert_eq!(is_locked(bucket.save(1, 1, "all")), !content.is_empty());
    }
}

#[test]
fn a_lock_is_renewed_without_a_gap_and_a_lost_one_deletes_nothing() {
    let bucket = Bucket::new();
    let mut session = bucket.session();
    session.clock.renewal = Duration::from_millis(1);
    let held = hold(&session, Purpose::Delete, |lock| {
        let first = bucket.names(Kind::Lock)[0];
        while bucket.names(Kind::Lock).contains(&first) {
            std::thread::yield_now();
        }
        assert_ne!(bucket.names(Kind::Lock), []);
        lock.remove(Name::probe(Id::default())).unwrap();
        bucket.state().files.retain(|name, _| name.kind != Kind::Lock);
        lock.remove(Name::CONFIG)
    });
    assert!(matches!(held, Err(Error::LockLost { .. })));
    assert_eq!((bucket.names(Kind::Config).len(), bucket.names(Kind::Lock).len()), (1, 0));
}

#[test]
fn a_backup_that_has_lost_its_lock_fails_only_beside_a_prune() {
    let bucket = Bucket::new();
    let unlock = |other: &Bucket| other.remove(other.names(Kind::Lock)[0]).unwrap();
    saved(bucket.before_writing(Kind::Snapshot, unlock).save(1, 1, "all"));
    let beside_prune = bucket.before_writing(Kind::Snapshot, move |other| {
        unlock(other);
        lock_as_restic(other, true);
    });
    assert!(is_locked(beside_prune.save(2, 2, "all")));
}

#[test]
fn keys_that_cannot_delete_leave_no_lock_and_honour_others() {
    let bucket = Bucket::new().denying(|call| matches!(call, Call::Remove(_)));
    saved(bucket.save(1, 1, "all"));
    assert!(matches!(bucket.save(2, 2, "last=1"), Ok(Outcome::SavedOnly(_, Error::Denied { .. }))));
    assert_eq!(bucket.names(Kind::Lock), []);
    lock_as_restic(&bucket, true);
    assert!(is_locked(bucket.save(3, 3, "all")));
}

#[test]
fn locks_do_not_pile_up_in_a_store_that_retains_every_file() {
    let bucket = Bucket::new();
    let other = bucket.clone();
    let bucket =
        bucket.denying(move |call| matches!(call, Call::Remove(name) if other.state().files.contains_key(&name)));
    for sequence in 1..9 {
        assert!(matches!(bucket.save(sequence, 1, "last=1"), Ok(Outcome::SavedOnly(..))));
        bucket.pass(SignedDuration::from_mins(if sequence == 1 { 0 } else { 60 }));
    }
    assert_eq!(bucket.names(Kind::Lock).len(), 5);
}

#[test]
fn keys_that_can_only_read_restore_and_verify() {
    let bucket = Bucket::new();
    let backup = saved(bucket.save(1, 1, "all"));
    let reader = bucket.denying(|call| matches!(call, Call::Put(_) | Call::Remove(_)));
    restore(&reader, &backup);
    assert_eq!(reader.run(VERIFY), Ok(Outcome::Done));
}

#[test]
fn a_lock_that_was_uploaded_through_an_outage_is_written_again() {
    let bucket = Bucket::new();
    let slow_write = Duration::from_millis(300);
    let client = bucket.before_writing(Kind::Lock, move |_| std::thread::sleep(slow_write));
    let mut session = client.session();
    session.clock.slow_write = slow_write;
    let began = jiff::Timestamp::now();
    let held = hold(&session, Purpose::Save, |_| {
        let read = |name| session.read::<serde_json::Value>(name).unwrap().unwrap();
        Ok(bucket.names(Kind::Lock).into_iter().map(read).collect::<Vec<_>>())
    });
    let [lock] = &held.unwrap()[..] else { panic!("there is not exactly one lock") };
    assert!(lock["time"].as_str().unwrap().parse::<jiff::Timestamp>().unwrap() >= began + slow_write);
}
