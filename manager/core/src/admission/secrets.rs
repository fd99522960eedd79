//! New secrets and configs.

use skep_proto::model::container::Driver;
use skep_proto::model::secret::{EMPTY_LABEL, TEMPLATE_DRIVER};
use skep_proto::model::{Annotations, Config, ConfigId, ConfigSpec, Meta, Secret, SecretId, SecretSpec};
use skep_proto::{ControlError, template};

use super::names;
use crate::store::Change;

/// Content of a secret must be shorter than this number of bytes (swarmkit `api/validation/secrets.go`).
const SECRET_BYTES: usize = 500 * 1024;
/// Content of a config must be shorter than this number of bytes (swarmkit `manager/controlapi/config.go`).
const CONFIG_BYTES: usize = 1000 * 1024;

pub fn create_secret(id: SecretId, spec: SecretSpec) -> Result<Change, ControlError> {
    if spec.driver.is_some() {
        return Err(ControlError::Unsupported("a secret driver".into()));
    }
    check("secret", &spec.annotations, &spec.data.0, SECRET_BYTES, spec.templating.as_ref())?;
    Ok(Change::create(&Secret { id, meta: Meta::default(), spec }))
}

pub fn create_config(id: ConfigId, spec: ConfigSpec) -> Result<Change, ControlError> {
    check("config", &spec.annotations, &spec.data, CONFIG_BYTES, spec.templating.as_ref())?;
    Ok(Change::create(&Config { id, meta: Meta::default(), spec }))
}

/// Checks what secrets and configs have in common.
fn check(
    kind: &'static str,
    annotations: &Annotations,
    data: &[u8],
    limit: usize,
    templating: Option<&Driver>,
) -> Result<(), ControlError> {
    let invalid = |text| Err(ControlError::InvalidArgument(text));
    names::check_file_name(kind, &annotations.name)?;
    if (data.is_empty() && !annotations.labels.contains_key(EMPTY_LABEL)) || data.len() >= limit {
        return invalid(format!("{kind} data must be larger than 0 and less than {limit} bytes"));
    }
    match templating {
        None => Ok(()),
        Some(driver) if driver.name == TEMPLATE_DRIVER => match std::str::from_utf8(data) {
            Err(_) => invalid(format!("the {kind} {} is a template and must be text in UTF-8", annotations.name)),
            Ok(text) => template::parse(text).map(drop).or_else(|error| {
                invalid(format!("the {kind} {} cannot be used as a template: {error}", annotations.name))
            }),
        },
        Some(driver) => invalid(format!(
            "template driver {:?} of the {kind} {} is not known: only {TEMPLATE_DRIVER} is",
            driver.name, annotations.name
        )),
    }
}
