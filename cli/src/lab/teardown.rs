//! Removes all that belongs to a lab: processes, mounts, namespaces, links, the nftables table, cgroups, files.
//!
//! This works whatever state the daemons left: processes are found by their network namespace, cgroup and arguments,
//! and mounts by their path below the lab's directory.

use std::collections::BTreeSet;
use std::fs;
use std::os::linux::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, bail};
use rustix::mount::UnmountFlags;
use rustix::process::{Pid, Signal};

use super::disks::{self, Disk, Journal};
use super::links::Links;
use super::state::{LabState, NodeState};
use super::{mounts, network};

/// A killed process may first wait for the disk: the last user of an overlay flushes the file system below it.
const TIMEOUT: Duration = Duration::from_secs(120);

/// Removes the lab. Can be repeated.
pub fn run(dir: &Path, state: &LabState) -> anyhow::Result<()> {
    LabProcesses { dir, namespaces: network::namespaces(dir, state), cgroup: state.cgroup() }.kill_processes()?;
    unmount_below(dir)?;
    Links::connect(None)?.delete(&network::host_link(state))?;
    // The table is missing after an interrupted `up`. Adding it first makes the deletion valid in any case.
    let table = network::host_table(state);
    network::nft(None, &format!("add table ip {table}\ndelete table ip {table}"))?;
    if state.forwarding_before == Some(false) {
        fs::write("/proc/sys/net/ipv4/ip_forward", "0").context("restoring net.ipv4.ip_forward")?;
    }
    remove_cgroups(&state.cgroup())?;
    remove_files(dir, state)
}

/// Simulates a power failure: only the node's files stay, and on a disk of its own only what was flushed. Can be
/// repeated.
pub fn power_off(dir: &Path, state: &LabState, node: &NodeState, journal: Journal) -> anyhow::Result<()> {
    let home = dir.join(&node.name);
    let namespace = network::namespace_path(dir, &node.name);
    let cgroup = format!("{}/{}", state.cgroup(), node.name);
    let processes = LabProcesses { dir: &home, namespaces: vec![namespace.clone()], cgroup: cgroup.clone() };
    let disk = Disk::find(dir, &node.name);
    let mut dead = None;
    if let Some(disk) = &disk {
        // Running processes would see the disk fail, and ending ones would flush it with their overlays.
        processes.stop_processes();
        dead = disk.cut_power(journal)?;
    }
    processes.kill_processes()?;
    network::disconnect_node(dir, node)?;
    unmount_below(&home)?;
    if let Some(dead) = dead {
        dead.remove()?;
    }
    if let Some(disk) = &disk {
        disk.mount()?;
    }
    unmount(&namespace)?;
    remove_cgroups(&cgroup)?;
    // On a real machine, this directory is a tmpfs.
    let run = home.join("run");
    if run.exists() {
        fs::remove_dir_all(&run).with_context(|| format!("removing {}", run.display()))?;
    }
    Ok(())
}

/// How to recognise processes of the lab, or of one of its nodes.
struct LabProcesses<'a> {
    /// Daemons, netd and shims have an argument below this directory.
    dir: &'a Path,
    namespaces: Vec<PathBuf>,
    cgroup: String,
}

impl LabProcesses<'_> {
    /// With version 1 of cgroups, a frozen process dies only when it is thawed.
    fn thaw(&self, pid: rustix::process::Pid) {
        let cgroups = fs::read_to_string(format!("/proc/{}/cgroup", pid.as_raw_nonzero())).unwrap_or_default();
        let freezer = cgroups.lines().find_map(|line| Some(line.split_once(":freezer:")?.1));
        if let Some(path) = freezer.filter(|path| path.contains(self.cgroup.trim_start_matches('/'))) {
            // The cgroup may be gone already.
            let _ = fs::write(format!("/sys/fs/cgroup/freezer{path}/freezer.state"), "THAWED");
        }
    }

    fn namespace_inodes(&self) -> BTreeSet<u64> {
        self.namespaces.iter().filter_map(|path| fs::metadata(path).ok()).map(|m| m.st_ino()).collect()
    }

    /// Sends SIGSTOP to all processes. Repeats the search until it finds no new one.
    fn stop_processes(&self) {
        let namespaces = self.namespace_inodes();
        let mut stopped = Vec::new();
        loop {
            let mut found = self.processes(&namespaces);
            found.retain(|pid| !stopped.contains(pid));
            if found.is_empty() {
                return;
            }
            for pid in found {
                // Errors are ignored: the process may have ended already.
                let _ = rustix::process::kill_process(pid, Signal::STOP);
                stopped.push(pid);
            }
        }
    }

    /// Kills all processes. Repeats the search, because a dying process may have started others.
    fn kill_processes(&self) -> anyhow::Result<()> {
        let namespaces = self.namespace_inodes();
        let deadline = Instant::now() + TIMEOUT;
        loop {
            let found = self.processes(&namespaces);
            if found.is_empty() {
                return Ok(());
            }
            if Instant::now() > deadline {
                bail!("processes {found:?} of the lab are still alive after SIGKILL");
            }
            for pid in &found {
                // Errors are ignored: the process may have ended already.
                let _ = rustix::process::kill_process(*pid, Signal::KILL);
            }
            found.into_iter().for_each(|pid| self.thaw(pid));
            std::thread::sleep(Duration::from_millis(20));
        }
    }

    fn processes(&self, namespaces: &BTreeSet<u64>) -> Vec<Pid> {
        let Ok(entries) = fs::read_dir("/proc") else { return Vec::new() };
        let own = rustix::process::getpid();
        entries
            .flatten()
            .filter_map(|entry| Some((entry.file_name().to_str()?.parse::<i32>().ok()?, entry.path())))
            .filter(|(_, path)| self.includes(path, namespaces))
            .filter_map(|(pid, _)| Pid::from_raw(pid))
            .filter(|pid| *pid != own)
            .collect()
    }

    fn includes(&self, process: &Path, namespaces: &BTreeSet<u64>) -> bool {
        if fs::read_to_string(process.join("stat"))
            .is_ok_and(|s| s.rsplit_once(") ").is_some_and(|(_, r)| r.starts_with('Z')))
        {
            return false;
        }
        let in_namespace = fs::metadata(process.join("ns/net")).is_ok_and(|m| namespaces.contains(&m.st_ino()));
        let marker = format!("/{}/", self.cgroup);
        let in_cgroup = fs::read_to_string(process.join("cgroup")).is_ok_and(|text| text.contains(&marker));
        let names_dir = fs::read(process.join("cmdline")).is_ok_and(|bytes| is_daemon_of(&bytes, self.dir));
        in_namespace || in_cgroup || names_dir
    }
}

/// Whether a command line is that of a daemon, netd or shim with an argument below the lab's directory.
fn is_daemon_of(command_line: &[u8], dir: &Path) -> bool {
    let text = String::from_utf8_lossy(command_line);
    let words: Vec<&str> = text.split('\0').collect();
    let Some((program, arguments)) = words.split_first() else { return false };
    let name = Path::new(program).file_name().unwrap_or_default().to_string_lossy();
    // Clients name sockets and files of the lab too.
    let is_server = name.starts_with("skep-shim") || matches!(arguments.first(), Some(&("daemon" | "net" | "gateway")));
    let prefix = format!("{}/", dir.display());
    name.starts_with("skep") && is_server && arguments.iter().any(|word| word.starts_with(&prefix))
}

/// Unmounts everything below a directory, the innermost first.
fn unmount_below(dir: &Path) -> anyhow::Result<()> {
    let mut points = mounts::points_below(dir)?;
    points.sort_by_key(|p| std::cmp::Reverse(p.as_os_str().len()));
    points.iter().try_for_each(|point| unmount(point))
}

/// Unmounts a path, if something is mounted there.
fn unmount(point: &Path) -> anyhow::Result<()> {
    match rustix::mount::unmount(point, UnmountFlags::DETACH) {
        Ok(()) | Err(rustix::io::Errno::INVAL | rustix::io::Errno::NOENT) => Ok(()),
        Err(error) => Err(error).with_context(|| format!("unmounting {}", point.display())),
    }
}

/// Removes the lab's cgroups from every hierarchy. Retries, because a cgroup is empty only some time after its
/// processes end.
fn remove_cgroups(name: &str) -> anyhow::Result<()> {
    let root = Path::new("/sys/fs/cgroup");
    let mut hierarchies = vec![root.to_owned()];
    hierarchies.extend(fs::read_dir(root)?.flatten().map(|e| e.path()).filter(|p| p.is_dir() && !p.is_symlink()));
    for top in hierarchies.iter().map(|h| h.join(name)).filter(|p| p.is_dir()) {
        let deadline = Instant::now() + TIMEOUT;
        while let Err(error) = remove_cgroup_tree(&top) {
            if Instant::now() > deadline {
                return Err(error);
            }
            std::thread::sleep(Duration::from_millis(20));
        }
    }
    Ok(())
}

/// Kills what is left in a cgroup: `/proc` does not show the cgroup of a process whose first thread has ended.
fn remove_cgroup_tree(path: &Path) -> anyhow::Result<()> {
    for entry in fs::read_dir(path)?.flatten().filter(|e| e.path().is_dir()) {
        remove_cgroup_tree(&entry.path())?;
    }
    let listed = fs::read_to_string(path.join("cgroup.procs")).unwrap_or_default();
    let left: Vec<i32> = listed.lines().filter_map(|line| line.parse().ok()).collect();
    for pid in left.iter().copied().filter_map(Pid::from_raw) {
        // Errors are ignored: the process may have ended already.
        let _ = rustix::process::kill_process(pid, Signal::KILL);
    }
    fs::remove_dir(path).with_context(|| format!("removing {}, which has the processes {left:?}", path.display()))
}

/// Removes the lab's files, the state file last, and the directory if it is then empty.
fn remove_files(dir: &Path, state: &LabState) -> anyhow::Result<()> {
    let homes = state.nodes.iter().map(|n| dir.join(&n.name)).chain([dir.join("netns"), disks::folder(dir)]);
    for path in homes.filter(|p| p.exists()) {
        fs::remove_dir_all(&path).with_context(|| format!("removing {}", path.display()))?;
    }
    fs::remove_file(LabState::path(dir)).context("removing lab.json")?;
    // Errors are ignored: the user may have other files there.
    let _ = fs::remove_dir(dir);
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_processes_of_skep_with_arguments_below_the_directory_belong_to_the_lab() {
        let dir = Path::new("/tmp/lab");
        let line = |words: &[&str]| words.join("\0").into_bytes();
        assert!(is_daemon_of(&line(&["/usr/bin/skep", "daemon", "--root", "/tmp/lab/m1/root"]), dir));
        assert!(is_daemon_of(&line(&["skep-shim", "/tmp/lab/m1/root/containers/ab"]), dir));
        assert!(!is_daemon_of(&line(&["skep", "lab", "down", "--dir", "/tmp/lab/"]), dir));
        assert!(!is_daemon_of(&line(&["/usr/bin/skep", "daemon", "--root", "/tmp/lab2/m1"]), dir));
        assert!(is_daemon_of(&line(&["skep", "net", "--dir", "/tmp/lab/m1/root/network/netd"]), dir));
        assert!(!is_daemon_of(&line(&["skep", "-H", "unix:///tmp/lab/m1/docker.sock", "events"]), dir));
        assert!(!is_daemon_of(&line(&["skep", "apply", "-f", "/tmp/lab/compose.yml"]), dir));
        assert!(!is_daemon_of(&line(&["vim", "/tmp/lab/m1/daemon.log"]), dir));
    }
}
