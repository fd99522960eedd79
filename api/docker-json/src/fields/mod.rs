//! A service's spec field by field, under the names of Docker's API: what plans show.

mod canonical;
mod diff;
pub mod passwords;
pub mod sent_files;
#[cfg(test)]
mod tests;

use serde_json::{Map, Value, json};
use skep_proto::model::ServiceSpec;

pub use self::canonical::{canonical, plain};
use self::diff::set;
pub use self::diff::{Field, at, diff, shown, value_shown};
use crate::requests::{read_service_spec, service_spec};

/// The changes that lead from `old` to `new`, sorted by path, and then a forced update.
pub fn between(old: &ServiceSpec, new: &ServiceSpec) -> Vec<Field> {
    let [before, after] = [old, new].map(|spec| Some(spec.task.force_update.into()));
    let forced = Field { path: ["TaskTemplate", "ForceUpdate"].map(str::to_owned).into(), old: before, new: after };
    let mut fields = Fields::of(old).diff(&Fields::of(new));
    if forced.old != forced.new {
        fields.push(forced);
    }
    fields
}

/// Equal for specs that differ only in how they write defaults, and in the order of what has none.
#[derive(Debug, Clone, PartialEq)]
pub struct Fields(Value);

impl Fields {
    pub fn of(spec: &ServiceSpec) -> Self {
        Self(canonical(&service_spec(spec)))
    }

    /// The changes that lead to `new`, sorted by path.
    pub fn diff(&self, new: &Self) -> Vec<Field> {
        diff(&self.0, &new.0)
    }

    #[must_use]
    pub fn with(mut self, changes: &[Field]) -> Self {
        changes.iter().for_each(|field| set(&mut self.0, &field.path, field.new.as_ref()));
        self
    }

    /// # Errors
    /// Why fields of different specs do not fit together.
    pub fn spec(&self) -> Result<ServiceSpec, crate::RequestError> {
        read_service_spec(plain(&self.0))
    }

    /// What describes a new service, with `labels`. Without variables and driver options, which may contain passwords.
    pub fn outline<'a>(&self, labels: impl Iterator<Item = (&'a String, String)>) -> Vec<Field> {
        let mut shown = json!({});
        for path in [
            &["Mode"][..],
            &["Storage"],
            &["TaskTemplate", "ContainerSpec", "Image"],
            &["TaskTemplate", "ContainerSpec", "Mounts"],
            &["TaskTemplate", "Placement"],
            &["EndpointSpec", "Ports"],
        ] {
            let path: Vec<String> = path.iter().map(|part| (*part).to_owned()).collect();
            if let Some(value) = at(&self.0, &path) {
                set(&mut shown, &path, Some(value));
            }
        }
        for (key, value) in labels {
            shown["Labels"][key] = json!(value);
        }
        let mounts = shown.pointer_mut("/TaskTemplate/ContainerSpec/Mounts").and_then(Value::as_object_mut);
        for mount in mounts.into_iter().flat_map(Map::values_mut) {
            if let Some(options) = mount.get_mut("VolumeOptions").and_then(Value::as_object_mut) {
                options.remove("DriverConfig");
            }
        }
        diff(&json!({}), &shown)
    }
}
