//! Canary releases, as the labels `skep.canary.*` ask for them: a new spec first gets a share of the requests.

use std::time::Duration;

use super::container::MountKind;
use super::service::PublishMode;
use super::{Labels, Service, ServiceMode, ServiceSpec, Timestamp};
use crate::labels::{CANARY_LABEL, family};
use crate::units::parse_duration;

pub const OPTIONS: [&str; 3] = ["steps", "interval", "no-traffic"];

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CanaryRules {
    /// Ascending percentages of the requests; at least one.
    pub steps: Vec<u8>,
    /// Of each step.
    pub interval: Duration,
    /// A step without enough requests never ends by itself.
    pub needs_traffic: bool,
}

/// The state of a release. Until it is deleted, only tasks of the `stable` spec are in names, virtual addresses and
/// published ports. It outlives a rollback until the other tasks have ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Canary {
    /// The spec version from before the update.
    pub stable: u64,
    /// Also identifies it in the reports of nodes.
    pub began: Timestamp,
    /// A position in [`CanaryRules::steps`], and when it was reached.
    pub step: u32,
    pub since: Timestamp,
}

impl CanaryRules {
    /// # Errors
    /// The invalid label, and what it may be.
    pub fn read(labels: &Labels) -> Result<Option<Self>, String> {
        let mut rules = None;
        for (option, value) in family(labels, CANARY_LABEL) {
            let usual = || Self { steps: vec![10, 50], interval: Duration::from_secs(60), needs_traffic: false };
            rules.get_or_insert_with(usual).set(option, value).map_err(|what| match OPTIONS.contains(&option) {
                true => format!("the label {CANARY_LABEL}.{option} is {what}, not {value:?}"),
                false => format!("{option:?} is no option of {CANARY_LABEL}; these exist: {}", OPTIONS.join(", ")),
            })?;
        }
        Ok(rules)
    }

    pub fn of(spec: &ServiceSpec) -> Option<Self> {
        Self::read(&spec.annotations.labels).ok().flatten()
    }

    fn set(&mut self, option: &str, value: &str) -> Result<(), &'static str> {
        match option {
            "steps" => {
                let steps = value.split(',').map(|step| step.trim().parse().ok().filter(|n| (1..100).contains(n)));
                let steps = steps.collect::<Option<Vec<u8>>>().filter(|steps| steps.is_sorted_by(|a, b| a < b));
                self.steps = steps.ok_or("ascending percentages from 1 to 99, like 10,50")?;
            }
            "interval" => {
                let interval = parse_duration(value).filter(|time| (1..=7 * 86_400).contains(&time.as_secs()));
                self.interval = interval.ok_or("a duration from 1s to 168h")?;
            }
            "no-traffic" if ["pause", "continue"].contains(&value) => self.needs_traffic = value == "pause",
            _ => return Err("pause or continue"),
        }
        Ok(())
    }
}

/// The percentage of requests that the service's new tasks get; `None` unless a release is in progress.
pub fn share(service: &Service) -> Option<u8> {
    let canary = service.canary.filter(|canary| canary.stable != service.spec_version)?;
    let steps = CanaryRules::of(&service.spec)?.steps;
    steps.get(canary.step as usize).or(steps.last()).copied()
}

pub(super) fn check(spec: &ServiceSpec, has_route: bool) -> Result<(), String> {
    if CanaryRules::read(&spec.annotations.labels)?.is_none() {
        return Ok(());
    }
    let mut mounts = spec.task.containers.iter().flat_map(|container| &container.mounts);
    let has_volume = mounts.any(|mount| {
        mount.kind == MountKind::Volume
            && !(mount.source.is_empty() || mount.read_only || mount.volume.as_ref().is_some_and(|v| v.scratch))
    });
    let has_host_port = spec.endpoint.iter().flat_map(|endpoint| &endpoint.ports).any(|p| p.mode == PublishMode::Host);
    Err(match spec.mode {
        ServiceMode::Global | ServiceMode::GlobalJob | ServiceMode::ReplicatedJob { .. } => {
            "only a replicated service can have a canary"
        }
        _ if !has_route => "a canary needs a route: the gateway splits the requests",
        _ if has_volume || has_host_port => {
            "a canary runs two versions side by side, so its service cannot write to a named volume or have a host port"
        }
        ServiceMode::Replicated { .. } => return Ok(()),
    }
    .into())
}
