//! One fault as it is caused.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use rand::RngExt;
use rand::rngs::StdRng;
use turmoil::Sim;

use super::Sequel;
use crate::machine::Machine;
use crate::machine::process::Pace;
use crate::world::World;
use crate::{sys, trace};

pub struct Strike<'a, 'sim> {
    pub sim: &'a mut Sim<'sim>,
    pub world: &'a mut World,
    pub(super) sequels: &'a mut Vec<(Duration, Sequel)>,
    pub rng: &'a mut StdRng,
    pub until: Duration,
}

impl<'sim> Strike<'_, 'sim> {
    pub(super) fn affect(&mut self, machine: &Arc<Machine>, end: impl FnOnce(Arc<Machine>) -> Sequel) {
        self.world.trouble(machine, self.until);
        self.sequels.push((self.until, end(Arc::clone(machine))));
    }

    pub fn kill(&mut self, machine: &Arc<Machine>) {
        if machine.has_process() {
            machine.kill();
            self.affect(machine, Sequel::Start);
        }
    }

    pub fn power_off(&mut self, machine: &Arc<Machine>) -> io::Result<()> {
        self.break_links(machine);
        self.affect(machine, Sequel::Start);
        machine.power_off(self.sim, self.rng.random())
    }

    pub fn remove_leader(&mut self, all: &[Arc<Machine>]) -> io::Result<()> {
        let (managers, workers): (Vec<_>, Vec<_>) = all.iter().partition(|machine| machine.manager().is_some());
        managers.into_iter().for_each(|manager| self.kill(manager));
        self.until = sys::elapsed() + Duration::from_secs(1);
        for worker in workers {
            if self.rng.random() {
                self.power_off(worker)?;
            } else {
                worker.containers.running().iter().for_each(|unit| worker.containers.kill(unit.task.id));
            }
        }
        Ok(())
    }

    /// Unless it is a spare manager, the others suffer too.
    pub fn disconnect(&mut self, machine: &Arc<Machine>) {
        self.break_links(machine);
        self.sequels.push((self.until, Sequel::Reset(Arc::clone(machine))));
        if self.world.managers().count() < 3 {
            self.world.trouble_all(self.until);
        }
    }

    fn break_links(&mut self, machine: &Arc<Machine>) {
        for other in self.world.machines.iter().filter(|other| other.name != machine.name) {
            self.sim.partition(machine.address, other.address);
            self.sequels.push((self.until, Sequel::Link(Arc::clone(machine), Arc::clone(other))));
        }
    }

    pub fn set_pace(&mut self, machine: &Arc<Machine>, pace: Pace) {
        machine.set_pace(pace);
        self.affect(machine, Sequel::Pace);
    }

    pub fn congest(&mut self, machine: &Arc<Machine>) {
        let congestion = Duration::from_millis(self.rng.random_range(200..4000));
        trace::note(format_args!("  a flush takes up to {congestion:.1?}"));
        machine.condition.lock().congestion = congestion;
        self.affect(machine, Sequel::Disk);
    }

    pub fn reset(&mut self, machine: &Arc<Machine>) {
        let mut at = sys::elapsed();
        while at < self.until {
            self.sequels.push((at, Sequel::Reset(Arc::clone(machine))));
            at += Duration::from_millis(self.rng.random_range(200..1500));
        }
        self.world.trouble(machine, self.until);
        // The nodes cannot keep a session with it.
        if machine.manager().is_some() {
            self.world.trouble_all(self.until);
        }
    }

    /// The others must not suffer from it, unless it is the only manager.
    pub fn isolate(&mut self, machine: &Arc<Machine>, others: &[&Arc<Machine>]) {
        let is_spare = self.world.managers().count() >= 3;
        for other in others {
            self.sim.hold(machine.address, other.address);
            self.affect(machine, |machine| Sequel::Link(machine, Arc::clone(other)));
            if !is_spare {
                self.world.trouble(other, self.until);
            }
        }
    }

    /// Records a fault of a link, which the caller then causes.
    pub fn cut(&mut self, one: &Arc<Machine>, other: &Arc<Machine>) -> &Sim<'sim> {
        self.world.trouble(other, self.until);
        self.affect(one, |one| Sequel::Link(one, Arc::clone(other)));
        self.sim
    }

    pub fn partition(&mut self, all: &[Arc<Machine>]) {
        let (left, right): (Vec<_>, Vec<_>) = all.iter().partition(|_| self.rng.random());
        trace::note(format_args!("  apart: {:?}", left.iter().map(|machine| &machine.name).collect::<Vec<_>>()));
        for (one, other) in left.iter().flat_map(|one| right.iter().map(move |other| (one, other))) {
            self.cut(one, other).partition(one.address, other.address);
        }
    }

    pub fn set_clock(&mut self, machine: &Arc<Machine>) {
        let jump_ms = self.rng.random_range(-60_000..60_000);
        let speed = self.rng.random_range(0..3) * 75;
        self.change_clock(machine, jump_ms, speed);
    }

    pub fn change_clock(&mut self, machine: &Arc<Machine>, jump_ms: i64, speed: i64) {
        trace::note(format_args!("  by {jump_ms} ms, then at {speed} %"));
        let changed = machine.clock.lock().changed(jump_ms, speed);
        *machine.clock.lock() = changed;
        self.sequels.push((self.until, Sequel::Clock(Arc::clone(machine))));
    }
}
