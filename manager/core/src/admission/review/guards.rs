//! Guards that cover less than they seem to, or that cannot work.

use skep_proto::command_line::quote;
use skep_proto::labels::{ROUTE_LABEL, STACK_LABEL};
use skep_proto::model::route::filters::forward_auth::Server;
use skep_proto::model::route::{Route, Tls};
use skep_proto::model::service::Protocol;
use skep_proto::model::{NetworkId, Service, ServiceSpec};

use crate::admission::review::Review;
use crate::admission::routes::closed;
use crate::gateway::renewal;
use crate::gateway::status::lacks_authenticator;
use crate::store::State;

pub fn review(review: &mut Review, before: Option<&ServiceSpec>, after: Option<&ServiceSpec>, state: &State) {
    let [old, new] = [before, after].map(|spec| spec.map(ServiceSpec::routes).unwrap_or_default());
    let Some(spec) = after.or(before) else { return };
    let name = &spec.annotations.name;
    let [known, found] = [before, after].map(|spec| spec.map(|spec| gaps(spec, state)).unwrap_or_default());
    for (known, found) in known.into_iter().zip(found) {
        if let (None, Some(text)) = (known, found) {
            review.warnings.push(format!("service {name}: {text}"));
        }
    }
    if old == new {
        return;
    }
    let added = || new.iter().filter(|route| !old.contains(route));
    let has_new_server = |route: &&Route| {
        !old.iter().any(|known| known.host == route.host && known.forward_auth() == route.forward_auth())
    };
    review.faults.extend(added().filter(has_new_server).find_map(|route| unanswered(route, state)));
    let filters = added().filter_map(|route| route.filters.as_deref());
    let headers = filters.flat_map(|own| own.request_headers.iter().chain(&own.response_headers));
    // The variable is not named: it may be part of a password, and warnings are stored with the release.
    review.warnings.extend(headers.filter(|header| header.has_unknown_variable()).map(|header| {
        format!("service {name}: the header {} has an unknown variable, which is sent as text", header.name)
    }));
    let is_new_site =
        |route: &&Route| is_plain_at_first(route, state) && old.iter().all(|known| known.host != route.host);
    review.notes.extend(added().find(is_new_site).map(|route| {
        format!("{} answers over plain HTTP until it has a certificate: `skep route ls` shows when", route.host)
    }));
    let is_opened = |route: &&Route| {
        let address = route.address();
        !route.has_guard() && closed(&address, state).is_some() && !old.iter().any(|known| known.address() == address)
    };
    review.warnings.extend(added().filter(is_opened).map(|route| {
        format!(
            "service {name}: the route {} has no guard, although it had one under a service that was removed",
            route.address()
        )
    }));
    let is_closed = |route: &&Route| closed(&route.address(), state).is_some() && state.route_owners(route).is_empty();
    review.notes.extend(old.iter().filter(|route| route.has_guard() && !new.contains(route)).filter(is_closed).map(
        |route| {
            let address = route.address();
            format!(
                "{address} has a guard, and stays closed without {name}: `skep route rm {}` opens it",
                quote(&address)
            )
        },
    ));
    review.warnings.extend(as_authenticator(spec, old, new, state));
}

/// Returns a warning if the change affects routes whose forward-auth asks this service.
fn as_authenticator(spec: &ServiceSpec, old: &[Route], new: &[Route], state: &State) -> Option<String> {
    let name = &spec.annotations.name;
    state.routes().find_map(|(guarded, of)| {
        let auth = guarded.forward_auth()?;
        let is_named = matches!(&auth.server, Server::Service(asked, _) if asked == name);
        let answers =
            |route: &Route| (is_named || auth.host(guarded) == Some(&route.host)) && auth.is_served_by(route, guarded);
        match [old, new].map(|routes| routes.iter().any(answers)) {
            [true, false] => unanswered(guarded, state),
            [false, true] if !is_named && is_foreign(spec, &of.spec) => Some(format!(
                "service {name} now decides who may enter {} of service {}, whose forward-auth names its host",
                guarded.address(),
                of.spec.annotations.name
            )),
            [_, _] => None,
        }
    })
}

/// Whether the route answers over plain HTTP until it has a certificate. A route that asks for a password or a session
/// stays closed until then.
fn is_plain_at_first(route: &Route, state: &State) -> bool {
    let has_certificate =
        || renewal::record(state, &route.host).ok().flatten().is_some_and(|record| !record.pem.0.is_empty());
    route.tls == Tls::Acme && route.basic_auth.is_empty() && route.forward_auth().is_none() && !has_certificate()
}

fn unanswered(route: &Route, state: &State) -> Option<String> {
    Some(format!("the route {} would answer 503: {}", route.address(), lacks_authenticator(state, route)?))
}

/// Describes the first way to bypass a guard for each of four kinds. The first three bypass a guard of this service: by
/// another route, a published port, or a network. The fourth lets this service bypass the guard of another service.
fn gaps(spec: &ServiceSpec, state: &State) -> [Option<String>; 4] {
    let routes: Vec<_> = spec.routing().names.iter().zip(spec.routes()).collect();
    let guarded = || routes.iter().filter(|(_, route)| route.has_guard());
    // Skip numbered routes: they are the entries of a list in `x-route`, where it is obvious that each has its own
    // options.
    let open = routes
        .iter()
        .find(|(name, route)| !route.has_guard() && route.redirect_to.is_empty() && name.parse::<u32>().is_err());
    let guard = guarded().find(|(name, _)| name.is_empty()).and_then(|(_, route)| route.guards().next());
    let by_route = guard.zip(open).map(|(guard, (name, route))| {
        format!(
            "{ROUTE_LABEL}.{guard} does not guard {}: add {ROUTE_LABEL}.{name}.{guard}, unless it is public",
            route.address()
        )
    });
    let is_published = !super::ports::are_closed(spec, state);
    let ports = spec.ports().filter(|port| is_published && port.protocol == Protocol::Tcp);
    let by_port = ports.filter(|port| !port.address.is_some_and(|address| address.is_loopback())).find_map(|port| {
        let (_, route) = guarded().find(|(_, route)| route.port == port.target)?;
        Some(format!(
            "publishing port {} bypasses the guard of {}: a route needs no published port",
            port.target,
            route.address()
        ))
    });
    let by_network = guarded().find(|(_, route)| route.forward_auth().is_some()).and_then(|(_, route)| {
        let other = state.services().values().find(|other| is_foreign_neighbour(spec, other))?;
        Some(format!(
            "{} shares a network with it, and can claim to be any user past the forward-auth of {}",
            other.spec.annotations.name,
            route.address()
        ))
    });
    let mut asking = state.routes().filter(|(route, _)| route.forward_auth().is_some());
    let to_other = asking.find(|(_, other)| is_foreign_neighbour(spec, other)).map(|(route, other)| {
        format!(
            "it shares a network with {}, and can claim to be any user past the forward-auth of {}",
            other.spec.annotations.name,
            route.address()
        )
    });
    [by_route, by_port, by_network, to_other]
}

fn is_foreign_neighbour(spec: &ServiceSpec, other: &Service) -> bool {
    let mut own = spec.task.networks.iter().map(|on| &on.target).filter(|id| id.parse::<NetworkId>().is_ok());
    !other.pending_delete
        && is_foreign(spec, &other.spec)
        && own.any(|id| other.spec.task.networks.iter().any(|on| on.target == *id))
}

fn is_foreign(spec: &ServiceSpec, other: &ServiceSpec) -> bool {
    let [own, theirs] =
        [spec, other].map(|spec| spec.annotations.labels.get(STACK_LABEL).ok_or(&spec.annotations.name));
    own != theirs
}
