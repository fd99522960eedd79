//! Reads the texts of cgroup files and of `/proc/PID/net/dev`. Pure.

use std::collections::BTreeMap;

use skep_proto::model::stats::{DeviceUsage, InterfaceUsage, TrafficUsage};

/// The lines of `memory.stat` on version 1 that dockerd shows (moby `daemon/daemon_unix.go`, `statsV1`).
#[rustfmt::skip]
pub const MEMORY_V1: [&str; 28] = [
    "cache", "rss", "rss_huge", "mapped_file", "pgpgin", "pgpgout", "pgfault", "pgmajfault", "inactive_anon",
    "active_anon", "inactive_file", "active_file", "unevictable", "hierarchical_memory_limit",
    "hierarchical_memsw_limit", "total_cache", "total_rss", "total_rss_huge", "total_mapped_file", "total_pgpgin",
    "total_pgpgout", "total_pgfault", "total_pgmajfault", "total_inactive_anon", "total_active_anon",
    "total_inactive_file", "total_active_file", "total_unevictable",
];

/// The same on version 2 (`statsV2`).
#[rustfmt::skip]
pub const MEMORY_V2: [&str; 31] = [
    "anon", "file", "kernel_stack", "slab", "sock", "shmem", "file_mapped", "file_dirty", "file_writeback", "anon_thp",
    "inactive_anon", "active_anon", "inactive_file", "active_file", "unevictable", "slab_reclaimable",
    "slab_unreclaimable", "pgfault", "pgmajfault", "workingset_refault", "workingset_activate",
    "workingset_nodereclaim", "pgrefill", "pgscan", "pgsteal", "pgactivate", "pgdeactivate", "pglazyfree",
    "pglazyfreed", "thp_fault_alloc", "thp_collapse_alloc",
];

/// The values of lines `KEY VALUE` with these keys, in the order of the text.
pub fn pairs(text: &str, keys: &[&'static str]) -> Vec<(&'static str, u64)> {
    let one = |line: &str| {
        let (key, value) = line.split_once(' ')?;
        let key = keys.iter().find(|known| **known == key)?;
        Some((*key, value.trim().parse().ok()?))
    };
    text.lines().filter_map(one).collect()
}

/// The value of a key; 0 without it.
pub fn of(pairs: &[(&'static str, u64)], key: &str) -> u64 {
    pairs.iter().find(|(known, _)| *known == key).map_or(0, |(_, value)| *value)
}

/// Numbers that blanks separate.
pub fn numbers(text: &str) -> Vec<u64> {
    text.split_whitespace().filter_map(|number| number.parse().ok()).collect()
}

/// Sums the lines `CPU USER KERNEL` of `cpuacct.usage_all`.
pub fn user_and_kernel(text: &str) -> (u64, u64) {
    text.lines().map(numbers).fold((0, 0), |(user, kernel), line| match line[..] {
        [_, of_user, of_kernel] => (user + of_user, kernel + of_kernel),
        _ => (user, kernel),
    })
}

/// Lines `MAJOR:MINOR OPERATION VALUE`, without the last one, which has the sum of all devices.
pub fn devices_v1(text: &str) -> Vec<DeviceUsage> {
    let one = |line: &str| {
        let mut words = line.split_whitespace();
        let (major, minor) = device(words.next()?)?;
        let operation = words.next()?.to_owned();
        let value = words.next()?.parse().ok()?;
        Some(DeviceUsage { major, minor, operation, value })
    };
    text.lines().filter_map(one).collect()
}

/// Lines `MAJOR:MINOR rbytes=1 wbytes=2 …` of `io.stat`, as dockerd names the operations.
pub fn devices_v2(text: &str) -> Vec<DeviceUsage> {
    let mut devices = Vec::new();
    for line in text.lines() {
        let mut words = line.split_whitespace();
        let Some((major, minor)) = words.next().and_then(device) else { continue };
        let values: BTreeMap<&str, &str> = words.filter_map(|word| word.split_once('=')).collect();
        for (key, operation) in [("rbytes", "read"), ("wbytes", "write")] {
            if let Some(value) = values.get(key).and_then(|value| value.parse().ok()) {
                devices.push(DeviceUsage { major, minor, operation: operation.to_owned(), value });
            }
        }
    }
    devices
}

fn device(text: &str) -> Option<(u64, u64)> {
    let (major, minor) = text.split_once(':')?;
    Some((major.parse().ok()?, minor.parse().ok()?))
}

/// The counters of each interface but the loopback one (proc_pid_net(5)).
pub fn interfaces(text: &str) -> BTreeMap<String, InterfaceUsage> {
    let one = |line: &str| {
        let (name, counters) = line.split_once(':')?;
        let counters = numbers(counters);
        let traffic = |first: usize| match counters.get(first..first + 4) {
            Some(&[bytes, packets, errors, dropped]) => Some(TrafficUsage { bytes, packets, errors, dropped }),
            _ => None,
        };
        let usage = InterfaceUsage { received: traffic(0)?, sent: traffic(8)? };
        Some((name.trim().to_owned(), usage)).filter(|(name, _)| name != "lo")
    };
    text.lines().filter_map(one).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cgroup_files_are_lines_of_names_and_numbers() {
        let text = "cache 5\nrss 7\nswap 9\ntotal_rss 8\n";
        assert_eq!(pairs(text, &MEMORY_V1), [("cache", 5), ("rss", 7), ("total_rss", 8)]);
        assert_eq!(of(&pairs(text, &MEMORY_V1), "rss"), 7);
        assert_eq!(user_and_kernel("cpu user system\n0 10 1\n1 20 2\n"), (30, 3));
    }

    #[test]
    fn block_devices_are_named_by_their_numbers() {
        let usage = |operation: &str, value| DeviceUsage { major: 8, minor: 0, operation: operation.into(), value };
        let v1 = devices_v1("8:0 Read 4096\n8:0 Write 0\nTotal 4096\n");
        assert_eq!(v1, [usage("Read", 4096), usage("Write", 0)]);
        let v2 = devices_v2("8:0 rbytes=1 wbytes=2 rios=3 wios=4 dbytes=0 dios=0\n7:1\n");
        assert_eq!(v2, [usage("read", 1), usage("write", 2)]);
    }

    #[test]
    fn the_loopback_interface_is_left_out() {
        let text = "Inter-|   Receive                  |  Transmit\n \
                    face |bytes    packets errs drop fifo frame compressed multicast|bytes packets errs drop fifo colls carrier compressed\n    \
                    lo:  10 1 0 0 0 0 0 0 10 1 0 0 0 0 0 0\n  \
                    eth0: 100 2 3 4 0 0 0 0 200 5 6 7 0 0 0 0\n";
        let traffic = |bytes, packets, errors, dropped| TrafficUsage { bytes, packets, errors, dropped };
        let eth0 = InterfaceUsage { received: traffic(100, 2, 3, 4), sent: traffic(200, 5, 6, 7) };
        assert_eq!(interfaces(text), BTreeMap::from([("eth0".to_owned(), eth0)]));
    }
}
