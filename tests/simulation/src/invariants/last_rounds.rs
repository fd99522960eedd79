//! A standby that takes over after a last round has the owner's last write, and the owner writes no further one.

use anyhow::ensure;
use skep_proto::model::recovery::LastRound;

use super::Invariant;
use crate::observed::Observed;
use crate::situation::Situation;
use crate::trace;
use crate::world::World;

#[derive(Default)]
pub struct LastRounds;

impl Invariant for LastRounds {
    fn name(&self) -> &'static str {
        "a last round loses nothing"
    }

    fn on_state(&mut self, world: &World, _: &Observed, state: &Observed) -> anyhow::Result<()> {
        let machine = |node| {
            world
                .machines
                .iter()
                .find(|machine| state.nodes().get(node).is_some_and(|node| node.description.hostname == machine.name))
        };
        for record in state.volumes().values() {
            let to = record
                .recovery
                .as_ref()
                .filter(|recovery| recovery.last_round == Some(LastRound::Sent))
                .and_then(|recovery| recovery.to);
            let Some((owner, standby)) = machine(record.owner).zip(to.and_then(machine)) else { continue };
            let name = record.name();
            let disk = &standby.containers.disk;
            let copy = disk.standbys().get(name).map(|generation| generation.content);
            let copy = copy.or_else(|| disk.capture(name).ok());
            let original = owner.containers.disk.capture(name).ok();
            ensure!(copy == original, "{} has {copy:?} of {name}, but {} has {original:?}", standby.name, owner.name);
            trace::reach(Situation::LastRoundSent);
        }
        Ok(())
    }
}
