//! Finds and signals processes of a lab on the host.

use std::path::Path;

use rustix::process::{Pid, Signal, kill_process};

/// Processes of a node's containers, sorted: those in the lab's cgroup for that node.
pub fn pids_of(cgroup: &str, node: &str) -> Vec<u64> {
    let mut pids = Vec::new();
    // All hierarchies have the same processes: `pids` exists on all kernels with v1, and `unified` is v2 beside it.
    for root in ["/sys/fs/cgroup/pids", "/sys/fs/cgroup/unified", "/sys/fs/cgroup"] {
        collect(&Path::new(root).join(cgroup).join(node), &mut pids);
        if !pids.is_empty() {
            break;
        }
    }
    pids.sort_unstable();
    pids
}

fn collect(dir: &Path, pids: &mut Vec<u64>) {
    let text = std::fs::read_to_string(dir.join("cgroup.procs")).unwrap_or_default();
    pids.extend(text.lines().filter_map(|l| l.parse::<u64>().ok()));
    let Ok(entries) = std::fs::read_dir(dir) else { return };
    entries.flatten().filter(|e| e.path().is_dir()).for_each(|e| collect(&e.path(), pids));
}

/// Shims of a daemon: those whose arguments are below the same root.
pub fn shims(daemon: u64) -> Vec<u64> {
    let arguments = words(daemon);
    let root =
        arguments.iter().position(|w| w == "--root").and_then(|i| arguments.get(i + 1)).cloned().unwrap_or_default();
    processes(|words| {
        words.first().is_some_and(|w| w.ends_with("skep-shim")) && words.iter().any(|w| w.starts_with(&root))
    })
}

/// Name servers whose files are below a root.
pub fn name_servers(root: &Path) -> Vec<u64> {
    processes(|words| words.get(1).is_some_and(|w| w == "net") && words.iter().any(|w| Path::new(w).starts_with(root)))
}

/// Processes of a node's containers that run a program of this name.
pub fn pids_named(cgroup: &str, node: &str, program: &str) -> Vec<u64> {
    let is_named = |pid: &u64| words(*pid).first().is_some_and(|word| word.rsplit('/').next() == Some(program));
    pids_of(cgroup, node).into_iter().filter(is_named).collect()
}

fn words(pid: u64) -> Vec<String> {
    let bytes = std::fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
    String::from_utf8_lossy(&bytes).split('\0').map(str::to_owned).collect()
}

/// Processes with a matching command line.
fn processes(matches: impl Fn(&[String]) -> bool) -> Vec<u64> {
    let Ok(entries) = std::fs::read_dir("/proc") else { return Vec::new() };
    let all = entries.flatten().filter_map(|e| e.file_name().to_str()?.parse::<u64>().ok());
    all.filter(|pid| matches(&words(*pid))).collect()
}

/// Sends SIGKILL.
pub fn kill(pid: u64) {
    signal(pid, Signal::KILL);
}

/// Sends SIGTERM, as systemd does to stop a service.
pub fn terminate(pid: u64) {
    signal(pid, Signal::TERM);
}

fn signal(pid: u64, signal: Signal) {
    let pid = i32::try_from(pid).ok().and_then(Pid::from_raw).expect("the number of a process");
    // The process may have ended already.
    _ = kill_process(pid, signal);
}
