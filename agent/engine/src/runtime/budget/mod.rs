//! Keeps the limits of a node's budget in its cgroups. All functions block.
//!
//! ```text
//! /skep               all containers: the node's memory and processes, less those of the host and skep
//! /skep/ID            one container: a third of those processes, unless it has a limit of its own
//! /skep/builds/ID     steps of builds: together the memory that the others leave, and a low weight
//! ```

use std::path::{Path, PathBuf};
use std::{fs, io};

use rustix::fs::XattrFlags;

use super::cgroups::Cgroups;

mod plan;

pub use self::plan::{Demand, Memory, Reserve, processes_of_one};

/// The name of the builds' cgroup, beside those of containers.
pub const BUILDS: &str = "builds";
/// The name by which [`Cgroups::dir`] finds the parent itself.
pub const ALL: &str = "";
/// On a limit's file, with the value that skep has written. Any other limit is the operator's, and stays.
const OWN_LIMIT: &str = "trusted.skep.limit";
/// Version 1 shows no limit as nearly the largest number.
const UNLIMITED: u64 = 1 << 62;
/// A quarter of the usual weights, for both versions.
const BUILD_WEIGHTS: [(&str, &str); 3] = [("cpu.shares", "256"), ("cpu.weight", "25"), ("io.weight", "25")];

/// Processes and threads.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Processes {
    pub current: u64,
    pub limit: Option<u64>,
}

/// Sets the limits of all containers. A controller that the kernel lacks is left out.
pub fn enforce(cgroups: &Cgroups, reserve: Reserve) -> io::Result<()> {
    create(cgroups, ALL, &["memory", "pids"])?;
    let memory = memory(cgroups)?;
    update(memory_file(cgroups, ALL), |present| memory.for_containers(reserve, present))?;
    update(memory_file(cgroups, BUILDS), |present| memory.for_builds(memory_limit(cgroups, ALL), present))?;
    processes_of_node().limit.map_or(Ok(()), |most| limit_processes(cgroups, ALL, plan::processes_of_all(most)))
}

/// Creates the cgroup of builds, whose limit [`enforce`] sets.
pub fn create_builds(cgroups: &Cgroups) -> io::Result<()> {
    create(cgroups, BUILDS, &["memory", "cpu", "io"])?;
    let Some(dir) = cgroups.dir("cpu", BUILDS) else { return Ok(()) };
    let files = BUILD_WEIGHTS.into_iter().map(|(file, weight)| (dir.join(file), weight));
    files.filter(|(file, _)| file.exists()).try_for_each(|(file, weight)| fs::write(file, weight))
}

/// Limits a cgroup that has no limit of another's, and is not close to this one.
pub fn limit_processes(cgroups: &Cgroups, name: &str, limit: u64) -> io::Result<()> {
    let needed = processes(cgroups, name).current / 4 * 5;
    update(cgroups.dir("pids", name).map(|dir| dir.join("pids.max")), |present| plan::approach(limit, present, needed))
}

pub fn memory(cgroups: &Cgroups) -> io::Result<Memory> {
    let text = fs::read_to_string("/proc/meminfo")?;
    let [total, available] = ["MemTotal:", "MemAvailable:"].map(|key| sum(&text, &[key]) * 1024);
    Ok(Memory { total, available, containers: demand(cgroups, ALL), builds: demand(cgroups, BUILDS) })
}

/// Nothing for a cgroup that does not exist.
pub fn demand(cgroups: &Cgroups, name: &str) -> Demand {
    let stat = read(cgroups, "memory", name, "memory.stat");
    let counter = |file| cgroups.dir("memory", name).and_then(|dir| number(dir.join(file))).unwrap_or(0);
    let (held, mapped, caches, charged) = if cgroups.version() == 1 {
        let caches = sum(&stat, &["total_active_file", "total_inactive_file"]) + counter("memory.kmem.usage_in_bytes");
        (sum(&stat, &["total_rss", "total_shmem"]), "total_mapped_file", caches, "memory.usage_in_bytes")
    } else {
        let held = sum(&stat, &["anon", "shmem", "kernel_stack", "pagetables", "slab_unreclaimable", "sock"]);
        (held, "file_mapped", sum(&stat, &["active_file", "inactive_file", "slab_reclaimable"]), "memory.current")
    };
    Demand { held, mapped: sum(&stat, &[mapped]), recent: counter(charged).saturating_sub(held + caches) }
}

pub fn memory_limit(cgroups: &Cgroups, name: &str) -> Option<u64> {
    number(memory_file(cgroups, name)?)
}

/// Whether a cgroup has ever run into its own limit of memory, as opposed to one above it.
pub fn has_met_own_limit(cgroups: &Cgroups, name: &str) -> bool {
    if cgroups.version() == 2 {
        return sum(&read(cgroups, "memory", name, "memory.events"), &["oom"]) > 0;
    }
    let peak = cgroups.dir("memory", name).and_then(|dir| number(dir.join("memory.max_usage_in_bytes")));
    peak.zip(memory_limit(cgroups, name)).is_some_and(|(peak, limit)| peak >= limit)
}

/// Whether a limit of processes has ever refused a fork in a cgroup.
pub fn has_refused_fork(cgroups: &Cgroups, name: &str) -> bool {
    sum(&read(cgroups, "pids", name, "pids.events"), &["max"]) > 0
}

pub fn processes(cgroups: &Cgroups, name: &str) -> Processes {
    let read = |file| number(cgroups.dir("pids", name)?.join(file));
    Processes { current: read("pids.current").unwrap_or(0), limit: read("pids.max") }
}

pub fn processes_of_node() -> Processes {
    // The fourth field is RUNNING/ALL (proc_loadavg(5)).
    let load = fs::read_to_string("/proc/loadavg").unwrap_or_default();
    let current = load.split([' ', '/']).nth(4).and_then(|all| all.parse().ok()).unwrap_or(0);
    let limits = ["/proc/sys/kernel/pid_max", "/proc/sys/kernel/threads-max"].into_iter().filter_map(number);
    Processes { current, limit: limits.min() }
}

fn create(cgroups: &Cgroups, name: &str, controllers: &[&str]) -> io::Result<()> {
    for controller in controllers {
        let Some(dir) = cgroups.dir(controller, name) else { continue };
        fs::create_dir_all(&dir)?;
        let is_enabled = |list: String| list.split_whitespace().any(|enabled| enabled == *controller);
        let controls: Vec<_> = dir.ancestors().skip(1).map(|parent| parent.join("cgroup.subtree_control")).collect();
        // On version 2, from the root down.
        for control in controls.iter().rev().filter(|file| fs::read_to_string(file).is_ok_and(|list| !is_enabled(list)))
        {
            // The check `cgroups` names a controller that the kernel refuses.
            let _ = fs::write(control, format!("+{controller}"));
        }
    }
    Ok(())
}

/// Changes the limit in a file, if that exists and the limit is not the operator's.
fn update(file: Option<PathBuf>, next: impl FnOnce(Option<u64>) -> Option<u64>) -> io::Result<()> {
    let Some(file) = file.filter(|file| file.exists()) else { return Ok(()) };
    let present = number(&file);
    let next = next(present);
    if next == present || present.is_some_and(|limit| !is_own(&file, limit)) {
        return Ok(());
    }
    // Both, because the daemon may end in between.
    let own = [present, next].map(|limit| limit.unwrap_or(0).to_le_bytes());
    rustix::fs::setxattr(&file, OWN_LIMIT, own.as_flattened(), XattrFlags::empty())?;
    let none = if file.ends_with("memory.limit_in_bytes") { "-1" } else { "max" };
    fs::write(file, next.map_or_else(|| none.to_owned(), |limit| limit.to_string()))
}

fn is_own(file: &Path, limit: u64) -> bool {
    let mut own = [[0; 8]; 2];
    rustix::fs::getxattr(file, OWN_LIMIT, own.as_flattened_mut()).is_ok() && own.contains(&limit.to_le_bytes())
}

fn memory_file(cgroups: &Cgroups, name: &str) -> Option<PathBuf> {
    Some(cgroups.dir("memory", name)?.join(if cgroups.version() == 1 { "memory.limit_in_bytes" } else { "memory.max" }))
}

fn read(cgroups: &Cgroups, controller: &str, name: &str, file: &str) -> String {
    cgroups.dir(controller, name).and_then(|dir| fs::read_to_string(dir.join(file)).ok()).unwrap_or_default()
}

/// `None` for no limit.
fn number(file: impl AsRef<Path>) -> Option<u64> {
    fs::read_to_string(file).ok()?.trim().parse().ok().filter(|number| *number < UNLIMITED)
}

/// The sum of the lines `KEY NUMBER` with these keys.
fn sum(text: &str, keys: &[&str]) -> u64 {
    let values = text.lines().filter_map(|line| line.split_once(' ')).filter(|(key, _)| keys.contains(key));
    values.filter_map(|(_, value)| value.split_whitespace().next()?.parse::<u64>().ok()).sum()
}
