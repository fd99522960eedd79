//! What nodes report of their gateways and tasks. The leader collects it.

use std::time::Duration;

use skep_proto::model::traffic::Usage;
use skep_proto::model::{NodeId, NodeState, route};

use super::serving::Serving;
use super::sharing::MAX_USAGE;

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
        let has_gateway = view.gateway_of(node).is_some();
        let mut measurements = self.reports.measurements();
        for route in usage.routes.iter().filter(|route| has_gateway && view.service(route.service).is_some()) {
            if measurements.add_route(node, route, now) {
                self.reports.wakes.wake(route.service);
            }
        }
        for used in &usage.tasks {
            if let Some(service) =
                view.task(used.task).filter(|task| task.node == Some(node)).and_then(|task| task.service)
            {
                measurements.add_task(service, *used, now);
            }
        }
    }

    pub(super) async fn prune_usage(&self) {
        loop {
            tokio::time::sleep(PRUNING).await;
            let view = self.store.view();
            self.reports
                .measurements()
                .prune(self.now(), |id| Some(view.service(id)?.routes().iter().map(route::Route::address).collect()));
        }
    }

    /// Whether all gateways on nodes that are up, and have no other manager, have applied the state of that index.
    pub(super) fn gateways_have(&self, index: u64) -> bool {
        let view = self.store.view();
        let router = self.router.lock();
        let lacks = |node: NodeId| {
            router.routing.progress(node).unwrap_or_default().index < index
                && !router.others.has_routes(node)
                && view.gateway_of(node).is_some()
        };
        !view.nodes().iter().any(|node| node.state == NodeState::Ready && lacks(node.id))
    }
}
