//! What must hold whatever happens, one invariant a file.

pub mod acknowledged;
mod cluster_version;
mod consent;
pub mod convergence;
mod harmless_undo;
mod justified_stops;
mod kept_backups;
mod known_networks;
mod last_rounds;
mod left_workers;
mod log_matching;
mod member_distance;
mod newest_snapshot;
mod no_harm;
pub mod no_leftovers;
mod one_address;
mod one_holder;
mod one_host;
mod one_leader;
mod one_owner;
mod one_start;
mod one_task_per_slot;
mod own_secrets;
mod plans;
pub mod progress;
mod reboots;
pub mod releases;
mod routes;
mod running_time;
mod same_state;
mod sound_nodes;
mod true_findings;
mod update_parallelism;
mod volumes;
mod whole_points;

use crate::machine::Machine;
use crate::machine::containers::Deed;
use crate::observed::Observed;
use crate::world::World;

pub trait Invariant {
    fn name(&self) -> &'static str;

    /// Some manager has applied a later version than all before.
    fn on_state(&mut self, _world: &World, _before: &Observed, _after: &Observed) -> anyhow::Result<()> {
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

    /// The managers were lost, and the cluster continues from an earlier state.
    fn on_new_history(&mut self) {}
}

pub fn all() -> Vec<Box<dyn Invariant>> {
    vec![
        Box::<whole_points::WholePoints>::default(),
        Box::<last_rounds::LastRounds>::default(),
        Box::<reboots::Reboots>::default(),
        Box::<one_leader::OneLeader>::default(),
        Box::<same_state::SameState>::default(),
        Box::new(one_owner::OneOwner),
        Box::<one_task_per_slot::OneTaskPerSlot>::default(),
        Box::new(one_holder::OneHolder),
        Box::new(one_address::OneAddress),
        Box::<member_distance::MemberDistance>::default(),
        Box::<one_start::OneStart>::default(),
        Box::<own_secrets::OwnSecrets>::default(),
        Box::<update_parallelism::UpdateParallelism>::default(),
        Box::<justified_stops::JustifiedStops>::default(),
        Box::new(sound_nodes::SoundNodes),
        Box::<volumes::Volumes>::default(),
        Box::new(routes::Routes),
        Box::<plans::Plans>::default(),
        Box::new(kept_backups::KeptBackups::default()),
        Box::new(known_networks::KnownNetworks),
        Box::new(log_matching::LogMatching),
        Box::<newest_snapshot::NewestSnapshot>::default(),
        Box::new(one_host::OneHost),
        Box::new(cluster_version::ClusterVersion),
        Box::new(left_workers::LeftWorkers),
        Box::<releases::Releases>::default(),
        Box::<harmless_undo::HarmlessUndo>::default(),
        Box::<consent::Consent>::default(),
        Box::new(progress::Progress),
        Box::<running_time::RunningTime>::default(),
        Box::<no_harm::NoHarm>::default(),
        Box::<true_findings::TrueFindings>::default(),
    ]
}
