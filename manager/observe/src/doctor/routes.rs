//! Routes to closed ports. Asking the nodes finds them before the first visitor does.

use skep_core::view::View;
use skep_operations::Backend;
use skep_operations::listeners::{DeadRoute, dead_routes};
use skep_proto::model::doctor::Outcome;
use skep_proto::model::finding::{Advice, Code, Finding, Object, Subject};

use crate::overview::Overview;

pub(super) async fn find(backend: &Backend, state: &View, overview: &Overview) -> Vec<Finding> {
    // The old tasks of an update may listen on another port.
    let settled = overview.services.iter().filter(|one| !one.is_updating() && !one.is_paused());
    let settled: Vec<_> = settled.map(|one| one.service.clone()).collect();
    let dead = dead_routes(backend, state, settled).await;
    dead.into_iter().map(|(service, route)| finding(service, route)).map(Finding::printable).collect()
}

fn finding(service: String, route: DeadRoute) -> Finding {
    Finding {
        // A listener on a single address is not seen, so the route may still work.
        outcome: Outcome::Warning,
        topic: format!("route-port-{}", route.address),
        problem: format!("The route {route}"),
        advice: vec![Advice::text(&format!("End the route of {service} with {}", route.corrections()))],
        subject: Subject::Service(service),
        ..Finding::new(Code::RoutePortClosed, Object::Route(route.address))
    }
}
