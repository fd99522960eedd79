//! How the number of a service's tasks follows its load, as the labels `skep.autoscale.*` say.

use std::time::Duration;

use super::{Labels, ServiceMode, ServiceSpec};
use crate::labels::{AUTOSCALE_LABEL, family};
use crate::units::{parse_duration, parse_size};

pub const OPTIONS: [&str; 7] = ["min", "max", "cpu", "memory", "requests", "idle", "window"];
const MAX_TASKS: u64 = 100_000;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Autoscale {
    pub min: u64,
    pub max: u64,
    /// An amount is in thousandths of a CPU.
    pub cpu: Option<Target>,
    /// An amount is in bytes.
    pub memory: Option<Target>,
    /// In flight.
    pub requests: Option<u64>,
    /// The time without a request after which `min` 0 applies.
    pub idle: Duration,
    /// The service shrinks to the most tasks that it has needed in this time.
    pub window: Duration,
}

/// What one task should use.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Target {
    /// Of the reservation, else of the limit, else of one CPU.
    Percent(u64),
    Amount(u64),
}

impl Autoscale {
    /// # Errors
    /// The invalid label, and what it may be.
    pub fn read(labels: &Labels) -> Result<Option<Self>, String> {
        if !has_any(labels) {
            return Ok(None);
        }
        let (idle, window) = (Duration::from_secs(600), Duration::from_secs(300));
        let mut this = Self { min: 1, max: 0, cpu: None, memory: None, requests: None, idle, window };
        for (option, value) in family(labels, AUTOSCALE_LABEL) {
            this.set(option, value).map_err(|what| match OPTIONS.contains(&option) {
                true => format!("the label {AUTOSCALE_LABEL}.{option} is {what}, not {value:?}"),
                false => format!("{option:?} is no option of {AUTOSCALE_LABEL}; these exist: {}", OPTIONS.join(", ")),
            })?;
        }
        if this.max < this.min.max(1) {
            return Err(format!(
                "autoscaling needs the label {AUTOSCALE_LABEL}.max, with at least {}",
                this.min.max(1)
            ));
        }
        if this.memory.is_none() && this.requests.is_none() {
            this.cpu.get_or_insert(Target::Percent(70));
        }
        Ok(Some(this))
    }

    pub fn of(spec: &ServiceSpec) -> Option<Self> {
        let is_replicated = matches!(spec.mode, ServiceMode::Replicated { .. });
        Self::read(&spec.annotations.labels).ok().flatten().filter(|_| is_replicated)
    }

    /// Thousandths of a CPU for each task.
    pub fn cpu_target(&self, spec: &ServiceSpec) -> Option<u64> {
        let resources = &spec.task.resources;
        let nanos =
            [resources.reservations.as_ref().map(|r| r.nano_cpus), resources.limits.as_ref().map(|l| l.nano_cpus)];
        self.cpu?.of(Some(first_set(nanos).map_or(1000, |nanos| nanos / 1_000_000)))
    }

    /// Bytes for each task.
    pub fn memory_target(&self, spec: &ServiceSpec) -> Option<u64> {
        let resources = &spec.task.resources;
        let bytes = [resources.reservations.as_ref().map(|r| r.memory), resources.limits.as_ref().map(|l| l.memory)];
        self.memory?.of(first_set(bytes))
    }

    fn set(&mut self, option: &str, value: &str) -> Result<(), &'static str> {
        let count = |least| value.parse().ok().filter(|count| (least..=MAX_TASKS).contains(count));
        let percent = value.strip_suffix('%').map(|n| n.parse().ok().filter(|n| (1..=100_000).contains(n)));
        let target = |amount: Option<u64>| match percent {
            Some(percent) => percent.map(Target::Percent),
            None => amount.filter(|amount| *amount > 0).map(Target::Amount),
        };
        let time = |least| parse_duration(value).filter(|time| (least..=30 * 86_400).contains(&time.as_secs()));
        match option {
            "min" => self.min = count(0).ok_or("a number from 0 to 100000")?,
            "max" => self.max = count(1).ok_or("a number from 1 to 100000")?,
            "cpu" => {
                let thousandths = value.strip_suffix('m').and_then(|n| n.parse().ok());
                self.cpu = Some(target(thousandths).ok_or("a share like 70%, or thousandths of a CPU like 250m")?);
            }
            "memory" => {
                let bytes = parse_size(value).filter(|bytes| *bytes >= 1 << 20);
                self.memory = Some(target(bytes).ok_or("a share like 80%, or a size like 512m")?);
            }
            "requests" => self.requests = Some(count(1).ok_or("a number from 1 to 100000")?),
            "idle" => self.idle = time(5).ok_or("a duration from 5s to 720h")?,
            "window" => self.window = time(0).ok_or("a duration up to 720h")?,
            _ => return Err("unknown"),
        }
        Ok(())
    }
}

impl Target {
    fn of(self, whole: Option<u64>) -> Option<u64> {
        match self {
            Self::Amount(amount) => Some(amount),
            Self::Percent(percent) => Some((whole?.saturating_mul(percent) / 100).max(1)),
        }
    }
}

fn first_set(amounts: [Option<i64>; 2]) -> Option<u64> {
    amounts.into_iter().flatten().find(|amount| *amount > 0).map(i64::unsigned_abs)
}

pub fn has_any(labels: &Labels) -> bool {
    family(labels, AUTOSCALE_LABEL).next().is_some()
}

/// Gives an autoscaled spec the number of tasks of the `present` one, within its own bounds.
pub fn keep_count(spec: &mut ServiceSpec, present: ServiceMode) {
    if let (Some(bounds), ServiceMode::Replicated { replicas }) = (Autoscale::of(spec), present) {
        spec.mode = ServiceMode::Replicated { replicas: replicas.clamp(bounds.min, bounds.max) };
    }
}

pub(super) fn check(spec: &ServiceSpec, has_route: bool) -> Result<(), String> {
    let Some(wanted) = Autoscale::read(&spec.annotations.labels)? else { return Ok(()) };
    Err(match spec.mode {
        ServiceMode::Global | ServiceMode::GlobalJob | ServiceMode::ReplicatedJob { .. } => {
            "only a replicated service can be autoscaled"
        }
        _ if !has_route && (wanted.min == 0 || wanted.requests.is_some()) => {
            "scaling to zero or by requests needs a route: only the gateway counts requests"
        }
        _ if wanted.memory.is_some() && wanted.memory_target(spec).is_none() => {
            "autoscaling by a share of memory needs a reservation or a limit of memory"
        }
        ServiceMode::Replicated { .. } => return Ok(()),
    }
    .into())
}
