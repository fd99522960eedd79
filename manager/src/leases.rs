//! The leader's grants of leases. [`skep_proto::model::standby`] has the rules.

use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use skep_core::volumes::protection::may_grant;
use skep_proto::model::NodeId;
use skep_proto::model::standby::LEASE_WAIT;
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

impl Times {
    fn record(&mut self, volumes: &[String]) {
        for name in volumes {
            if self.last.insert(name.clone(), Instant::now()).is_none() {
                self.last.retain(|_, at| at.elapsed() < LEASE_WAIT);
            }
        }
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
        if !may_grant(&store.view(), node, volumes) {
            return false;
        }
        times.record(volumes);
        true
    }

    /// How long a grant for the volume may still be in use.
    pub fn remaining(&self, volume: &str) -> Duration {
        let times = self.times();
        LEASE_WAIT.saturating_sub(times.last.get(volume).map_or(times.term_began, |last| *last).elapsed())
    }

    fn times(&self) -> MutexGuard<'_, Times> {
        self.0.lock()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_leader_waits_for_its_own_grants_and_for_those_before_its_term() {
        let grants = Grants::default();
        let second = Duration::from_secs(1);
        tokio::time::advance(60 * second).await;
        grants.begin_term();
        tokio::time::advance(second).await;
        assert_eq!(grants.remaining("data"), LEASE_WAIT - second);
        grants.times().record(&["data".into()]);
        assert!(!grants.grant(&Store::default(), NodeId(1), &["other".into()]));
        assert_eq!([grants.remaining("data"), grants.remaining("other")], [LEASE_WAIT, LEASE_WAIT - second]);
    }
}
