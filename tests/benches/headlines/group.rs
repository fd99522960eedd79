//! The processes of one engine, by their cgroup: what they take, those that have ended included. Containers have cgroups of their own.

use std::fs;
use std::path::{Path, PathBuf};

pub struct Group {
    dir: PathBuf,
    is_v2: bool,
}

impl Group {
    /// Runs `start` in a new cgroup: what it starts stays there, and so does what that starts.
    pub fn around<T>(name: &str, start: impl FnOnce() -> T) -> (Self, T) {
        let root = Path::new("/sys/fs/cgroup");
        let is_v2 = root.join("cgroup.controllers").exists();
        let root = if is_v2 { root.to_owned() } else { root.join("cpuacct") };
        let group = Self { dir: root.join(name), is_v2 };
        fs::create_dir_all(&group.dir).expect("cgroups can be made");
        let own = root.join(own_group(is_v2).trim_start_matches('/'));
        enter(&group.dir);
        let started = start();
        enter(&own);
        (group, started)
    }

    /// Processor time until now, in seconds.
    pub fn cpu(&self) -> f64 {
        let read = |name| fs::read_to_string(self.dir.join(name)).expect("the cgroup counts processor time");
        let number = |text: &str| text.trim().parse::<f64>().expect("a number");
        if self.is_v2 {
            let text = read("cpu.stat");
            number(text.lines().find_map(|line| line.strip_prefix("usage_usec ")).expect("usage_usec is always there"))
                / 1e6
        } else {
            number(&read("cpuacct.usage")) / 1e9
        }
    }

    /// Proportional set size of all processes, in bytes.
    pub fn memory(&self) -> f64 {
        self.sum_of("Pss:")
    }

    /// The part of [`Self::memory`] that no file backs, which the kernel cannot drop.
    pub fn anonymous_memory(&self) -> f64 {
        self.sum_of("Pss_Anon:")
    }

    fn sum_of(&self, field: &str) -> f64 {
        let pids = fs::read_to_string(self.dir.join("cgroup.procs")).expect("the cgroup lists its processes");
        let sum: u64 = pids.lines().filter_map(|pid| pss(pid, field)).sum();
        (sum * 1024) as f64
    }
}

fn enter(dir: &Path) {
    fs::write(dir.join("cgroup.procs"), std::process::id().to_string()).expect("root may change its cgroup");
}

/// Where this process is: proc(5), `cgroup`, whose lines are `id:controllers:path`.
fn own_group(is_v2: bool) -> String {
    let text = fs::read_to_string("/proc/self/cgroup").expect("each process has cgroups");
    let is_ours = |controllers: &str| match is_v2 {
        true => controllers.is_empty(),
        false => controllers.split(',').any(|name| name == "cpuacct"),
    };
    let mut lines = text.lines().filter_map(|line| line.split_once(':')?.1.split_once(':'));
    lines.find(|(controllers, _)| is_ours(controllers)).expect("the hierarchy is mounted").1.to_owned()
}

/// KiB; none of a process that has just ended.
fn pss(pid: &str, field: &str) -> Option<u64> {
    let text = fs::read_to_string(format!("/proc/{pid}/smaps_rollup")).ok()?;
    text.lines().find_map(|line| line.strip_prefix(field))?.split_whitespace().next()?.parse().ok()
}
