//! What a plan can learn from the manager's admission without changing the cluster.

use std::collections::BTreeSet;
use std::sync::Arc;

use skep_proto::model::ServiceSpec;
use skep_proto::model::node::Allowance;

use crate::ControlError;
use crate::stacks::Action;
use crate::state::ClusterState;

/// A private copy of the state that takes steps as the leader does, with the checks of the manager and of its store.
pub trait Trial {
    /// # Errors
    /// The refusal that the cluster would answer. The copy is then unchanged.
    fn execute(&mut self, action: Action) -> Result<(), ControlError>;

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
