//! Which stack has the hosts of routes, for the limits of tokens.

use std::collections::BTreeSet;

use skep_backend::state::ClusterState;
use skep_proto::model::document::Kind;
use skep_proto::model::route::closed::ClosedRoute;

/// The hosts of routes and closed paths.
pub struct Hosts {
    own: BTreeSet<String>,
    foreign: BTreeSet<String>,
}

impl Hosts {
    pub fn of(stack: &str, state: &dyn ClusterState) -> Self {
        let (mut own, mut foreign) = (BTreeSet::new(), BTreeSet::new());
        for service in state.services() {
            let routes = service.spec.routing();
            let served = routes.served.iter().map(|route| route.host.clone());
            let hosts = served.chain(routes.closed.iter().map(|address| address.host.clone()));
            if service.spec.annotations.is_of(stack) {
                own.extend(hosts);
            } else {
                // Whoever answers for the host that a route asks decides who may enter.
                let asked = routes.served.iter().filter_map(|route| route.forward_auth()?.host(route));
                foreign.extend(hosts.chain(asked.map(str::to_owned)));
            }
        }
        for closed in
            state.documents(&Kind::ClosedRoute.prefix()).iter().filter_map(|one| one.read::<ClosedRoute>().ok())
        {
            // A route that has taken the path over makes the host its stack's.
            if closed.stack != stack && !own.contains(&closed.address.host) {
                foreign.insert(closed.address.host);
            }
        }
        Self { own, foreign }
    }

    /// Whether a route for the host would create a name in DNS that no admin has chosen.
    pub fn would_publish(&self, host: &str, state: &dyn ClusterState) -> bool {
        let is_kept = state.cluster().is_some_and(|own| own.gateway.iter().any(|all| all.records_zone(host).is_some()));
        is_kept && !self.own.contains(host) && state.document(&Kind::HostRecords.path("", host)).is_none()
    }

    /// Whether a route for the host would take requests from another stack.
    pub fn is_taken(&self, host: &str) -> bool {
        self.foreign.contains(host)
            || host.split_once('.').is_some_and(|(_, domain)| self.foreign.contains(&format!("*.{domain}")))
            || (self.foreign.contains("") && !self.own.contains(host))
    }
}
