//! What clients see of routes and their certificates. Pure.

use std::collections::{BTreeMap, BTreeSet};

use skep_proto::command_line::quote;
use skep_proto::model::ServiceId;
use skep_proto::model::gateway::{CertificateStatus, RouteStatus};
use skep_proto::model::route::closed::ClosedRoute;
use skep_proto::model::route::filters::forward_auth::Server;
use skep_proto::model::route::ingress::{IngressRoutes, IngressRule};
use skep_proto::model::route::{Route, Tls};
use skep_proto::model::traffic::RouteTraffic;

use super::secrets::{self, Secrets};
use super::{pem, renewal, source};
use crate::store::State;

/// The routes of services, the closed paths, and the rules of Ingresses that have a problem or are not served; sorted
/// by host and path.
pub fn routes(state: &State, mut traffic: BTreeMap<(ServiceId, String), RouteTraffic>) -> Vec<RouteStatus> {
    let mut certificates = BTreeMap::new();
    let mut secrets = Secrets::new(state);
    let mut all = Vec::new();
    if state.has_routes() {
        for (route, service) in state.routes() {
            let running = state.services().reference(service.id).map_or(0, |reference| state.count(reference).running);
            let status = || certificate(state, &route.host, &mut secrets);
            all.push(RouteStatus {
                route: route.address(),
                service: service.spec.annotations.name.clone(),
                ingress: String::new(),
                removed_service: String::new(),
                guards: route.guards().map(str::to_owned).collect(),
                port: route.port,
                tasks: running.into(),
                certificate: certificates.entry(&route.host).or_insert_with(status).clone(),
                problem: secrets
                    .check_users(route)
                    .err()
                    .map(|error| error.to_string())
                    .or_else(|| lacks_authenticator(state, route))
                    .unwrap_or_default(),
                traffic: traffic.remove(&(service.id, route.address())).unwrap_or_default(),
                way_in: super::way_in::describe(state, &route.host),
            });
        }
    }
    let served: BTreeSet<_> = all.iter().map(|status| status.route.clone()).collect();
    for document in state.ingress_routes() {
        let rules = document.read().map(|routes: IngressRoutes| routes.rules).unwrap_or_default();
        for IngressRule { address, problem } in rules {
            let route = address.to_string();
            let ingress = format!("{}/{}", document.namespace(), document.name());
            if !(problem.is_empty() && served.contains(&route)) {
                all.push(RouteStatus { route, ingress, problem, ..RouteStatus::default() });
            }
        }
    }
    for ClosedRoute { address, service, .. } in state.closed_routes().filter_map(|document| document.read().ok()) {
        let route = address.to_string();
        if !served.contains(&route) {
            let problem = format!(
                "it was a guarded route of {service}; `skep route rm {}` lets routes with a wider match answer it",
                quote(&route)
            );
            all.push(RouteStatus { route, removed_service: service, problem, ..RouteStatus::default() });
        }
    }
    all.sort_by(|a, b| (&a.route, &a.service).cmp(&(&b.route, &b.service)));
    all
}

/// Why the route is closed, if no route leads to its authentication service.
pub(crate) fn lacks_authenticator(state: &State, guarded: &Route) -> Option<String> {
    let auth = guarded.forward_auth()?;
    let serves = |route: &Route| auth.is_served_by(route, guarded);
    let is_served = match &auth.server {
        Server::Service(name, _) => state.services().named(name).is_some_and(|own| own.routes().iter().any(serves)),
        Server::Host(_) | Server::SameHost => state.routes_of(auth.host(guarded)?).iter().any(|(own, _)| serves(own)),
    };
    (!is_served).then(|| auth.explain_missing(guarded))
}

/// `None` for a host without TLS.
fn certificate(state: &State, host: &str, secrets: &mut Secrets<'_>) -> Option<CertificateStatus> {
    let managed = || match renewal::record(state, host).map(Option::unwrap_or_default) {
        Ok(record) => {
            let error = record.failure.map(|failure| failure.explain(host));
            ((!record.pem.0.is_empty()).then_some(record.expires), error)
        }
        Err(unreadable) => (None, Some(unreadable.to_string())),
    };
    let tls = source(state, host);
    let (source, (expires, error)) = match &tls {
        Tls::None => return None,
        Tls::Internal => ("internal", managed()),
        Tls::Acme => ("acme", managed()),
        Tls::Secret { chain, .. } => {
            let text = secrets::read(state, chain).unwrap_or_default();
            let is_foreign = || (!pem::covers(&text, host)).then(|| format!("the secret {chain} is for another host"));
            let error = secrets.check_certificate(&tls).err().map(|error| error.to_string()).or_else(is_foreign);
            ("secret", (pem::validity(&text).map(|validity| validity.until), error))
        }
    };
    Some(CertificateStatus { host: host.to_owned(), source: source.into(), expires, error: error.unwrap_or_default() })
}
