//! A stack and its revisions, with specs in Docker's JSON. Clients send these forms and managers store them, so fields may
//! only be added.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use skep_proto::model::kube::applied::AppliedPods;
use skep_proto::model::stack::release::State;
use skep_proto::model::stack::revision::Revision;
use skep_proto::model::stack::wanted::checkout::Checkout;
use skep_proto::model::stack::wanted::directives::Directives;
use skep_proto::model::stack::wanted::object::Object;
use skep_proto::model::stack::wanted::sources::Sources;
use skep_proto::model::stack::wanted::{FileWanted, Wanted};
use skep_proto::model::{NetworkSpec, ServiceSpec};

use crate::as_json;

#[derive(Serialize, Deserialize)]
pub struct WantedJson(#[serde(with = "WantedForm")] pub Wanted);

#[derive(Serialize, Deserialize)]
pub struct RevisionJson(#[serde(with = "RevisionForm")] pub Revision);

/// For `#[serde(with)]`.
#[derive(Serialize, Deserialize)]
#[serde(remote = "Wanted")]
pub struct WantedForm {
    name: String,
    #[serde(with = "as_json")]
    networks: BTreeMap<String, NetworkSpec>,
    #[serde(default)]
    external_networks: Vec<String>,
    #[serde(default)]
    files: Vec<FileWanted>,
    #[serde(with = "as_json")]
    services: BTreeMap<String, ServiceSpec>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    objects: Vec<Object>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    namespaces: Option<BTreeMap<String, AppliedPods>>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    origins: BTreeMap<String, Vec<String>>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    scope: Vec<String>,
    #[serde(rename = "is_return", default, skip_serializing_if = "std::ops::Not::not")]
    is_rollback: bool,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    is_amendment: bool,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty", with = "as_json")]
    followers: BTreeMap<String, (ServiceSpec, ServiceSpec)>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    other_names: BTreeMap<String, Vec<String>>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    unsettled: BTreeMap<String, BTreeSet<Vec<String>>>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    checkout: Option<Checkout>,
    #[serde(default, skip_serializing_if = "Directives::is_empty")]
    directives: Directives,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    sources: Option<Box<Sources>>,
}

#[derive(Serialize, Deserialize)]
#[serde(remote = "Revision")]
struct RevisionForm {
    number: u64,
    at: String,
    #[serde(default)]
    source: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    author: Option<String>,
    #[serde(default)]
    summary: String,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    changes: String,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    is_for_run: bool,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    is_amendment: bool,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    failed: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    state: Option<State>,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    is_partly_replaced: bool,
    #[serde(with = "WantedForm")]
    wanted: Wanted,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    images: BTreeMap<String, Vec<String>>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    completed_before: Option<BTreeSet<String>>,
}
