//! Reports mistakes in skep's own labels and `x-` keys.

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
        let deploy = entry.value.get("deploy").filter(|_| mistake.found_on == Object::Service);
        warn(&mistake, deploy.unwrap_or(&entry.value), problems);
    }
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
