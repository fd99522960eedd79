//! Retention never removes a backup that somebody has asked for, nor the last one of a lineage. The lineages are counted
//! here, apart from the product's: one ends when its volume has no record, or an operator lets it start empty.

use std::collections::BTreeMap;

use anyhow::ensure;

use super::Invariant;
use crate::machine::bucket::{Expired, sequences, take_expired};
use crate::observed::Observed;
use crate::situation::Situation;
use crate::trace;
use crate::world::World;

#[derive(Default)]
pub struct KeptBackups {
    /// By the name of a volume.
    lineages: BTreeMap<String, u32>,
    /// By volume and sequence: the lineage of a scheduled run.
    scheduled: BTreeMap<(String, u64), u32>,
}

impl Invariant for KeptBackups {
    fn name(&self) -> &'static str {
        "the last backup of a lineage stays"
    }

    fn on_state(&mut self, _: &World, _: &Observed, after: &Observed) -> anyhow::Result<()> {
        for (name, lineage) in &mut self.lineages {
            *lineage += u32::from(after.volumes_named(name).iter().all(|record| record.may_be_empty));
        }
        for record in after.volumes().values() {
            let Some(run) = record.backup_run.as_ref().filter(|run| !run.requested) else { continue };
            let lineage = *self.lineages.entry(record.name().to_owned()).or_default();
            self.scheduled.entry((record.name().to_owned(), run.sequence)).or_insert(lineage);
        }
        Ok(())
    }

    fn on_tick(&mut self, _: &World) -> anyhow::Result<()> {
        for Expired { volume: name, removed, by } in take_expired() {
            // A quick run begins and ends between two looks at the state.
            let current = self.lineages.get(&name).copied().unwrap_or_default();
            self.scheduled.entry((name.clone(), by)).or_insert(current);
            let lineage_of = |sequence: u64| self.scheduled.get(&(name.clone(), sequence));
            ensure!(lineage_of(removed).is_some(), "the backup {removed} of {name} was made on request");
            let is_successor = |sequence: &u64| *sequence > removed && lineage_of(*sequence) == lineage_of(removed);
            ensure!(sequences(&name).iter().any(is_successor), "{removed} was the last backup of its data in {name}");
            trace::reach(Situation::BackupExpired);
        }
        Ok(())
    }
}
