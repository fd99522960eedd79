//! What goes wrong with machines and their links, and when it is over.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use rand::Rng;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use turmoil::Sim;

use crate::machine::clock::WallClock;
use crate::machine::disk::Image;
use crate::machine::{Machine, lock};
use crate::world::World;
use crate::{sys, trace};

/// Raft assumes that a manager keeps what it has acknowledged. An old disk breaks that, which is safe only while all
/// other managers have the data: so there is no other fault for this long before and after.
const AROUND_OLD_DISK: Duration = Duration::from_secs(10);

#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum Fault {
    /// `kill -9` of a daemon. Its containers continue.
    Kill,
    PowerLoss,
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
    FullDisk,
    /// A machine starts from its disk as it was before the storm.
    OldDisk,
    /// A time of day jumps, and then drifts or stands.
    WrongClock,
    /// All timers of a daemon expire at once, as after a pause.
    TimerJump,
    ContainerCrash,
}

/// The end of a fault.
enum Repair {
    Start(Arc<Machine>),
    Link(Arc<Machine>, Arc<Machine>),
    Disk(Arc<Machine>),
    Clock(Arc<Machine>),
}

#[derive(Default)]
pub struct Faults {
    /// With their times.
    repairs: Vec<(Duration, Repair)>,
    images: BTreeMap<String, Image>,
    none_until: Duration,
}

/// One fault as it is caused.
struct Strike<'a, 'sim> {
    sim: &'a mut Sim<'sim>,
    world: &'a mut World,
    repairs: &'a mut Vec<(Duration, Repair)>,
    rng: &'a mut StdRng,
    until: Duration,
}

impl Faults {
    pub fn cause(&mut self, fault: Fault, sim: &mut Sim<'_>, world: &mut World, rng: &mut StdRng) -> io::Result<()> {
        let now = sys::elapsed();
        if now < self.none_until {
            return Ok(());
        }
        // Half of the faults hit the leader. They last from less than an election to more than a node's grace.
        let all = world.machines.clone();
        let any = all.choose(rng).expect("there are machines");
        let one = Arc::clone(world.leader().filter(|_| rng.random()).unwrap_or(any));
        let others: Vec<_> = all.iter().filter(|other| other.name != one.name).collect();
        let other = *others.choose(rng).expect("there are several machines");
        let duration = Duration::from_secs_f64(0.1 * 200_f64.powf(rng.random()));
        if fault == Fault::OldDisk && !self.may_restore(world, &one) {
            return Ok(());
        }
        let target = match fault {
            Fault::Blackout | Fault::Partition => String::new(),
            Fault::StalledLink | Fault::BrokenLink | Fault::OneWayLink => format!(" {} to {}", one.name, other.name),
            _ => format!(" {}", one.name),
        };
        trace::fault(format_args!("{fault:?}{target} for {duration:.1?}"));
        let mut strike = Strike { sim, world, repairs: &mut self.repairs, rng, until: now + duration };
        match fault {
            Fault::Kill => strike.kill(&one)?,
            Fault::PowerLoss => strike.power_off(&one)?,
            Fault::Blackout => all.iter().try_for_each(|machine| strike.power_off(machine))?,
            Fault::Isolation => strike.isolate(&one, &others),
            Fault::StalledLink => strike.cut(&one, other).hold(one.address, other.address),
            Fault::BrokenLink => strike.cut(&one, other).partition(one.address, other.address),
            Fault::OneWayLink => strike.cut(&one, other).partition_oneway(one.address, other.address),
            Fault::Partition => strike.partition(&all),
            Fault::FullDisk => {
                lock(&one.disk).fill(strike.rng.random_range(0..20));
                strike.affect(&one, Repair::Disk);
            }
            Fault::OldDisk => {
                strike.power_off(&one)?;
                lock(&one.disk).restore(&self.images[&one.name])?;
                strike.world.restored.insert(one.name.clone());
                self.none_until = now + duration + AROUND_OLD_DISK;
            }
            Fault::WrongClock => strike.set_clock(&one),
            Fault::TimerJump => {
                // The nodes of a leader seem to have been silent.
                all.iter().for_each(|machine| strike.world.trouble(machine, now));
                one.serve(|_| tokio::time::advance(duration));
            }
            Fault::ContainerCrash => {
                one.containers
                    .running()
                    .choose(strike.rng)
                    .into_iter()
                    .for_each(|unit| one.containers.kill(unit.task.id));
            }
        }
        Ok(())
    }

    /// Copies all disks. They are what [`Fault::OldDisk`] restores.
    pub fn back_up(&mut self, world: &World) -> io::Result<()> {
        for (machine, _) in world.members() {
            self.images.insert(machine.name.clone(), lock(&machine.disk).image()?);
        }
        Ok(())
    }

    /// The only manager would lose data, a node that has left would return under its old identity, and a disk from
    /// before a new root certificate trusts nobody.
    fn may_restore(&self, world: &World, machine: &Machine) -> bool {
        let is_spare = world.managers().count() >= 3 && !lock(&world.ledger).changes_roles;
        let is_known = self.images.contains_key(&machine.name) && !world.has_left(&machine.name);
        let has_same_root = !lock(&world.ledger).rotates_root;
        is_spare && is_known && has_same_root && world.is_calm(AROUND_OLD_DISK)
    }

    /// Ends the faults that last no longer than until `time`.
    pub fn repair_until(&mut self, time: Duration, sim: &mut Sim<'_>) {
        for (_, repair) in self.repairs.extract_if(.., |(at, _)| *at <= time) {
            match repair {
                Repair::Start(machine) => {
                    trace::detail(format_args!("{} starts", machine.name));
                    sim.bounce(machine.address);
                }
                Repair::Link(one, other) => {
                    sim.release(one.address, other.address);
                    sim.repair(one.address, other.address);
                }
                Repair::Disk(machine) => lock(&machine.disk).free(),
                Repair::Clock(machine) => *lock(&machine.clock) = WallClock::TRUE,
            }
        }
    }
}

impl<'sim> Strike<'_, 'sim> {
    fn affect(&mut self, machine: &Arc<Machine>, repair: impl FnOnce(Arc<Machine>) -> Repair) {
        self.world.trouble(machine, self.until);
        self.repairs.push((self.until, repair(Arc::clone(machine))));
    }

    fn kill(&mut self, machine: &Arc<Machine>) -> io::Result<()> {
        if self.sim.is_host_running(machine.address) {
            // turmoil drops the daemon's values, but a killed process closes no database.
            let image = lock(&machine.disk).image()?;
            machine.forget_daemon();
            self.sim.crash(machine.address);
            lock(&machine.disk).restore(&image)?;
            self.affect(machine, Repair::Start);
        }
        Ok(())
    }

    /// Unlike after a kill, no peer learns that its connections have ended.
    fn power_off(&mut self, machine: &Arc<Machine>) -> io::Result<()> {
        for other in self.world.machines.iter().filter(|other| other.name != machine.name) {
            self.sim.partition(machine.address, other.address);
            self.repairs.push((self.until, Repair::Link(Arc::clone(machine), Arc::clone(other))));
        }
        self.world.trouble(machine, self.until);
        self.kill(machine)?;
        machine.containers.power_off();
        *lock(&machine.view) = Arc::default();
        lock(&machine.disk).lose_power(self.rng.random())
    }

    /// The others must not suffer from it, unless it is the only manager.
    fn isolate(&mut self, machine: &Arc<Machine>, others: &[&Arc<Machine>]) {
        let is_spare = self.world.managers().count() >= 3;
        for other in others {
            self.sim.hold(machine.address, other.address);
            self.affect(machine, |machine| Repair::Link(machine, Arc::clone(other)));
            if !is_spare {
                self.world.trouble(other, self.until);
            }
        }
    }

    /// Records a fault of a link, which the caller then causes.
    fn cut(&mut self, one: &Arc<Machine>, other: &Arc<Machine>) -> &Sim<'sim> {
        self.world.trouble(other, self.until);
        self.affect(one, |one| Repair::Link(one, Arc::clone(other)));
        self.sim
    }

    fn partition(&mut self, all: &[Arc<Machine>]) {
        let (left, right): (Vec<_>, Vec<_>) = all.iter().partition(|_| self.rng.random());
        trace::note(format_args!("  apart: {:?}", left.iter().map(|machine| &machine.name).collect::<Vec<_>>()));
        for (one, other) in left.iter().flat_map(|one| right.iter().map(move |other| (one, other))) {
            self.cut(one, other).partition(one.address, other.address);
        }
    }

    fn set_clock(&mut self, machine: &Arc<Machine>) {
        let (jump_ms, speed) = (self.rng.random_range(-60_000..60_000), self.rng.random_range(0..3) * 75);
        trace::note(format_args!("  by {jump_ms} ms, then at {speed} %"));
        let changed = lock(&machine.clock).changed(jump_ms, speed);
        *lock(&machine.clock) = changed;
        self.repairs.push((self.until, Repair::Clock(Arc::clone(machine))));
    }
}
