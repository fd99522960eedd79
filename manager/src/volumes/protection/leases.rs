//! The leader's grants of leases. [`skep_proto::model::standby`] has the rules.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use skep_proto::model::recovery::LastRound;
use skep_proto::model::standby::LEASE_WAIT;
use skep_proto::model::{ClusterVolume, NodeId};
use tokio::time::Instant;

use crate::store::Store;

pub struct Grants(Mutex<Times>);

struct Times {
    /// An earlier leader may have granted until then.
    term_began: Instant,
    /// By volume.
    last: BTreeMap<String, Instant>,
}

impl Default for Grants {
    fn default() -> Self {
        Self(Mutex::new(Times { term_began: Instant::now(), last: BTreeMap::new() }))
    }
}

impl Grants {
    /// Call it before the planner of a term starts.
    pub fn begin_term(&self) {
        *self.times() = Times { term_began: Instant::now(), last: BTreeMap::new() };
    }

    /// Whether `node` may write to these volumes. The caller has confirmed its leadership since the request arrived.
    pub fn grant(&self, store: &Store, node: NodeId, volumes: &[String]) -> bool {
        // The state is read under the lock: a planner that has seen a failover then also sees every grant before it.
        let mut times = self.times();
        let state = store.view();
        let may_write = |record: &ClusterVolume| {
            record.recovery.as_ref().is_none_or(|r| r.to == Some(node) || r.last_round == Some(LastRound::Stopping))
        };
        if !volumes.iter().all(|name| state.volume_on(name, node).is_some_and(|record| may_write(record))) {
            return false;
        }
        for name in volumes {
            if times.last.insert(name.clone(), Instant::now()).is_none() {
                times.last.retain(|_, at| at.elapsed() < LEASE_WAIT);
            }
        }
        true
    }

    /// How long a grant for the volume may still be in use.
    pub fn remaining(&self, volume: &str) -> Duration {
        let times = self.times();
        LEASE_WAIT.saturating_sub(times.last.get(volume).map_or(times.term_began, |last| *last).elapsed())
    }

    fn times(&self) -> MutexGuard<'_, Times> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
