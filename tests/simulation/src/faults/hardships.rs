//! Persistent faults, injected into a converged cluster. They preserve quorum, so the cluster must stay available for
//! requests and writes.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use rand::RngExt;
use rand::rngs::StdRng;
use rand::seq::{IndexedRandom, SliceRandom};
use skep_agent::executor::TaskUnit;
use skep_proto::model::node::CLUSTER_PORT;
use turmoil::Sim;

use super::{Faults, Sequel};
use crate::machine::Machine;
use crate::machine::process::Pace;
use crate::world::World;
use crate::{sys, trace};

/// Until all faults end.
const FOR_GOOD: Duration = Duration::from_secs(3600);
/// The second in which a machine or a daemon dies: the other hardships have taken effect by then.
const DEATH: u64 = 10;

#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum Hardship {
    /// Each flush of each manager takes 300 ms, or 2 s.
    SlowDisks,
    /// A round trip between managers takes 300 ms.
    Distance,
    /// The only manager is off the network for 10 s in every 30.
    Blips,
    /// The link between the leader and one other node is cut.
    CutLink,
    /// A worker cannot connect to the cluster's port.
    ClosedPort,
    /// The leader, whichever it is, pauses for a second in every eight.
    Hiccups,
    /// Each flush of a worker takes 8 s.
    HungDisk,
    /// The leader's clock is two minutes ahead for three seconds, so the log's time is ahead from then on.
    ClockAhead,
    /// The leader loses power.
    DeadLeader,
    /// A worker loses power.
    DeadWorker,
    /// A worker's daemon ends, and its containers continue.
    DeadDaemon,
}

/// The hardships of one seed, as they are caused.
pub struct Ordeal {
    /// Each with the machine that it strikes, beside the leader.
    hardships: Vec<(Hardship, Arc<Machine>)>,
    leader: Arc<Machine>,
    /// Of the managers.
    pub flush: Duration,
    pub death: Option<Death>,
}

pub struct Death {
    pub machine: Arc<Machine>,
    pub at: Duration,
    /// Otherwise only its daemon has ended.
    pub is_off: bool,
    /// Those that ran there.
    pub tasks: Vec<TaskUnit>,
}

impl Hardship {
    pub fn is_death(self) -> bool {
        matches!(self, Self::DeadLeader | Self::DeadWorker | Self::DeadDaemon)
    }
}

impl Ordeal {
    /// Leaves out the hardships for which the cluster has too few machines. No worker suffers two.
    pub fn new(wanted: &[Hardship], world: &World, rng: &mut StdRng) -> Option<Self> {
        let leader = Arc::clone(world.leader()?);
        let others = world.members().map(|(machine, _)| Arc::clone(machine)).filter(|one| one.name != leader.name);
        let (followers, mut workers): (Vec<_>, Vec<_>) = others.partition(|machine| machine.manager().is_some());
        workers.shuffle(rng);
        // The silence of a single worker looks like its death.
        let survivors = workers.len().saturating_sub(wanted.iter().filter(|one| one.is_death()).count());
        let mut victim = |hardship| match hardship {
            Hardship::SlowDisks | Hardship::Distance | Hardship::Hiccups | Hardship::ClockAhead => {
                Some(Arc::clone(&leader))
            }
            Hardship::Blips => (followers.is_empty() && survivors >= 2).then(|| Arc::clone(&leader)),
            Hardship::CutLink | Hardship::DeadLeader if followers.len() < 2 => None,
            Hardship::DeadLeader => Some(Arc::clone(&leader)),
            Hardship::CutLink if rng.random_ratio(1, 3) => followers.choose(rng).cloned(),
            Hardship::CutLink
            | Hardship::ClosedPort
            | Hardship::HungDisk
            | Hardship::DeadWorker
            | Hardship::DeadDaemon => workers.pop(),
        };
        let hardships: Vec<_> = wanted.iter().filter_map(|hardship| Some((*hardship, victim(*hardship)?))).collect();
        let is_slow = wanted.contains(&Hardship::SlowDisks);
        // The value is drawn in either case, so that the later draws of a seed do not depend on it.
        let millis = *[300, 2000].choose(rng).unwrap_or(&0);
        let flush = Duration::from_millis(if is_slow { millis } else { 0 });
        (!hardships.is_empty()).then_some(Self { hardships, leader, flush, death: None })
    }

    /// The worker whose disk is too slow for it to start tasks or to learn of them in time.
    pub fn hung(&self) -> Option<&Arc<Machine>> {
        self.hardships.iter().find(|(hardship, _)| *hardship == Hardship::HungDisk).map(|(_, machine)| machine)
    }

    /// The machine that is going to die.
    pub fn doomed(&self) -> Option<&Arc<Machine>> {
        self.hardships.iter().find(|(hardship, _)| hardship.is_death()).map(|(_, machine)| machine)
    }

    /// When the leader died, if it has.
    pub fn leader_died(&self) -> Option<Duration> {
        self.death.as_ref().filter(|death| death.machine.name == self.leader.name).map(|death| death.at)
    }

    pub fn is_off(&self, machine: &Machine) -> bool {
        self.death.as_ref().is_some_and(|death| death.is_off && death.machine.name == machine.name)
    }
}

impl Faults {
    /// Causes what is due in that second of the world's ordeal.
    pub fn endure(&mut self, second: u64, sim: &mut Sim<'_>, world: &mut World, rng: &mut StdRng) -> io::Result<()> {
        let Some(mut ordeal) = world.ordeal.take() else { return Ok(()) };
        let managers: Vec<_> = world.managers().map(|(machine, _)| Arc::clone(machine)).collect();
        let all = world.machines.clone();
        let present_leader = world.leader().cloned();
        for (hardship, machine) in &ordeal.hardships {
            let (is_due, duration) = match hardship {
                Hardship::Blips => (second.is_multiple_of(30), Duration::from_secs(10)),
                Hardship::Hiccups => (second.is_multiple_of(8), Duration::from_secs(1)),
                Hardship::ClockAhead => (second == 0, Duration::from_secs(3)),
                _ => (second == if hardship.is_death() { DEATH } else { 0 }, FOR_GOOD),
            };
            if !is_due {
                continue;
            }
            trace::fault(format_args!("{hardship:?} {}", machine.name));
            let tasks = machine.containers.running();
            let mut strike = self.strike(sim, world, rng, duration);
            match hardship {
                Hardship::SlowDisks => managers.iter().for_each(|manager| strike.slow_down(manager, ordeal.flush)),
                Hardship::HungDisk => strike.slow_down(machine, Duration::from_secs(8)),
                Hardship::Distance => strike.spread(&managers, Duration::from_millis(150)),
                Hardship::Blips => {
                    strike.isolate(machine, &all.iter().filter(|other| other.name != machine.name).collect::<Vec<_>>());
                }
                Hardship::CutLink => strike.cut(machine, &ordeal.leader).hold(machine.address, ordeal.leader.address),
                Hardship::ClosedPort => {
                    machine.close_port(Some(CLUSTER_PORT));
                    strike.affect(machine, Sequel::Port);
                }
                Hardship::Hiccups => {
                    if let Some(leader) = &present_leader {
                        strike.set_pace(leader, Pace::Paused);
                    }
                }
                Hardship::ClockAhead => strike.change_clock(machine, 120_000, 100),
                Hardship::DeadLeader | Hardship::DeadWorker => strike.power_off(machine)?,
                Hardship::DeadDaemon => strike.kill(machine),
            }
            if hardship.is_death() {
                let is_off = *hardship != Hardship::DeadDaemon;
                ordeal.death = Some(Death { machine: Arc::clone(machine), at: sys::elapsed(), is_off, tasks });
            }
        }
        world.ordeal = Some(ordeal);
        Ok(())
    }
}

impl super::Strike<'_, '_> {
    fn slow_down(&mut self, machine: &Arc<Machine>, flush: Duration) {
        trace::note(format_args!("  a flush of {} takes {flush:.1?}", machine.name));
        machine.condition.lock().fastest_flush = flush;
        self.affect(machine, Sequel::Disk);
    }

    fn spread(&mut self, machines: &[Arc<Machine>], delay: Duration) {
        for (position, one) in machines.iter().enumerate() {
            for other in &machines[..position] {
                self.sim.set_link_latency(one.address, other.address, delay);
                self.affect(one, |one| Sequel::Delay(one, Arc::clone(other)));
            }
        }
    }
}
