//! Epochs identify and order the operations on a volume, such as moves, failovers and backups.

use skep_proto::model::ClusterVolume;

use crate::store::State;

/// Issues epochs. They start from the time in milliseconds, so that they also grow for a record that was deleted and
/// created again, and after the managers were restored from a backup.
pub(super) struct Epochs(u64);

impl Epochs {
    pub(super) fn of(state: &State) -> Self {
        Self(state.volumes().values().map(|record| latest(record)).fold(state.now().0, u64::max))
    }

    pub(super) fn next(&mut self) -> u64 {
        self.0 += 1;
        self.0
    }

    /// The next epoch, which is also later than one that a node has reported.
    pub(super) fn after(&mut self, reported: u64) -> u64 {
        self.0 = self.0.max(reported);
        self.next()
    }
}

fn latest(record: &ClusterVolume) -> u64 {
    let saved = record.backups.iter().filter_map(|history| history.last.as_ref()).map(|last| last.sequence);
    let running = record.backup_run.iter().map(|run| run.sequence);
    record.standbys.iter().map(|standby| standby.epoch).chain(saved).chain(running).fold(record.epoch, u64::max)
}
