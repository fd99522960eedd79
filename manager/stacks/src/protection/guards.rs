//! A restore brings back no earlier guard of a route, nor the lack of one: who may enter is today's decision. Pure.

use std::collections::{BTreeMap, BTreeSet};

use skep_core::view::View;
use skep_proto::model::document::Kind;
use skep_proto::model::route::closed::ClosedRoute;
use skep_proto::model::stack::wanted::FileWanted;
use skep_proto::model::{FileKind, Labels, ServiceSpec, route};

use super::point::Point;
use super::services;

/// The labels of the present routes with guards, by the service of the point that gets them: the one that had such
/// an address, or else the namesake. A service that would serve a closed path without a guard gets no route.
pub fn present(point: &Point, state: &View) -> Result<BTreeMap<String, Labels>, String> {
    let mut kept = BTreeMap::new();
    for document in state.documents(&Kind::ClosedRoute.prefix()) {
        let closed = document.read::<ClosedRoute>().map_err(|error| error.to_string())?.address.to_string();
        for (name, spec) in &point.wanted.services {
            if spec.routes().iter().any(|route| route.address() == closed && !route.has_guard()) {
                kept.insert(name.clone(), Labels::new());
            }
        }
    }
    for service in services(state, &point.wanted.name).iter().filter(|service| !service.spec.is_of_kubectl()) {
        let name = &service.spec.annotations.name;
        let guarded: Vec<_> =
            service.routes().iter().filter(|route| route.has_guard()).map(route::Route::address).collect();
        let had_one = |spec: &&ServiceSpec| spec.routes().iter().any(|route| guarded.contains(&route.address()));
        let heir = point.wanted.services.values().find(had_one).or(point.wanted.services.get(name));
        if let Some(heir) = heir
            && !guarded.is_empty()
        {
            kept.insert(heir.annotations.name.clone(), service.spec.route_labels());
        }
    }
    Ok(kept)
}

/// Returns notes for the user.
pub fn keep(point: &mut Point, present: &BTreeMap<String, Labels>) -> Vec<String> {
    let mut notes = Vec::new();
    for (name, spec) in &mut point.wanted.services {
        let Some(routes) = present.get(name) else { continue };
        let before = spec.annotations.labels.clone();
        spec.set_route_labels(routes.clone());
        if routes.is_empty() {
            notes.push(format!(
                "{name} has no route until the next apply, because the backup lacks the guard that was \
             added to the route later"
            ));
        } else if before != spec.annotations.labels {
            notes.push(format!("{name} keeps its present routes, because they have a guard"));
        }
    }
    // These names have their versions, and must not stand for the content of the backup.
    for secret in present.values().flat_map(route::secrets).collect::<BTreeSet<_>>() {
        let file = FileWanted::existing(FileKind::Secret, secret);
        match point.wanted.files.iter_mut().find(|known| (known.kind, &known.name) == (file.kind, &file.name)) {
            Some(known) => *known = file,
            None => point.wanted.files.push(file),
        }
    }
    notes
}
