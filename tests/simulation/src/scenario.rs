//! What a seed decides before the run: the size of the cluster, and when which fault or operation happens.

use std::str::FromStr;
use std::time::Duration;

use clap::ValueEnum;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};

use skep_proto::model::version::{CLUSTER_VERSION, OLDEST_VERSION};

use crate::faults::Fault;
use crate::faults::accidents::Accident;
use crate::faults::hardships::Hardship;
use crate::work::Operation;
use crate::work::project::Flaw;

/// How long faults and operations happen.
pub const STORM: Duration = Duration::from_secs(60);
/// How long clients work before an accident, and after it.
pub const AROUND_ACCIDENT: Duration = Duration::from_secs(12);
/// Machines that are not in the cluster at first.
pub const SPARES: usize = 1;

/// Of a cluster as it is formed.
#[derive(Debug, Clone, Copy)]
pub struct Size {
    pub managers: usize,
    pub workers: usize,
}

pub struct Scenario {
    pub managers: usize,
    pub workers: usize,
    /// Of a message.
    pub longest_delay: Duration,
    /// The cluster version that the machines support at first.
    pub version: u32,
    /// Whether managers keep their whole log, as real ones do for long. Snapshots would hide faults of replication.
    pub keeps_log: bool,
    /// Beyond so many nodes every manager serves sessions: always, never, or depending on who joins and leaves.
    pub unshared_nodes: usize,
    /// They follow the storm, together.
    pub hardships: Vec<Hardship>,
    /// They follow those, one after the other.
    pub accidents: Vec<Accident>,
    /// At last, without faults, a release with each of these follows one that works.
    pub flaws: Vec<Flaw>,
    /// Whether a service is updated many times at the end.
    pub has_long_history: bool,
    /// By time. Those after the storm surround the accidents.
    pub events: Vec<Event>,
}

#[derive(Debug, Clone, Copy)]
pub struct Event {
    /// From the start of the storm.
    pub at: Duration,
    pub kind: Kind,
    /// Decides the details, so that leaving out one event changes no other.
    pub seed: u64,
}

#[derive(Debug, Clone, Copy)]
pub enum Kind {
    Fault(Fault),
    Operation(Operation),
}

impl FromStr for Size {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let parse = |(managers, workers): (&str, &str)| {
            Some(Self { managers: managers.parse().ok()?, workers: workers.parse().ok()? })
        };
        let size = text.split_once('+').and_then(parse);
        size.filter(|size| (1..=7).contains(&size.managers) && size.workers <= 40)
            .ok_or("write MANAGERS+WORKERS, from 1+0 to 7+40")
    }
}

impl Scenario {
    /// Each seed uses only some kinds of events: one kind often hides the effects of another (Groce et al., "Swarm
    /// Testing", 2012).
    pub fn draw(seed: u64, size: Option<Size>) -> Self {
        let rng = &mut StdRng::seed_from_u64(seed);
        let managers = *[1, 3, 3, 3, 3, 5].choose(rng).expect("there are some");
        let workers = rng.random_range(1..=5);
        let longest_delay = Duration::from_millis(rng.random_range(1..30));
        let Size { managers, workers } = size.unwrap_or(Size { managers, workers });
        let mut faults = Vec::new();
        for fault in Fault::value_variants() {
            if rng.random_ratio(2, 5) {
                faults.push(Kind::Fault(*fault));
            }
        }
        let work = Operation::value_variants().iter().filter(|kind| kind.is_essential() || rng.random_ratio(1, 2));
        let work: Vec<Kind> = work.copied().map(Kind::Operation).collect();
        let version = if rng.random_ratio(1, 4) { OLDEST_VERSION } else { CLUSTER_VERSION };
        let upgrades = if version < CLUSTER_VERSION { managers + workers + SPARES } else { 0 };
        let hardships = draw_hardships(rng);
        let accidents = draw_accidents(rng);
        let usual = Operation::value_variants().iter().filter(|kind| kind.is_essential());
        let usual: Vec<Kind> = usual.copied().map(Kind::Operation).collect();
        let storm = Duration::ZERO..STORM;
        let later = STORM..STORM + 2 * AROUND_ACCIDENT * accidents.len() as u32;
        let mut events = Vec::new();
        for (kinds, count, time) in [
            (faults, rng.random_range(3..25), &storm),
            (vec![Kind::Fault(Fault::Upgrade)], upgrades, &storm),
            (work, rng.random_range(30..120), &storm),
            (usual, 25 * accidents.len(), &later),
        ] {
            for _ in 0..count {
                let at = rng.random_range(time.clone());
                events.extend(kinds.choose(rng).map(|kind| Event { at, kind: *kind, seed: rng.random() }));
            }
        }
        // A reset doubles a request only if it hits one.
        for reset in events.clone().into_iter().filter(|event| matches!(event.kind, Kind::Fault(Fault::Resets))) {
            events.extend([(); 3].map(|()| Event {
                kind: Kind::Operation(Operation::Burst),
                seed: rng.random(),
                ..reset
            }));
        }
        events.sort_by_key(|event| event.at);
        let has_long_history = rng.random_ratio(1, 8);
        let keeps_log = rng.random_ratio(if accidents.is_empty() { 1 } else { 4 }, 8);
        let unshared_nodes = *[0, usize::MAX, managers + workers - 1].choose(rng).expect("there are some");
        let flaws = draw_flaws(rng);
        Self {
            managers,
            workers,
            longest_delay,
            version,
            keeps_log,
            unshared_nodes,
            hardships,
            accidents,
            flaws,
            has_long_history,
            events,
        }
    }
}

/// In three seeds of five: one or two lasting faults, and mostly a death.
fn draw_hardships(rng: &mut StdRng) -> Vec<Hardship> {
    let (deaths, others): (Vec<Hardship>, Vec<_>) = Hardship::value_variants().iter().partition(|one| one.is_death());
    let count = rng.random_range(1..=2);
    let mut drawn: Vec<_> = others.sample(rng, count).copied().collect();
    if let Some(death) = deaths.choose(rng)
        && rng.random_ratio(3, 4)
    {
        drawn.push(*death);
    }
    if rng.random_ratio(3, 5) { drawn } else { Vec::new() }
}

/// In two seeds of five. Half of the further accidents repeat the one before.
fn draw_accidents(rng: &mut StdRng) -> Vec<Accident> {
    let mut drawn: Vec<Accident> = Vec::new();
    while drawn.len() < 3 && rng.random_ratio(2, 5) {
        let again = if !drawn.is_empty() && rng.random() { drawn.last().copied() } else { None };
        drawn.extend(again.or(Accident::value_variants().choose(rng).copied()));
    }
    drawn
}

/// In one seed of three.
fn draw_flaws(rng: &mut StdRng) -> Vec<Flaw> {
    let count = if rng.random_ratio(1, 3) { rng.random_range(1..=3) } else { 0 };
    Flaw::value_variants().sample(rng, count).copied().collect()
}
