//! What the pods of a workload can refer to, and the budget for the copies that references make.

use std::cell::Cell;

use skep_proto::model::Labels;
use skep_proto::model::kube::namespace::{POD_INDEX_LABEL, POD_NAME_LABEL};

use crate::kube::claim::Claim;
use crate::kube::known::Model;
use crate::kube::meta::Meta;
use crate::kube::object::Objects;
use crate::kube::workload::{Kind, Workload};
use crate::problem::{Problems, SourceLocation};

/// The number of a member, from 0.
pub const ORDINAL: &str = "{{.Task.Ordinal}}";
/// A label and an annotation of the pods of an Indexed Job.
pub const COMPLETION_INDEX: &str = "batch.kubernetes.io/job-completion-index";
/// Of a workload's name in a pod's: host names have at most 63 characters, and the suffix takes 11.
const MAX_PREFIX: usize = 52;
/// Bytes of a pod once its references are expanded, without the contents of mounted files.
const MAX_BYTES: usize = 1 << 20;

/// What pods of a workload can refer to.
pub struct Context<'a> {
    pub objects: &'a Objects,
    pub stack: &'a str,
    pub owner: &'a Meta,
    /// Metadata of the pod template.
    pub meta: &'a Meta,
    /// The name of a pod; a template if each pod has another name.
    pub pod_name: String,
    /// Templates of claims that each pod of a StatefulSet has for itself.
    pub own_claims: &'a [Claim],
    pub model: Model,
    pub workload: &'a Workload,
    /// Labels that controllers add to each pod, as templates.
    pub added_labels: Labels,
    /// Bytes that the pod has spent.
    pub spent: Cell<usize>,
}

/// The start of the names of a workload's pods.
pub fn name_prefix(name: &str) -> String {
    let short: String = name.chars().take(MAX_PREFIX).collect();
    short.trim_end_matches(['-', '.']).replace('.', "-")
}

impl<'a> Context<'a> {
    pub fn new(objects: &'a Objects, stack: &'a str, workload: &'a Workload, model: Model) -> Self {
        let name = &workload.meta.name;
        let pod_name = match (workload.kind, model) {
            (Kind::StatefulSet, _) => format!("{name}-{ORDINAL}"),
            (Kind::Pod, _) => name.clone(),
            (_, Model::Docker) => "{{.Task.Name}}".to_owned(),
            (_, Model::Kubernetes { .. }) => format!("{}-{{{{.Task.ShortID}}}}", name_prefix(name)),
        };
        let mut added = match workload.kind {
            _ if model == Model::Docker => Vec::new(),
            Kind::StatefulSet => vec![(POD_NAME_LABEL, pod_name.as_str()), (POD_INDEX_LABEL, ORDINAL)],
            Kind::Job => vec![("batch.kubernetes.io/job-name", name.as_str()), ("job-name", name)],
            _ => Vec::new(),
        };
        if workload.is_indexed {
            added.push((COMPLETION_INDEX, ORDINAL));
        }
        Self {
            added_labels: added.into_iter().map(|(key, value)| (key.to_owned(), value.to_owned())).collect(),
            objects,
            stack,
            owner: &workload.meta,
            meta: &workload.template.meta,
            pod_name,
            own_claims: &workload.claims,
            model,
            workload,
            spent: Cell::new(0),
        }
    }

    /// Whether the containers get [`PodDetails`](skep_proto::model::kube::details::PodDetails).
    pub fn has_details(&self) -> bool {
        self.model != Model::Docker
    }

    /// See [`super::attach`].
    pub fn attaches_data(&self) -> bool {
        self.has_details() && !self.objects.known.is_api
    }

    /// Reports a missing ConfigMap or Secret, or a missing key. A stored object may still come, and its container waits
    /// for it. Values that are copied or attached must be there now.
    pub fn lacks_data(&self, location: SourceLocation, message: String, problems: &mut Problems) {
        if self.has_details() && self.objects.known.is_api {
            problems.warn_awaited(location, message);
        } else {
            problems.add_missing(location, message);
        }
    }

    /// See [`Model::Kubernetes`].
    pub fn has_termination_messages(&self) -> bool {
        matches!(self.model, Model::Kubernetes { has_termination_messages: true, .. })
    }

    /// Whether the node updates the files that have the pod's labels and annotations.
    pub fn follows_metadata(&self) -> bool {
        self.workload.kind == Kind::Pod && self.objects.known.is_api && self.has_termination_messages()
    }

    /// See [`Model::Kubernetes`].
    pub fn has_host_relay(&self) -> bool {
        matches!(self.model, Model::Kubernetes { has_host_relay: true, .. })
    }

    /// The namespace that the pods see.
    pub fn namespace(&self) -> String {
        if self.has_details() { self.namespace_of(&self.owner.namespace) } else { self.owner.namespace.clone() }
    }

    /// The name in the cluster of a namespace that the pod names.
    pub fn namespace_of(&self, written: &str) -> String {
        self.objects.namespace_of(self.stack, written)
    }

    /// The name of the pods' service account.
    pub fn account(&self) -> &'a str {
        let spec = if self.has_details() { self.workload.template.spec.as_ref() } else { None };
        let named = |key| spec?.get(key)?.as_text();
        named("serviceAccountName").or_else(|| named("serviceAccount")).unwrap_or("default")
    }

    pub(super) fn own_claim(&self, name: &str) -> Option<&Claim> {
        self.own_claims.iter().find(|claim| claim.meta.name == name)
    }

    /// Spends bytes before they are copied into the pod. False, with a problem, when the pod would be too large.
    #[must_use]
    pub fn spend(&self, bytes: usize, location: SourceLocation, problems: &mut Problems) -> bool {
        let before = self.spent.replace(self.spent.get().saturating_add(bytes));
        let most = MAX_BYTES.min(problems.budget());
        if before <= most && self.spent.get() > most {
            let text = match most {
                MAX_BYTES => format!("the pod has more than {MAX_BYTES} bytes once its references are expanded: mount large values as files"),
                _ => "the pods together have too many bytes once their references are expanded: use several namespaces or stacks".to_owned(),
            };
            problems.add(location, text);
        }
        self.spent.get() <= most
    }
}
