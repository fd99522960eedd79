//! Secrets and configs: small files for tasks.

use std::fmt;

use bytes::Bytes;

use super::container::Driver;
use super::{Annotations, ConfigId, Meta, SecretId};
pub use crate::labels::EMPTY_LABEL;

/// Name of the only template engine: Go's `text/template`, as far as `crate::template` supports it.
pub const TEMPLATE_DRIVER: &str = "golang";

/// Secret or config.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum FileKind {
    /// Its content is never shown.
    Secret,
    /// Its content may be shown.
    Config,
}

impl FileKind {
    pub fn word(self) -> &'static str {
        match self {
            Self::Secret => "secret",
            Self::Config => "config",
        }
    }

    /// The content must be smaller than this number of bytes (swarmkit `api/validation/secrets.go`,
    /// `manager/controlapi/config.go`).
    pub fn limit(self) -> usize {
        match self {
            Self::Secret => 500 * 1024,
            Self::Config => 1000 * 1024,
        }
    }
}

/// A secret's content. `Debug` shows only its length.
#[derive(Clone, PartialEq, Eq, Default)]
pub struct SecretData(pub Bytes);

impl fmt::Debug for SecretData {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "SecretData({} bytes)", self.0.len())
    }
}

/// The specification of a secret.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct SecretSpec {
    pub annotations: Annotations,
    /// At most 500 KiB.
    pub data: SecretData,
    /// External store. Unsupported, but kept so that the error can name it.
    pub driver: Option<Driver>,
    /// Template engine (`golang`) if the content is a template.
    pub templating: Option<Driver>,
}

/// A secret in the store.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Secret {
    pub id: SecretId,
    pub meta: Meta,
    pub spec: SecretSpec,
}

/// The specification of a config.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ConfigSpec {
    pub annotations: Annotations,
    /// At most 1000 KiB.
    pub data: Bytes,
    /// Template engine (`golang`) if the content is a template.
    pub templating: Option<Driver>,
}

/// A config in the store.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Config {
    pub id: ConfigId,
    pub meta: Meta,
    pub spec: ConfigSpec,
}
