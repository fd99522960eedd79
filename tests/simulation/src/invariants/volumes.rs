//! A volume has one writer that is not frozen, and no task starts on an empty or torn copy. It starts on an older one
//! only after a failover or a restore. The epoch of a record never falls. A shared volume has one writer for each slot,
//! all on one machine.
//!
//! Data counts once the managers know of it: a node that is lost before it reports a new volume takes that volume with
//! it. The managers record no new volume for a service that is being removed.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use anyhow::{bail, ensure};
use skep_proto::model::{Task, TaskId, TaskState};

use super::Invariant;
use crate::machine::Machine;
use crate::machine::containers::{Deed, volumes_of};
use crate::machine::volumes::Content;
use crate::observed::Observed;
use crate::work::specs::SHARED_VOLUME;
use crate::world::World;

#[derive(Default)]
pub struct Volumes {
    /// The machine with the data of each volume.
    homes: BTreeMap<String, String>,
    /// Tasks that were frozen when another one started with their volume.
    failed_over: BTreeSet<(String, TaskId)>,
    /// The next state is the first of a recovered cluster.
    is_recovered: bool,
}

impl Invariant for Volumes {
    fn name(&self) -> &'static str {
        "a volume has one writer and keeps its data"
    }

    fn on_new_history(&mut self) {
        self.is_recovered = true;
    }

    fn on_state(&mut self, world: &World, before: &Observed, state: &Observed) -> anyhow::Result<()> {
        if std::mem::take(&mut self.is_recovered) {
            // The managers cannot know a volume that was created after the backup on a machine that is now lost.
            self.homes.retain(|volume, home| !world.has_left(home) || !before.volumes_named(volume).is_empty());
        }
        for old in before.volumes().values() {
            let epoch = state.volumes().get(old.id).map_or(old.epoch, |new| new.epoch);
            ensure!(epoch >= old.epoch, "the epoch of {} fell", old.name());
        }
        let is_wanted = |task: &Task| {
            let service = task.service.and_then(|id| state.services().get(id));
            task.desired == TaskState::Running && service.is_none_or(|service| !service.pending_delete)
        };
        for task in state.tasks().filter(|task| task.status.state == TaskState::Running && is_wanted(task)) {
            let Some(node) = task.node.and_then(|id| state.nodes().get(id)) else { continue };
            for volume in volumes_of(&task.spec).filter(|name| node.description.has_volume(name)) {
                self.homes.entry(volume.clone()).or_insert_with(|| node.description.hostname.clone());
            }
        }
        Ok(())
    }

    /// A thaw is no start, so this is looked at all the time. Managers that have forgotten a failover may cause one.
    fn on_tick(&mut self, world: &World) -> anyhow::Result<()> {
        if self.failed_over.is_empty() || world.ledger.lock().is_rewound {
            return Ok(());
        }
        for volume in self.homes.keys() {
            let writes = |machine: &&Arc<Machine>| {
                let is_writer = |task| self.failed_over.contains(&(volume.clone(), task));
                !machine.containers.disk.is_frozen(volume)
                    && machine.containers.running().iter().any(|unit| is_writer(unit.task.id))
            };
            if let Some(machine) = world.machines.iter().find(writes) {
                bail!("{} writes to {volume} after its failover", machine.name);
            }
        }
        Ok(())
    }

    fn on_deed(&mut self, world: &World, machine: &Machine, deed: &Deed) -> anyhow::Result<()> {
        let Deed::Started(unit) = deed else { return Ok(()) };
        let here = &machine.name;
        let task = unit.task.id;
        for volume in volumes_of(&unit.spec.task) {
            let home = self.homes.get(volume).unwrap_or(here).clone();
            let (found, writes) = machine.containers.disk.found_by(task, volume);
            let latest = world.machines.iter().find(|one| one.name == home).and_then(|one| writes.get(&one.address));
            if let Some(known) = self.homes.get_mut(volume) {
                let wanted = latest.copied().map(Content::Written);
                if matches!(found, Content::Recovered(_)) || wanted.map_or(home == *here, |wanted| wanted == found) {
                    known.clone_from(here);
                } else {
                    bail!("task {task} found {found:?} in {volume} on {here}, but {home} has {wanted:?}");
                }
            }
            for host in world.machines.iter().filter(|host| [here, &home].contains(&&host.name)) {
                for other in host.containers.running().iter().filter(|other| other.task.id != task) {
                    let is_same_slot =
                        (&other.spec.service_name, other.task.slot) == (&unit.spec.service_name, unit.task.slot);
                    let may_share = volume == SHARED_VOLUME && host.name == *here && !is_same_slot;
                    let is_writer = !may_share && volumes_of(&other.spec.task).any(|name| name == volume);
                    if is_writer && host.containers.disk.is_frozen(volume) {
                        self.failed_over.insert((volume.clone(), other.task.id));
                        continue;
                    }
                    ensure!(
                        !is_writer,
                        "tasks {task} on {here} and {} on {} write to {volume}",
                        other.task.id,
                        host.name
                    );
                }
            }
        }
        Ok(())
    }
}
