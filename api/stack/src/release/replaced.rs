//! The stored form of what an undo puts back: one document for each object.

use std::sync::Arc;

use serde::{Deserialize, Deserializer, Serialize, Serializer};
use skep_backend::release::{Earlier, Replaced, StoredRelease};
use skep_backend::state::ClusterState;
use skep_proto::model::document::{Kind, Stored};
use skep_proto::model::secret::SecretData;
use skep_proto::model::survey::FoundContainer;
use skep_proto::model::{Document, NetworkSpec, NodeId, ServiceSpec};

use skep_backend::apply::Base64;
use skep_wire::convert::{decode, encode};

#[derive(Serialize, Deserialize)]
struct Form {
    name: String,
    #[serde(with = "EarlierForm")]
    earlier: Earlier,
}

#[derive(Serialize, Deserialize)]
#[serde(remote = "Earlier", rename_all = "snake_case")]
enum EarlierForm {
    Network(#[serde(with = "skep_docker_json::as_json")] NetworkSpec),
    Service {
        #[serde(serialize_with = "write_spec", deserialize_with = "read_spec")]
        spec: Box<ServiceSpec>,
        has_completed: bool,
        was_running: bool,
    },
    Container {
        #[serde(with = "skep_proto::model::id::text")]
        node: NodeId,
        found: Box<FoundContainer>,
    },
}

impl Stored for Form {
    const KIND: Kind = Kind::Undo;
}

pub fn content(Replaced { name, earlier }: Replaced) -> SecretData {
    Form { name, earlier }.content()
}

pub fn read(document: &Document) -> Option<Replaced> {
    document.read().ok().map(|Form { name, earlier }| Replaced { name, earlier })
}

pub fn all(state: &dyn ClusterState, of: &StoredRelease) -> Vec<(Arc<Document>, Replaced)> {
    Replaced::all(state, of, read)
}

/// Writes a spec in the store's own encoding, which unlike Docker's JSON has its registry credentials.
pub fn write_spec<S: Serializer>(spec: &ServiceSpec, serializer: S) -> Result<S::Ok, S::Error> {
    Base64(encode(spec).into()).serialize(serializer)
}

pub fn read_spec<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Box<ServiceSpec>, D::Error> {
    decode(&Base64::deserialize(deserializer)?.0).map(Box::new).map_err(serde::de::Error::custom)
}
