//! CPU time and memory alone: what is measured all the time, so only a few files are read.

use std::fs;
use std::path::Path;

use super::parse;
use crate::runtime::cgroups::Cgroups;

/// CPU time in nanoseconds, which only grows, and bytes of memory in use.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Used {
    pub cpu: u64,
    pub memory: u64,
}

/// Blocking. `None` when the container has no cgroup, because it has just ended. If it has not run since `earlier`, that
/// is returned: reading its memory takes several times as long as reading its CPU time.
pub fn of_container(cgroups: &Cgroups, name: &str, earlier: Option<Used>) -> Option<Used> {
    let read = |controller: &str, file: &str| read(&cgroups.dir(controller, name)?.join(file));
    let (cpu, usage, unused) = if cgroups.version() == 1 {
        let cpu = read("cpuacct", "cpuacct.usage")?.trim().parse().ok()?;
        (cpu, "memory.usage_in_bytes", "total_inactive_file")
    } else {
        let cpu = parse::of(&parse::pairs(&read("cpu", "cpu.stat")?, &["usage_usec"]), "usage_usec") * 1000;
        (cpu, "memory.current", "inactive_file")
    };
    if earlier.is_some_and(|earlier| earlier.cpu == cpu) {
        return earlier;
    }
    let used = read("memory", usage)?;
    // The kernel drops inactive files when it needs memory: Docker's client does not count them, either.
    let unused = parse::of(&parse::pairs(&read("memory", "memory.stat")?, &[unused]), unused);
    Some(Used { cpu, memory: used.trim().parse::<u64>().ok()?.saturating_sub(unused) })
}

/// Blocking.
pub fn of_node() -> Option<Used> {
    Some(parse_node(&read(Path::new("/proc/stat"))?, &read(Path::new("/proc/meminfo"))?))
}

fn read(path: &Path) -> Option<String> {
    fs::read_to_string(path).ok()
}

/// All times of `/proc/stat` but those of idling and of waiting for disks (proc(5)).
fn parse_node(stat: &str, meminfo: &str) -> Used {
    let all = stat.lines().find_map(|line| line.strip_prefix("cpu ")).unwrap_or_default();
    let ticks = parse::numbers(all);
    let busy: u64 = ticks.iter().take(8).enumerate().filter(|(i, _)| ![3, 4].contains(i)).map(|(_, n)| n).sum();
    let kib = |key: &str| {
        let value = meminfo.lines().find_map(|line| line.strip_prefix(key)?.strip_prefix(':'));
        value.and_then(|value| value.trim().trim_end_matches(" kB").parse::<u64>().ok()).unwrap_or(0)
    };
    Used { cpu: busy * 10_000_000, memory: kib("MemTotal").saturating_sub(kib("MemAvailable")) * 1024 }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_uses_what_is_neither_idle_nor_available() {
        let stat = "cpu  1 2 3 1000 1000 6 7 8 9 10\ncpu0 1 2\n";
        let memory = "MemTotal:       8000 kB\nMemFree:  10 kB\nMemAvailable:   5000 kB\n";
        assert_eq!(parse_node(stat, memory), Used { cpu: 270_000_000, memory: 3000 * 1024 });
        assert_eq!(parse_node("", ""), Used::default());
    }
}
