//! When the keys of a planner are planned.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use skep_proto::model::Timestamp;

/// The keys that wait for a round, and those that are in one.
pub struct Queue<K> {
    due: BTreeSet<K>,
    later: BTreeMap<K, Timestamp>,
    running: BTreeSet<K>,
}

impl<K> Default for Queue<K> {
    fn default() -> Self {
        Self { due: BTreeSet::new(), later: BTreeMap::new(), running: BTreeSet::new() }
    }
}

impl<K: Ord + Clone> Queue<K> {
    pub fn add(&mut self, keys: impl IntoIterator<Item = K>) {
        self.due.extend(keys);
    }

    /// The keys for the next round.
    pub fn take(&mut self, limit: usize, now: Timestamp) -> Vec<K> {
        self.due.extend(self.later.extract_if(.., |_, at| *at <= now).map(|(key, _)| key));
        let keys: Vec<K> = self.ready().take(limit).cloned().collect();
        for key in &keys {
            self.due.remove(key);
            self.running.insert(key.clone());
        }
        keys
    }

    fn ready(&self) -> impl Iterator<Item = &K> {
        self.due.iter().filter(|key| !self.running.contains(key))
    }

    pub fn finish(&mut self, keys: &[K], again: Vec<(K, Timestamp)>, now: Timestamp) {
        for key in keys {
            self.running.remove(key);
        }
        for (key, at) in again {
            if at <= now {
                self.due.insert(key);
            } else {
                self.later.insert(key, at);
            }
        }
    }

    /// The time until the next round can start.
    pub fn wait(&self, now: Timestamp) -> Option<Duration> {
        match self.ready().next() {
            Some(_) => Some(Duration::ZERO),
            None => self.later.values().min().map(|at| at.since(now)),
        }
    }
}
