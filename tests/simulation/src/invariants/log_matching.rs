//! If two logs have an entry with the same index and term, they are equal up to it (raft dissertation, figure 3.2, "Log
//! Matching"). This includes entries that are never committed.

use std::collections::BTreeMap;

use anyhow::ensure;
use skep_manager::raft::LogSummary;

use super::Invariant;
use crate::sys;
use crate::world::World;

pub struct LogMatching;

impl Invariant for LogMatching {
    fn name(&self) -> &'static str {
        "logs that share an entry are equal up to it"
    }

    /// Once a second.
    fn on_tick(&mut self, world: &World) -> anyhow::Result<()> {
        if sys::elapsed().subsec_nanos() != 0 {
            return Ok(());
        }
        let logs: Vec<_> = world.managers().map(|(machine, manager)| (&machine.name, manager.raft().log())).collect();
        for (at, (one, log)) in logs.iter().enumerate() {
            let log: BTreeMap<u64, &LogSummary> = log.iter().map(|entry| (entry.index, entry)).collect();
            for (other, others) in &logs[..at] {
                let pairs = others.iter().rev().filter_map(|entry| Some((*log.get(&entry.index)?, entry)));
                let differing = pairs.skip_while(|(a, b)| a.term != b.term).find(|(a, b)| a != b);
                ensure!(differing.is_none(), "{one} and {other} have {differing:?}");
            }
        }
        Ok(())
    }
}
