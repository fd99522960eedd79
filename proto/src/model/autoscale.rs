//! How the number of a service's tasks follows its load, as the labels `skep.autoscale.*` say.

use std::time::Duration;

use super::{Labels, ServiceMode, ServiceSpec};
use crate::labels::{self, AUTOSCALE_LABEL, family};
use crate::settings::{self, SettingError, Value};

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
    /// It sleeps and wakes with the other services of its stack that have this.
    pub is_together: bool,
}

/// What one task should use.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Target {
    /// Of the reservation, else of the limit, else of one CPU.
    Percent(u64),
    Amount(u64),
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum AutoscaleError {
    #[error(transparent)]
    Setting(#[from] SettingError),
    #[error("autoscaling needs the label {AUTOSCALE_LABEL}.max, with at least {least}")]
    MaxTooLow { least: u64 },
    #[error("{AUTOSCALE_LABEL}.together needs the label {AUTOSCALE_LABEL}.min=0")]
    TogetherAboveZero,
    #[error("only a replicated service can be autoscaled")]
    NotReplicated,
    #[error("scaling to zero or by requests needs a route: only the gateway counts requests")]
    NoRoute,
    #[error("autoscaling by a share of memory needs a reservation or a limit of memory")]
    NoMemoryReference,
}

impl Autoscale {
    /// # Errors
    /// The invalid label, and what it may be.
    pub fn read(labels: &Labels) -> Result<Option<Self>, AutoscaleError> {
        if !has_any(labels) {
            return Ok(None);
        }
        let idle = Duration::from_secs(600);
        let window = Duration::from_secs(300);
        let mut this =
            Self { min: 1, max: 0, cpu: None, memory: None, requests: None, idle, window, is_together: false };
        for (option, value) in family(labels, AUTOSCALE_LABEL) {
            let (key, value) = settings::read_option(AUTOSCALE_LABEL, option, value)?;
            this.set(key, value)?;
        }
        if this.max < this.min.max(1) {
            return Err(AutoscaleError::MaxTooLow { least: this.min.max(1) });
        }
        if this.is_together && this.min > 0 {
            return Err(AutoscaleError::TogetherAboveZero);
        }
        if this.memory.is_none() && this.requests.is_none() && !(this.is_together && this.max == 1) {
            this.cpu.get_or_insert(Target::Percent(70));
        }
        Ok(Some(this))
    }

    pub fn of(spec: &ServiceSpec) -> Option<Self> {
        let is_replicated = matches!(spec.mode, ServiceMode::Replicated { .. });
        if is_replicated { Self::read(&spec.annotations.labels).ok().flatten() } else { None }
    }

    /// The fewest tasks that a load or an update leaves. Only its stack puts a service to sleep that is `together`.
    pub fn min_awake(&self) -> u64 {
        self.min.max(self.is_together.into())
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

    fn set(&mut self, key: &str, value: Value<'_>) -> Result<(), AutoscaleError> {
        match (key, value) {
            (labels::AUTOSCALE_MIN_LABEL, Value::Number(tasks)) => self.min = tasks,
            (labels::AUTOSCALE_MAX_LABEL, Value::Number(tasks)) => self.max = tasks,
            (labels::AUTOSCALE_CPU_LABEL, Value::Share(percent)) => self.cpu = Some(Target::Percent(percent)),
            (labels::AUTOSCALE_CPU_LABEL, Value::Number(amount)) => self.cpu = Some(Target::Amount(amount)),
            (labels::AUTOSCALE_MEMORY_LABEL, Value::Share(percent)) => self.memory = Some(Target::Percent(percent)),
            (labels::AUTOSCALE_MEMORY_LABEL, Value::Number(bytes)) => self.memory = Some(Target::Amount(bytes)),
            (labels::AUTOSCALE_REQUESTS_LABEL, Value::Number(requests)) => self.requests = Some(requests),
            (labels::AUTOSCALE_IDLE_LABEL, Value::Duration(time)) => self.idle = time,
            (labels::AUTOSCALE_WINDOW_LABEL, Value::Duration(time)) => self.window = time,
            (labels::AUTOSCALE_TOGETHER_LABEL, Value::Flag(is_on)) => self.is_together = is_on,
            _ => return Err(SettingError::Unsupported { key: key.to_owned() }.into()),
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

/// Gives an autoscaled spec the number of tasks of the `present` one, within its own bounds. A new spec wakes
/// a stack that sleeps together, because its migration needs the database.
pub fn keep_count(spec: &mut ServiceSpec, present: ServiceMode) {
    if let (Some(bounds), ServiceMode::Replicated { replicas }) = (Autoscale::of(spec), present) {
        spec.mode = ServiceMode::Replicated { replicas: replicas.clamp(bounds.min_awake(), bounds.max) };
    }
}

pub(super) fn check(spec: &ServiceSpec, has_route: bool) -> Result<(), AutoscaleError> {
    let Some(wanted) = Autoscale::read(&spec.annotations.labels)? else { return Ok(()) };
    Err(match spec.mode {
        ServiceMode::Global | ServiceMode::GlobalJob | ServiceMode::ReplicatedJob { .. } => {
            AutoscaleError::NotReplicated
        }
        _ if !has_route && (wanted.min_awake() == 0 || wanted.requests.is_some()) => AutoscaleError::NoRoute,
        _ if wanted.memory.is_some() && wanted.memory_target(spec).is_none() => AutoscaleError::NoMemoryReference,
        ServiceMode::Replicated { .. } => return Ok(()),
    })
}
