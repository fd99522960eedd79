//! What a seed decides before the run: the size of the cluster, and when which fault or operation happens.

use std::time::Duration;

use clap::ValueEnum;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{Rng, SeedableRng};

use crate::faults::Fault;
use crate::work::Operation;

/// How long faults and operations happen.
pub const STORM: Duration = Duration::from_secs(60);

pub struct Scenario {
    pub managers: usize,
    pub workers: usize,
    /// Of a message.
    pub longest_delay: Duration,
    /// By time.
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

impl Scenario {
    /// Each seed uses only some kinds of events: one kind often hides the effects of another (Groce et al., "Swarm
    /// Testing", 2012).
    pub fn draw(seed: u64) -> Self {
        let rng = &mut StdRng::seed_from_u64(seed);
        let managers = *[1, 3, 3, 3, 3, 5].choose(rng).expect("there are some");
        let (workers, longest_delay) = (rng.random_range(1..=5), Duration::from_millis(rng.random_range(2..40)));
        let faults = Fault::value_variants().iter().filter(|_| rng.random_ratio(2, 5));
        let faults: Vec<Kind> = faults.copied().map(Kind::Fault).collect();
        let work = Operation::value_variants().iter().filter(|kind| kind.is_essential() || rng.random_ratio(1, 2));
        let work: Vec<Kind> = work.copied().map(Kind::Operation).collect();
        let mut events = Vec::new();
        for (kinds, count) in [(faults, rng.random_range(3..25)), (work, rng.random_range(30..120))] {
            for _ in 0..count {
                let at = STORM.mul_f64(rng.random());
                events.extend(kinds.choose(rng).map(|kind| Event { at, kind: *kind, seed: rng.random() }));
            }
        }
        events.sort_by_key(|event| event.at);
        Self { managers, workers, longest_delay, events }
    }
}
