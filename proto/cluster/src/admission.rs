//! What the manager's admission is asked, and what a plan can learn from it without changing the cluster.

use std::collections::BTreeSet;
use std::sync::Arc;

use skep_proto::model::node::Allowance;
use skep_proto::model::{ServiceSpec, Version};

use crate::ControlError;
use crate::stacks::Step;
use crate::state::ClusterState;

#[derive(Debug, Clone, PartialEq)]
pub struct ServiceUpdate {
    /// The version that the client read.
    pub at: Version,
    /// The new spec. Without a registry credential, the credential of the current spec is kept.
    pub spec: ServiceSpec,
    /// Return to the previous spec and ignore `spec`.
    pub rollback: bool,
    /// Keep the registry credential of the previous spec instead of that of the current one.
    pub auth_from_previous: bool,
    /// The client knows `privileged` and `devices`, so a spec without them removes them.
    pub knows_privileges: bool,
}

impl ServiceUpdate {
    /// For a caller that has the spec as the model.
    pub fn new(at: Version, spec: ServiceSpec) -> Self {
        Self { at, spec, rollback: false, auth_from_previous: false, knows_privileges: true }
    }
}

/// A private copy of the state that takes steps as the leader does, with the checks of the manager and of its store.
pub trait Trial {
    /// # Errors
    /// The refusal that the cluster would answer. The copy is then unchanged.
    fn execute(&mut self, step: Step) -> Result<(), ControlError>;

    /// The copy after the steps so far.
    fn state(&self) -> Arc<dyn ClusterState>;

    /// The names of the other services that have a port, a route or a fixed address that the spec needs.
    fn rivals(&self, spec: &ServiceSpec) -> BTreeSet<String>;
}

/// What the author of an admitted change should know of it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Review {
    pub notes: Vec<String>,
    pub warnings: Vec<String>,
    /// What cannot work until another service changes. That may be a client's next request, but a release is complete.
    pub faults: Vec<String>,
    /// No node allows what its tasks need: the name of the closest one, and what that lacks.
    pub lacking: Option<(String, Vec<Allowance>)>,
}
