//! One seed, from the first node to the last check.
//!
//! ```text
//! form the cluster ─► deploy ─► storm ─► repair all ─► converge ─► stay quiet ─► remove all ─► nothing is left
//! ```

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, ensure};
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};
use skep_proto::model::{NodeRole, NodeState};
use tokio::sync::oneshot::error::TryRecvError;
use turmoil::Sim;

use crate::faults::Faults;
use crate::invariants::{self, Invariant, convergence, no_leftovers};
use crate::machine::Machine;
use crate::scenario::{Kind, STORM, Scenario};
use crate::situation::Situation;
use crate::work::{Phase, nodes};
use crate::world::World;
use crate::{sys, trace};

/// Machines exchange messages at this interval.
const TICK: Duration = Duration::from_millis(5);
/// Programs in containers act, and invariants look at the machines, at this one.
const LOOK: Duration = Duration::from_millis(50);
/// The time for each step after the storm.
const CONVERGENCE: Duration = Duration::from_secs(180);
/// A converged cluster writes nothing for this long, after it has finished what it keeps for later.
const QUIET: Duration = Duration::from_secs(15);
/// Machines that are not in the cluster at first.
const SPARES: usize = 1;

/// The run has failed; the trace says why.
struct Failed;

struct Run<'a> {
    sim: Sim<'a>,
    world: World,
    faults: Faults,
    invariants: Vec<Box<dyn Invariant>>,
    rng: StdRng,
}

/// Runs a scenario on this thread and in the current folder. The result is in the trace.
pub fn run(seed: u64, scenario: &Scenario) -> anyhow::Result<()> {
    let mut sim = turmoil::Builder::new()
        .rng_seed(seed)
        .simulation_duration(Duration::MAX)
        .tick_duration(TICK)
        .min_message_latency(Duration::ZERO)
        .max_message_latency(scenario.longest_delay)
        .tcp_capacity(4096)
        .enable_random_order()
        .build();
    let (mut world, mut rng) = (World::default(), StdRng::seed_from_u64(seed));
    for number in 1..=scenario.managers + scenario.workers + SPARES {
        let name = format!("n{number}");
        let machine = Arc::new(Machine::new(name.clone(), sim.lookup(&*name), &mut rng)?);
        world.machines.push(Arc::clone(&machine));
        sim.host(name, move || Arc::clone(&machine).run_daemon());
    }
    let mut run = Run { sim, world, faults: Faults::default(), invariants: invariants::all(), rng };
    let _ = run.form(scenario).and_then(|()| run.storm(scenario)).and_then(|()| run.calm());
    // Daemons do not expect their runtimes to end under them, and the process ends anyway.
    std::mem::forget(run);
    Ok(())
}

impl Run<'_> {
    fn form(&mut self, scenario: &Scenario) -> Result<(), Failed> {
        const NAME: &str = "the cluster forms";
        let machines = self.world.machines[..scenario.managers + scenario.workers].to_vec();
        self.pass(LOOK)?;
        nodes::init(&machines[0]);
        self.until(NAME, |_| machines[0].node().map(drop).context("there is no cluster"))?;
        for (number, machine) in machines.iter().enumerate().skip(1) {
            let role = if number < scenario.managers { NodeRole::Manager } else { NodeRole::Worker };
            nodes::join(machine, &machines[0], role);
        }
        self.until(NAME, |world| {
            let state = world.state.as_deref().context("there is no state")?;
            let ready = state.nodes().values().filter(|node| node.state == NodeState::Ready).count();
            ensure!(ready == machines.len(), "{ready} nodes are ready");
            convergence::managers(world, state)
        })?;
        self.complete(Phase::Deploy)
    }

    fn storm(&mut self, scenario: &Scenario) -> Result<(), Failed> {
        let start = sys::elapsed();
        check("the disks work", self.faults.back_up(&self.world).map_err(Into::into))?;
        for event in &scenario.events {
            self.pass((start + event.at).saturating_sub(sys::elapsed()))?;
            let mut rng = StdRng::seed_from_u64(event.seed);
            match event.kind {
                Kind::Operation(operation) => operation.begin(&self.world, rng),
                Kind::Fault(fault) => {
                    let caused = self.faults.cause(fault, &mut self.sim, &mut self.world, &mut rng);
                    check("the disks work", caused.map_err(Into::into))?;
                }
            }
        }
        self.pass((start + STORM).saturating_sub(sys::elapsed()))?;
        trace::note("all faults end");
        self.faults.repair_until(Duration::MAX, &mut self.sim);
        Ok(())
    }

    fn calm(&mut self) -> Result<(), Failed> {
        // Otherwise the operator would take a node that is joining for one that is gone.
        self.until(convergence::NAME, |world| {
            ensure!(world.machines.iter().all(|machine| machine.is_idle()), "a request has no answer");
            Ok(())
        })?;
        self.complete(Phase::Recover)?;
        self.until(convergence::NAME, convergence::check)?;
        trace::note("converged");
        self.pass(QUIET)?;
        let index = |world: &World| world.state.as_ref().map(|state| state.index());
        let settled = index(&self.world);
        self.pass(QUIET)?;
        let is_quiet = Some(()).filter(|()| index(&self.world) == settled);
        check("a converged cluster writes nothing", is_quiet.context("the log has grown"))?;
        check(convergence::NAME, convergence::check(&self.world))?;
        self.complete(Phase::Clear)?;
        self.until(no_leftovers::NAME, no_leftovers::check)
    }

    fn complete(&mut self, phase: Phase) -> Result<(), Failed> {
        let mut rng = StdRng::seed_from_u64(self.rng.random());
        let mut attempt = phase.begin(&self.world, StdRng::from_rng(&mut rng));
        self.until(convergence::NAME, |world| {
            let outcome = attempt.try_recv();
            if outcome == Err(TryRecvError::Closed) {
                attempt = phase.begin(world, StdRng::from_rng(&mut rng));
            }
            ensure!(outcome.is_ok(), "{phase:?} fails; the leader is {:?}", world.leader().map(|leader| &leader.name));
            Ok(())
        })
    }

    /// Runs until `holds` succeeds. Its last error is a violation of the invariant `name`.
    fn until(&mut self, name: &str, mut holds: impl FnMut(&World) -> anyhow::Result<()>) -> Result<(), Failed> {
        let deadline = sys::elapsed() + CONVERGENCE;
        loop {
            let outcome = holds(&self.world);
            if outcome.is_ok() || sys::elapsed() > deadline {
                return check(name, outcome);
            }
            self.pass(4 * LOOK)?;
        }
    }

    fn pass(&mut self, time: Duration) -> Result<(), Failed> {
        let end = sys::elapsed() + time;
        while sys::elapsed() < end {
            self.faults.repair_until(sys::elapsed(), &mut self.sim);
            check("no daemon ends", self.sim.step().map(drop).map_err(|error| anyhow::anyhow!("{error}")))?;
            sys::set_elapsed(self.sim.elapsed());
            self.observe()?;
        }
        Ok(())
    }

    fn observe(&mut self) -> Result<(), Failed> {
        let Self { world, invariants, .. } = self;
        let latest = world.managers().map(|(_, manager)| manager.state()).max_by_key(|state| state.index());
        if let Some(after) = latest.filter(|new| world.state.as_ref().is_none_or(|old| old.index() < new.index())) {
            trace::detail(format_args!("  index {} digest {:016x}", after.index(), after.digest()));
            if let Some(before) = world.state.replace(Arc::clone(&after)) {
                trace::changes(&before, &after);
                Situation::between(&before, &after).into_iter().for_each(trace::reach);
                invariants.iter_mut().try_for_each(|one| check(one.name(), one.on_state(world, &before, &after)))?;
            }
        }
        for machine in &world.machines {
            for deed in machine.containers.take_deeds() {
                trace::detail(format_args!("  {}: {deed}", machine.name));
                invariants.iter_mut().try_for_each(|one| check(one.name(), one.on_deed(world, machine, &deed)))?;
            }
        }
        if sys::elapsed().as_millis().is_multiple_of(LOOK.as_millis()) {
            world.machines.iter().for_each(|machine| machine.containers.advance());
            invariants.iter_mut().try_for_each(|one| check(one.name(), one.on_tick(world)))?;
        }
        Ok(())
    }
}

/// Also fails if something else has, such as a client's read or a panic.
fn check(name: &str, outcome: anyhow::Result<()>) -> Result<(), Failed> {
    if let Err(error) = outcome {
        trace::fail(name, format_args!("{error:#}"));
    }
    if trace::has_failed() { Err(Failed) } else { Ok(()) }
}
