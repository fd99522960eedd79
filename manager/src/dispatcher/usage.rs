//! The leader's part in what nodes report of their gateways and tasks.

use std::sync::Arc;
use std::time::Duration;

use skep_proto::model::traffic::Usage;
use skep_proto::model::{NodeId, NodeState, route};

use super::leader_state::{LeaderState, lock};
use crate::autoscale::Reports;

const PRUNING: Duration = Duration::from_secs(30);

impl LeaderState {
    pub(super) fn reporting_to(mut self, reports: Arc<Reports>) -> Self {
        self.reports = reports;
        self
    }

    /// A node reports only on its own tasks, and on routes only if it has a gateway.
    pub(super) fn receive_usage(&self, node: NodeId, usage: &Usage) {
        let (view, now) = (self.store.view(), self.wall_clock());
        let (has_gateway, mut measurements) = (view.gateway_of(node).is_some(), self.reports.measurements());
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
            self.reports.measurements().prune(self.wall_clock(), |id| {
                Some(route::of(&view.service(id)?.spec.annotations.labels).iter().map(route::Route::address).collect())
            });
        }
    }

    /// Whether all gateways on nodes that are up have applied the state of that index.
    pub(super) fn gateways_have(&self, index: u64) -> bool {
        let (view, router) = (self.store.view(), lock(&self.router));
        let lacks = |node: NodeId| {
            router.routing.progress(node).unwrap_or_default().index < index && view.gateway_of(node).is_some()
        };
        !view.nodes().iter().any(|node| node.state == NodeState::Ready && lacks(node.id))
    }
}
