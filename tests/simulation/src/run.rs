//! One seed, from the first node to the last check.
//!
//! ```text
//! form the cluster ─► deploy ─► storm ─► converge ─┬─► fail releases ─► stay quiet ─► remove all ─► nothing left
//!                                           ▲      ├─► ordeal, once ─┐
//!                                           │      └─► accident ─────┤
//!                                           └────────────────────────┘
//! ```

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, ensure};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use skep_proto::model::{NodeRole, NodeState};
use tokio::sync::oneshot::error::TryRecvError;
use turmoil::Sim;

use crate::faults::Faults;
use crate::faults::accidents::{Accident, Saved};
use crate::faults::hardships::{Hardship, Ordeal};
use crate::invariants::{self, Invariant, convergence, no_leftovers, progress, releases};
use crate::machine::Machine;
use crate::observed::Observed;
use crate::scenario::{AROUND_ACCIDENT, Event, Kind, SPARES, STORM, Scenario};
use crate::situation::Situation;
use crate::work::project::Flaw;
use crate::work::{Operation, Phase, nodes};
use crate::world::World;
use crate::{sys, trace};

/// Machines exchange messages at this interval.
const TICK: Duration = Duration::from_millis(10);
/// Programs in containers act, and invariants look at the machines, at this one.
const LOOK: Duration = Duration::from_millis(50);
/// The time for each step after the storm.
const CONVERGENCE: Duration = Duration::from_secs(180);
/// A converged cluster writes nothing for this long, after it has finished what it keeps for later.
const QUIET: Duration = Duration::from_secs(15);

/// A task starts after this time although its dependency does not run.
const DEPENDENCY_WAIT: Duration = Duration::from_secs(60);

/// How long a user waits for the verdict on a release, beyond the time after which it has stalled.
const VERDICT: Duration = Duration::from_secs(90);

/// The seconds that hardships last at least. After a death they last until the findings have been judged.
const ORDEAL: (u64, u64) = (45, 100);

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
    let mut rng = StdRng::seed_from_u64(seed);
    let mut machine = |name| Machine::new(name, scenario, &mut sim, &mut rng);
    let machines = (1..=scenario.managers + scenario.workers + SPARES).map(|number| machine(format!("n{number}")));
    let world = World::new(machines.collect::<Result<_, _>>()?, machine("clone".into())?);
    world.machines.iter().try_for_each(|machine| machine.start(&mut sim))?;
    let mut run = Run { sim, world, faults: Faults::new(scenario.longest_delay), invariants: invariants::all(), rng };
    let _ = run.all(scenario);
    // Daemons do not expect their runtimes to end under them, and the process ends anyway.
    std::mem::forget(run);
    Ok(())
}

impl Run<'_> {
    fn all(&mut self, scenario: &Scenario) -> Result<(), Failed> {
        self.form(scenario)?;
        self.play(&scenario.events, Duration::ZERO..STORM)?;
        self.converge()?;
        self.endure(&scenario.hardships)?;
        let mut last: Option<(Accident, Saved)> = None;
        for (accident, number) in scenario.accidents.iter().copied().zip(0..) {
            // A restore that is repeated uses the same backup.
            let same = last.take().filter(|(before, _)| [*before, accident] == [Accident::Restore; 2]);
            let saved = same.map_or_else(|| works(Saved::of(&self.world)), |(_, saved)| Ok(saved))?;
            last = Some((accident, saved.clone()));
            self.suffer(accident, saved, &scenario.events, STORM + 2 * number * AROUND_ACCIDENT)?;
            self.converge()?;
        }
        self.fail_releases(&scenario.flaws)?;
        self.stay_quiet()?;
        if scenario.has_long_history {
            self.complete(Phase::Churn)?;
        }
        self.complete(Phase::Clear)?;
        self.until(no_leftovers::NAME, no_leftovers::check)
    }

    fn form(&mut self, scenario: &Scenario) -> Result<(), Failed> {
        const NAME: &str = "the cluster forms";
        let machines = self.world.machines[..scenario.managers + scenario.workers].to_vec();
        self.pass(LOOK)?;
        nodes::init(&machines[0], false);
        self.until(NAME, |_| machines[0].node().map(drop).context("there is no cluster"))?;
        for (number, machine) in machines.iter().enumerate().skip(1) {
            let role = if number < scenario.managers { NodeRole::Manager } else { NodeRole::Worker };
            nodes::join(&self.world, machine, &machines[0], role);
        }
        self.until(NAME, |world| {
            let state = world.state.as_deref().context("there is no state")?;
            let ready = state.nodes().values().filter(|node| node.state == NodeState::Ready).count();
            ensure!(ready == machines.len(), "{ready} nodes are ready");
            convergence::managers(world, state)
        })?;
        // A manager must refuse. In the storm only workers leave, which meets a promotion very rarely.
        let manager = &machines[scenario.managers - 1];
        let has_answered = |_: &World| manager.is_idle().then_some(()).context("a request has no answer");
        self.until(NAME, has_answered)?;
        nodes::leave(&self.world, manager, works(manager.node().context("a manager has no node"))?);
        self.until(NAME, has_answered)?;
        self.complete(Phase::Deploy)
    }

    /// Causes the events of this part of the scenario's time.
    fn play(&mut self, events: &[Event], part: Range<Duration>) -> Result<(), Failed> {
        let start = sys::elapsed();
        let until = |at: Duration| (start + (at - part.start)).saturating_sub(sys::elapsed());
        for event in events.iter().filter(|event| part.contains(&event.at)) {
            self.pass(until(event.at))?;
            let mut rng = StdRng::seed_from_u64(event.seed);
            match event.kind {
                Kind::Operation(operation) => operation.begin(&self.world, rng),
                Kind::Fault(fault) => works(self.faults.cause(fault, &mut self.sim, &mut self.world, &mut rng))?,
            }
        }
        self.pass(until(part.end))
    }

    fn endure(&mut self, hardships: &[Hardship]) -> Result<(), Failed> {
        let Some(ordeal) = Ordeal::new(hardships, &self.world, &mut self.rng) else { return Ok(()) };
        let doomed = ordeal.doomed().and_then(|machine| machine.node());
        self.complete(Phase::Witness { doomed })?;
        self.until(convergence::NAME, convergence::check)?;
        let length = if doomed.is_some() { ORDEAL.1 } else { ORDEAL.0 };
        self.world.ledger.lock().last_write = sys::elapsed();
        self.world.trouble_all(Duration::MAX / 2);
        self.world.ordeal = Some(ordeal);
        let is_replaced = |world: &World| world.ordeal.iter().all(|all| progress::is_replaced(world, all).is_ok());
        let mut second = 0;
        while second < length || !is_replaced(&self.world) {
            works(self.faults.endure(second, &mut self.sim, &mut self.world, &mut self.rng))?;
            Operation::Write.begin(&self.world, StdRng::from_rng(&mut self.rng));
            self.pass(Duration::from_secs(1))?;
            second += 1;
        }
        self.world.ordeal = None;
        self.converge()?;
        self.complete(Phase::Dismiss)?;
        self.until(convergence::NAME, convergence::check)
    }

    /// The events from `start` on surround the accident.
    fn suffer(&mut self, accident: Accident, saved: Saved, events: &[Event], start: Duration) -> Result<(), Failed> {
        let middle = start + AROUND_ACCIDENT;
        self.until("a backup can be made", |_| saved.is_complete().then_some(()).context("there is none"))?;
        self.play(events, start..middle)?;
        let aftermath = works(accident.happen(saved, &mut self.faults, &mut self.sim, &mut self.world, &mut self.rng))?;
        self.play(events, middle..middle + AROUND_ACCIDENT)?;
        let Some(aftermath) = aftermath else { return Ok(()) };
        // The answers of the old history come first.
        let answered = |world: &World| world.machines.iter().all(|machine| !machine.has_process() || machine.is_idle());
        self.until(convergence::NAME, |world| answered(world).then_some(()).context("a request has no answer"))?;
        if works(aftermath.repair(&mut self.sim, &mut self.world))? {
            let forgotten = self.world.state.take().map_or(0, |state| state.index());
            self.world.forgotten = forgotten;
            self.invariants.iter_mut().for_each(|one| one.on_new_history());
        }
        Ok(())
    }

    /// In the storm, the next release or a fault mostly comes before the verdict.
    fn fail_releases(&mut self, flaws: &[Flaw]) -> Result<(), Failed> {
        for flaw in flaws.iter().flat_map(|flaw| [None, Some(*flaw)]) {
            self.complete(Phase::Release(flaw))?;
            let stall = if flaw == Some(Flaw::UnhealthyDatabase) { releases::STALL } else { Duration::ZERO };
            let deadline = sys::elapsed() + stall + VERDICT;
            while works(releases::is_open(&self.world))? && sys::elapsed() < deadline {
                self.pass(Duration::from_secs(1))?;
            }
        }
        if flaws.is_empty() { Ok(()) } else { self.converge() }
    }

    fn converge(&mut self) -> Result<(), Failed> {
        works(self.faults.end_all(&mut self.sim, &mut self.world, &mut self.rng))?;
        // Otherwise the operator would take a node that is joining or returning for one that is gone.
        self.until(convergence::NAME, |world| {
            ensure!(world.machines.iter().all(|machine| machine.is_idle()), "a request has no answer");
            convergence::daemons(world)
        })?;
        self.complete(Phase::Recover)?;
        self.until(convergence::NAME, convergence::check)?;
        trace::note("converged");
        Ok(())
    }

    fn stay_quiet(&mut self) -> Result<(), Failed> {
        self.complete(Phase::Rest)?;
        if self.world.state.as_ref().is_some_and(|state| convergence::stack_waits(&self.world, state)) {
            self.complete(Phase::GiveUp)?;
        }
        let deadline = sys::elapsed() + CONVERGENCE;
        loop {
            self.until("idle services come to rest", convergence::is_at_rest)?;
            // A task may wait for a lost volume, or only for its turn in a running update.
            let waiting = convergence::waiting(&self.world);
            self.pass(if convergence::has_held_task(&self.world) { DEPENDENCY_WAIT + QUIET } else { QUIET })?;
            // An update that waited for its dependencies may have begun by now.
            let is_at_rest = convergence::is_at_rest(&self.world).is_ok();
            if (is_at_rest && waiting.is_subset(&convergence::waiting(&self.world))) || sys::elapsed() > deadline {
                break;
            }
        }
        let index = |world: &World| world.state.as_ref().map(|state| state.index());
        let settled = index(&self.world);
        let lags = convergence::lags(&self.world);
        let without_codes = convergence::without_codes(&self.world);
        self.world.is_settled = true;
        self.pass(QUIET)?;
        self.world.is_settled = false;
        let coded = without_codes.saturating_sub(convergence::without_codes(&self.world));
        let aged = convergence::reports_of_lag(&lags, &convergence::lags(&self.world));
        let allowed = settled.map(|index| index + coded + aged);
        let is_quiet = (index(&self.world) <= allowed).then_some(());
        check("a converged cluster writes nothing", is_quiet.context("the log has grown"))?;
        check(convergence::NAME, convergence::check(&self.world))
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
            works(self.faults.proceed(sys::elapsed(), &mut self.sim, &mut self.world, &mut self.rng))?;
            works(self.sim.step().map_err(|error| anyhow::anyhow!("{error}")))?;
            self.world.machines.iter().chain([&self.world.copy]).for_each(|machine| machine.run(TICK));
            sys::set_elapsed(self.sim.elapsed());
            self.observe()?;
        }
        Ok(())
    }

    fn observe(&mut self) -> Result<(), Failed> {
        let Self { world, invariants, .. } = self;
        let managers = world.machines.iter().filter_map(|machine| machine.acting_manager());
        let latest = managers.map(|manager| manager.state()).max_by_key(|state| state.index());
        let known = world.state.as_ref().map_or(world.forgotten, |state| state.index());
        if let Some(after) = latest.filter(|new| known < new.index()).map(|new| Arc::new(Observed::new(new))) {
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

/// For the steps of the simulation itself.
fn works<T>(outcome: Result<T, impl Into<anyhow::Error>>) -> Result<T, Failed> {
    outcome.map_err(|error| {
        trace::fail("the simulation works", format_args!("{:#}", error.into()));
        Failed
    })
}
