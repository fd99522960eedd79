//! The index of routes, and what they exclude: a second owner, and other users of the gateway's ports.

use std::borrow::Cow;
use std::sync::Arc;

use skep_proto::labels::{ROUTE_LABEL, family};
use skep_proto::model::Service;
use skep_proto::model::gateway::GatewaySettings;
use skep_proto::model::route::{self, Route};
use skep_proto::model::service::Protocol;

use super::put::mesh_ports;
use super::{GATEWAY_VERSION, Refusal, State, host_ports};

pub(super) fn keys(service: &Service, handle: u32) -> Vec<(String, String, u32)> {
    let routes = if service.pending_delete { Vec::new() } else { route::of(&service.spec.annotations.labels) };
    routes.into_iter().map(|route| (route.host.clone(), route.address(), handle)).collect()
}

impl State {
    pub fn gateway(&self) -> Cow<'_, GatewaySettings> {
        self.cluster().and_then(|cluster| cluster.gateway.as_ref()).map_or_else(Cow::default, Cow::Borrowed)
    }

    pub fn has_routes(&self) -> bool {
        !self.derived.routes.is_empty() && self.cluster_version() >= GATEWAY_VERSION
    }

    /// Once for each route.
    pub fn routed_hosts(&self) -> impl Iterator<Item = &str> {
        self.derived.routes.iter().map(|(host, ..)| host.as_str())
    }

    /// The routes of a host, and their services.
    pub fn routes_of(&self, host: &str) -> Vec<(Route, &Arc<Service>)> {
        let keys = self.derived.routes.range((host.to_owned(), String::new(), 0)..);
        let mut handles = Vec::from_iter(keys.take_while(|(of, ..)| of == host).map(|(.., handle)| *handle));
        handles.sort_unstable();
        handles.dedup();
        let services = handles.into_iter().filter_map(|handle| self.services.at(handle));
        let all = services.flat_map(|s| route::of(&s.spec.annotations.labels).into_iter().map(move |route| (route, s)));
        all.filter(|(route, _)| route.host == host).collect()
    }

    pub(super) fn check_routes(&self, old: Option<&Service>, service: &Service) -> Result<(), Refusal> {
        if service.pending_delete || self.cluster_version() < GATEWAY_VERSION {
            return Ok(());
        }
        let labels = &service.spec.annotations.labels;
        let is_same =
            old.is_some_and(|old| family(&old.spec.annotations.labels, ROUTE_LABEL).eq(family(labels, ROUTE_LABEL)));
        let routes = if is_same { Vec::new() } else { route::of(labels) };
        routes.iter().try_for_each(|route| self.check_owner(route, service))?;
        let is_first = !routes.is_empty() && !self.has_routes();
        let others = self.services.values().filter(|other| is_first && other.id != service.id).map(|other| &**other);
        // What was stored before this version stays as it is.
        let has_news = !routes.is_empty() || old.is_none_or(|old| old.spec.endpoint != service.spec.endpoint);
        let is_own = |handle: u32| self.services.at(handle).is_some_and(|own| own.id == service.id);
        let will_run = route::has_any(labels) || self.derived.routes.iter().any(|(.., handle)| !is_own(*handle));
        if has_news && will_run { check_ports(&self.gateway(), others.chain([service])) } else { Ok(()) }
    }

    /// For new settings of the gateway.
    pub(super) fn check_gateway(&self, settings: &GatewaySettings) -> Result<(), Refusal> {
        check_ports(settings, self.services.values().filter(|_| self.has_routes()).map(|service| &**service))
    }

    fn check_owner(&self, route: &Route, service: &Service) -> Result<(), Refusal> {
        let address = route.address();
        let key = |handle| (route.host.clone(), address.clone(), handle);
        let owners =
            self.derived.routes.range(key(0)..=key(u32::MAX)).filter_map(|(.., handle)| self.services.at(*handle));
        let is_rival = |other: &&Arc<Service>| {
            let shares = |theirs: &Route| theirs.address() == address && theirs.group == route.group;
            other.id != service.id
                && (route.group.is_empty() || !route::of(&other.spec.annotations.labels).iter().any(shares))
        };
        let Some(owner) = { owners }.find(is_rival) else { return Ok(()) };
        let name = &owner.spec.annotations.name;
        Err(Refusal::Invalid {
            reason: format!("the route {address} belongs to service {name}: remove it there first"),
        })
    }
}

/// A published port would take the gateway's connections, since addresses are translated first.
fn check_ports<'a>(settings: &GatewaySettings, services: impl Iterator<Item = &'a Service>) -> Result<(), Refusal> {
    for service in services.filter(|service| !service.pending_delete) {
        let on_host = host_ports(&service.spec).filter_map(|port| Some((port.protocol, port.published?)));
        let is_taken = |(protocol, port): &(Protocol, u16)| {
            *protocol == Protocol::Tcp && [settings.http_port, settings.https_port].contains(port)
        };
        if let Some((_, port)) =
            mesh_ports(service).map(|(protocol, port, _)| (protocol, port)).chain(on_host).find(is_taken)
        {
            let name = &service.spec.annotations.name;
            let reason = format!(
                "the gateway for routes and service {name} cannot both have port {port}: give the service a route or \
                 another port, or move the gateway (skep gateway update --http-port … --https-port …)"
            );
            return Err(Refusal::Invalid { reason });
        }
    }
    Ok(())
}
