//! A stored object as the planner sees it. What its pods are is the business of the reader of manifests.

use serde::de::DeserializeOwned;
use serde::{Deserialize, Deserializer};
use serde_json::Value;
use skep_manifest::kube::known::Key;
use skep_proto::model::kube::guest::EphemeralContainer;

use crate::kinds::{self, Kind};
use crate::metadata::Metadata;
use crate::view::workload::has_ended;
use crate::view::{guest, revision};

pub struct Manifest {
    pub kind: &'static Kind,
    pub name: String,
    pub generation: Option<u64>,
    pub metadata: Metadata,
    pub controls: Controls,
    pub object: Value,
}

/// The fields of a spec that say when a service is written or removed.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Controls {
    #[serde(deserialize_with = "lenient")]
    pub paused: bool,
    #[serde(deserialize_with = "lenient")]
    suspend: bool,
    #[serde(deserialize_with = "lenient")]
    pub ttl_seconds_after_finished: Option<u64>,
    #[serde(deserialize_with = "lenient")]
    pub revision_history_limit: Option<u64>,
    #[serde(deserialize_with = "lenient", rename = "type")]
    service_type: String,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Outline {
    kind: String,
    metadata: Identity,
    #[serde(deserialize_with = "or_default")]
    spec: Controls,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Identity {
    #[serde(deserialize_with = "lenient")]
    name: String,
    #[serde(deserialize_with = "lenient")]
    generation: Option<u64>,
}

/// A stored value may have any type.
fn lenient<'de, D: Deserializer<'de>, T: DeserializeOwned + Default>(from: D) -> Result<T, D::Error> {
    Ok(T::deserialize(Value::deserialize(from)?).unwrap_or_default())
}

/// The deserializer is a parsed value, which an error does not leave half read.
#[allow(clippy::unnecessary_wraps, reason = "serde needs the result")]
fn or_default<'de, D: Deserializer<'de>>(from: D) -> Result<Controls, D::Error> {
    Ok(Controls::deserialize(from).unwrap_or_default())
}

impl Manifest {
    pub fn of_kind(kind: &'static Kind, object: Value) -> Self {
        let Outline { metadata: Identity { name, generation }, spec, .. } =
            Outline::deserialize(&object).unwrap_or_default();
        Self { kind, name, generation, metadata: Metadata::read(&object), controls: spec, object }
    }

    /// `None` unless its kind is built in.
    pub fn read(object: &Value) -> Option<Self> {
        Some(Self::of_kind(kinds::named(&Outline::deserialize(object).ok()?.kind)?, object.clone()))
    }

    pub fn is(&self, kind: &str) -> bool {
        self.kind.kind == kind
    }

    pub fn key(&self) -> Key {
        (self.kind.kind.to_owned(), self.name.clone())
    }

    /// Whether it is to have a service now.
    pub fn is_due(&self) -> bool {
        !(self.metadata.is_terminating() || (self.is("Job") && (self.controls.suspend || has_ended(&self.object))))
    }

    pub fn has_node_ports(&self) -> bool {
        self.is("Service") && self.controls.service_type == "NodePort"
    }

    /// `None` for kinds without revisions.
    pub fn template_hash(&self) -> Option<String> {
        revision::kind_of(self.kind).map(|_| revision::hash(&self.object["spec"]["template"]))
    }

    pub fn guest(&self) -> Option<EphemeralContainer> {
        guest::of(&self.object)
    }
}
