//! The log's time keeps running during an ordeal, also after a leader's clock was ahead. Verdicts, restart delays,
//! backups and most findings wait for it.

use std::time::Duration;

use anyhow::ensure;
use skep_proto::model::Timestamp;

use super::Invariant;
use crate::observed::Observed;
use crate::sys;
use crate::world::World;

/// An entry may be applied this long after it was stamped, and ten flushes.
const COMMIT: Duration = Duration::from_secs(15);

#[derive(Default)]
pub struct RunningTime {
    /// The true time and the log's at the first entry of the ordeal.
    began: Option<(Duration, Timestamp)>,
}

impl Invariant for RunningTime {
    fn name(&self) -> &'static str {
        "the cluster's time keeps running"
    }

    fn on_state(&mut self, world: &World, _: &Observed, state: &Observed) -> anyhow::Result<()> {
        let Some(ordeal) = &world.ordeal else {
            self.began = None;
            return Ok(());
        };
        let (at, time) = *self.began.get_or_insert((sys::elapsed(), state.now()));
        let passed = sys::elapsed() - at;
        let counted = state.now().since(time);
        ensure!(counted + COMMIT + 10 * ordeal.flush >= passed * 9 / 10, "it has counted {counted:?} in {passed:?}");
        Ok(())
    }
}
