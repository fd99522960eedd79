//! The resources that this node's kernel can limit.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use super::ranges;
use crate::runtime::cgroups::Cgroups;

/// Resources by the names of Docker's options.
#[derive(Debug, Clone, PartialEq, Eq)]
#[allow(clippy::struct_excessive_bools, reason = "the kernel has each of them or not")]
pub struct Support {
    /// The cgroup version.
    pub version: u8,
    pub memory: bool,
    pub swap: bool,
    pub reservation: bool,
    pub swappiness: bool,
    pub no_oom_kill: bool,
    pub pids: bool,
    pub cpu_shares: bool,
    /// Quota and period.
    pub cpu_quota: bool,
    pub realtime: bool,
    pub cpuset: bool,
    /// CPUs and memory nodes that containers can use; `None` if the kernel does not list them.
    pub cpus: Option<BTreeSet<u32>>,
    pub memory_nodes: Option<BTreeSet<u32>>,
    pub io_weight: bool,
    pub io_limits: bool,
    /// The node's CPUs.
    pub cpu_count: u64,
}

impl Support {
    /// Reads the cgroup hierarchies. Blocking.
    pub fn detect(cgroups: &Cgroups) -> Self {
        let cpu_count = std::thread::available_parallelism().map_or(1, |count| count.get() as u64);
        if cgroups.version() == 1 { Self::of_v1(cgroups, cpu_count) } else { Self::of_v2(cgroups, cpu_count) }
    }

    fn of_v1(cgroups: &Cgroups, cpu_count: u64) -> Self {
        let has = |controller, file: &str| cgroups.root(controller).is_some_and(|root| root.join(file).exists());
        // The root cgroup has no weight, so the node's own cgroup is asked.
        let weighs = |file: &str| {
            cgroups.parent_dir("blkio").is_some_and(|dir| fs::create_dir_all(&dir).is_ok() && dir.join(file).exists())
        };
        let list = |file| cgroups.root("cpuset").and_then(|root| numbers(&root.join(file)));
        Self {
            version: 1,
            memory: has("memory", "memory.limit_in_bytes"),
            swap: cgroups.counts_swap(),
            reservation: has("memory", "memory.soft_limit_in_bytes"),
            swappiness: has("memory", "memory.swappiness"),
            no_oom_kill: has("memory", "memory.oom_control"),
            pids: cgroups.root("pids").is_some(),
            cpu_shares: has("cpu", "cpu.shares"),
            cpu_quota: has("cpu", "cpu.cfs_quota_us"),
            realtime: has("cpu", "cpu.rt_runtime_us"),
            cpuset: has("cpuset", "cpuset.cpus"),
            cpus: list("cpuset.effective_cpus"),
            memory_nodes: list("cpuset.effective_mems"),
            io_weight: weighs("blkio.weight") || weighs("blkio.bfq.weight"),
            io_limits: has("blkio", "blkio.throttle.read_bps_device"),
            cpu_count,
        }
    }

    fn of_v2(cgroups: &Cgroups, cpu_count: u64) -> Self {
        let root = cgroups.root("").unwrap_or(Path::new("/"));
        let controllers = fs::read_to_string(root.join("cgroup.controllers")).unwrap_or_default();
        let has = |name: &str| controllers.split_whitespace().any(|one| one == name);
        Self {
            version: 2,
            memory: has("memory"),
            swap: cgroups.counts_swap(),
            reservation: has("memory"),
            swappiness: false,
            no_oom_kill: false,
            pids: has("pids"),
            cpu_shares: has("cpu"),
            cpu_quota: has("cpu"),
            realtime: false,
            cpuset: has("cpuset"),
            cpus: numbers(&root.join("cpuset.cpus.effective")),
            memory_nodes: numbers(&root.join("cpuset.mems.effective")),
            io_weight: has("io") && can_weigh(root),
            io_limits: has("io"),
            cpu_count,
        }
    }
}

/// Whether the kernel accepts a soft limit of memory and discards it, as Linux 7.3 does on cgroup version 1. Tried on
/// an empty cgroup that is named after `container`. Blocking.
pub fn ignores_soft_limit(cgroups: &Cgroups, container: &str) -> bool {
    const LIMIT: &str = "1073741824";
    if cgroups.version() != 1 {
        return false;
    }
    let Some(dir) = cgroups.dir("memory", &format!("{container}.probe")) else { return false };
    let file = dir.join("memory.soft_limit_in_bytes");
    let kept = fs::create_dir_all(&dir).and_then(|()| fs::write(&file, LIMIT)).and_then(|()| fs::read_to_string(&file));
    // Fails only if it was not created.
    let _ = fs::remove_dir(&dir);
    kept.is_ok_and(|kept| kept.trim() != LIMIT)
}

fn numbers(file: &Path) -> Option<BTreeSet<u32>> {
    ranges::parse(&fs::read_to_string(file).ok()?)
}

/// Whether the kernel has weights of block devices. The root cgroup has no such file; its children do, once the
/// controller is enabled for them. Until then the kernel is assumed to have them.
fn can_weigh(root: &Path) -> bool {
    let children = fs::read_dir(root).into_iter().flatten().flatten().map(|entry| entry.path());
    let with_controller: Vec<_> = children.filter(|child| child.join("io.max").exists()).collect();
    let weighs = |child: &Path| child.join("io.weight").exists() || child.join("io.bfq.weight").exists();
    with_controller.is_empty() || with_controller.iter().any(|child| weighs(child))
}
