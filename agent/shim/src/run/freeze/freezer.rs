//! The freezer of a container's cgroup (kernel documentation: cgroup-v1/freezer-subsystem, cgroup-v2). Never waits.

use std::collections::HashSet;
use std::fs;
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use rustix::process::{Pid, Signal, kill_process};

const V1: &str = "freezer.state";
const V2: &str = "cgroup.freeze";

pub struct Freezer {
    dir: PathBuf,
    is_v1: bool,
}

impl Freezer {
    /// Finds the freezer among the directories of a cgroup.
    pub fn find(dirs: &[impl AsRef<Path>]) -> io::Result<Self> {
        let with = |file: &str| {
            let dir = dirs.iter().map(AsRef::as_ref).find(|dir| dir.join(file).exists())?;
            Some(Self { dir: dir.to_owned(), is_v1: file == V1 })
        };
        with(V1).or_else(|| with(V2)).ok_or_else(|| io::Error::other("the container's cgroup has no freezer"))
    }

    pub fn dir(&self) -> &Path {
        &self.dir
    }

    /// Thaws the processes, or begins to freeze them.
    pub fn set(&self, is_frozen: bool) -> io::Result<()> {
        match self.is_v1 {
            true => self.write(V1, if is_frozen { "FROZEN" } else { "THAWED" }),
            false => self.write(V2, if is_frozen { "1" } else { "0" }),
        }
    }

    /// Whether all processes have stopped.
    pub fn is_frozen(&self) -> bool {
        let (file, line) = if self.is_v1 { (V1, "FROZEN") } else { ("cgroup.events", "frozen 1") };
        fs::read_to_string(self.dir.join(file)).is_ok_and(|text| text.lines().any(|found| found == line))
    }

    /// Kills all processes, so that none runs another instruction. On version 1 a frozen process dies only when it is
    /// thawed, so each has its signal before that.
    pub fn kill(&self) -> io::Result<()> {
        // The signals are sent in any case.
        let _ = self.set(true);
        if !self.is_v1 {
            // Exists since Linux 5.14.
            let _ = self.write("cgroup.kill", "1");
        }
        let mut killed = HashSet::new();
        // A process that was not frozen yet may have forked.
        while kill_new(&self.dir, &mut killed) {}
        self.set(false)
    }

    fn write(&self, file: &str, value: &str) -> io::Result<()> {
        fs::File::options().write(true).open(self.dir.join(file))?.write_all(value.as_bytes())
    }
}

/// Kills the processes in and below a cgroup that are not in `killed`; `false` if there are none.
fn kill_new(root: &Path, killed: &mut HashSet<Pid>) -> bool {
    let before = killed.len();
    let mut dirs = vec![root.to_owned()];
    while let Some(dir) = dirs.pop() {
        let text = fs::read_to_string(dir.join("cgroup.procs")).unwrap_or_default();
        for pid in text.lines().filter_map(|line| Pid::from_raw(line.parse().ok()?)) {
            if killed.insert(pid) {
                // Fails if the process has ended.
                let _ = kill_process(pid, Signal::KILL);
            }
        }
        let entries = fs::read_dir(&dir).into_iter().flatten().flatten();
        dirs.extend(entries.filter(|entry| entry.file_type().is_ok_and(|t| t.is_dir())).map(|entry| entry.path()));
    }
    killed.len() > before
}
