//! Checks routes, and keeps guarded paths closed after their service is removed.
//!
//! | a [`ClosedRoute`] is | when |
//! |---|---|
//! | written | a service with a guarded route is removed, in the same entry of the log |
//! | hidden | while a service has a route for its path. So the path is closed again if that release is undone |
//! | deleted | by `skep route rm`, by an update that drops the route, or with a service whose route has no guard |

use std::collections::BTreeSet;

use sha2::{Digest, Sha256};
use skep_proto::ControlError;
use skep_proto::labels::{DOCUMENT_LABEL, STACK_LABEL};
use skep_proto::model::document::{Kind, Stored};
use skep_proto::model::route::closed::ClosedRoute;
use skep_proto::model::route::{Route, RouteAddress};
use skep_proto::model::{Document, DocumentId, Meta, Service, ServiceSpec};

use crate::store::{Change, State};

pub fn check(spec: &ServiceSpec, old: Option<&ServiceSpec>, state: &State) -> Result<(), ControlError> {
    // Accept faulty labels that are unchanged. Another version of skep has stored them, and their paths answer 503.
    if old.is_some_and(|old| old.has_routes_of(spec)) && spec.routing().fault.is_some() {
        return Ok(());
    }
    crate::gateway::check(spec, state).map_err(ControlError::invalid_argument)
}

/// Returns the services that have a route with the same host and path as a route of `spec`.
pub fn rivals<'a>(spec: &ServiceSpec, state: &'a State) -> Vec<&'a Service> {
    spec.routes().iter().flat_map(|route| state.route_owners(route)).collect()
}

/// Returns the changes to closed paths that accompany the removal of a service.
pub fn close_guarded(service: &Service, state: &State) -> Vec<Change> {
    let routes = service.spec.routing();
    let labels = &service.spec.annotations.labels;
    let close = |address: RouteAddress| {
        let id = id_of(&address.to_string());
        let stack = labels.get(STACK_LABEL).cloned().unwrap_or_default();
        let content = ClosedRoute { address, service: service.spec.annotations.name.clone(), stack }.content();
        let meta = state.documents().get(id).map_or_else(Meta::default, |known| known.meta);
        Change::update(&Document { id, meta, path: Kind::ClosedRoute.path("", &id.to_string()), content })
    };
    let changes = routes.served.iter().filter_map(|route| match (route.has_guard(), route.group.is_empty()) {
        // The rule of a stored Ingress keeps its path by itself, until the Ingress is deleted.
        (true, false) if labels.contains_key(DOCUMENT_LABEL) => None,
        (true, _) => Some(close(route.clone().into())),
        // The path of a group stays closed, because another member of the group may have guarded it.
        (false, false) => None,
        (false, true) => closed(&route.address(), state).map(Change::delete),
    });
    changes.chain(routes.closed.iter().cloned().map(close)).collect()
}

/// Returns the changes that delete the closed paths of the routes that an update drops.
pub fn open_dropped(old: &Service, spec: &ServiceSpec, state: &State) -> Vec<Change> {
    if old.spec.has_routes_of(spec) {
        return Vec::new();
    }
    let addresses = |routes: &[Route]| routes.iter().map(Route::address).collect::<BTreeSet<_>>();
    let dropped = &addresses(old.routes()) - &addresses(spec.routes());
    dropped.iter().filter_map(|address| closed(address, state)).map(Change::delete).collect()
}

/// Opens a closed path, for `skep route rm`.
pub fn open(address: &str, state: &State) -> Result<Change, ControlError> {
    if let Some((_, service)) = state.routes().find(|(route, _)| route.address() == address) {
        let name = &service.spec.annotations.name;
        return Err(ControlError::FailedPrecondition(format!(
            "the route {address} belongs to service {name}: remove it from that service"
        )));
    }
    closed(address, state)
        .map(Change::delete)
        .ok_or_else(|| ControlError::NotFound { kind: "closed route", reference: address.to_owned() })
}

pub fn closed<'a>(address: &str, state: &'a State) -> Option<&'a Document> {
    state.documents().get(id_of(address)).map(|document| &**document)
}

/// Derives the id of a closed path from a hash, because its address may be longer than the name of a document.
fn id_of(address: &str) -> DocumentId {
    DocumentId(u128::from_be_bytes(*Sha256::digest(address).first_chunk().expect("a digest has 32 bytes")))
}
