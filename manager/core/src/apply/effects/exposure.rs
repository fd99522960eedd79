//! Guards that would disappear, and ports that would open.

use skep_proto::model::ServiceSpec;
use skep_proto::model::route::Route;
use skep_proto::model::service::PortConfig;
use skep_proto::model::stack::plan::{Loss, LossKind};

use super::hosts::{Hosts, covers};
use super::{Services, StackTransition};

/// Requests that a guard refuses now, and that would reach the same service or address without it.
pub(super) fn guards(before: &Services<'_>, after: &Services<'_>) -> Vec<Loss> {
    let all = before.values().flat_map(|spec| spec.routes().iter().map(move |route| (*spec, route)));
    let guarded: Vec<_> = all.filter(|(_, route)| route.has_guard()).collect();
    if guarded.is_empty() {
        return Vec::new();
    }
    let is_rerouted = |name: &String, spec: &ServiceSpec| before.get(name).is_none_or(|old| !old.has_routes_of(spec));
    let rerouted = after.iter().filter(|(name, spec)| is_rerouted(name, spec));
    let before = Hosts::of(before);
    let after = Hosts::of(after);
    let mut losses = Vec::new();
    for (service, spec) in rerouted {
        for route in spec.routes().iter().filter(|route| route.redirect_to.is_empty()) {
            for (owner, old) in &guarded {
                let path = if covers(route, &old.path) { &old.path } else { &route.path };
                if let Some(guard) = lost_guard(old, route)
                    && is_same_site(owner, old, spec, route)
                    && before.serves(old, path)
                    && after.serves(route, path)
                {
                    let address = format!("{}{path}", if route.host.is_empty() { "*" } else { &route.host });
                    let text = format!("{address} would admit visitors whom its guard ({guard}) refuses now");
                    losses.push(Loss::new(LossKind::Exposure, &address, service, text));
                }
            }
        }
    }
    losses
}

/// Whether `new` leads to the pages that `old` has guarded: at the same address, or to the same service, which may
/// have moved to another host.
fn is_same_site(owner: &ServiceSpec, old: &Route, server: &ServiceSpec, new: &Route) -> bool {
    let is_same_service = owner.annotations.name == server.annotations.name;
    if old.host == new.host {
        return is_same_service || old.path == new.path;
    }
    let has_host = |spec: &ServiceSpec, host: &String| spec.routes().iter().any(|route| route.host == *host);
    is_same_service && !has_host(server, &old.host) && !has_host(owner, &new.host)
}

fn lost_guard(old: &Route, new: &Route) -> Option<&'static str> {
    let is_wider = new.allow.iter().any(|network| !old.allow.iter().any(|known| known.contains(network)));
    old.guards().find(|guard| !new.guards().any(|own| own == *guard) || (*guard == "allow" && is_wider))
}

/// The first release of a stack opens its ports on purpose.
pub(super) fn ports(change: &StackTransition<'_>) -> Vec<Loss> {
    if change.before.is_empty() {
        return Vec::new();
    }
    let open: Vec<_> = change.before.values().flat_map(|spec| spec.ports()).collect();
    let number = |port: &PortConfig| port.published.unwrap_or(port.target);
    let is_open = |new: &PortConfig| {
        let is_as_wide = |old: &PortConfig| old.address.is_none() || old.address == new.address;
        open.iter().any(|old| number(old) == number(new) && old.protocol == new.protocol && is_as_wide(old))
    };
    let mut losses = Vec::new();
    for (service, spec) in change.plan.written() {
        let is_local = |port: &PortConfig| port.address.is_some_and(|address| address.is_loopback());
        for port in spec.ports().filter(|port| !is_open(port) && !is_local(port)) {
            let name = number(port).to_string();
            let text = format!("{service} would publish port {name}, which is closed now");
            losses.push(Loss::new(LossKind::Exposure, &name, service, text));
        }
    }
    losses
}
