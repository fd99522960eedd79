//! What an API proposes as an apply of a stack, and what is decided about it.

use std::collections::{BTreeMap, BTreeSet};

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use skep_proto::model::NetworkSpec;
use skep_proto::model::document::Kind;
use skep_proto::model::kube::applied::AppliedPods;
use skep_proto::model::stack::plan::{How, Loss, Plan, Refusal};
use skep_proto::model::stack::release::Release;
use skep_proto::model::stack::revision::Revision;
use skep_proto::model::stack::variables::VariableChanges;
use skep_proto::model::stack::wanted::Wanted;

use super::{ApplyChange, FileContent, Takeover};
use crate::release::{Beginnings, Replaced};
use crate::view::View;

pub struct Proposal<'a> {
    pub wanted: &'a Wanted,
    /// The content of [`Wanted::files`], by position; `None` for those that must exist.
    pub contents: &'a [Option<FileContent>],
    /// Names of the files or the revision, for the history.
    pub source: &'a str,
    pub how: How,
    /// Only make the plan.
    pub dry_run: bool,
    /// Only make the plan if it has [doubts](Plan::doubts).
    pub stop_at_doubts: bool,
    /// Set only for a rollback that returns nothing but variables or secrets: what it changes in the store.
    pub earlier_values: Option<&'a VariableChanges>,
    pub accepted_losses: &'a BTreeSet<String>,
    /// Set only for a restore: the one-offs that had completed when the restored data was saved.
    pub completed: Option<&'a BTreeSet<String>>,
    /// Registry credentials by service, as values of `X-Registry-Config`.
    pub credentials: &'a BTreeMap<String, String>,
    /// Those of the user, for images that have none above.
    pub user_credentials: &'a str,
}

/// What the API has found out before the plan, from nodes, registries and backup targets.
#[derive(Debug, Clone, Default)]
pub struct Remarks {
    pub notes: Vec<String>,
    pub refusals: Vec<Refusal>,
    /// Routes to ports on which the present tasks do not listen. They count only if the service keeps running the same
    /// program.
    pub misdirected: Vec<Loss>,
    pub file_values: FileValues,
    pub losses: Vec<Loss>,
    pub warnings: Vec<String>,
    pub takeover: Takeover,
    /// External networks that the apply creates.
    pub networks: Vec<NetworkSpec>,
    /// For the revision.
    pub author: Option<String>,
}

/// The variables of `.env` or `--env-file`, at the [last release](super::History::last_sources) and now.
#[derive(Clone, Default)]
pub struct FileValues {
    pub before: BTreeMap<String, String>,
    pub after: BTreeMap<String, String>,
}

/// They hold passwords.
impl std::fmt::Debug for FileValues {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("FileValues")
    }
}

pub struct Decision {
    pub plan: Plan,
    /// If there are any, nothing is changed.
    pub refusals: Vec<Refusal>,
    pub warnings: Vec<String>,
    /// `None` if only the plan was made.
    pub accepted: Option<Accepted>,
    /// `None` if there is nothing to write.
    pub apply: Option<Apply>,
}

/// The result of an accepted apply. It is sent to clients, so fields may only be added.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Accepted {
    /// The number of the release that the apply has begun; `None` if there is nothing to do.
    pub apply: Option<u64>,
    /// The release to watch: that of the apply, or an open one of the same files.
    pub release: Option<u64>,
    /// The revision that the stack has afterwards.
    pub revision: u64,
    /// The apply repeats a revision that is marked as failed.
    pub is_retry: bool,
    /// Names of the services that must converge before the apply counts as a success.
    pub awaited: BTreeSet<String>,
}

pub struct Apply {
    pub release: NewRelease,
    /// `None` if the files are those of the last revision.
    pub revision: Option<Revision>,
    /// The numbers of the revisions that it drops from the history.
    pub displaced: Vec<u64>,
    /// Ordered so that the admission accepts each change.
    pub changes: Vec<ApplyChange>,
    /// Removes the secrets and configs that were needed only by the revisions which this apply drops from the history.
    pub unneeded: Vec<ApplyChange>,
}

pub struct NewRelease {
    pub stack: String,
    pub release: Release,
    /// What an undo puts back.
    pub replaced: Vec<Replaced>,
    /// Identifies the stack's releases that existed when this release was planned.
    pub seen: Beginnings,
    pub is_first: bool,
}

/// Bytes that are serialized as base64 text.
#[derive(Clone, PartialEq, Eq)]
pub struct Base64(pub Vec<u8>);

impl Serialize for Base64 {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&BASE64_STANDARD.encode(&self.0))
    }
}

impl<'de> Deserialize<'de> for Base64 {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let bytes = BASE64_STANDARD.decode(String::deserialize(deserializer)?);
        bytes.map(Self).map_err(|_| serde::de::Error::custom("the content is not base64"))
    }
}

/// Returns the additions of this stack to any namespace, and those of other stacks to the namespaces that this stack
/// wants. A document that cannot be read counts as missing, and is written again.
pub fn applied_pods(state: &View, wanted: &Wanted) -> BTreeMap<String, AppliedPods> {
    let all = state.documents(&Kind::Applied.prefix());
    let all = all.iter().filter_map(|one| Some((one.namespace().to_owned(), one.read::<AppliedPods>().ok()?)));
    let is_wanted = |name: &String| wanted.namespaces.as_ref().is_some_and(|all| all.contains_key(name));
    all.filter(|(name, pods)| pods.stack == wanted.name || is_wanted(name)).collect()
}
