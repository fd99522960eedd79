//! CPU, memory and requests of services over days.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::MissingNode;
use crate::model::traffic::{Counts, SlowPath};

/// The time between two stored points.
pub const LOAD_STEP_SECONDS: u64 = 300;
/// Points of all services in one answer.
pub const MAX_LOAD_POINTS: usize = 100_000;

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct LoadHistory {
    /// By the name of the service.
    pub services: BTreeMap<String, LoadSeries>,
    /// What the gateways have answered for their routes, by the name of the service.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub requests: BTreeMap<String, RequestSeries>,
    pub missing: Vec<MissingNode>,
}

/// By the beginning of the step, in seconds since the Unix epoch. A step in which no task ran is absent.
pub type LoadSeries = BTreeMap<u64, StepLoad>;

/// By the beginning of the step too. A step without a request is absent.
pub type RequestSeries = BTreeMap<u64, Counts>;

/// What the tasks of a service used together.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct StepLoad {
    /// The mean, in thousandths of one CPU.
    pub cpu: u64,
    /// The mean, in bytes.
    pub memory: u64,
    /// The most bytes that one container was measured with.
    pub peak_memory: u64,
}

impl StepLoad {
    pub fn add(&mut self, other: Self) {
        self.cpu = self.cpu.saturating_add(other.cpu);
        self.memory = self.memory.saturating_add(other.memory);
        self.peak_memory = self.peak_memory.max(other.peak_memory);
    }

    /// The mean of a sum of `count` points.
    pub fn mean(self, count: u64) -> Self {
        Self { cpu: self.cpu / count.max(1), memory: self.memory / count.max(1), ..self }
    }
}

impl LoadHistory {
    /// The slowest paths of each service, the slowest first.
    pub fn slowest(&self) -> Vec<(&str, SlowPath)> {
        let mut all = Vec::new();
        for (service, series) in &self.requests {
            let mut sum = Counts::default();
            series.values().for_each(|counts| sum.add(counts));
            all.extend(sum.slowest.into_iter().map(|slow| (service.as_str(), slow)));
        }
        all.sort_by_key(|(_, slow)| std::cmp::Reverse(slow.millis));
        all
    }

    /// Adds the load of another node.
    pub fn add(&mut self, other: Self) {
        for (service, series) in other.services {
            let sums = self.services.entry(service).or_default();
            series.into_iter().for_each(|(at, load)| sums.entry(at).or_default().add(load));
        }
        for (service, series) in other.requests {
            let sums = self.requests.entry(service).or_default();
            series.into_iter().for_each(|(at, counts)| sums.entry(at).or_default().add(&counts));
        }
    }
}
