//! Plans faults from a seed. Each fault is undone before the end.

use std::collections::BTreeSet;
use std::fmt;
use std::time::Duration;

use super::Random;

/// A fault of a lab, or its repair. Nodes are named.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Fault {
    /// Kills the daemon with SIGKILL.
    Kill(String),
    /// Kills the name server with SIGKILL; the daemon must restart it.
    KillNames(String),
    /// Removes all processes, mounts, links and the namespace of the node.
    PowerOff(String),
    /// Starts a killed daemon, or a node without power.
    Start(String),
    /// Sets the node's link down.
    Cut(String),
    /// Sets the node's link up, and ends its slow disk, delay, loss and NAT.
    Heal(String),
    /// Drops all frames between two nodes.
    Part(String, String),
    /// Stops dropping or delaying frames between two nodes.
    Join(String, String),
    /// Fills the disk of one of [`SMALL_DISKS`].
    Fill(String),
    Free(String),
    /// Adds this many milliseconds to each flush of the node.
    SlowDisk(String, u64),
    /// Adds this many milliseconds in each direction, to all traffic of a node or to that with one other node.
    Delay(String, Option<String>, u64),
    /// Drops this percentage of the node's frames.
    Loss(String, u64),
    /// Puts a worker behind NAT.
    Nat(String),
}

/// The nodes whose disks can be filled.
pub const SMALL_DISKS: [&str; 2] = ["m2", "w2"];

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Kill(node) => write!(f, "kill {node}"),
            Self::KillNames(node) => write!(f, "kill the name server of {node}"),
            Self::PowerOff(node) => write!(f, "power-off {node}"),
            Self::Start(node) => write!(f, "start {node}"),
            Self::Cut(node) => write!(f, "cut {node}"),
            Self::Heal(node) => write!(f, "heal {node}"),
            Self::Part(a, b) => write!(f, "cut {a} {b}"),
            Self::Join(a, b) => write!(f, "heal {a} {b}"),
            Self::Fill(node) => write!(f, "fill the disk of {node}"),
            Self::Free(node) => write!(f, "free the disk of {node}"),
            Self::SlowDisk(node, millis) => write!(f, "slow-disk {node} --by {millis}ms"),
            Self::Delay(node, None, millis) => write!(f, "delay {node} --by {millis}ms"),
            Self::Delay(a, Some(b), millis) => write!(f, "delay {a} {b} --by {millis}ms"),
            Self::Loss(node, percent) => write!(f, "loss {node} --percent {percent}"),
            Self::Nat(node) => write!(f, "nat {node}"),
        }
    }
}

/// Minimum and maximum time between two faults, in milliseconds.
const PAUSE: (u64, u64) = (300, 2500);
/// Minimum and maximum duration of a fault, in milliseconds. Short ones hit nodes that are still starting.
const GONE: (u64, u64) = (200, 9000);
/// Added to the duration of a slow disk, delay, loss or NAT, which need time to have an effect.
const LINGER: u64 = 3000;

/// Returns the faults in order, each with its time, which is before `within`.
pub fn plan(seed: u64, nodes: &[String], within: Duration) -> Vec<(Duration, Fault)> {
    let within = u64::try_from(within.as_millis()).unwrap_or(u64::MAX);
    // A generator of its own, so that a longer run starts like a shorter one.
    let mut random = Random::new(seed ^ 0x5c4e_d01e);
    let managers: Vec<&String> = nodes.iter().filter(|n| n.starts_with('m')).collect();
    let mut planned: Vec<(u64, u64, Fault)> = Vec::new();
    // Nodes with a fault, and the end of each.
    let mut busy: Vec<(u64, BTreeSet<String>)> = Vec::new();
    let mut now = 500;
    let mut number = 0;
    while now < within {
        busy.retain(|(until, _)| *until > now);
        let node = random.pick(nodes).clone();
        let other = random.pick(nodes).clone();
        let kind = random.below(24);
        let gone = GONE.0 + random.below(GONE.1 - GONE.0) * random.below(100) / 100;
        // Usually a majority of managers stays. In one of six cases it may not, and then no write may be acknowledged.
        let may_take_majority = random.below(6) == 0;
        let is_busy = |name: &String| busy.iter().any(|(_, names)| names.contains(name));
        let lost = managers.iter().filter(|m| is_busy(m) || **m == &node).count();
        let fits = lost * 2 < managers.len() || may_take_majority || !node.starts_with('m');
        let until = now + gone + if kind < 16 { 0 } else { LINGER };
        let is_pair = node != other && !is_busy(&other);
        let heal = Some(Fault::Heal(node.clone()));
        if !is_busy(&node) && fits && until < within {
            let (begin, end) = match kind {
                0..4 => (Fault::Kill(node.clone()), Some(Fault::Start(node.clone()))),
                4..6 => (Fault::PowerOff(node.clone()), Some(Fault::Start(node.clone()))),
                6..9 => (Fault::Cut(node.clone()), heal),
                9..11 if is_pair => {
                    (Fault::Part(node.clone(), other.clone()), Some(Fault::Join(node.clone(), other.clone())))
                }
                11..15 if SMALL_DISKS.contains(&&*node) => (Fault::Fill(node.clone()), Some(Fault::Free(node.clone()))),
                11..13 => (Fault::Kill(node.clone()), Some(Fault::Start(node.clone()))),
                9..11 | 13..16 => (Fault::KillNames(node.clone()), None),
                16..18 if !node.starts_with('m') => (Fault::Nat(node.clone()), heal),
                16..20 => (Fault::SlowDisk(node.clone(), 20 + random.below(281)), heal),
                20 if is_pair => (
                    Fault::Delay(node.clone(), Some(other.clone()), 10 + random.below(141)),
                    Some(Fault::Join(node.clone(), other.clone())),
                ),
                20..22 => (Fault::Delay(node.clone(), None, 10 + random.below(141)), heal),
                _ => (Fault::Loss(node.clone(), 1 + random.below(10)), heal),
            };
            let mut names = BTreeSet::from([node]);
            if let Fault::Part(_, b) | Fault::Delay(_, Some(b), _) = &begin {
                names.insert(b.clone());
            }
            planned.push((now, number, begin));
            if let Some(end) = end {
                planned.push((until, number + 1, end));
                busy.push((until, names));
            }
            number += 2;
        }
        now += PAUSE.0 + random.below(PAUSE.1 - PAUSE.0);
    }
    planned.sort();
    planned.into_iter().map(|(at, _, fault)| (Duration::from_millis(at), fault)).collect()
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;

    use super::*;

    fn nodes() -> Vec<String> {
        ["m1", "m2", "m3", "w1", "w2"].map(String::from).to_vec()
    }

    #[test]
    fn the_schedule_depends_on_the_seed_only() {
        let minute = Duration::from_secs(60);
        assert_eq!(plan(7, &nodes(), minute), plan(7, &nodes(), minute));
        assert_ne!(plan(7, &nodes(), minute), plan(8, &nodes(), minute));
    }

    #[test]
    fn every_fault_is_undone_and_only_hits_nodes_without_one() {
        let mut kinds = HashSet::new();
        for seed in 0..200 {
            let mut broken = BTreeSet::new();
            for (at, fault) in plan(seed, &nodes(), Duration::from_secs(60)) {
                assert!(at < Duration::from_secs(60));
                kinds.insert(std::mem::discriminant(&fault));
                match &fault {
                    Fault::Kill(n) | Fault::PowerOff(n) => assert!(broken.insert(Fault::Start(n.clone())), "{fault}"),
                    Fault::Cut(n)
                    | Fault::SlowDisk(n, _)
                    | Fault::Delay(n, None, _)
                    | Fault::Loss(n, _)
                    | Fault::Nat(n) => assert!(broken.insert(Fault::Heal(n.clone())), "{fault}"),
                    Fault::Part(a, b) | Fault::Delay(a, Some(b), _) => {
                        assert!(broken.insert(Fault::Join(a.clone(), b.clone())), "{fault}")
                    }
                    Fault::Fill(n) => assert!(broken.insert(Fault::Free(n.clone())), "{fault}"),
                    Fault::KillNames(_) => {}
                    end => assert!(broken.remove(end), "{fault} without a fault"),
                }
            }
            assert!(broken.is_empty(), "seed {seed} leaves {broken:?}");
        }
        assert_eq!(kinds.len(), 14, "all kinds of faults occur");
    }
}
