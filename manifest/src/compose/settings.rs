//! Reports mistakes in skep's own labels and `x-` keys.

use skep_proto::labels::{ROUTE_ALLOW_LABEL, ROUTE_BASIC_AUTH_LABEL, ROUTE_FORWARD_AUTH_LABEL, ROUTE_LABEL};
use skep_proto::model::{Labels, ServiceSpec};
use skep_proto::settings::mistakes::{self, MAX_REPORTED, Mistake};
use skep_proto::settings::{self, Object};

use crate::problem::Problems;
use crate::yaml::{Entry, Node, Value};

#[cfg(test)]
mod tests;

/// For an `x-` key that the reader of its mapping does not know.
pub fn extension(field: &Entry, here: Object, problems: &mut Problems) {
    match mistakes::of_extension(&field.key, here) {
        Some(mistake) if mistake.is_about_guard() => problems.add(field.location, mistake.to_string()),
        Some(mistake) => problems.warn(field.location, mistake.to_string()),
        None => {}
    }
}

/// For an `x-` key of a mapping in which skep has none.
pub fn foreign_extension(field: &Entry, problems: &mut Problems) {
    extension(field, Object::ComposeOther, problems);
}

/// Gives the labels of a volume, network, secret or config their stored form, and checks their keys.
pub fn labels(labels: &mut Labels, object: Object, entry: &Entry, problems: &mut Problems) {
    settings::normalise(labels, object);
    for mistake in mistakes::of_labels(labels, object).take(MAX_REPORTED) {
        warn(&mistake, &entry.value, problems);
    }
}

/// The same for a service and its container. [`crate::check`] refuses the unsafe mistakes.
pub fn service(spec: &mut ServiceSpec, entry: &Entry, problems: &mut Problems) {
    settings::normalise_service(spec);
    let own = mistakes::of_service(spec).filter(|mistake| !mistake.is_unsafe && mistake.found_on != Object::Volume);
    for mistake in own.take(MAX_REPORTED) {
        let deploy = if mistake.found_on == Object::Service { entry.value.get("deploy") } else { None };
        warn(&mistake, deploy.unwrap_or(&entry.value), problems);
    }
    if spec.has_routes() {
        spread_guards(&mut spec.annotations.labels, &entry.value);
        for mapping in [Some(&entry.value), entry.value.get("deploy")].into_iter().flatten() {
            stray_guards(mapping, &spec.annotations.labels, problems);
        }
    }
}

/// A guard in `deploy.labels` is for all entries of `x-route`, though only the first has the label's name.
fn spread_guards(labels: &mut Labels, service: &Node) {
    let Some(Value::Sequence(routes)) = service.get("x-route").map(|node| &node.value) else { return };
    for option in ["allow", "basic-auth", "forward-auth", "forward-auth-headers", "forward-auth-sign-in"] {
        let is_of_first = routes.first().is_some_and(|first| first.get(option).is_some());
        if is_of_first {
            continue;
        }
        let Some(value) = labels.get(&format!("{ROUTE_LABEL}.{option}")).cloned() else {
            continue;
        };
        for route in (2..=routes.len()).map(|number| format!("{ROUTE_LABEL}.{number}")) {
            if labels.contains_key(&route) {
                labels.entry(format!("{route}.{option}")).or_insert_with(|| value.clone());
            }
        }
    }
}

/// Refuses a guard that a service lacks because it stands beside `x-route`, or in a misspelt one.
fn stray_guards(mapping: &Node, labels: &Labels, problems: &mut Problems) {
    for field in entries(mapping) {
        let Some(name) = field.key.strip_prefix("x-") else { continue };
        let mistake = mistakes::of_extension(&field.key, Object::ComposeService);
        let is_route = mistake.and_then(|mistake| mistake.meant).is_some_and(|meant| meant.key == "x-route");
        let options = if is_route { entries(&field.value) } else { &[] };
        let inner = options.iter().map(|inner| inner.key.as_str());
        for name in inner.chain([name]) {
            let (option, label) = match name.to_lowercase().replace(['-', '_'], "").as_str() {
                "allow" | "allowlist" | "whitelist" => ("allow", ROUTE_ALLOW_LABEL),
                "basicauth" => ("basic-auth", ROUTE_BASIC_AUTH_LABEL),
                "forwardauth" => ("forward-auth", ROUTE_FORWARD_AUTH_LABEL),
                _ => continue,
            };
            if !labels.keys().any(|key| settings::find(key).is_some_and(|setting| setting.key == label)) {
                let text =
                    format!("this leaves the service open to anybody: write x-route: {{host: HOST, {option}: …}}");
                problems.add(field.location, text);
            }
        }
    }
}

fn entries(node: &Node) -> &[Entry] {
    if let Value::Mapping(entries) = &node.value { entries } else { &[] }
}

/// Warns at the label in the `labels` of `parent`.
fn warn(mistake: &Mistake<'_>, parent: &Node, problems: &mut Problems) {
    let is_it = |item: &Node| item.as_text().and_then(|text| text.split('=').next()) == Some(mistake.key);
    let location = parent.get("labels").and_then(|labels| match &labels.value {
        Value::Mapping(entries) => entries.iter().find(|entry| entry.key == mistake.key).map(|entry| entry.location),
        Value::Sequence(items) => items.iter().find(|item| is_it(item)).map(|item| item.location),
        Value::Scalar { .. } => None,
    });
    problems.warn(location.unwrap_or(parent.location), mistake.to_string());
}
