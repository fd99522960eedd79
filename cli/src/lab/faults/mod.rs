//! Faults that last until they are healed: slow disks, delay, loss and NAT.
//!
//! They are part of `lab.json`, and survive a node's power failure. All rules are in the bridge's namespace, so a node
//! sees only their effects. A lab without faults has no rule and no process for them.

pub mod delay;
pub mod disk;
mod loss;
mod nat;

use std::collections::BTreeMap;
use std::fmt;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use anyhow::Context;
use serde::{Deserialize, Serialize};
use skep_proto::units::format_duration;

use super::network;
use super::process::ProcessId;
use super::state::LabState;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Fault {
    /// Added to each flush.
    SlowDisk(Duration),
    /// Added in each direction.
    Delay(Duration),
    /// Percent of the frames in each direction.
    Loss(u8),
    /// An idle mapping expires after this time.
    Nat(Duration),
}

/// A node, or the link between two nodes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FaultTarget {
    pub node: String,
    pub peer: Option<String>,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct Faults {
    /// At most one fault of each kind for a target.
    active: Vec<(FaultTarget, Fault)>,
    /// The processes that hold frames back, by their delay in milliseconds.
    delay_lines: BTreeMap<u64, ProcessId>,
    /// The conntrack zone of the latest NAT.
    last_zone: u16,
}

/// Adds a fault, or replaces the target's fault of that kind.
pub fn inject(dir: &Path, state: &mut LabState, target: &FaultTarget, fault: Fault) -> anyhow::Result<()> {
    let before = state.faults.active.clone();
    state.faults.set(target, fault);
    apply(dir, state, target, fault).inspect_err(|_| {
        state.faults.active = before;
        // This ends the lines that were started in vain. The first error is the one to report.
        let _ = apply(dir, state, target, fault);
    })
}

/// Ends the faults of a target. Returns whether it had any.
pub fn heal(dir: &Path, state: &mut LabState, target: &FaultTarget) -> anyhow::Result<bool> {
    let ended: Vec<_> = state.faults.active.extract_if(.., |(of, _)| of == target).collect();
    ended.iter().try_for_each(|(target, fault)| apply(dir, state, target, *fault))?;
    Ok(!ended.is_empty())
}

/// Puts all faults into effect on a new bridge.
pub fn restore(dir: &Path, state: &mut LabState) -> anyhow::Result<()> {
    state.faults.active.clone().iter().try_for_each(|(target, fault)| apply(dir, state, target, *fault))
}

/// Extends the faults to a node's new port. Only the rules of delays are bound to links, and not to their names.
pub fn reconnect(dir: &Path, state: &mut LabState) -> anyhow::Result<()> {
    if state.faults.delay_lines.is_empty() { Ok(()) } else { delay::apply(dir, state) }
}

/// Makes the kernel agree with the state, for one kind of fault.
fn apply(dir: &Path, state: &mut LabState, target: &FaultTarget, kind: Fault) -> anyhow::Result<()> {
    match kind {
        // The process that delays flushes reads `lab.json`.
        Fault::SlowDisk(_) => Ok(()),
        Fault::Delay(_) => delay::apply(dir, state),
        Fault::Loss(_) => loss::apply(dir, &state.faults),
        Fault::Nat(_) => nat::apply(dir, state, &target.node),
    }
}

/// Starts a hidden subcommand of `skep lab` in the bridge's namespace, where `down` finds it and `power-off` does not.
fn spawn(dir: &Path, arguments: [&str; 2], stdin: Stdio, stdout: Stdio) -> anyhow::Result<Child> {
    let mut command = Command::new(std::env::current_exe().context("finding the path of skep")?);
    command.arg("lab").args(arguments).arg("--dir").arg(dir);
    command.stdin(stdin).stdout(stdout).stderr(Stdio::null()).process_group(0);
    network::on_bridge(dir, || command.spawn().with_context(|| format!("starting skep lab {}", arguments[0])))
}

impl FaultTarget {
    /// The order of a pair does not matter.
    pub fn new(a: &str, b: Option<&str>) -> Self {
        Self { node: b.map_or(a, |b| a.min(b)).to_owned(), peer: b.map(|b| a.max(b).to_owned()) }
    }

    /// Whether the traffic between two nodes is affected.
    fn covers(&self, a: &str, b: &str) -> bool {
        let is_end = |name: &str| name == a || name == b;
        is_end(&self.node) && self.peer.as_deref().is_none_or(is_end)
    }
}

impl Faults {
    /// The faults of a node and of its links, in words.
    pub fn describe(&self, node: &str) -> Vec<String> {
        let describe = |(target, fault): &(FaultTarget, Fault)| match &target.peer {
            None => (target.node == node).then(|| fault.to_string()),
            Some(peer) if target.node == node => Some(format!("{fault} to {peer}")),
            Some(peer) => (peer == node).then(|| format!("{fault} to {}", target.node)),
        };
        self.active.iter().filter_map(describe).collect()
    }

    fn set(&mut self, target: &FaultTarget, fault: Fault) {
        let kind = std::mem::discriminant(&fault);
        self.active.retain(|(of, old)| of != target || std::mem::discriminant(old) != kind);
        self.active.push((target.clone(), fault));
    }

    /// The faults that affect the traffic between two nodes.
    fn between<'a>(&'a self, a: &'a str, b: &'a str) -> impl Iterator<Item = Fault> + 'a {
        self.active.iter().filter(move |(target, _)| target.covers(a, b)).map(|(_, fault)| *fault)
    }

    /// The faults of a node as a whole.
    fn of<'a>(&'a self, node: &'a str) -> impl Iterator<Item = Fault> + 'a {
        self.between(node, node)
    }
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::SlowDisk(time) => write!(f, "slow-disk {}", format_duration(*time)),
            Self::Delay(time) => write!(f, "delay {}", format_duration(*time)),
            Self::Loss(percent) => write!(f, "loss {percent}%"),
            Self::Nat(timeout) => write!(f, "nat {}", format_duration(*timeout)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_fault_replaces_that_of_the_same_kind_and_target() {
        let mut faults = Faults::default();
        faults.set(&FaultTarget::new("m1", None), Fault::Loss(1));
        faults.set(&FaultTarget::new("m1", Some("w1")), Fault::Loss(2));
        faults.set(&FaultTarget::new("w1", Some("m1")), Fault::Loss(3));
        faults.set(&FaultTarget::new("m1", None), Fault::Delay(Duration::from_millis(150)));
        assert_eq!(faults.describe("m1"), ["loss 1%", "loss 3% to w1", "delay 150ms"]);
        assert_eq!(faults.describe("w1"), ["loss 3% to m1"]);
    }

    #[test]
    fn a_link_has_its_own_faults_and_those_of_both_ends() {
        let mut faults = Faults::default();
        faults.set(&FaultTarget::new("m1", None), Fault::Loss(1));
        faults.set(&FaultTarget::new("m1", Some("w1")), Fault::Loss(2));
        faults.set(&FaultTarget::new("w2", None), Fault::Loss(3));
        let between = |a, b| faults.between(a, b).collect::<Vec<_>>();
        assert_eq!(between("w1", "m1"), [Fault::Loss(1), Fault::Loss(2)]);
        assert_eq!(between("m1", "w2"), [Fault::Loss(1), Fault::Loss(3)]);
        assert_eq!(between("w1", "w3"), []);
        assert_eq!(faults.of("m1").collect::<Vec<_>>(), [Fault::Loss(1)]);
    }
}
