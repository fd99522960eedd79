//! What must hold whatever happens, one invariant a file.

pub mod acknowledged;
pub mod convergence;
mod justified_stops;
pub mod no_leftovers;
mod one_leader;
mod one_owner;
mod one_start;
mod one_task_per_slot;
mod own_secrets;
mod routes;
mod same_state;
mod sound_nodes;
mod update_parallelism;
mod volumes;

use skep_manager::store::State;

use crate::machine::Machine;
use crate::machine::containers::Deed;
use crate::world::World;

pub trait Invariant {
    fn name(&self) -> &'static str;

    /// Some manager has applied a later version than all before.
    fn on_state(&mut self, _world: &World, _before: &State, _after: &State) -> anyhow::Result<()> {
        Ok(())
    }

    /// An agent has started or stopped a container.
    fn on_deed(&mut self, _world: &World, _machine: &Machine, _deed: &Deed) -> anyhow::Result<()> {
        Ok(())
    }

    /// Called twenty times a second.
    fn on_tick(&mut self, _world: &World) -> anyhow::Result<()> {
        Ok(())
    }
}

pub fn all() -> Vec<Box<dyn Invariant>> {
    vec![
        Box::<one_leader::OneLeader>::default(),
        Box::<same_state::SameState>::default(),
        Box::new(one_owner::OneOwner),
        Box::<one_task_per_slot::OneTaskPerSlot>::default(),
        Box::<one_start::OneStart>::default(),
        Box::<own_secrets::OwnSecrets>::default(),
        Box::<update_parallelism::UpdateParallelism>::default(),
        Box::<justified_stops::JustifiedStops>::default(),
        Box::new(sound_nodes::SoundNodes),
        Box::<volumes::Volumes>::default(),
        Box::new(routes::Routes),
    ]
}
