//! The fields that an incomplete apply or an undo may have written. Revisions store them as paths in Docker's JSON.

use std::collections::BTreeMap;

use skep_core::release::with_network_names;
use skep_core::view::View;
use skep_docker_json::fields::{self, Fields};
use skep_proto::model::ServiceSpec;
use skep_proto::model::stack::wanted::Wanted;

/// The paths of the fields in which two specs differ.
pub fn paths(one: &ServiceSpec, other: &ServiceSpec) -> impl Iterator<Item = Vec<String>> + use<> {
    fields::between(&one.canonical(), &other.canonical()).into_iter().map(|field| field.path)
}

/// Makes `whole` stand for a stack of which any part may still be as in `before`, because its apply is incomplete. It
/// gets the objects that only `before` has, and the fields in which they differ become unsettled.
pub fn blend(whole: &mut Wanted, before: &Wanted) {
    for (name, spec) in &before.services {
        let mut paths = before.unsettled.get(name).cloned().unwrap_or_default();
        if let Some(own) = whole.services.get(name) {
            paths.extend(self::paths(spec, own));
        } else {
            whole.services.insert(name.clone(), spec.clone());
            whole.origins.extend(before.origin("service", name));
        }
        if !paths.is_empty() {
            whole.unsettled.entry(name.clone()).or_default().extend(paths);
        }
    }
    for (name, spec) in &before.networks {
        if !whole.networks.contains_key(name) {
            whole.networks.insert(name.clone(), spec.clone());
            whole.origins.extend(before.origin("network", name));
        }
    }
}

/// For [`History::unsettled`](skep_core::apply::History::unsettled).
pub fn specs(last: &Wanted, state: &View) -> BTreeMap<String, ServiceSpec> {
    let of_service = |name: &String| {
        let present = state.service_named(name).filter(|found| found.spec.annotations.is_of(&last.name))?;
        let paths = &last.unsettled[name];
        let wanted = Fields::of(last.services.get(name)?);
        let seen = with_network_names(&present.spec, state);
        let mut fields = wanted.diff(&Fields::of(&seen));
        fields.retain(|field| paths.iter().any(|path| path.starts_with(&field.path) || field.path.starts_with(path)));
        // If the fields do not fit together, no difference counts as a manual change.
        Some((name.clone(), wanted.with(&fields).spec().unwrap_or(seen)))
    };
    last.unsettled.keys().filter_map(of_service).collect()
}
