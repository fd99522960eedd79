//! Cgroups of containers on version 1, version 2 and both side by side (hybrid).
//!
//! The shim creates cgroups; this module locates, kills, freezes and removes them. On a hybrid machine the
//! controllers of version 1 are used.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use skep_shim::protocol::CgroupValue;

use super::resources::settings::Setting;

/// The machine's hierarchies, and the parent cgroup of containers.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Cgroups {
    layout: Layout,
    parent: String,
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum Layout {
    /// Mount points by controller.
    V1(Arc<BTreeMap<String, PathBuf>>),
    V2(PathBuf),
}

/// Controllers of version 1 that containers get.
const CONTROLLERS: [&str; 12] = [
    "cpu",
    "cpuacct",
    "cpuset",
    "devices",
    "hugetlb",
    "memory",
    "pids",
    "perf_event",
    "blkio",
    "net_prio",
    "net_cls",
    "freezer",
];

impl Cgroups {
    /// Finds the hierarchies of this machine. `parent` is an absolute cgroup path (`/skep/n1`).
    ///
    /// # Errors
    /// When mounts cannot be read, or there is no usable hierarchy.
    pub fn detect(parent: &str) -> io::Result<Self> {
        let mounts = fs::read_to_string("/proc/self/mounts")?;
        Self::from_mounts(&mounts, parent).ok_or_else(|| {
            io::Error::new(io::ErrorKind::Unsupported, "no cgroup hierarchy is mounted on /sys/fs/cgroup")
        })
    }

    fn from_mounts(mounts: &str, parent: &str) -> Option<Self> {
        let mut v1 = BTreeMap::new();
        let mut v2 = None;
        for line in mounts.lines() {
            let mut fields = line.split(' ').skip(1);
            let (Some(point), Some(kind), Some(options)) = (fields.next(), fields.next(), fields.next()) else {
                continue;
            };
            match kind {
                "cgroup2" if v2.is_none() => v2 = Some(PathBuf::from(point)),
                "cgroup" => {
                    for controller in options.split(',').filter(|o| CONTROLLERS.contains(o)) {
                        v1.entry(controller.to_owned()).or_insert_with(|| PathBuf::from(point));
                    }
                }
                _ => {}
            }
        }
        let parent = normal(parent);
        // A hybrid machine has its controllers on version 1; version 2 has few or none.
        let layout = if v1.contains_key("devices") { Layout::V1(Arc::new(v1)) } else { Layout::V2(v2?) };
        Some(Self { layout, parent })
    }

    /// The cgroup version in use: 1 or 2.
    pub fn version(&self) -> u8 {
        match self.layout {
            Layout::V1(_) => 1,
            Layout::V2(_) => 2,
        }
    }

    pub fn parent(&self) -> &str {
        &self.parent
    }

    /// The same hierarchies for a container that has another parent cgroup; empty for the same one.
    pub fn below(&self, parent: &str) -> Self {
        let parent = if parent.is_empty() { self.parent.clone() } else { normal(parent) };
        Self { parent, layout: self.layout.clone() }
    }

    /// The root directory of a controller's hierarchy; `None` if the kernel does not have the controller.
    pub fn root(&self, controller: &str) -> Option<&Path> {
        match &self.layout {
            Layout::V1(points) => points.get(controller).map(PathBuf::as_path),
            Layout::V2(point) => Some(point),
        }
    }

    /// The parent cgroup's directory for a controller.
    pub fn parent_dir(&self, controller: &str) -> Option<PathBuf> {
        self.root(controller).map(|root| join(root, &self.parent))
    }

    /// The container's cgroup path, as in the OCI configuration.
    pub fn path(&self, name: &str) -> String {
        format!("{}/{name}", self.parent.trim_end_matches('/'))
    }

    /// The container's directories, one for each hierarchy.
    pub fn dirs(&self, name: &str) -> Vec<PathBuf> {
        let path = self.path(name);
        let mut dirs: Vec<PathBuf> = match &self.layout {
            Layout::V1(points) => points.values().map(|p| join(p, &path)).collect(),
            Layout::V2(point) => vec![join(point, &path)],
        };
        dirs.dedup();
        dirs.sort();
        dirs.dedup();
        dirs
    }

    /// The container's directory for a controller.
    pub fn dir(&self, controller: &str, name: &str) -> Option<PathBuf> {
        self.root(controller).map(|root| join(root, &self.path(name)))
    }

    /// The cgroup directory of a process; `process` is the content of its `/proc/PID/cgroup` (cgroups(7)).
    pub fn dir_of(&self, process: &str) -> Option<PathBuf> {
        let path_where = |wanted: fn(&str) -> bool| {
            process.lines().find_map(|line| {
                let (controllers, path) = line.split_once(':')?.1.split_once(':')?;
                wanted(controllers).then_some(path)
            })
        };
        match &self.layout {
            Layout::V1(points) => {
                let path = path_where(|controllers| controllers.split(',').any(|one| one == "devices"))?;
                Some(join(points.get("devices")?, path))
            }
            Layout::V2(point) => Some(join(point, path_where(str::is_empty)?)),
        }
    }

    /// Whether the kernel accounts for swap and can limit it. Some kernels are built or booted without it.
    pub fn counts_swap(&self) -> bool {
        match &self.layout {
            Layout::V1(points) => points.get("memory").is_some_and(|p| p.join("memory.memsw.limit_in_bytes").exists()),
            // The root cgroup has no limit files; its children do.
            Layout::V2(point) => {
                let below = fs::read_dir(point).into_iter().flatten().flatten();
                below.map(|entry| entry.path().join("memory.swap.max")).any(|file| file.exists())
            }
        }
    }

    /// The settings as files of the container's cgroup.
    ///
    /// # Errors
    /// When the kernel does not have a controller.
    pub fn values(&self, name: &str, settings: Vec<Setting>) -> io::Result<Vec<CgroupValue>> {
        let value = |setting: Setting| {
            let missing = || {
                let text = format!("this kernel has no cgroup controller {}", setting.controller);
                io::Error::new(io::ErrorKind::Unsupported, text)
            };
            let path = self.dir(setting.controller, name).ok_or_else(missing)?.join(setting.file);
            Ok(CgroupValue { path: path.display().to_string(), value: setting.value, optional: setting.optional })
        };
        settings.into_iter().map(value).collect()
    }

    /// On version 1, the container's directories of the controllers from which programs read their limits (JVM, .NET,
    /// Go). With `all` those of all controllers, which an engine in the container needs.
    pub fn controllers(&self, name: &str, all: bool) -> Vec<(&'static str, PathBuf)> {
        if self.version() == 2 {
            return Vec::new();
        }
        let read = ["cpu", "cpuacct", "cpuset", "memory", "pids"];
        let wanted = CONTROLLERS.into_iter().filter(|controller| all || read.contains(controller));
        wanted.filter_map(|controller| Some((controller, self.dir(controller, name)?))).collect()
    }

    /// The file whose `oom_kill` line counts processes killed because memory ran out.
    pub fn oom_file(&self, name: &str) -> Option<PathBuf> {
        let file = if self.version() == 1 { "memory.oom_control" } else { "memory.events" };
        Some(self.dir("memory", name)?.join(file))
    }

    /// The directory to attach a device program to; `None` on version 1, whose devices controller does that job.
    pub fn device_dir(&self, name: &str) -> Option<PathBuf> {
        if self.version() == 2 { self.dir("devices", name) } else { None }
    }

    /// Pids of the container's processes, also of those in cgroups that it has created; empty if it has no cgroup.
    pub fn pids(&self, name: &str) -> Vec<u32> {
        let mut dirs: Vec<_> = self.dir("devices", name).into_iter().collect();
        let mut pids = Vec::new();
        while let Some(dir) = dirs.pop() {
            let text = fs::read_to_string(dir.join("cgroup.procs")).unwrap_or_default();
            pids.extend(text.lines().filter_map(|line| line.parse::<u32>().ok()));
            let entries = fs::read_dir(&dir).into_iter().flatten().flatten();
            dirs.extend(entries.filter(|entry| entry.file_type().is_ok_and(|t| t.is_dir())).map(|entry| entry.path()));
        }
        // A process may have moved meanwhile.
        pids.sort_unstable();
        pids.dedup();
        pids
    }

    /// Freezes or thaws the container, and waits for the new state.
    ///
    /// # Errors
    /// When the kernel has no freezer, or the state does not change within two seconds.
    pub fn freeze(&self, name: &str, frozen: bool) -> io::Result<()> {
        let dir = self.dir("freezer", name).ok_or(io::ErrorKind::Unsupported)?;
        let (file, words, state, want) = match (self.version(), frozen) {
            (1, true) => ("freezer.state", "FROZEN", "freezer.state", "FROZEN"),
            (1, false) => ("freezer.state", "THAWED", "freezer.state", "THAWED"),
            (_, true) => ("cgroup.freeze", "1", "cgroup.events", "frozen 1"),
            (_, false) => ("cgroup.freeze", "0", "cgroup.events", "frozen 0"),
        };
        for _ in 0..200 {
            // Version 1 may get stuck while freezing; writing again helps (kernel documentation,
            // cgroup-v1/freezer-subsystem).
            fs::write(dir.join(file), words)?;
            if fs::read_to_string(dir.join(state))?.contains(want) {
                return Ok(());
            }
            std::thread::sleep(Duration::from_millis(10));
        }
        Err(io::Error::new(io::ErrorKind::TimedOut, format!("cgroup {name} did not become {want} within two seconds")))
    }

    /// Kills every process of the container, including new ones, until none is left or a second has passed.
    pub fn kill_all(&self, name: &str) {
        if self.version() == 2
            && let Some(dir) = self.dir("", name)
        {
            // Exists since Linux 5.14; the loop serves older kernels.
            let _ = fs::write(dir.join("cgroup.kill"), "1");
        }
        for _ in 0..100 {
            let mut pids = self.pids(name);
            // Zombies are dead: their parent reaps them later.
            pids.retain(|pid| is_alive(*pid));
            if pids.is_empty() {
                return;
            }
            for pid in pids {
                if let Some(pid) = i32::try_from(pid).ok().and_then(rustix::process::Pid::from_raw) {
                    // Fails if the process has ended already.
                    let _ = rustix::process::kill_process(pid, rustix::process::Signal::KILL);
                }
            }
            if self.version() == 1 && self.dir("freezer", name).is_some_and(|d| d.exists()) {
                // A frozen process handles the signal only after it is thawed.
                let _ = self.dir("freezer", name).map(|d| fs::write(d.join("freezer.state"), "THAWED"));
            }
            std::thread::sleep(Duration::from_millis(10));
        }
    }

    /// Removes the container's directories. Waits up to a second, because the kernel needs a moment after the last
    /// process ends.
    ///
    /// # Errors
    /// When a directory is still busy after that.
    pub fn remove(&self, name: &str) -> io::Result<()> {
        for dir in self.dirs(name) {
            remove_dir(&dir)?;
        }
        Ok(())
    }
}

fn is_alive(pid: u32) -> bool {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
    stat.rsplit_once(") ").is_some_and(|(_, rest)| !rest.starts_with(['Z', 'X']))
}

/// An absolute path without `.`, `..` and superfluous slashes: a cgroup cannot be outside its hierarchy.
fn normal(path: &str) -> String {
    let mut parts: Vec<&str> = Vec::new();
    for part in path.split('/') {
        match part {
            "" | "." => {}
            ".." => drop(parts.pop()),
            part => parts.push(part),
        }
    }
    format!("/{}", parts.join("/"))
}

fn join(point: &Path, path: &str) -> PathBuf {
    point.join(path.trim_start_matches('/'))
}

fn remove_dir(dir: &Path) -> io::Result<()> {
    for wait in [0, 1, 2, 5, 10, 20, 50, 100, 200, 300, 300] {
        std::thread::sleep(Duration::from_millis(wait));
        match fs::remove_dir(dir) {
            Ok(()) => return Ok(()),
            Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(()),
            Err(e) if e.raw_os_error() == Some(libc::EBUSY) => {}
            Err(e) => return Err(e),
        }
        // Containers may leave behind cgroups that they created.
        for child in fs::read_dir(dir).into_iter().flatten().flatten() {
            if child.file_type().is_ok_and(|t| t.is_dir()) {
                let _ = remove_dir_once(&child.path());
            }
        }
    }
    fs::remove_dir(dir)
}

fn remove_dir_once(dir: &Path) -> io::Result<()> {
    for child in fs::read_dir(dir)?.flatten() {
        if child.file_type()?.is_dir() {
            remove_dir_once(&child.path())?;
        }
    }
    fs::remove_dir(dir)
}

#[cfg(test)]
mod tests {
    use super::*;

    const V1: &str = "cgroup /sys/fs/cgroup/cpu,cpuacct cgroup rw,relatime,cpu,cpuacct 0 0\n\
        cgroup /sys/fs/cgroup/devices cgroup rw,relatime,devices 0 0\n\
        cgroup /sys/fs/cgroup/systemd cgroup rw,relatime,name=systemd 0 0\n";
    const V2: &str = "cgroup2 /sys/fs/cgroup/unified cgroup2 rw,relatime 0 0\n";

    #[test]
    fn a_hybrid_machine_uses_version_one_and_lists_a_shared_mount_once() {
        let cgroups = Cgroups::from_mounts(&format!("{V1}{V2}"), "skep/n1/").unwrap();
        assert_eq!(cgroups.version(), 1);
        assert_eq!(cgroups.path("c"), "/skep/n1/c");
        let dirs = ["/sys/fs/cgroup/cpu,cpuacct/skep/n1/c", "/sys/fs/cgroup/devices/skep/n1/c"].map(PathBuf::from);
        assert_eq!(cgroups.dirs("c"), dirs);
        assert_eq!(cgroups.device_dir("c"), None);
        assert_eq!(cgroups.below("").path("c"), "/skep/n1/c");
        assert_eq!(cgroups.below("batch/../../night/").path("c"), "/night/c");
        let own = cgroups.dir_of("7:cpu,cpuacct:/other\n4:devices:/system.slice/skep.service\n0::/\n");
        assert_eq!(own, Some(PathBuf::from("/sys/fs/cgroup/devices/system.slice/skep.service")));
    }

    #[test]
    fn version_two_alone_needs_a_device_program() {
        let cgroups = Cgroups::from_mounts("cgroup2 /sys/fs/cgroup cgroup2 rw 0 0\n", "/").unwrap();
        assert_eq!(cgroups.version(), 2);
        assert_eq!(cgroups.dirs("c"), [PathBuf::from("/sys/fs/cgroup/c")]);
        assert_eq!(cgroups.device_dir("c"), Some(PathBuf::from("/sys/fs/cgroup/c")));
        assert_eq!(cgroups.dir_of("0::/a.slice\n"), Some(PathBuf::from("/sys/fs/cgroup/a.slice")));
        assert_eq!(Cgroups::from_mounts("proc /proc proc rw 0 0", "/"), None);
    }
}
