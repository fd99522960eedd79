//! The routes as the managers have them. No gateway runs, so no request follows them.

use std::collections::BTreeMap;
use std::sync::Arc;

use skep_core::admission::routes;
use skep_core::gateway::status;
use skep_core::store::Group;
use skep_proto::ControlError;
use skep_proto::model::gateway::RouteStatus;

use crate::shell::{Output, Shell};

impl Shell {
    /// `skep route ls`.
    pub fn routes(&self) -> Output {
        let state = Arc::clone(&self.cluster.settled.borrow());
        status::routes(&state, BTreeMap::new()).iter().map(describe).collect()
    }

    /// `skep route rm`.
    pub fn remove_route(&self, address: &str) -> Result<(), ControlError> {
        self.cluster.change(|world| world.commit(|state, _| routes::open(address, state).map(Group::of)))
    }
}

fn describe(status: &RouteStatus) -> String {
    let mut facts = Vec::new();
    if !status.service.is_empty() {
        facts.push(status.service.clone());
    }
    if !status.guards.is_empty() {
        facts.push(format!("guarded by {}", status.guards.join(" and ")));
    }
    if !status.problem.is_empty() {
        facts.push(format!("closed: {}", status.problem));
    }
    format!("{}: {}", status.route, facts.join(", "))
}
