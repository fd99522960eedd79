//! Canary releases, as the labels `skep.canary.*` ask for them: a new spec first gets a share of the requests.

use std::time::Duration;

use super::container::MountKind;
use super::service::PublishMode;
use super::{Labels, Service, ServiceMode, ServiceSpec, Timestamp};
use crate::labels::{CANARY_INTERVAL_LABEL, CANARY_LABEL, CANARY_NO_TRAFFIC_LABEL, CANARY_STEPS_LABEL, family};
use crate::settings::{self, SettingError, Value};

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

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum CanaryError {
    #[error(transparent)]
    Setting(#[from] SettingError),
    #[error("only a replicated service can have a canary")]
    NotReplicated,
    #[error("a canary needs a route: the gateway splits the requests")]
    NoRoute,
    #[error(
        "a canary runs two versions side by side, so its service cannot write to a named volume or have a host port"
    )]
    Exclusive,
}

impl CanaryRules {
    /// # Errors
    /// The invalid label, and what it may be.
    pub fn read(labels: &Labels) -> Result<Option<Self>, CanaryError> {
        let mut rules = None;
        for (option, value) in family(labels, CANARY_LABEL) {
            let usual = || Self { steps: vec![10, 50], interval: Duration::from_secs(60), needs_traffic: false };
            let rules = rules.get_or_insert_with(usual);
            match settings::read_option(CANARY_LABEL, option, value)? {
                (CANARY_STEPS_LABEL, Value::Steps(steps)) => rules.steps = steps,
                (CANARY_INTERVAL_LABEL, Value::Duration(time)) => rules.interval = time,
                (CANARY_NO_TRAFFIC_LABEL, Value::Text(word)) => rules.needs_traffic = word == "pause",
                (key, _) => return Err(SettingError::Unsupported { key: key.to_owned() }.into()),
            }
        }
        Ok(rules)
    }

    pub fn of(spec: &ServiceSpec) -> Option<Self> {
        Self::read(&spec.annotations.labels).ok().flatten()
    }
}

/// The percentage of requests that the service's new tasks get; `None` unless a release is in progress.
pub fn share(service: &Service) -> Option<u8> {
    let canary = service.canary.filter(|canary| canary.stable != service.spec_version)?;
    let steps = CanaryRules::of(&service.spec)?.steps;
    steps.get(canary.step as usize).or(steps.last()).copied()
}

pub(super) fn check(spec: &ServiceSpec, has_route: bool) -> Result<(), CanaryError> {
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
        ServiceMode::Global | ServiceMode::GlobalJob | ServiceMode::ReplicatedJob { .. } => CanaryError::NotReplicated,
        _ if !has_route => CanaryError::NoRoute,
        _ if has_volume || has_host_port => CanaryError::Exclusive,
        ServiceMode::Replicated { .. } => return Ok(()),
    })
}
