//! Which segments are removed. Pure.

use std::collections::{BTreeMap, VecDeque};

/// The free space that the archive leaves, in percent of the disk and in bytes; the smaller one counts. A node refuses
/// tasks only far below it.
const RESERVE_PERCENT: u64 = 10;
const MAX_RESERVE_BYTES: u64 = 2 << 30;
/// A file takes whole blocks of the disk.
const DISK_BLOCK: u64 = 4096;

/// The segments of one service.
#[derive(Debug, Clone)]
pub struct Stored<'a> {
    pub id: &'a str,
    /// A service that was removed and created again has one share.
    pub name: &'a str,
    /// Lines before this time have expired.
    pub expired_before: u64,
    /// In the order of writing.
    pub segments: VecDeque<StoredSegment>,
}

#[derive(Debug, Clone, Copy)]
pub struct StoredSegment {
    pub bytes: u64,
    /// The time of its latest line.
    pub last: u64,
}

/// Bytes that must be freed on a disk.
pub fn shortage(free: u64, whole: u64) -> u64 {
    MAX_RESERVE_BYTES.min(whole / 100 * RESERVE_PERCENT).saturating_sub(free)
}

/// The ids of services, each as often as its oldest segment is to be removed.
///
/// Expired segments go first. Then the service that uses the most loses its oldest, until all fit in `cap` and
/// `shortage` is freed. Only the oldest ever goes, because the last block of a container has its cursor.
pub fn plan<'a>(mut services: Vec<Stored<'a>>, cap: u64, shortage: u64) -> Vec<&'a str> {
    let on_disk = |bytes: u64| bytes.next_multiple_of(DISK_BLOCK);
    let bytes_of = |service: &Stored<'_>| service.segments.iter().map(|segment| on_disk(segment.bytes)).sum::<u64>();
    let limit = cap.min(services.iter().map(bytes_of).sum::<u64>().saturating_sub(shortage));
    let mut removed = Vec::new();
    let mut shares = BTreeMap::<&str, (u64, Vec<&mut Stored<'a>>)>::new();
    for service in &mut services {
        while service.segments.front().is_some_and(|segment| segment.last < service.expired_before) {
            service.segments.pop_front();
            removed.push(service.id);
        }
        let share = shares.entry(service.name).or_default();
        share.0 += bytes_of(service);
        share.1.push(service);
    }
    let mut total: u64 = shares.values().map(|share| share.0).sum();
    while total > limit {
        let Some((used, same_name)) = shares.values_mut().max_by_key(|share| share.0) else { break };
        let oldest = same_name.iter_mut().filter_map(|service| Some((service.segments.front()?.last, service)));
        let Some((_, service)) = oldest.min_by_key(|(last, _)| *last) else { break };
        let freed = service.segments.pop_front().map_or(0, |segment| on_disk(segment.bytes));
        *used -= freed;
        total -= freed;
        removed.push(service.id);
    }
    removed
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    fn service(id: &'static str, times: std::ops::Range<u64>) -> Stored<'static> {
        Stored {
            id,
            name: id,
            expired_before: 0,
            segments: times.map(|last| StoredSegment { bytes: MIB, last }).collect(),
        }
    }

    #[test]
    fn a_noisy_service_loses_its_own_lines_though_a_quiet_one_has_older_ones() {
        let both = || vec![service("noisy", 100..110), service("quiet", 1..3)];
        assert_eq!(plan(both(), 12 * MIB, 0), [""; 0]);
        assert_eq!(plan(both(), 5 * MIB, 0), ["noisy"; 7]);
    }

    #[test]
    fn expired_segments_go_first_and_count_towards_a_shortage() {
        let both = || vec![service("a", 100..104), Stored { expired_before: 2, ..service("b", 1..3) }];
        assert_eq!(plan(both(), u64::MAX, 0), ["b"]);
        assert_eq!(plan(both(), u64::MAX, 2 * MIB), ["b", "a"]);
        assert_eq!(plan(both(), u64::MAX, u64::MAX).len(), 6);
    }

    #[test]
    fn a_service_that_is_created_again_gets_no_second_share() {
        let again = |id, times| Stored { name: "web", ..service(id, times) };
        assert_eq!(plan(vec![again("new", 8..10), again("old", 5..7), service("db", 1..4)], 6 * MIB, 0), ["old"]);
    }

    #[test]
    fn a_tenth_of_a_small_disk_stays_free() {
        assert_eq!([shortage(40, 1000), shortage(100, 1000), shortage(1 << 30, 1 << 40)], [60, 0, 1 << 30]);
    }
}
