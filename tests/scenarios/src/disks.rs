//! The disks of a scenario. They follow the managers' orders for volumes at once, in place of the agent's copying.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use skep_core::store::State;
use skep_core::volumes::orders;
use skep_proto::model::node::NodeHealth;
use skep_proto::model::standby::{LEASE_WAIT, Lag, StandbyCopy, StandbyOrder};
use skep_proto::model::transfer::{AssignedVolume, TransferPeer, TransferReport, TransferStage, VolumeRole};
use tokio::time::{Instant, timeout};

use crate::cluster::Cluster;
use crate::disk_backups::Transfers;
use crate::machine::{Machine, Machines};

/// Between two looks at the orders, while a node has any.
const TICK: Duration = Duration::from_secs(1);

#[derive(Default)]
pub struct Disk {
    pub condition: Condition,
    /// By the first name of their group.
    copies: BTreeMap<String, Round>,
    /// When the node first saw each failover, by its epoch.
    fences: BTreeMap<u64, Instant>,
    pub transfers: Transfers,
}

#[derive(Clone, Copy, PartialEq, Eq, Default)]
pub enum Condition {
    #[default]
    Sound,
    Full,
    Failed,
}

/// What a standby has copied.
#[derive(Clone)]
struct Round {
    epoch: u64,
    at: Instant,
    volumes: BTreeMap<String, Vec<String>>,
}

impl Machines {
    /// It never ends.
    pub async fn follow_orders(&self, cluster: &Cluster) {
        let mut settled = cluster.settled.subscribe();
        loop {
            let state = Arc::clone(&settled.borrow_and_update());
            let mut has_orders = false;
            for machine in self.all.iter().filter(|one| one.is_on()) {
                has_orders |= self.work(machine, &state, cluster);
            }
            _ = timeout(if has_orders { TICK } else { Duration::MAX }, settled.changed()).await;
        }
    }

    /// Returns whether the machine has any orders.
    fn work(&self, machine: &Machine, state: &State, cluster: &Cluster) -> bool {
        let orders = orders::of_node(state, machine.id);
        let mut transfers: Vec<_> = orders.volumes.iter().filter_map(|order| self.play_role(machine, order)).collect();
        transfers.extend(orders.standbys.iter().flat_map(|order| self.stand_by(machine, order)));
        transfers.extend(orders.backups.iter().flat_map(|order| machine.back_up(order, cluster)));
        transfers.extend(orders.restores.iter().filter_map(|order| machine.restore(order, cluster)));
        let mut volumes: Vec<_> = machine.engine.volumes.lock().keys().cloned().collect();
        if machine.disk.lock().condition == Condition::Failed {
            volumes.clear();
        }
        let known = state.nodes().get(machine.id).map(|node| &node.description);
        if known.is_some_and(|known| (&known.transfers, &known.local_volumes) != (&transfers, &volumes)) {
            cluster.change(|world| {
                world.update_node(machine.id, |node| {
                    node.description.transfers = transfers;
                    node.description.local_volumes = volumes;
                });
            });
        }
        !(orders.volumes.is_empty()
            && orders.standbys.is_empty()
            && orders.backups.is_empty()
            && orders.restores.is_empty())
    }

    /// The peer, if it can send its volumes.
    fn source(&self, peer: Option<TransferPeer>) -> Option<&Machine> {
        let source = self.all.iter().find(|one| Some(one.id) == peer.map(|peer| peer.node))?;
        (source.is_on() && source.disk.lock().condition != Condition::Failed).then_some(source)
    }

    fn play_role(&self, machine: &Machine, order: &AssignedVolume) -> Option<TransferReport> {
        let AssignedVolume { name, epoch, .. } = order;
        let stage = match order.role {
            VolumeRole::Own | VolumeRole::Send => return None,
            VolumeRole::Seal | VolumeRole::SetAside if machine.engine.uses(name) => return None,
            VolumeRole::Seal => TransferStage::Fenced,
            VolumeRole::Retire | VolumeRole::Discard | VolumeRole::SetAside => {
                machine.engine.volumes.lock().remove(name);
                TransferStage::Retired
            }
            VolumeRole::Receive => match self.source(order.peer) {
                None => return Some(TransferReport::failed(name, *epoch, "the source does not answer")),
                Some(source) if !order.is_last || source.engine.uses(name) => TransferStage::CaughtUp,
                Some(source) => {
                    let writers = source.engine.volumes.lock().get(name).cloned().unwrap_or_default();
                    machine.engine.volumes.lock().insert(name.clone(), writers);
                    TransferStage::Received
                }
            },
        };
        Some(TransferReport::new(name, *epoch, stage))
    }

    fn stand_by(&self, machine: &Machine, order: &StandbyOrder) -> Vec<TransferReport> {
        if let Some(epoch) = order.fence {
            return take_over(machine, order, epoch).into_iter().collect::<Vec<_>>();
        }
        let first = &order.volumes[0];
        let source = self.source(order.owner);
        let mut disk = machine.disk.lock();
        if disk.condition != Condition::Sound {
            return vec![TransferReport::failed(first, order.epoch, "its disk takes no writes")];
        }
        let is_current = |round: &Round| round.epoch == order.epoch && round.at.elapsed() < order.interval;
        let is_due = order.last_round.is_some() || !disk.copies.get(first).is_some_and(is_current);
        if is_due && let Some(source) = source {
            let mut volumes = source.engine.volumes.lock().clone();
            volumes.retain(|name, _| order.volumes.contains(name));
            disk.copies.insert(first.clone(), Round { epoch: order.epoch, at: Instant::now(), volumes });
        }
        let Some(round) = disk.copies.get(first) else { return Vec::new() };
        let bound = Lag::step(round.at.elapsed().max(order.interval) + Lag::AHEAD);
        let caught_up = TransferReport::new(first, order.epoch, TransferStage::CaughtUp);
        let mut reports = vec![TransferReport { lag: Some(Lag { bound, worst: bound }), ..caught_up }];
        if let (Some(epoch), Some(_)) = (order.last_round, source) {
            reports.push(TransferReport::new(first, epoch, TransferStage::Done));
        }
        reports
    }
}

fn take_over(machine: &Machine, order: &StandbyOrder, epoch: u64) -> Option<TransferReport> {
    let first = &order.volumes[0];
    let mut disk = machine.disk.lock();
    let round = disk.copies.get(first).cloned();
    let fenced_at = *disk.fences.entry(epoch).or_insert_with(Instant::now);
    if order.is_promoted && disk.condition == Condition::Sound {
        machine.engine.volumes.lock().extend(round?.volumes);
        return Some(TransferReport::new(first, epoch, TransferStage::Received));
    }
    let copy = round.map(|round| StandbyCopy {
        epoch: round.epoch,
        age: fenced_at.saturating_duration_since(round.at),
        missing: order.volumes.iter().filter(|name| !round.volumes.contains_key(*name)).cloned().collect(),
        contact: None,
    });
    let fenced = TransferReport { copy, ..TransferReport::new(first, epoch, TransferStage::Fenced) };
    (fenced_at.elapsed() >= LEASE_WAIT).then_some(fenced)
}

impl Machine {
    pub fn set_disk(&self, condition: Condition, cluster: &Cluster) {
        self.disk.lock().condition = condition;
        let certificate_expires = cluster.now().after(Duration::from_hours(90 * 24));
        let health = NodeHealth { disk_full: condition != Condition::Sound, certificate_expires, ..Default::default() };
        cluster.change(|world| world.update_node(self.id, |node| node.description.health = Some(health)));
    }
}
