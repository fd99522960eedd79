//! The stored form of a change that an earlier manager has still to make.

use serde::{Deserialize, Serialize};
use skep_backend::apply::{Base64, Change, FileContent, Object, Restore};
use skep_proto::model::document::{Kind, Stored};
use skep_proto::model::kube::applied::AppliedPods;
use skep_proto::model::secret::SecretData;
use skep_proto::model::stack::StackChange;
use skep_proto::model::{FileKind, NetworkSpec, ServiceSpec};

use crate::release::replaced::{read_spec, write_spec};

#[derive(Serialize, Deserialize)]
pub struct Target {
    /// It waits for the targets of earlier phases.
    pub phase: usize,
    #[serde(flatten, with = "ChangeForm")]
    pub change: Change,
}

#[derive(Serialize, Deserialize)]
#[serde(remote = "Change")]
struct ChangeForm {
    name: String,
    #[serde(with = "ObjectForm")]
    wanted: Object,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    restore: Option<Restore>,
}

#[derive(Serialize, Deserialize)]
#[serde(remote = "Object", rename_all = "snake_case")]
enum ObjectForm {
    Stack(Box<StackChange>),
    Network(#[serde(with = "skep_docker_json::as_json")] NetworkSpec),
    File(FileKind, FileContent),
    Service {
        #[serde(serialize_with = "write_spec", deserialize_with = "read_spec")]
        spec: Box<ServiceSpec>,
        replaces: Option<Base64>,
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        successors: Vec<Base64>,
    },
    Namespace(Box<AppliedPods>),
    NoNamespace {},
    NoService(String),
    NoNetwork(String),
    NoFile(FileKind, String),
    #[serde(skip)]
    Document(SecretData),
    #[serde(skip)]
    NoDocument,
}

impl Stored for Target {
    const KIND: Kind = Kind::Target;
}
