//! The settings of a pod's container that its node resolves when it starts, or keeps up to date while it runs.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::placement::{PodTerm, Toleration};
use super::selector::Selector;
use crate::model::{ContainerSpec, Document, TaskSpec};

/// Where clients look for the credentials of a pod's service account.
pub const ACCOUNT_FOLDER: &str = "/var/run/secrets/kubernetes.io/serviceaccount";
/// Begins the targets of the secrets and configs that are [attached](DataRef::is_attached), and not mounted.
const ATTACHED: &str = "kubernetes:";

/// Only `variables`, `folders`, `non_root`, `stdin_once` and `termination` differ between the containers of a pod.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[allow(clippy::struct_excessive_bools, reason = "each is a field of Kubernetes")]
pub struct PodDetails {
    pub namespace: String,
    /// The name of the service account.
    pub account: String,
    /// The domain of the host name; empty for none.
    pub domain: String,
    /// The environment of a container that takes values from ConfigMaps or Secrets. If there are any, `$(NAME)` in its
    /// command, arguments and subpaths is not expanded yet.
    pub variables: Vec<Variable>,
    pub folders: Vec<Folder>,
    /// It is not started as root.
    pub non_root: bool,
    pub host_pid: bool,
    pub host_ipc: bool,
    pub shares_processes: bool,
    /// Its node matches one of these, if there are any.
    pub affinity: Vec<Selector>,
    pub tolerations: Vec<Toleration>,
    /// Its standard input ends with that of the first client.
    pub stdin_once: bool,
    /// It starts only beside a pod of each of these.
    pub pod_affinity: Vec<PodTerm>,
    /// It does not start beside a pod of any of these, nor such a pod beside it.
    pub pod_anti_affinity: Vec<PodTerm>,
    /// A stored workload may lack it, and then gets it with its next template.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub termination: Option<TerminationMessage>,
}

/// Where a container leaves the message that its status shows after its end.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct TerminationMessage {
    /// Absolute path of a file in the container.
    pub path: String,
    /// After a failure, the end of the log replaces an empty file.
    pub falls_back_to_log: bool,
}

/// A variable with a value, with one key of `from`, or for each key of `from`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Variable {
    /// For all keys: the prefix of their names.
    pub name: String,
    /// With `from`: the key, or empty for all. Otherwise a template, which may refer to earlier variables.
    pub value: String,
    pub from: Option<DataRef>,
}

/// A ConfigMap or Secret of the pod's namespace.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct DataRef {
    pub is_secret: bool,
    pub name: String,
    /// The object or its keys may be missing.
    pub optional: bool,
    /// Its keys are secrets or configs of the container, and not a stored object. They never change, so a new value is
    /// a new spec, which is rolled out and can be rolled back.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_attached: bool,
}

/// A mounted volume of files in memory.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Folder {
    /// Absolute path in the container.
    pub target: String,
    /// The file or folder that is mounted, and then never updated; empty for the whole volume.
    pub sub_path: String,
    /// The group of the files.
    pub gid: u32,
    /// A later one replaces an earlier one at the same path.
    pub files: Vec<Projection>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Projection {
    pub kind: ProjectionKind,
    /// In the volume. Empty for all keys of `from`.
    pub path: String,
    pub mode: u32,
    pub value: String,
    pub from: Option<DataRef>,
    /// The lifetime of a token.
    pub seconds: u32,
    /// A text that follows the stored pod. `value` is the text until that has arrived.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub field: Option<PodField>,
}

/// The labels or annotations of a bare pod, or one of them.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct PodField {
    pub pod: String,
    /// `metadata.labels`, or `metadata.labels['KEY']`.
    pub path: String,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum ProjectionKind {
    /// The template in `value`.
    #[default]
    Text,
    /// The key `value` of `from`.
    Data,
    /// A token for the audience in `value`; empty for the Kubernetes API.
    Token,
    /// The certificates of the cluster's authority.
    Roots,
}

impl PodDetails {
    pub fn of(container: &ContainerSpec) -> Option<&Self> {
        container.pod.as_ref()?.details.as_deref()
    }

    /// For the settings that all containers have in common.
    pub fn of_task(task: &TaskSpec) -> Option<&Self> {
        Self::of(task.containers.first()?)
    }

    /// The paths of the documents that the container reads.
    pub fn documents(&self) -> BTreeSet<String> {
        let pods = self.projections().filter_map(|file| Some(file.field.as_ref()?.document(&self.namespace)));
        self.data().filter(|data| !data.is_attached).map(|data| data.path(&self.namespace)).chain(pods).collect()
    }

    /// Its references to ConfigMaps and Secrets.
    pub fn data(&self) -> impl Iterator<Item = &DataRef> {
        let of_variables = self.variables.iter().map(|variable| &variable.from);
        of_variables.chain(self.projections().map(|file| &file.from)).flatten()
    }

    /// Whether a volume of the container needs the object. That holds up the whole pod, and a variable only its container.
    pub fn mounts(&self, is_secret: bool, name: &str) -> bool {
        let mut data = self.projections().filter_map(|file| file.from.as_ref());
        data.any(|data| data.is_secret == is_secret && data.name == name && !data.optional)
    }

    /// Whether the container gets a token or the cluster's roots.
    pub fn needs_identity(&self) -> bool {
        self.projections().any(|file| matches!(file.kind, ProjectionKind::Token | ProjectionKind::Roots))
    }

    fn projections(&self) -> impl Iterator<Item = &Projection> {
        self.folders.iter().flat_map(|folder| &folder.files)
    }
}

impl PodField {
    pub fn document(&self, namespace: &str) -> String {
        Document::path("pods", namespace, &self.pod)
    }
}

impl DataRef {
    pub fn path(&self, namespace: &str) -> String {
        Document::path(if self.is_secret { "secrets" } else { "configmaps" }, namespace, &self.name)
    }

    /// The target of the secret or config that holds a key. An empty key gives the beginning of all.
    pub fn target(&self, key: &str) -> String {
        format!("{ATTACHED}{}/{key}", self.name)
    }

    pub fn is_target(target: &str) -> bool {
        target.starts_with(ATTACHED)
    }

    /// As the kubelet names it in errors.
    pub fn describe(&self) -> String {
        format!("{} {:?}", if self.is_secret { "secret" } else { "configmap" }, self.name)
    }
}
