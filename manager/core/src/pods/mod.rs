//! Tasks as the pods of Kubernetes, for affinity and disruption budgets, which select them by labels. Pure.
//!
//! A caller reads a [`Namespace`] from its document, finds the workload of a service in it, and asks for the
//! [`labels`] of a slot.
//!
//! Guarantees:
//! - A namespace with an unreadable document is not skipped: [`Namespace::closed`] stands in for it.
//! - A pod of an earlier spec keeps the labels of its own template.

use skep_proto::model::document::Kind;
use skep_proto::model::kube::namespace::{Namespace, POD_INDEX_LABEL, POD_NAME_LABEL, Workload};
use skep_proto::model::{Document, Labels, Service};

use crate::store::{SharedSpec, State};

/// Where a workload is in a list of namespaces.
#[derive(Debug, Clone, Copy)]
pub struct WorkloadPosition {
    pub namespace: usize,
    /// Among the workloads of that namespace.
    pub workload: usize,
}

/// Whether any namespace has workloads or Services.
pub fn exist(state: &State) -> bool {
    state.documents().named_with_prefix(Kind::Namespace.resource()).next().is_some()
}

pub fn namespaces(state: &State) -> impl Iterator<Item = Namespace> {
    state.documents().named_with_prefix(Kind::Namespace.resource()).map(|document| read(state, document))
}

pub fn namespace(state: &State, name: &str) -> Option<Namespace> {
    state.documents().named(&Namespace::path(name)).map(|document| read(state, document))
}

fn read(state: &State, document: &Document) -> Namespace {
    let services = state.services().values().map(|service| &**service);
    document.read().unwrap_or_else(|_| Namespace::closed(document.namespace(), services))
}

/// The labels of the pod in a slot. Slot 0 returns the labels that all pods of the spec have.
pub fn labels(workload: &Workload, service: &Service, spec: &SharedSpec, slot: u32) -> Labels {
    // The document has the labels of the newest template. For an earlier spec, use the labels of its container, which
    // has the labels of its own template among its annotations.
    let is_earlier = spec.service.spec_version != service.spec_version;
    let earlier = if is_earlier { spec.task.containers.first() } else { None };
    let mut labels = earlier.map_or(&workload.labels, |container| &container.labels).clone();
    if let Some(ordinal) = slot.checked_sub(1)
        && workload.has_members
    {
        labels.insert(POD_NAME_LABEL.to_owned(), format!("{}-{ordinal}", workload.hostname));
        labels.insert(POD_INDEX_LABEL.to_owned(), ordinal.to_string());
    }
    labels
}
