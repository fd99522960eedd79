//! The index of routes, and the checks against a second owner of a route and against other users of the gateway's
//! ports.

use std::borrow::Cow;
use std::sync::Arc;

use skep_proto::model::document::Kind;
use skep_proto::model::gateway::GatewaySettings;
use skep_proto::model::route::Route;
use skep_proto::model::service::Protocol;
use skep_proto::model::{Document, Service};

use super::derived::Derived;
use super::index_keys::RouteKey;
use super::put::mesh_ports;
use super::{Refusal, State, host_ports};

impl Derived {
    pub(super) fn add_routes(&mut self, service: &Service, handle: u32) {
        self.routes.extend(service.routes().iter().map(|route| (key(route, handle), Arc::new(route.clone()))));
    }

    pub(super) fn remove_routes(&mut self, service: &Service, handle: u32) {
        for route in service.routes() {
            self.routes.remove(&key(route, handle));
        }
    }
}

fn key(route: &Route, handle: u32) -> RouteKey {
    RouteKey { host: route.host.clone(), address: route.address(), service: handle }
}

impl State {
    pub fn gateway(&self) -> Cow<'_, GatewaySettings> {
        self.cluster().and_then(|cluster| cluster.gateway.as_ref()).map_or_else(Cow::default, Cow::Borrowed)
    }

    pub fn has_routes(&self) -> bool {
        !self.derived.routes.is_empty() && self.rules().has_routes
    }

    /// Whether a service or an Ingress has a route.
    pub fn needs_gateway(&self) -> bool {
        self.has_routes() || self.ingress_routes().next().is_some()
    }

    /// The documents with the routes of Ingresses.
    pub fn ingress_routes(&self) -> impl Iterator<Item = &Arc<Document>> {
        self.documents().named_with_prefix(Kind::Routes.resource())
    }

    /// The documents of closed paths. They do not start the gateway, because no path is open without it.
    pub fn closed_routes(&self) -> impl Iterator<Item = &Arc<Document>> {
        self.documents().named_with_prefix(Kind::ClosedRoute.resource())
    }

    /// The services that have the route's host and path, and do not share it in its group.
    pub fn route_owners(&self, route: &Route) -> Vec<&Service> {
        let all = self.derived.routes.range(key(route, 0)..=key(route, u32::MAX));
        let rivals = all.filter(|(_, theirs)| route.group.is_empty() || theirs.group != route.group);
        rivals.filter_map(|(key, _)| Some(&**self.services.at(key.service)?)).collect()
    }

    /// The hosts of all routes. A host appears once for each of its routes.
    pub fn routed_hosts(&self) -> impl Iterator<Item = &str> {
        self.derived.routes.keys().map(|key| key.host.as_str())
    }

    /// The routes of all services.
    pub fn routes(&self) -> impl Iterator<Item = (&Route, &Arc<Service>)> {
        self.derived.routes.iter().filter_map(|(key, route)| Some((&**route, self.services.at(key.service)?)))
    }

    /// The routes of a host, and their services.
    pub fn routes_of(&self, host: &str) -> Vec<(&Route, &Arc<Service>)> {
        let first = RouteKey { host: host.to_owned(), address: String::new(), service: 0 };
        let own = self.derived.routes.range(first..).take_while(|(key, _)| key.host == host);
        own.filter_map(|(key, route)| Some((&**route, self.services.at(key.service)?))).collect()
    }

    pub(super) fn check_routes(&self, old: Option<&Service>, service: &Service) -> Result<(), Refusal> {
        if service.pending_delete || !self.rules().has_routes {
            return Ok(());
        }
        let is_same = old.is_some_and(|old| old.spec.has_routes_of(&service.spec));
        let routes = if is_same { &[] } else { service.routes() };
        routes.iter().try_for_each(|route| self.check_owner(route, service))?;
        let is_first = !routes.is_empty() && !self.has_routes();
        let others = self.services.values().filter(|other| is_first && other.id != service.id).map(|other| &**other);
        // Only new routes and ports are checked, so that a service that is already stored stays valid.
        let has_news = !routes.is_empty() || old.is_none_or(|old| old.spec.endpoint != service.spec.endpoint);
        let is_own = |handle: u32| self.services.at(handle).is_some_and(|own| own.id == service.id);
        let will_run = service.spec.has_routes() || self.derived.routes.keys().any(|key| !is_own(key.service));
        if has_news && will_run { check_ports(&self.gateway(), others.chain([service])) } else { Ok(()) }
    }

    /// Refuses new settings of the gateway if a service publishes one of their ports.
    pub(super) fn check_gateway(&self, settings: &GatewaySettings) -> Result<(), Refusal> {
        if !self.has_routes() {
            return Ok(());
        }
        check_ports(settings, self.services.values().map(|service| &**service))
    }

    /// Refuses to remove the secret that the gateway uses for DNS-01.
    pub(super) fn check_dns_secret_unused(&self, name: &str) -> Result<(), Refusal> {
        if self.gateway().dns.as_ref().is_none_or(|dns| dns.secret != name) {
            return Ok(());
        }
        let reason =
            format!("the gateway uses the secret {name} for DNS-01: change that with skep gateway update first");
        Err(Refusal::Invalid { reason })
    }

    fn check_owner(&self, route: &Route, service: &Service) -> Result<(), Refusal> {
        let Some(owner) = self.route_owners(route).into_iter().find(|other| other.id != service.id) else {
            return Ok(());
        };
        let address = route.address();
        let name = &owner.spec.annotations.name;
        Err(Refusal::Invalid {
            reason: format!("the route {address} belongs to service {name}: remove it there first"),
        })
    }
}

/// Refuses services that publish a port of the gateway. A published port would take the gateway's connections, because
/// addresses are translated first.
fn check_ports<'a>(settings: &GatewaySettings, services: impl Iterator<Item = &'a Service>) -> Result<(), Refusal> {
    for service in services.filter(|service| !service.pending_delete) {
        let on_host = host_ports(&service.spec).filter_map(|port| Some((port.protocol, port.published?)));
        let is_taken = |(protocol, port): &(Protocol, u16)| {
            *protocol == Protocol::Tcp && [settings.http_port, settings.https_port].contains(port)
        };
        if let Some((_, port)) = mesh_ports(service).map(|key| (key.protocol, key.port)).chain(on_host).find(is_taken) {
            return Err(Refusal::Invalid { reason: gateway_conflict(&service.spec.annotations.name, port) });
        }
    }
    Ok(())
}

pub fn gateway_conflict(service: &str, port: u16) -> String {
    format!(
        "the gateway for routes and service {service} cannot both have port {port}: remove that published port \
         (a service with a route needs none), publish another, or move the gateway \
         (skep gateway update --http-port … --https-port …)"
    )
}
