//! The stored form of what an undo puts back.

use serde::{Deserialize, Deserializer, Serialize, Serializer};
use skep_core::apply::Base64;
use skep_core::release::{Earlier, Field, Replaced, ReplacedByRelease, StoredRelease};
use skep_core::view::View;
use skep_proto::model::survey::FoundContainer;
use skep_proto::model::{NetworkSpec, NodeId, ServiceSpec};
use skep_wire::convert::{decode, encode};

use super::packing;

#[derive(Serialize, Deserialize)]
pub struct Form {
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

impl From<Replaced> for Form {
    fn from(Replaced { name, earlier }: Replaced) -> Self {
        Self { name, earlier }
    }
}

impl From<Form> for Replaced {
    fn from(Form { name, earlier }: Form) -> Self {
        Self { name, earlier }
    }
}

pub fn pack(replaced: Vec<Replaced>) -> Vec<u8> {
    packing::pack(&replaced.into_iter().map(Form::from).collect::<Vec<_>>())
}

/// What is damaged cannot be put back, and must not keep the release from its verdict.
pub fn read(of: &StoredRelease) -> Vec<Replaced> {
    let Some(bytes) = of.unpack(Field::Replaced) else { return Vec::new() };
    packing::unpack::<Vec<Form>>(&bytes).unwrap_or_default().into_iter().map(Replaced::from).collect()
}

pub(crate) fn of_open_releases(state: &View, stack: &str) -> ReplacedByRelease {
    let all = StoredRelease::all(state, stack);
    let open = all.iter().filter(|one| one.release.state.is_open());
    open.map(|one| (one.release.number, read(one))).collect()
}

/// Writes a spec in the store's own encoding, which unlike Docker's JSON has its registry credentials.
fn write_spec<S: Serializer>(spec: &ServiceSpec, serializer: S) -> Result<S::Ok, S::Error> {
    Base64(encode(spec).into()).serialize(serializer)
}

fn read_spec<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Box<ServiceSpec>, D::Error> {
    decode(&Base64::deserialize(deserializer)?.0).map(Box::new).map_err(serde::de::Error::custom)
}
