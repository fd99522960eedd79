//! Maps a service to its object: the workload that it was built from, or the one that represents a Docker service.
//!
//! A workload `web` in the namespace `shop` is the service `shop_web` of the stack `shop`, and a Job also named `web`
//! is `shop_web_job`. Services without a stack are in the namespace `default`.

use sha2::{Digest, Sha256};
use skep_manifest::kube::OBJECT_LABEL;
pub use skep_manifest::kube::pod_prefix;
use skep_manifest::stack::STACK_LABEL;
use skep_proto::labels::SCHEDULE_LABEL;
use skep_proto::model::document::DOCUMENT_LABEL;
use skep_proto::model::{DocumentId, Labels, Service, ServiceMode, Task};
use skep_proto::template::task::SHORT_ID;

use super::meta::dns_label;
use super::revision::TEMPLATE_LABEL;

pub const DEFAULT: &str = "default";

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Origin {
    /// `Deployment`.
    pub kind: &'static str,
    pub namespace: String,
    pub name: String,
    /// The document that the service was made from; `None` for services of docker and `skep apply`.
    pub document: Option<DocumentId>,
    /// Its workload was deleted with `--cascade=orphan`. Only its pods are shown, and a new workload takes it over.
    pub is_orphan: bool,
}

impl Origin {
    pub fn of(service: &Service) -> Self {
        let annotations = &service.spec.annotations;
        let is_scheduled = annotations.labels.contains_key(SCHEDULE_LABEL);
        let by_mode = match service.spec.mode {
            ServiceMode::Replicated { .. } => "Deployment",
            ServiceMode::Global => "DaemonSet",
            ServiceMode::ReplicatedJob { .. } | ServiceMode::GlobalJob if is_scheduled => "CronJob",
            ServiceMode::ReplicatedJob { .. } | ServiceMode::GlobalJob => "Job",
        };
        Self::read(&annotations.name, &annotations.labels, by_mode)
    }

    /// The origin of the task's service, which may have been removed.
    pub fn of_task(task: &Task) -> Self {
        Self::read(&task.service_name, &task.service_labels, "Deployment")
    }

    fn read(service: &str, labels: &Labels, by_mode: &'static str) -> Self {
        let stack = labels.get(STACK_LABEL).map(String::as_str);
        let own_name = stack.and_then(|stack| service.strip_prefix(stack)?.strip_prefix('_')).unwrap_or(service);
        let written = labels.get(OBJECT_LABEL).and_then(|text| {
            let (kind, path) = text.split_once(' ')?;
            let (namespace, name) = path.split_once('/')?;
            Some((crate::kinds::named(kind)?.kind, namespace, name))
        });
        let namespace = dns_label(stack.unwrap_or(DEFAULT));
        let document = labels.get(DOCUMENT_LABEL).and_then(|id| id.parse().ok());
        let is_orphan = document.is_none() && written.is_some() && labels.contains_key(TEMPLATE_LABEL);
        match written {
            // The name of a service has no dots.
            Some((kind, of, name)) if of == DEFAULT || of == namespace => {
                Self { kind, namespace, name: name.to_owned(), document, is_orphan }
            }
            Some((kind, ..)) => Self { kind, namespace, name: dns_label(own_name), document, is_orphan },
            None => Self { kind: by_mode, namespace, name: dns_label(own_name), document, is_orphan },
        }
    }

    /// Whether the service is shown as a workload, although it has no document. A bare pod is its own pod.
    pub fn is_of_docker(&self) -> bool {
        self.document.is_none() && (!self.is_orphan || self.kind == "Pod")
    }

    /// The id of a task's pod. A bare pod is the same one with each of its tasks: a client that waits for it to start
    /// would otherwise see it deleted.
    pub fn pod_id(&self, task: &Task) -> u128 {
        let document = if self.kind == "Pod" { self.document } else { None };
        document.map_or(task.pod_id().0, |document| document.0)
    }

    /// The name of a task's pod.
    pub fn pod_name(&self, task: &Task) -> String {
        match self.kind {
            "StatefulSet" => format!("{}-{}", self.name, task.slot.saturating_sub(1)),
            "Pod" => self.name.clone(),
            _ => {
                let id = task.pod_id().to_string();
                format!("{}-{}", pod_prefix(&self.name), &id[..SHORT_ID])
            }
        }
    }
}

/// The name of the service of a workload.
pub fn service_name(namespace: &str, name: &str) -> String {
    format!("{namespace}_{}", name.replace('.', "-"))
}

/// The names that the service of a workload may have: its own, or with the kind where a workload of another kind had the
/// name first. No object of Kubernetes has an underscore in its name.
pub fn service_names(kind: &str, namespace: &str, name: &str) -> [String; 2] {
    let own = service_name(namespace, name);
    let with_kind = format!("{own}_{}", kind.to_lowercase());
    [own, with_kind].map(|whole| shortened(namespace, whole))
}

/// A name that is too long for a service ends with a hash instead, if its namespace leaves room for that.
fn shortened(namespace: &str, whole: String) -> String {
    const MAX: usize = 63;
    const KEPT: usize = MAX - 8;
    let is_shortened = whole.len() > MAX && namespace.len() < KEPT;
    match whole.get(..KEPT) {
        Some(kept) if is_shortened => format!("{kept}{}", hex::encode(&Sha256::digest(&whole)[..4])),
        _ => whole,
    }
}
