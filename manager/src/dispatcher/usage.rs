//! What nodes report of their gateways and tasks. The leader collects it.

use std::time::Duration;

use skep_core::assignments::TaskFacts;
use skep_core::gateway::orders;
use skep_proto::model::traffic::Usage;
use skep_proto::model::{NodeId, NodeState, route};

use super::serving::Serving;
use super::sharing::MAX_USAGE;
use crate::store::State;

const PRUNING: Duration = Duration::from_secs(30);

impl Serving {
    pub(super) fn lose_measurements(&self, node: NodeId) {
        if self.leads() {
            self.reports.measurements().lose(node, self.now());
        }
    }

    /// A node reports only on its own tasks, and on routes only if it has a gateway.
    pub(super) fn receive_usage(&self, node: NodeId, usage: Usage) {
        if !self.leads() {
            let queue = &mut self.sharing.lock().for_leader.usage;
            if queue.len() < MAX_USAGE {
                queue.push((node, usage));
            }
            return;
        }
        let view = self.store.view();
        let now = self.now();
        let has_gateway = runs_gateway(&view, node);
        let mut measurements = self.reports.measurements();
        for route in usage.routes.iter().filter(|route| has_gateway && view.services().get(route.service).is_some()) {
            if measurements.add_route(node, route, now) {
                self.reports.wakes.wake(route.service);
            }
        }
        for used in &usage.tasks {
            if let Some(service) =
                TaskFacts::find(&view, used.task).filter(|task| task.node == Some(node)).and_then(|task| task.service)
            {
                measurements.add_task(service, *used, now);
            }
        }
    }

    pub(super) async fn prune_usage(&self) {
        loop {
            tokio::time::sleep(PRUNING).await;
            let view = self.store.view();
            self.reports.measurements().prune(self.now(), |id| {
                Some(view.services().get(id)?.routes().iter().map(route::Route::address).collect())
            });
        }
    }

    /// Whether all gateways on nodes that are up, and have no other manager, have applied the state of that index.
    pub(super) fn gateways_have(&self, index: u64) -> bool {
        let view = self.store.view();
        let router = self.router.lock();
        let lacks = |node: NodeId| {
            router.routing.progress(node).unwrap_or_default().index < index
                && !router.others.has_routes(node)
                && runs_gateway(&view, node)
        };
        !view.nodes().values().any(|node| node.state == NodeState::Ready && lacks(node.id))
    }
}

fn runs_gateway(view: &State, node: NodeId) -> bool {
    view.nodes().get(node).is_some_and(|node| orders::settings(view, node).is_some())
}
