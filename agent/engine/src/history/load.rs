//! What services used on this node, and what its gateway answered for them: a line for each step, in a file for each day since the Unix epoch.

use std::collections::BTreeMap;
use std::fs;
use std::io;

use serde::{Deserialize, Deserializer, Serialize, Serializer};
use skep_proto::model::Timestamp;
use skep_proto::model::history::{HistoryQuery, LOAD_STEP_SECONDS, LoadHistory, MAX_LOAD_POINTS, Origin, StepLoad};
use skep_proto::model::load::LoadPoint;
use skep_proto::model::traffic::Counts;

use super::{History, json_lines, number_of, paths_in};

const DAY: u64 = 86_400;
const SECOND: u64 = 1_000_000_000;

/// A service on a node.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct LoadKey {
    pub node_id: String,
    pub stack: String,
    pub service: String,
}

/// The sums of the current step.
#[derive(Default)]
pub struct StepSums {
    /// Its beginning, in seconds.
    at: u64,
    samples: u64,
    sums: BTreeMap<LoadKey, StepLoad>,
    requests: BTreeMap<LoadKey, Counts>,
}

/// One step.
#[derive(Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Stored {
    at: u64,
    #[serde(rename = "NodeID")]
    node_id: String,
    services: Vec<StoredLoad>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    requests: Vec<StoredRequests>,
}

/// What a service used in one step.
struct StoredLoad {
    stack: String,
    service: String,
    load: StepLoad,
}

/// An array, which keeps the lines short.
impl Serialize for StoredLoad {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let StepLoad { cpu, memory, peak_memory } = self.load;
        (&self.stack, &self.service, cpu, memory, peak_memory).serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for StoredLoad {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let (stack, service, cpu, memory, peak_memory) = Deserialize::deserialize(deserializer)?;
        Ok(Self { stack, service, load: StepLoad { cpu, memory, peak_memory } })
    }
}

/// What the gateway answered for a service in one step.
struct StoredRequests {
    stack: String,
    service: String,
    counts: Counts,
}

/// An array, which keeps the lines short.
impl Serialize for StoredRequests {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        (&self.stack, &self.service, &self.counts).serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for StoredRequests {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let (stack, service, counts) = Deserialize::deserialize(deserializer)?;
        Ok(Self { stack, service, counts })
    }
}

impl StepSums {
    fn stored(&self) -> Vec<Stored> {
        let mut nodes = BTreeMap::<&String, Stored>::new();
        for (LoadKey { node_id: node, stack, service }, sum) in &self.sums {
            let load = StoredLoad { stack: stack.clone(), service: service.clone(), load: sum.mean(self.samples) };
            nodes.entry(node).or_default().services.push(load);
        }
        for (LoadKey { node_id: node, stack, service }, counts) in &self.requests {
            let requests = StoredRequests { stack: stack.clone(), service: service.clone(), counts: counts.clone() };
            nodes.entry(node).or_default().requests.push(requests);
        }
        nodes.into_iter().map(|(node, stored)| Stored { at: self.at, node_id: node.clone(), ..stored }).collect()
    }
}

impl History {
    /// Adds answers of the gateway to the next measurement. It never waits for the disk.
    pub fn record_requests(&self, key: LoadKey, counts: &Counts) {
        if !self.limits.keep.is_zero() && counts.requests() > 0 {
            self.answered.lock().entry(key).or_default().add(counts);
        }
    }

    /// Adds one measurement of all running containers of tasks. The first one of a step writes the step before it.
    pub fn record_load(&self, now: Timestamp, points: Vec<(Origin, LoadPoint)>) -> io::Result<()> {
        if self.limits.keep.is_zero() {
            return Ok(());
        }
        let at = step_of(now.0 / 1000, LOAD_STEP_SECONDS);
        let mut step = self.step.lock();
        let ended = if step.at == at {
            Vec::new()
        } else {
            std::mem::replace(&mut *step, StepSums { at, ..StepSums::default() }).stored()
        };
        step.samples += 1;
        for (key, counts) in std::mem::take(&mut *self.answered.lock()) {
            step.requests.entry(key).or_default().add(&counts);
        }
        for (origin, point) in points {
            let load = StepLoad { cpu: point.cpu.into(), memory: point.memory, peak_memory: point.memory };
            let key = LoadKey { node_id: origin.node_id, stack: origin.stack, service: origin.service };
            step.sums.entry(key).or_default().add(load);
        }
        let path = |stored: &Stored| self.root.join(format!("load/{}.jsonl", stored.at / DAY));
        ended.iter().try_for_each(|stored| json_lines::append(&path(stored), stored).map(drop))
    }

    /// # Errors
    /// [`io::ErrorKind::InvalidInput`] if the answer would have too many points.
    pub fn load(&self, query: &HistoryQuery, now: Timestamp) -> io::Result<LoadHistory> {
        let length = query.step_seconds.max(LOAD_STEP_SECONDS);
        let since = step_of(query.since.unwrap_or_default() / SECOND, LOAD_STEP_SECONDS);
        let until = step_of((query.until.unwrap_or(u64::MAX) / SECOND).min(now.0 / 1000), LOAD_STEP_SECONDS);
        // The current step may be stored while the files are read, and must count once.
        let mut history = LoadHistory::default();
        let mut points = 0;
        let mut taken = None;
        let mut take = |stored: Stored| {
            if stored.node_id != query.node_id || !(since..=until).contains(&stored.at) || points > MAX_LOAD_POINTS {
                return;
            }
            if taken.replace(stored.at) == Some(stored.at) {
                return;
            }
            for StoredLoad { stack, service, load } in stored.services {
                if query.selects_service(&stack, &service) {
                    let sum = history.services.entry(service).or_default().entry(step_of(stored.at, length));
                    sum.or_insert_with(|| {
                        points += 1;
                        StepLoad::default()
                    })
                    .add(load);
                }
            }
            for StoredRequests { stack, service, counts } in stored.requests {
                if !query.selects_service(&stack, &service) {
                    continue;
                }
                let series = history.requests.entry(service).or_default();
                points += usize::from(!series.contains_key(&step_of(stored.at, length)));
                series.entry(step_of(stored.at, length)).or_default().add(&counts);
            }
        };
        let current = self.step.lock().stored();
        for path in paths_in(&self.root.join("load"))? {
            if number_of(&path).is_some_and(|day| (since / DAY..=until / DAY).contains(&day)) {
                json_lines::read(&path, &mut take)?;
            }
        }
        current.into_iter().for_each(&mut take);
        if points > MAX_LOAD_POINTS {
            let text = format!("the answer has more than {MAX_LOAD_POINTS} points: choose a longer step or less time");
            return Err(io::Error::new(io::ErrorKind::InvalidInput, text));
        }
        // The same divisor on all nodes, so that their parts can be added when a task has moved.
        let end = until + LOAD_STEP_SECONDS;
        for (at, load) in history.services.values_mut().flatten() {
            *load = load.mean((at.saturating_add(length).min(end) - since.max(*at)) / LOAD_STEP_SECONDS);
        }
        Ok(history)
    }

    pub(super) fn expire_load(&self, now: Timestamp) -> io::Result<()> {
        let oldest = (now.0 / 1000).saturating_sub(self.limits.keep.as_secs()) / DAY;
        let paths = paths_in(&self.root.join("load"))?.into_iter();
        paths.filter(|path| number_of(path).is_some_and(|day| day < oldest)).try_for_each(fs::remove_file)
    }
}

fn step_of(seconds: u64, length: u64) -> u64 {
    seconds - seconds % length
}
