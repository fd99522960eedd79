//! Which stacks have each host.

use std::collections::{BTreeMap, BTreeSet};

use skep_proto::labels::STACK_LABEL;
use skep_proto::model::document::Kind;
use skep_proto::model::route::closed::ClosedRoute;
use skep_proto::model::route::ingress::IngressRoutes;

use crate::view::View;

/// The names of stacks by host. A service outside of stacks has the empty name.
type Stacks = BTreeMap<String, BTreeSet<String>>;

#[derive(Default)]
pub(super) struct Hosts {
    /// By the routes of services and the rules of Ingresses.
    pub routed: Stacks,
    /// By the closed paths of removed services.
    closed: Stacks,
    /// The stacks whose routes ask an authentication service there. Whoever answers decides who may enter.
    asking: Stacks,
}

pub(super) fn shown(host: &str) -> &str {
    if host.is_empty() { "*" } else { host }
}

impl Hosts {
    pub fn of(state: &View) -> Self {
        let add = |to: &mut Stacks, host: &str, stack: &str| {
            to.entry(host.into()).or_default().insert(stack.into());
        };
        let mut hosts = Self::default();
        for service in state.services() {
            let stack = service.spec.annotations.labels.get(STACK_LABEL).map_or("", String::as_str);
            let routes = service.spec.routing();
            for route in &routes.served {
                add(&mut hosts.routed, &route.host, stack);
                route
                    .forward_auth()
                    .and_then(|auth| auth.host(route))
                    .inspect(|host| add(&mut hosts.asking, host, stack));
            }
            routes.closed.iter().for_each(|address| add(&mut hosts.routed, &address.host, stack));
        }
        for document in state.documents(&Kind::Routes.prefix()) {
            let rules = document.read::<IngressRoutes>().unwrap_or_default().rules;
            rules.iter().for_each(|rule| add(&mut hosts.routed, &rule.address.host, document.namespace()));
        }
        for closed in
            state.documents(&Kind::ClosedRoute.prefix()).iter().filter_map(|one| one.read::<ClosedRoute>().ok())
        {
            add(&mut hosts.closed, &closed.address.host, &closed.stack);
        }
        hosts
    }

    /// Whether a route for the host would create a name in DNS that no admin has chosen.
    pub fn would_publish(&self, host: &str, stack: &str, state: &View) -> bool {
        let is_kept = state.cluster().is_some_and(|own| own.gateway.iter().any(|all| all.records_zone(host).is_some()));
        is_kept && !self.has(host, stack) && state.document(&Kind::HostRecords.path("", host)).is_none()
    }

    /// Whether a route for the host would take requests from another stack.
    pub fn is_taken(&self, host: &str, stack: &str) -> bool {
        let has_other =
            |all: &Stacks, host: &str| all.get(host).is_some_and(|stacks| stacks.iter().any(|other| other != stack));
        // A route that has taken a closed path over makes the host its stack's.
        let is_foreign = |host: &str| {
            has_other(&self.routed, host)
                || has_other(&self.asking, host)
                || (has_other(&self.closed, host) && !self.has(host, stack))
        };
        is_foreign(host)
            || host.split_once('.').is_some_and(|(_, domain)| is_foreign(&format!("*.{domain}")))
            || (is_foreign("") && !self.has(host, stack))
    }

    fn has(&self, host: &str, stack: &str) -> bool {
        self.routed.get(host).is_some_and(|stacks| stacks.contains(stack))
    }
}
