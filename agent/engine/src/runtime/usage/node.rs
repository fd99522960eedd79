//! CPU time of the whole node, to which that of containers is compared.

use std::fs;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

/// Ticks per second in `/proc/stat` (`_SC_CLK_TCK`): 100 on every Linux machine.
const TICKS: u64 = 100;
/// The kernel needs up to a millisecond to make `/proc/stat`, so that it is not read for each container.
const FRESH: Duration = Duration::from_secs(1);

/// Used and idle time of all CPUs. It grows by the number of CPUs with each second, which is added between two readings
/// of `/proc/stat`.
#[derive(Debug, Default)]
pub struct NodeCpu(Mutex<Option<Reading>>);

#[derive(Debug, Clone, Copy)]
struct Reading {
    at: Instant,
    /// Nanoseconds.
    total: u64,
    online: u32,
}

impl NodeCpu {
    /// The nanoseconds so far, and the number of online CPUs.
    pub fn now(&self) -> (u64, u32) {
        let mut last = self.0.lock();
        let reading = match *last {
            Some(reading) if reading.at.elapsed() < FRESH => reading,
            _ => {
                let (total, online) = parse(&fs::read_to_string("/proc/stat").unwrap_or_default());
                *last.insert(Reading { at: Instant::now(), total, online })
            }
        };
        let since = u64::try_from(reading.at.elapsed().as_nanos()).unwrap_or(0);
        (reading.total + since * u64::from(reading.online), reading.online)
    }
}

/// The first seven times, as dockerd: guests' time is part of users' time, and stolen time was not available.
fn parse(stat: &str) -> (u64, u32) {
    let all = stat.lines().find_map(|line| line.strip_prefix("cpu ")).unwrap_or_default();
    let ticks: u64 = all.split_whitespace().take(7).filter_map(|ticks| ticks.parse::<u64>().ok()).sum();
    let is_cpu =
        |line: &&str| line.strip_prefix("cpu").is_some_and(|rest| rest.starts_with(|c: char| c.is_ascii_digit()));
    let online = stat.lines().filter(is_cpu).count();
    (ticks * (1_000_000_000 / TICKS), u32::try_from(online).unwrap_or(u32::MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_nodes_time_is_the_sum_of_all_cpus() {
        let text = "cpu  1 2 3 4 5 6 7 100 100 100\ncpu0 1 1 1 1 1 1 1 0 0 0\ncpu1 0 1 2 3 4 5 6 0 0 0\nintr 5\n";
        assert_eq!(parse(text), (280_000_000, 2));
        assert_eq!(parse(""), (0, 0));
    }

    #[test]
    fn time_passes_between_two_readings() {
        let node = NodeCpu::default();
        let (first, online) = node.now();
        let (second, _) = node.now();
        assert!(second >= first && online > 0);
    }
}
