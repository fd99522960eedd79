//! How many tasks a service needs. Pure.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use skep_proto::model::autoscale::Autoscale;
use skep_proto::model::service::UpdateState;
use skep_proto::model::traffic::TaskUsage;
use skep_proto::model::{TaskState, Timestamp};

use super::Input;
use super::measurements::{LONG, SHORT};

/// A load within this share of the target changes nothing, as in Kubernetes.
const TOLERANCE: f64 = 0.1;
/// The CPU that a task uses to start says nothing about its load. This time begins when the task is ready.
const WARM_UP: Duration = Duration::from_secs(10);
/// A service grows at most tenfold in this time.
const GROWTH: Duration = Duration::from_secs(15);
/// A planner that has not run for this long was paused, and has not received the reports of that time yet.
const ABSENCE: Duration = Duration::from_secs(5);

/// What the planner remembers of a service. A new leader starts without a history, and so waits before it scales down.
#[derive(Debug)]
pub struct History {
    began: Timestamp,
    last_look: Timestamp,
    /// The greatest number of tasks that was needed since each time, so the numbers descend.
    needs: VecDeque<(Timestamp, u64)>,
    /// The number of tasks before it last grew.
    base: u64,
    /// When `base` was taken.
    base_at: Timestamp,
}

/// The number of tasks that a metric asks for, and a text with the figures behind it.
type Need = (u64, String);

impl History {
    pub fn new(replicas: u64, now: Timestamp) -> Self {
        Self { began: now, last_look: now, needs: [(now, replicas)].into(), base: replicas, base_at: now }
    }

    /// The time since which the planner has checked the service without a pause.
    pub fn watched_since(&self, now: Timestamp) -> Timestamp {
        if now.since(self.last_look) > ABSENCE { now } else { self.began }
    }

    /// Records a needed number of tasks, and returns the greatest number within the window.
    fn peak(&mut self, need: u64, window: Duration, now: Timestamp) -> u64 {
        self.needs.retain(|(at, earlier)| *earlier > need && now.since(*at) < window);
        self.needs.push_back((now, need));
        self.needs[0].1
    }
}

/// The new number of tasks, and why.
pub fn decide(input: &Input<'_>, wanted: &Autoscale, replicas: u64, history: &mut History) -> Option<Need> {
    let Input { measured, now, .. } = *input;
    let active_since = |at: Option<Timestamp>| at.is_some_and(|at| now.since(at) < wanted.idle);
    if replicas == 0 && wanted.min == 0 {
        *history = History::new(1, now);
        return active_since(measured.last_request).then(|| (1, "a request has arrived".into()));
    }
    if now.since(std::mem::replace(&mut history.last_look, now)) > ABSENCE {
        *history = History::new(replicas, now);
    }
    if !(wanted.min..=wanted.max).contains(&replicas) {
        return Some((
            replicas.clamp(wanted.min, wanted.max),
            format!("the bounds are {} and {}", wanted.min, wanted.max),
        ));
    }
    let status = input.service.update_status.as_ref().map(|status| status.state);
    let is_updating = matches!(status, Some(UpdateState::Updating | UpdateState::RollbackStarted));
    let serves_since = input.running().map(|row| Timestamp(row.updated_ms)).min().unwrap_or(now);
    let times = [measured.last_request, measured.lost_at, Some(history.began), Some(serves_since)];
    if wanted.min == 0 && !is_updating && !times.into_iter().any(active_since) {
        return Some((0, format!("there was no request for {} s", wanted.idle.as_secs())));
    }

    let (need, figures) = needs(input, wanted, replicas).into_iter().max()?;
    let is_blind = measured.lost_at.is_some_and(|at| now.since(at) < LONG);
    let need = need.max(if is_blind || is_updating { replicas } else { 1 }).clamp(wanted.min.max(1), wanted.max);
    let peak = history.peak(need, wanted.window, now);
    if now.since(history.base_at) >= GROWTH {
        history.base = replicas;
        history.base_at = now;
    }
    // While a task is pending, further tasks would only be pending too.
    let is_full = input.live().any(|row| row.state == TaskState::Pending);
    let grown = need.min(history.base.max(1) * 10);
    let count = if grown > replicas && !is_full { grown } else { peak.min(replicas) };
    (count != replicas).then_some((count, figures))
}

fn needs(input: &Input<'_>, wanted: &Autoscale, replicas: u64) -> Vec<Need> {
    let Input { service, measured, now, .. } = *input;
    let mut needs = Vec::new();
    if let Some(target) = wanted.requests {
        let [short, long] = [SHORT, LONG].map(|period| measured.in_flight(period, now));
        // The long mean lags behind a growing load. Used alone, it would undo the scaling that the short mean has
        // caused.
        let load = if short >= 2.0 * (target * replicas) as f64 { short } else { long };
        let held = tasks_for(short, 0, target, replicas).min(replicas);
        let figures = format!("{load:.1} requests in flight, and the target is {target} for each task");
        needs.push((tasks_for(load, 0, target, replicas).max(held), figures));
    }
    // By slot, so that the second task of an update does not count as load.
    let mut slots: BTreeMap<u32, (Option<u64>, u64)> = BTreeMap::new();
    for row in input.running() {
        let Some(TaskUsage { cpu, memory, .. }) = measured.task(row.id, now) else { continue };
        let (sum, most) = slots.entry(row.slot).or_default();
        if now.since(Timestamp(row.updated_ms)) >= WARM_UP {
            *sum = Some(sum.unwrap_or(0).saturating_add(cpu));
        }
        *most = memory.max(*most);
    }
    let of = |amounts: Vec<u64>, target: u64, (name, unit, scale): (&str, &str, u64)| {
        let sum = amounts.iter().copied().fold(0, u64::saturating_add);
        let missing = replicas.saturating_sub(amounts.len() as u64);
        let figures =
            format!("{name} is {}{unit}, and the target is {}{unit} for each task", sum / scale, target / scale);
        (tasks_for(sum as f64, missing, target, replicas), figures)
    };
    let cpus = || slots.values().filter_map(|(cpu, _)| *cpu).collect();
    needs.extend(wanted.cpu_target(&service.spec).map(|target| of(cpus(), target, ("CPU", "m", 1))));
    let memories = || slots.values().map(|(_, memory)| *memory).collect();
    needs.extend(wanted.memory_target(&service.spec).map(|target| of(memories(), target, ("memory", " MiB", 1 << 20))));
    needs
}

/// Returns the number of tasks that a load needs. Tasks without a measurement count as idle when scaling up, and as
/// being at the target when scaling down.
fn tasks_for(load: f64, missing: u64, target: u64, replicas: u64) -> u64 {
    let least = load / target as f64;
    let present = replicas as f64;
    let most = least + missing as f64;
    if least > present * (1.0 + TOLERANCE) {
        least.ceil() as u64
    } else if most < present * (1.0 - TOLERANCE) {
        most.ceil() as u64
    } else {
        replicas
    }
}
