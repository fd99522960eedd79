//! Workloads and budgets in the planners' tests, stored as the planner of the Kubernetes API stores them.

use skep_proto::labels::STACK_LABEL;
use skep_proto::model::document::{DOCUMENT_LABEL, Stored};
use skep_proto::model::kube::budget::{Amount, Budget};
use skep_proto::model::kube::details::PodDetails;
use skep_proto::model::kube::namespace::{Namespace, Workload};
use skep_proto::model::kube::order::{Members, Order};
use skep_proto::model::kube::selector::Selector;
use skep_proto::model::pod::PodContainer;
use skep_proto::model::secret::SecretData;
use skep_proto::model::version::CLUSTER_VERSION;
use skep_proto::model::{Document, DocumentId, Labels, Meta, NodeId, ServiceId, ServiceMode, ServiceSpec};

use super::World;
use crate::store::Change;

pub fn app(name: &str) -> Labels {
    [("app".to_owned(), name.to_owned())].into()
}

/// For the pods with the label `app=db`.
pub fn at_most_one_missing() -> Budget {
    let pods = Selector::of_labels(app("db"));
    Budget { name: "db".into(), pods, max_unavailable: Some(Amount::Pods(1)), ..Budget::default() }
}

pub fn details(spec: &mut ServiceSpec) -> &mut PodDetails {
    spec.task.containers[0].pod.get_or_insert_with(PodContainer::default).details.get_or_insert_default()
}

impl World {
    /// Adds a node that takes pods. If `zone` is empty, the node has no zone.
    pub fn add_zoned_node(&mut self, name: &str, zone: &str) -> NodeId {
        self.add_node(name, |node| {
            node.description.cluster_version = CLUSTER_VERSION;
            if !zone.is_empty() {
                node.spec.annotations.labels.insert("zone".into(), zone.into());
            }
        })
    }

    /// Creates the service `NAMESPACE_NAME`, whose pods have the label `app` with the name up to a dash.
    pub fn add_workload(&mut self, path: &str, replicas: u64, change: impl FnOnce(&mut ServiceSpec)) -> ServiceId {
        let (namespace, name) = path.split_once('/').unwrap();
        let service = format!("{namespace}_{name}");
        let labels = app(name.split('-').next().unwrap());
        let workload =
            Workload { service: service.clone(), labels: labels.clone(), hostname: name.into(), ..Workload::default() };
        self.change_namespace(namespace, |found| found.workloads.push(workload));
        self.add_service(&service, ServiceMode::Replicated { replicas }, |spec| {
            let marks = [(STACK_LABEL, namespace), (DOCUMENT_LABEL, "1")];
            spec.annotations.labels.extend(marks.map(|(key, value)| (key.to_owned(), value.to_owned())));
            spec.task.containers[0].labels = labels;
            namespace.clone_into(&mut details(spec).namespace);
            change(spec);
        })
    }

    /// Like [`Self::add_workload`], for a StatefulSet whose members start together.
    pub fn add_members(&mut self, path: &str, replicas: u64, change: impl FnOnce(&mut ServiceSpec)) -> ServiceId {
        let id = self.add_workload(path, replicas, |spec| {
            spec.order = Some(Order { members: Some(Members::Parallel), ..Order::default() });
            change(spec);
        });
        let (namespace, _) = path.split_once('/').unwrap();
        self.change_namespace(namespace, |found| found.workloads.last_mut().unwrap().has_members = true);
        id
    }

    pub fn change_namespace(&mut self, name: &str, change: impl FnOnce(&mut Namespace)) {
        let mut namespace = crate::pods::namespace(&self.view(), name).unwrap_or_default();
        name.clone_into(&mut namespace.name);
        change(&mut namespace);
        self.put_document(&Namespace::path(name), namespace.content());
    }

    pub fn put_document(&mut self, path: &str, content: SecretData) {
        let state = self.view();
        let path = path.to_owned();
        self.apply(match state.documents().named(&path) {
            Some(known) => Change::update(&Document { content, ..(**known).clone() }),
            None => {
                Change::create(&Document { id: DocumentId(state.index().into()), meta: Meta::default(), path, content })
            }
        });
    }

    /// The nodes of the running tasks, sorted and separated by spaces.
    pub fn nodes_of(&self, id: ServiceId) -> String {
        let nodes = self.spread(id).into_iter().flat_map(|(node, count)| std::iter::repeat_n(node, count));
        nodes.collect::<Vec<_>>().join(" ")
    }
}
