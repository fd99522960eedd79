//! At most one manager leads in a term (raft dissertation, figure 3.2, "Election Safety").

use std::collections::BTreeMap;

use anyhow::ensure;

use super::Invariant;
use crate::situation::Situation;
use crate::trace;
use crate::world::World;

#[derive(Default)]
pub struct OneLeader {
    by_term: BTreeMap<u64, String>,
}

impl Invariant for OneLeader {
    fn name(&self) -> &'static str {
        "a term has one leader"
    }

    fn on_tick(&mut self, world: &World) -> anyhow::Result<()> {
        for (machine, manager) in world.managers() {
            let Some(term) = manager.raft().term_led() else { continue };
            if !self.by_term.is_empty() && !self.by_term.contains_key(&term) {
                trace::reach(Situation::NewLeader);
            }
            let first = self.by_term.entry(term).or_insert_with(|| machine.name.clone());
            ensure!(*first == machine.name, "{first} and {} led in term {term}", machine.name);
        }
        Ok(())
    }

    fn on_new_history(&mut self) {
        self.by_term.clear();
    }
}
