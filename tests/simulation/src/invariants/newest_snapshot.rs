//! A manager never replaces its newest snapshot by an older one: its log may be purged up to the newest.

use std::collections::BTreeMap;

use anyhow::ensure;

use super::Invariant;
use crate::world::World;

#[derive(Default)]
pub struct NewestSnapshot {
    /// By machine, while its manager runs.
    newest: BTreeMap<String, (u64, Option<u64>)>,
}

impl Invariant for NewestSnapshot {
    fn name(&self) -> &'static str {
        "a manager keeps its newest snapshot"
    }

    fn on_tick(&mut self, world: &World) -> anyhow::Result<()> {
        let before = std::mem::take(&mut self.newest);
        for (machine, manager) in world.managers() {
            let name = &machine.name;
            let raft_id = manager.raft_id();
            let newest = machine.disk.lock().newest_snapshot();
            if let Some((_, old)) = before.get(name).filter(|(id, _)| *id == raft_id) {
                ensure!(*old <= newest, "{name} had a snapshot at {old:?}, and now has one at {newest:?}");
            }
            self.newest.insert(name.clone(), (raft_id, newest));
        }
        Ok(())
    }
}
