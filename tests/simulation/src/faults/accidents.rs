//! Faults that break what Raft or the nodes' identities assume. The manual allows them only in a cluster that is
//! otherwise sound, so the cluster converges before each.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use parking_lot::Mutex;
use rand::RngExt;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use skep_control::Swarm;
use skep_daemon::restore::{self, RestoreTarget};
use skep_proto::model::node::CLUSTER_PORT;
use turmoil::Sim;

use super::{Faults, draw_duration};
use crate::invariants::acknowledged::Writes;
use crate::machine::Machine;
use crate::machine::disk::Image;
use crate::situation::Situation;
use crate::trace;
use crate::work::nodes;
use crate::world::World;

#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum Accident {
    /// A machine starts from its disk as it was earlier.
    OldDisk,
    /// Another machine starts from a copy of a worker's disk.
    Clone,
    /// All managers are lost, and one is restored from a backup.
    Restore,
    /// All managers but one are lost, and that one continues with `--force-new-cluster`.
    LostQuorum,
}

/// What was saved of a converged cluster.
#[derive(Clone)]
pub struct Saved {
    images: BTreeMap<String, Image>,
    backup: Arc<Mutex<Option<Vec<u8>>>>,
    writes: Writes,
}

/// An accident that has happened.
pub struct Aftermath {
    accident: Accident,
    /// The machine on which the operator acts.
    machine: Arc<Machine>,
    saved: Saved,
}

impl Saved {
    pub fn of(world: &World) -> anyhow::Result<Self> {
        let image = |machine: &Machine| Ok((machine.name.clone(), machine.disk.lock().image()?));
        let images = world.members().map(|(machine, _)| image(machine)).collect::<anyhow::Result<_>>()?;
        let saved = Self { images, backup: Arc::default(), writes: world.ledger.lock().writes.clone() };
        let backup = Arc::clone(&saved.backup);
        world.leader().context("there is no leader")?.serve(|swarm| async move {
            *backup.lock() = async { swarm.control()?.backup().await }.await.ok();
        });
        Ok(saved)
    }

    pub fn is_complete(&self) -> bool {
        self.backup.lock().is_some()
    }
}

impl Accident {
    /// `None` if the cluster has no machine that it could happen to.
    pub fn happen(
        self,
        saved: Saved,
        faults: &mut Faults,
        sim: &mut Sim<'_>,
        world: &mut World,
        rng: &mut StdRng,
    ) -> anyhow::Result<Option<Aftermath>> {
        let managers: Vec<_> = world.managers().map(|(machine, _)| Arc::clone(machine)).collect();
        let workers: Vec<_> = world
            .members()
            .map(|(machine, _)| Arc::clone(machine))
            .filter(|machine| machine.manager().is_none())
            .collect();
        let machine = match self {
            // Fewer managers would lose what they have acknowledged.
            Self::OldDisk if managers.len() >= 3 && rng.random_ratio(3, 4) => managers.choose(rng),
            Self::OldDisk | Self::Clone => workers.choose(rng),
            Self::Restore | Self::LostQuorum => managers.choose(rng),
        };
        let Some(machine) = machine.cloned() else { return Ok(None) };
        trace::fault(format_args!("{self:?} {}", machine.name));
        match self {
            Self::OldDisk => {
                let duration = draw_duration(rng);
                faults.strike(sim, world, rng, duration).power_off(&machine)?;
                machine.disk.lock().restore(&saved.images[&machine.name])?;
                machine.containers.lose_all();
                world.restored.insert(machine.name.clone());
            }
            Self::Clone => {
                world.copy.disk.lock().restore(&saved.images[&machine.name])?;
                world.copy.start(sim)?;
            }
            Self::Restore | Self::LostQuorum => {
                for lost in managers.iter().filter(|other| self == Self::Restore || other.name != machine.name) {
                    lost.power_off(sim, 0)?;
                    lost.disk.lock().restore(&Image::new())?;
                    lost.containers.lose_all();
                    world.ledger.lock().left.insert(lost.name.clone());
                }
                world.trouble_all(Duration::MAX / 2);
            }
        }
        Ok(Some(Aftermath { accident: self, machine, saved }))
    }
}

impl Aftermath {
    /// Does what the manual says. True if the cluster may have forgotten its latest history.
    pub fn repair(self, sim: &mut Sim<'_>, world: &mut World) -> anyhow::Result<bool> {
        let Self { accident, machine, saved } = self;
        match accident {
            Accident::OldDisk => return Ok(false),
            Accident::Clone => return Ok(world.copy.power_off(sim, 0).map(|()| false)?),
            Accident::LostQuorum => nodes::init(&machine, true),
            Accident::Restore => {
                let backup = saved.backup.lock().clone().context("there is no backup")?;
                let target = RestoreTarget {
                    root: machine.name.clone().into(),
                    advertise: (machine.address, CLUSTER_PORT).into(),
                };
                machine.start_after(sim, async move {
                    match restore::run(&backup, target).await {
                        Ok(_) => trace::reach(Situation::Restored),
                        Err(error) => trace::fail("a backup can be restored", format_args!("{error:#}")),
                    }
                })?;
            }
        }
        trace::note(format_args!("the operator recovers the cluster on {}", machine.name));
        world.machines.iter().try_for_each(|machine| machine.start(sim))?;
        world.ledger.lock().rewind(&saved.writes);
        Ok(true)
    }
}
