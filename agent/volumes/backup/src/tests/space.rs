//! When the space of removed and failed backups returns.

use super::bucket::{Bucket, Call};
use super::*;

#[test]
fn a_bucket_over_its_quota_loses_old_unused_packs_until_it_takes_a_file() {
    let bucket = Bucket::new();
    let backups: Vec<_> = (1..5).map(|number| saved(bucket.save(number, number, "all"))).collect();
    bucket.state().quota = Some(60_000);
    assert!(matches!(bucket.save(5, 5, "last=1"), Err(Error::Full { .. })));
    let forget = || bucket.run(Job::Forget { keep: "last=1".parse().unwrap(), lineage: "own".into() });
    assert!(matches!(forget(), Err(Error::Full { .. })));
    assert_eq!(bucket.names(Kind::Pack).len(), 8, "they are young");
    for most in [60_000, 25_000] {
        bucket.pass(GRACE);
        assert_eq!(forget(), Ok(Outcome::Done));
        assert!(bucket.size() < most, "{}", bucket.size());
    }
    bucket.assert_has(&backups[3], 4);
    saved(bucket.save(5, 5, "last=1"));
}

#[test]
fn the_data_goes_with_the_only_backup() {
    let bucket = Bucket::new();
    bucket.run(Job::Remove(removal(&saved(bucket.save(1, 1, "all"))))).unwrap();
    assert_eq!([Kind::Pack, Kind::Index].map(|kind| bucket.names(kind).len()), [0, 0]);
}

#[test]
fn the_data_goes_with_the_only_backup_of_a_bucket_that_is_too_full_for_a_lock() {
    let bucket = Bucket::new();
    let backup = saved(bucket.save(1, 1, "all"));
    let size = bucket.size();
    bucket.state().quota = Some(size);
    bucket.run(Job::Remove(removal(&backup))).unwrap();
    assert_eq!(bucket.names(Kind::Pack).len(), 0);
}

#[test]
fn a_backup_that_only_the_managers_know_keeps_its_data() {
    let bucket = Bucket::new();
    let [first, second] = [1, 2].map(|sequence| saved(bucket.save(sequence, 1, "all")));
    let late = bucket.listing(|name| usize::from(name.kind != Kind::Snapshot));
    late.run(Job::Remove(Removal { latest: second.id.clone(), ..removal(&first) })).unwrap();
    bucket.assert_has(&second, 1);
}

#[test]
fn backups_without_a_retention_free_what_removed_and_failed_ones_have_left() {
    let bucket = Bucket::new();
    let [first, _] = [1, 2].map(|number| saved(bucket.save(number, number, "all")));
    bucket.run(Job::Remove(removal(&first))).unwrap();
    bucket.denying(|call| matches!(call, Call::Put(Name { kind: Kind::Index, .. }))).save(3, 3, "all").unwrap_err();
    for (sequence, most) in [(4, 55_000), (5, 35_000)] {
        assert!(bucket.size() > most);
        bucket.pass(GRACE);
        saved(bucket.save(sequence, 2, "all"));
        assert!(bucket.size() < most, "{}", bucket.size());
    }
}
