//! How the orchestrator treats the tasks of Kubernetes' workloads. It is a field of the service's spec beside
//! the task's, so that a change replaces no task. A stored spec may have it as labels instead.

use std::time::Duration;

use super::budget::Amount;
use crate::labels::{BACKOFF_LIMIT_LABEL, MEMBERS_LABEL, PARTITION_LABEL, RUN_DEADLINE_LABEL};
use crate::model::Dialect;
use crate::model::{Labels, Service, ServiceSpec, Timestamp};

const LABELS: [&str; 4] = [MEMBERS_LABEL, PARTITION_LABEL, RUN_DEADLINE_LABEL, BACKOFF_LIMIT_LABEL];

/// A partition that no update passes: tasks get the new spec only when they are replaced for another reason.
pub const ON_DELETE: u32 = u32::MAX;
/// That of a paused Deployment, whose tasks keep their spec also when they are replaced.
pub const PAUSED: u32 = ON_DELETE - 1;

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Order {
    /// `Some` if slots are identities: the highest is removed and updated first.
    pub members: Option<Members>,
    /// Slots up to this number are not updated.
    pub partition: Option<u32>,
    /// The time after which a run of a job fails.
    pub deadline: Option<Duration>,
    /// A run of a job fails when more tasks than this have failed, in all slots together.
    pub failures: Option<u64>,
    /// `None` for an update by Docker's settings.
    pub pace: Option<Pace>,
    /// Its tasks are behind a [frontend](super::backends::Frontend) of another service, so all nodes route to them.
    pub is_in_mesh: bool,
}

/// The limits of a rollout (apps/v1).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Pace {
    pub surge: Amount,
    pub unavailable: Amount,
    /// How long a new pod must be ready until it is available.
    pub min_ready: Duration,
    /// The time without progress after which the rollout is reported as failed.
    pub deadline: Option<Duration>,
    /// No failed pod ends the rollout. False under `skep apply`, which undoes such a release.
    pub waits_out_failures: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Members {
    /// One starts when those below it are ready, and is removed when those above it have stopped.
    Ordered,
    Parallel,
}

impl Order {
    /// Labels count only for a workload of Kubernetes that was stored without the field.
    pub fn of(spec: &ServiceSpec) -> Self {
        let labels = &spec.annotations.labels;
        spec.order
            .or_else(|| (spec.dialect() == Dialect::Kubernetes).then(|| Self::from_labels(labels)))
            .unwrap_or_default()
    }

    fn from_labels(labels: &Labels) -> Self {
        let [members, partition, deadline, failures] = LABELS.map(|key| labels.get(key));
        Self {
            members: members.map(|word| if word == "ordered" { Members::Ordered } else { Members::Parallel }),
            partition: partition.and_then(|text| text.parse().ok()),
            deadline: deadline.and_then(|text| text.parse().ok()).map(Duration::from_secs),
            failures: failures.and_then(|text| text.parse().ok()),
            ..Self::default()
        }
    }

    /// Whether an update replaces the task in this slot; 0 for that of a global service.
    pub fn updates(&self, slot: u32) -> bool {
        self.partition.is_none_or(|partition| slot > partition)
    }
}

impl Pace {
    /// `None` also during a canary release.
    pub fn of(service: &Service) -> Option<Self> {
        if service.canary.is_some() { None } else { service.spec.order?.pace }
    }

    /// The pods of a Deployment that must stay available.
    pub fn min_available(&self, replicas: u64) -> u64 {
        let needed = u64::from(self.surge.rounded_up(replicas) == 0);
        replicas.saturating_sub(self.unavailable.rounded_down(replicas).max(needed))
    }

    /// When a pod of the spec in force that has been ready since that time becomes available; `None` if it is.
    ///
    /// The orchestrator writes the service's record at that time. So all managers agree, and watches see the change.
    pub fn available_at(service: &Service, ready_at: Timestamp) -> Option<Timestamp> {
        let min_ready = Self::of(service)?.min_ready;
        let at = ready_at.after(min_ready);
        (!min_ready.is_zero() && at > service.meta.updated_at).then_some(at)
    }
}

pub fn remove_labels(labels: &mut Labels) {
    labels.retain(|key, _| !LABELS.contains(&key.as_str()));
}

/// Writes the order as labels. The digest that a workload's service stores is computed from this form.
pub fn move_to_labels(spec: &mut ServiceSpec) {
    let Some(Order { members, partition, deadline, failures, .. }) = spec.order.take() else { return };
    let values = [
        members.map(|members| if members == Members::Ordered { "ordered" } else { "parallel" }.to_owned()),
        partition.map(|slot| slot.to_string()),
        deadline.map(|time| time.as_secs().to_string()),
        failures.map(|count| count.to_string()),
    ];
    let labels = &mut spec.annotations.labels;
    remove_labels(labels);
    labels.extend(LABELS.into_iter().zip(values).filter_map(|(key, value)| Some((key.to_owned(), value?))));
}
