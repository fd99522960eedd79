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
use skep_proto::ControlError;
use skep_proto::model::ServiceSpec;

use crate::admission::refusal::to_control_error;
use crate::admission::{addresses, ports, routes, steps};
use crate::stacks::Step;
use crate::view::View;

/// A private copy of the state that takes steps as the leader does.
pub struct Trial {
    state: View,
    /// A seeded generator is enough, because the ids of a copy are never stored.
    ids: StdRng,
}

impl Trial {
    pub fn of(state: &View) -> Self {
        Self { state: View(Arc::clone(&state.0)), ids: StdRng::seed_from_u64(!state.index()) }
    }

    /// # Errors
    /// The refusal that the cluster would answer. The copy is then unchanged.
    pub fn execute(&mut self, step: Step) -> Result<(), ControlError> {
        let group = steps::admit(step.into(), &self.state.0, &mut self.ids)?;
        let after = self.state.0.after(group).map_err(to_control_error)?;
        self.state = View(Arc::new(after));
        Ok(())
    }

    /// The copy after the steps so far.
    pub fn state(&self) -> &View {
        &self.state
    }

    /// The names of the other services that have a port, a route or a fixed address that the spec needs.
    pub fn rivals(&self, spec: &ServiceSpec) -> BTreeSet<String> {
        let state = &self.state.0;
        let all = [ports::rivals(spec, state), routes::rivals(spec, state), addresses::rivals(spec, state)];
        let names = all.into_iter().flatten().map(|service| &service.spec.annotations.name);
        names.filter(|name| **name != spec.annotations.name).cloned().collect()
    }
}
