//! Which volumes were frozen for nearly as long as they may be. It is kept in memory only.

use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::MutexGuard;
use skep_proto::model::Timestamp;

use super::Volumes;

/// Longer than the time between two nightly backups.
const KEPT: Duration = Duration::from_secs(36 * 3600);

/// A pause of more than half its limit.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct LongPause {
    pub length: Duration,
    pub limit: Duration,
    pub at: Timestamp,
}

impl Volumes {
    /// A long pause counts until one takes less than a third of its limit, so that the warning does not come and go.
    pub fn record_pause(&self, names: &[String], length: Duration, limit: Duration) {
        let mut pauses = self.pauses();
        let at = (self.0.clock)();
        for name in names {
            if length > limit / 2 {
                pauses.insert(name.clone(), LongPause { length, limit, at });
            } else if length < limit / 3 || pauses.get(name).is_some_and(|long| long.limit != limit) {
                pauses.remove(name);
            }
        }
    }

    /// By volume.
    pub fn long_pauses(&self) -> BTreeMap<String, LongPause> {
        let mut pauses = self.pauses();
        let now = (self.0.clock)();
        pauses.retain(|name, pause| now.since(pause.at) < KEPT && self.get(name).is_ok());
        pauses.clone()
    }

    fn pauses(&self) -> MutexGuard<'_, BTreeMap<String, LongPause>> {
        self.0.pauses.lock()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::super::NewVolume;
    use super::*;

    #[tokio::test]
    async fn a_long_pause_counts_until_a_clearly_shorter_one_or_a_higher_limit() {
        let root = tempfile::tempdir().unwrap();
        let volumes = Volumes::open(root.path().into(), Arc::new(|| Timestamp(1))).await.unwrap();
        volumes.create(NewVolume { name: "db".into(), driver: "local".into(), ..NewVolume::default() }).await.unwrap();
        let counts = [(5, 10), (6, 10), (4, 10), (3, 10), (11, 10), (11, 25)].map(|(length, limit)| {
            volumes.record_pause(
                &["db".into(), "gone".into()],
                Duration::from_secs(length),
                Duration::from_secs(limit),
            );
            volumes.long_pauses().len()
        });
        assert_eq!(counts, [0, 1, 1, 0, 1, 0]);
    }
}
