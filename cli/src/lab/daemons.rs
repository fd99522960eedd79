//! The daemons of a lab's nodes.

use std::fs::OpenOptions;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::Context;

use super::process::ProcessId;
use super::state::{LabState, NodeState};

/// Lines shown of a daemon's log when the lab fails to start.
const TAIL_LINES: usize = 15;

/// Starts a node's daemon in its namespace, in a process group of its own, so that it survives this command.
pub fn spawn(dir: &Path, state: &mut LabState, name: &str) -> anyhow::Result<()> {
    let cgroup = state.cgroup();
    let registries = state.insecure_registries.clone();
    let extra_args = state.daemon_args.clone();
    let node = state.node(name)?;
    let home = dir.join(&node.name);
    std::fs::create_dir_all(&home)?;
    let log =
        OpenOptions::new().create(true).append(true).open(log_path(dir, name)).context("opening the daemon's log")?;
    let mut command = Command::new(std::env::current_exe().context("finding the path of skep")?);
    command.arg("daemon");
    command.arg("--root").arg(home.join("root")).arg("--run-dir").arg(home.join("run"));
    command.args(["--node-name", &node.name]);
    command.arg("--host").arg(node.docker_host());
    command.args(["--listen-addr", &format!("{}:2377", node.address), "--advertise-addr", &node.address.to_string()]);
    command.args(["--cgroup-parent", &format!("/{cgroup}/{}", node.name)]);
    for registry in &registries {
        command.args(["--insecure-registry", registry]);
    }
    command.args(&extra_args);
    command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log).process_group(0);
    let child = std::thread::scope(|scope| {
        scope
            .spawn(|| super::enter(dir, state, name).and_then(|()| command.spawn().context("starting a daemon")))
            .join()
            .expect("the thread does not panic")
    })?;
    state.node_mut(name)?.process = Some(ProcessId::of(&child).context("the daemon ended at once")?);
    Ok(())
}

/// Sends SIGKILL. False when the daemon does not run.
pub fn kill(node: &mut NodeState) -> anyhow::Result<bool> {
    if !is_running(node) {
        return Ok(false);
    }
    node.process.take().map_or(Ok(()), ProcessId::kill).context("killing the daemon")?;
    Ok(true)
}

pub fn is_running(node: &NodeState) -> bool {
    node.process.is_some_and(ProcessId::is_running)
}

fn log_path(dir: &Path, name: &str) -> PathBuf {
    dir.join(name).join("daemon.log")
}

/// Last lines of a daemon's log.
pub fn log_tail(dir: &Path, name: &str) -> Option<String> {
    let text = std::fs::read_to_string(log_path(dir, name)).ok()?;
    let lines: Vec<&str> = text.lines().collect();
    let tail = lines[lines.len().saturating_sub(TAIL_LINES)..].join("\n");
    (!tail.is_empty()).then_some(tail)
}
