//! One service of a release.

use std::sync::Arc;
use std::time::Duration;

use skep_proto::model::service::UpdateState;
use skep_proto::model::{Service, Timestamp};

use crate::orchestrator::rollout::Rollout;
use crate::view::View;

/// How long a task without any check of its readiness must run before it counts as serving.
pub const STARTED: Duration = Duration::from_secs(1);

/// A service of a release, as it is now.
pub struct Member {
    pub service: Arc<Service>,
    pub rollout: Rollout,
}

impl Member {
    pub fn of(state: &View, name: &str, now: Timestamp) -> Option<Self> {
        let service = state.service_named(name).filter(|service| !service.pending_delete)?;
        Some(Self { rollout: state.rollout(&service, now), service })
    }

    pub fn name(&self) -> &str {
        &self.service.spec.annotations.name
    }

    pub fn update(&self) -> Option<UpdateState> {
        self.service.update_status.as_ref().map(|status| status.state)
    }

    /// A schedule decides when its job runs, so that is not waited for.
    pub fn is_ready(&self) -> bool {
        self.service.runs.is_some() || self.rollout.ready >= self.rollout.wanted
    }

    pub fn is_rolled_back(&self) -> bool {
        use UpdateState::{RollbackCompleted, RollbackPaused, RollbackStarted};
        matches!(self.update(), Some(RollbackStarted | RollbackPaused | RollbackCompleted))
    }

    pub fn has_storage(&self) -> bool {
        self.service.spec.task.holds_data()
    }

    /// Whether its tasks end by themselves, and no restart helps.
    pub fn keeps_ending(&self) -> bool {
        !self.is_ready() && (self.rollout.has_given_up || self.rollout.looping_at.is_some())
    }

    /// Whether it may have changed its own data, and has not failed by itself.
    pub fn may_have_written(&self) -> bool {
        !self.keeps_ending() && (self.rollout.may_be_converting || (self.has_storage() && self.rollout.has_started))
    }

    /// Whether the spec of its last update has run, so that the one before may no longer fit the stack's data.
    pub fn has_worked(&self) -> bool {
        !self.is_rolled_back() && (self.is_ready() || self.may_have_written())
    }
}
