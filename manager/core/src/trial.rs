//! Tries the steps of a release on a copy of the state.
//!
//! Each step passes the same admission as on the leader, and is then applied to the copy by the store's own rules. So
//! a step sees the effects of the steps before it.
//!
//! Guarantees:
//! - The cluster's state is never changed, and a refused step leaves the copy as it was.
//! - No planner runs on the copy, so it gains no tasks. A step that passes here may still be refused later, if the
//!   cluster has changed in the meantime.

use std::collections::BTreeSet;
use std::sync::Arc;

use rand::SeedableRng;
use rand::rngs::StdRng;
use skep_cluster::ControlError;
use skep_cluster::admission::Trial;
use skep_cluster::stacks::Step;
use skep_cluster::state::ClusterState;
use skep_proto::model::ServiceSpec;

use crate::admission::refusal::to_control_error;
use crate::admission::{addresses, ports, routes, steps};
use crate::store::State;
use crate::view::View;

pub struct StateCopy {
    state: Arc<State>,
    /// A seeded generator is enough, because the ids of a copy are never stored.
    ids: StdRng,
}

impl StateCopy {
    pub fn of(state: Arc<State>) -> Self {
        Self { ids: StdRng::seed_from_u64(!state.index()), state }
    }
}

impl Trial for StateCopy {
    fn execute(&mut self, step: Step) -> Result<(), ControlError> {
        let group = steps::admit(step.into(), &self.state, &mut self.ids)?;
        self.state = Arc::new(self.state.after(group).map_err(to_control_error)?);
        Ok(())
    }

    fn state(&self) -> Arc<dyn ClusterState> {
        Arc::new(View(Arc::clone(&self.state)))
    }

    fn rivals(&self, spec: &ServiceSpec) -> BTreeSet<String> {
        let state = &self.state;
        let all = [ports::rivals(spec, state), routes::rivals(spec, state), addresses::rivals(spec, state)];
        let names = all.into_iter().flatten().map(|service| &service.spec.annotations.name);
        names.filter(|name| **name != spec.annotations.name).cloned().collect()
    }
}
