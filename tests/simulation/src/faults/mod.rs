//! What goes wrong with machines and their links, and when it is over.

pub mod accidents;
pub mod hardships;
mod strike;

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use rand::RngExt;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use skep_proto::model::node::Departure;
use skep_proto::model::standby::LEASE_WAIT;
use skep_proto::model::version::CLUSTER_VERSION;
use strike::Strike;
use turmoil::Sim;

use crate::machine::Machine;
use crate::machine::clock::WallClock;
use crate::machine::disk::Stall;
use crate::machine::process::Pace;
use crate::situation::Situation;
use crate::work::nodes;
use crate::world::World;
use crate::{sys, trace};

/// Longer than a node that has booted waits for the managers.
const LEADERLESS: Duration = Duration::from_secs(20);

#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum Fault {
    /// `kill -9` of a daemon. Its containers continue.
    Kill,
    /// A daemon is stopped, and starts again as the latest release.
    Upgrade,
    /// A daemon does not run for a while.
    Pause,
    /// The same, and its timers do not notice.
    Suspension,
    PowerLoss,
    /// The same, in one of the machine's next writes.
    PowerLossInWrite,
    /// All machines lose power.
    Blackout,
    /// The messages of one machine wait, as TCP retransmits them through an outage.
    Isolation,
    /// The same for one link.
    StalledLink,
    /// The messages of one link are lost, and its connections with them.
    BrokenLink,
    /// The same in one direction.
    OneWayLink,
    /// The same between two groups of machines.
    Partition,
    /// The connections of a machine are reset again and again. Requests whose answers are lost arrive twice.
    Resets,
    FullDisk,
    SlowDisk,
    /// A manager's next snapshot is delayed, and the manager is disconnected so that it falls behind.
    StalledSnapshot,
    /// A time of day jumps, and then drifts or stands.
    WrongClock,
    /// The timers of a daemon run too fast or too slowly.
    TimerDrift,
    ContainerCrash,
    /// A container is removed by hand.
    ContainerLoss,
    /// All managers are killed. Meanwhile each worker reboots, or its containers crash.
    NoLeader,
    /// A machine shuts down in order, and starts again.
    Reboot,
}

/// A later step of a fault, usually its end.
enum Sequel {
    Start(Arc<Machine>),
    Pace(Arc<Machine>),
    Link(Arc<Machine>, Arc<Machine>),
    Delay(Arc<Machine>, Arc<Machine>),
    Port(Arc<Machine>),
    Reset(Arc<Machine>),
    Disk(Arc<Machine>),
    Clock(Arc<Machine>),
}

pub struct Faults {
    /// Of a message on a sound link.
    longest_delay: Duration,
    /// With their times.
    sequels: Vec<(Duration, Sequel)>,
}

impl Faults {
    pub fn new(longest_delay: Duration) -> Self {
        Self { longest_delay, sequels: Vec::new() }
    }

    pub fn cause(&mut self, fault: Fault, sim: &mut Sim<'_>, world: &mut World, rng: &mut StdRng) -> io::Result<()> {
        let all = world.machines.clone();
        let any = all.choose(rng).expect("there are machines");
        let is_old = |machine: &&Arc<Machine>| machine.version.load(Ordering::Relaxed) < CLUSTER_VERSION;
        let next = if fault == Fault::Upgrade { all.iter().find(is_old) } else { None };
        // A quarter of the faults hit a node with a lease, for about as long as a failover needs. Half of the others hit
        // the leader.
        let is_leased = |machine: &&Arc<Machine>| !machine.containers.disk.leased().is_empty();
        let leased = match all.iter().find(is_leased) {
            Some(machine) if rng.random_ratio(1, 4) => Some(machine),
            _ => None,
        };
        let leader = match world.leader() {
            Some(machine) if rng.random() => Some(machine),
            _ => None,
        };
        let one = Arc::clone(next.or(leased).or(leader).unwrap_or(any));
        let others: Vec<_> = all.iter().filter(|other| other.name != one.name).collect();
        let other = *others.choose(rng).expect("there are several machines");
        // A reboot always hits a node with a lease, if there is one.
        let one = match all.iter().find(is_leased) {
            Some(machine) if fault == Fault::Reboot => Arc::clone(machine),
            _ => one,
        };
        let duration =
            if leased.is_some() { LEASE_WAIT.mul_f64(rng.random_range(0.7..1.6)) } else { draw_duration(rng) };
        let duration = if fault == Fault::NoLeader { duration.max(LEADERLESS) } else { duration };
        let target = match fault {
            Fault::Blackout | Fault::Partition | Fault::NoLeader => String::new(),
            Fault::StalledLink | Fault::BrokenLink | Fault::OneWayLink => format!(" {} to {}", one.name, other.name),
            _ => format!(" {}", one.name),
        };
        trace::fault(format_args!("{fault:?}{target} for {duration:.1?}"));
        let mut strike = self.strike(sim, world, rng, duration);
        match fault {
            Fault::Kill => strike.kill(&one),
            Fault::Upgrade => {
                one.version.store(CLUSTER_VERSION, Ordering::Relaxed);
                strike.world.trouble(&one, strike.until);
                one.terminate(Departure::Restart);
                // `swarm init` during the shutdown must be refused.
                if one.node().is_some() {
                    nodes::init(&one, false);
                }
            }
            Fault::Reboot => one.terminate(Departure::Shutdown),
            Fault::Pause => strike.set_pace(&one, Pace::Paused),
            Fault::Suspension => strike.set_pace(&one, Pace::Suspended),
            Fault::PowerLoss => strike.power_off(&one)?,
            Fault::PowerLossInWrite => one.condition.lock().fail_power(strike.rng.random_range(0..30)),
            Fault::Blackout => all.iter().try_for_each(|machine| strike.power_off(machine))?,
            Fault::NoLeader => strike.remove_leader(&all)?,
            Fault::Isolation => strike.isolate(&one, &others),
            Fault::StalledLink => strike.cut(&one, other).hold(one.address, other.address),
            Fault::BrokenLink => strike.cut(&one, other).partition(one.address, other.address),
            Fault::OneWayLink => strike.cut(&one, other).partition_oneway(one.address, other.address),
            Fault::Partition => strike.partition(&all),
            Fault::Resets => strike.reset(&one),
            Fault::FullDisk => {
                one.condition.lock().fill(strike.rng.random_range(0..20));
                strike.affect(&one, Sequel::Disk);
            }
            Fault::SlowDisk => strike.congest(&one),
            Fault::StalledSnapshot => {
                one.condition.lock().stall = Some(Stall::Armed(Duration::from_secs(strike.rng.random_range(6..16))));
            }
            Fault::WrongClock => strike.set_clock(&one),
            Fault::TimerDrift => {
                let speed = 10 * strike.rng.random_range(8..=12);
                strike.set_pace(&one, Pace::Runs(speed));
            }
            Fault::ContainerCrash | Fault::ContainerLoss => match one.containers.running().choose(strike.rng) {
                Some(unit) if fault == Fault::ContainerCrash => one.containers.kill(unit.task.id),
                Some(unit) => one.containers.node().lose(unit.task.id),
                None => {}
            },
        }
        Ok(())
    }

    /// Takes the steps that are due by `time`, and those that a machine has caused itself.
    pub fn proceed(
        &mut self,
        time: Duration,
        sim: &mut Sim<'_>,
        world: &mut World,
        rng: &mut StdRng,
    ) -> io::Result<()> {
        for machine in world.machines.clone() {
            let stall = machine.condition.lock().stall.take_if(|stall| matches!(stall, Stall::Began(_)));
            if let Some(Stall::Began(time)) = stall {
                trace::note(format_args!("  the snapshot of {} stalls for {time:.1?}", machine.name));
                world.trouble(&machine, sys::elapsed() + time);
                self.strike(sim, world, rng, time / 2).disconnect(&machine);
            }
            if machine.condition.lock().has_lost_power() {
                let duration = draw_duration(rng);
                trace::note(format_args!("  {} loses power in a write, for {duration:.1?}", machine.name));
                trace::reach(Situation::PowerLostInWrite);
                self.strike(sim, world, rng, duration).power_off(&machine)?;
            } else if machine.shuts_down() {
                world.trouble(&machine, sys::elapsed() + Duration::from_secs(1));
                if machine.has_stopped() || time == Duration::MAX {
                    let duration = draw_duration(rng);
                    trace::note(format_args!("  {} has shut down, for {duration:.1?}", machine.name));
                    self.strike(sim, world, rng, duration).power_off(&machine)?;
                }
            } else if machine.has_stopped() {
                self.strike(sim, world, rng, Duration::ZERO).kill(&machine);
            }
        }
        for (_, sequel) in self.sequels.extract_if(.., |(at, _)| *at <= time) {
            match sequel {
                Sequel::Start(machine) => machine.start(sim)?,
                Sequel::Pace(machine) => machine.set_pace(Pace::TRUE),
                Sequel::Link(one, other) => {
                    sim.release(one.address, other.address);
                    sim.repair(one.address, other.address);
                }
                Sequel::Delay(one, other) => {
                    sim.set_link_latency(one.address, other.address, Duration::ZERO);
                    sim.set_link_max_message_latency(one.address, other.address, self.longest_delay);
                }
                Sequel::Port(machine) => machine.close_port(None),
                Sequel::Reset(machine) => machine.reset_connections(),
                Sequel::Disk(machine) => machine.condition.lock().repair(),
                Sequel::Clock(machine) => *machine.clock.lock() = WallClock::TRUE,
            }
        }
        Ok(())
    }

    pub fn end_all(&mut self, sim: &mut Sim<'_>, world: &mut World, rng: &mut StdRng) -> io::Result<()> {
        trace::note("all faults end");
        self.proceed(Duration::MAX, sim, world, rng)?;
        world.machines.iter().for_each(|machine| machine.condition.lock().repair());
        world.end_trouble();
        Ok(())
    }

    fn strike<'a, 'sim>(
        &'a mut self,
        sim: &'a mut Sim<'sim>,
        world: &'a mut World,
        rng: &'a mut StdRng,
        duration: Duration,
    ) -> Strike<'a, 'sim> {
        Strike { sim, world, sequels: &mut self.sequels, rng, until: sys::elapsed() + duration }
    }
}

/// From less than an election to more than a node's grace.
fn draw_duration(rng: &mut StdRng) -> Duration {
    Duration::from_secs_f64(0.1 * 200_f64.powf(rng.random()))
}
