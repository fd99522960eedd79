//! Which objects of a kind can be different after changes of the cluster. Tasks change often, so what depends on them is found
//! by name; everything else is compared by namespace.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;
use skep_control::state::{Changed, ObjectId};
use skep_proto::model::{Document, DocumentId, NodeId, ServiceId, TaskId};

use crate::kinds::{self, Kind, known};
use crate::view::builtin::DEFAULT_ACCOUNT;
use crate::view::meta;
use crate::view::node;
use crate::view::origin::{Origin, service_names};
use crate::view::revision::{self, TEMPLATE_LABEL};
use crate::view::{Key, World, guest, key};

const RECORDS: &str = skep_proto::model::document::Kind::Pod.resource();

#[derive(Debug, Default, PartialEq, Eq)]
pub struct Affected {
    keys: BTreeSet<Key>,
    namespaces: BTreeSet<String>,
    all: bool,
}

/// The version before the changes, and the one after them.
type Worlds<'a> = [&'a World; 2];

impl Affected {
    /// `None`: everything may have changed.
    pub fn by(kind: &Kind, changed: Option<&Changed>, worlds: Worlds<'_>) -> Self {
        let mut affected = Self::default();
        let Some(Changed::Some(objects)) = changed else {
            affected.all = true;
            return affected;
        };
        for object in objects {
            match *object {
                ObjectId::Task { id, service: Some(service) } => affected.task(kind, service, id, worlds),
                ObjectId::Service(id) => affected.service(kind, id, worlds),
                ObjectId::Document(id) => affected.document(kind, id, worlds),
                ObjectId::Node(id) => affected.node(kind, id, worlds),
                ObjectId::Task { service: None, .. }
                | ObjectId::Cluster
                | ObjectId::Network(_)
                | ObjectId::Secret(_)
                | ObjectId::Config(_) => {}
            }
            if affected.all {
                break;
            }
        }
        if kind.kind == "Pod" {
            let host = |(namespace, name): &Key| Some((namespace.clone(), guest::host_name(name)?.to_owned()));
            affected.keys.extend(affected.keys.iter().filter_map(host).collect::<Vec<_>>());
        }
        affected
    }

    /// These objects in one version.
    pub fn objects(&self, kind: &Kind, world: &World) -> BTreeMap<Key, Value> {
        let listed = match self.all {
            true => world.list(kind, None),
            false => self.namespaces.iter().flat_map(|namespace| world.list(kind, Some(namespace))).collect(),
        };
        let is_listed = |key: &&Key| self.all || self.namespaces.contains(&key.0);
        let named = world.some(kind, self.keys.iter().filter(|key| !is_listed(key)));
        listed.into_iter().chain(named).map(|object| (key(&object), object)).collect()
    }

    fn task(&mut self, kind: &Kind, service: ServiceId, id: TaskId, worlds: Worlds<'_>) {
        let tasks = worlds.map(|world| world.0.task(id));
        if kind.kind == "Pod" {
            for task in tasks.iter().flatten() {
                for world in worlds {
                    self.keys.extend(world.pods_beside(service, task));
                }
            }
            return;
        }
        let of_service = worlds.iter().find_map(|world| world.0.service(service)).map(|service| Origin::of(&service));
        // A service that is being removed is not shown, and its tasks are.
        let origin = of_service.or_else(|| tasks.iter().flatten().next().map(Origin::of_task));
        if let Some(origin) = origin {
            self.workload(kind, &origin, worlds);
        }
    }

    /// Marks the objects that are derived from a workload's tasks.
    fn workload(&mut self, kind: &Kind, origin: &Origin, worlds: Worlds<'_>) {
        match (kind.kind, origin.kind) {
            (watched, of) if watched == of => drop(self.keys.insert((origin.namespace.clone(), origin.name.clone()))),
            ("ReplicaSet", "Deployment") => {
                let revisions = worlds
                    .iter()
                    .flat_map(|world| world.revisions(known("Deployment"), &origin.namespace, &origin.name));
                let keys = revisions.map(|(document, _)| (origin.namespace.clone(), document.name().to_owned()));
                self.keys.extend(keys);
            }
            ("Job", "CronJob") | ("Event" | "Endpoints" | "EndpointSlice" | "PodDisruptionBudget", _) => {
                self.namespaces.insert(origin.namespace.clone());
            }
            _ => {}
        }
    }

    fn service(&mut self, kind: &Kind, id: ServiceId, worlds: Worlds<'_>) {
        let services = worlds.map(|world| world.0.service(id));
        if kind.kind == "Pod" {
            // Pods show their template, and which of them it replaces.
            let version = |service: &Option<std::sync::Arc<skep_proto::model::Service>>| {
                service.as_ref().map(|service| (service.spec_version, service.iteration()))
            };
            if version(&services[0]) != version(&services[1]) {
                self.pods_of(id, worlds, |_| true);
            }
            return;
        }
        for origin in services.iter().flatten().map(|service| Origin::of(service)) {
            self.workload(kind, &origin, worlds);
            match kind.kind {
                "Service" | "PersistentVolumeClaim" => drop(self.namespaces.insert(origin.namespace)),
                "Namespace" => drop(self.keys.insert((String::new(), origin.namespace))),
                "ServiceAccount" => drop(self.keys.insert((origin.namespace, DEFAULT_ACCOUNT.to_owned()))),
                _ => {}
            }
        }
    }

    fn pods_of(&mut self, service: ServiceId, worlds: Worlds<'_>, is_it: impl Fn(&skep_proto::model::Task) -> bool) {
        for task in worlds.iter().flat_map(|world| world.0.tasks_of(service)).filter(is_it) {
            let origin = Origin::of_task(&task);
            let name = origin.pod_name(&task);
            self.keys.insert((origin.namespace, name));
        }
    }

    fn document(&mut self, kind: &Kind, id: DocumentId, worlds: Worlds<'_>) {
        let versions = worlds.map(|world| world.0.document_with(id));
        let Some(document) = versions.iter().flatten().next() else { return };
        let namespace = document.namespace().to_owned();
        let name = document.name().to_owned();
        if document.resource() == kind.stored_as() || (kind.kind == "Pod" && document.resource() == RECORDS) {
            self.keys.insert((namespace.clone(), name.clone()));
        }
        let Some(of) = kinds::of(document) else {
            // Why a workload has no service, and the labels of pods.
            let is_read = match document.resource() {
                RECORDS => matches!(kind.kind, "Endpoints" | "EndpointSlice" | "PodDisruptionBudget"),
                _ => kind.kind == "Event" && document.is_own(),
            };
            if is_read {
                self.namespaces.insert(namespace);
            }
            return;
        };
        let is_service = of.kind == "Service";
        match kind.kind {
            "Pod" if of.is_workload() => self.template(&versions, document, worlds),
            "Service" | "Endpoints" | "EndpointSlice" if of.is_workload() || is_service => {
                self.namespaces.insert(namespace);
            }
            "EndpointSlice" if of.kind == "Endpoints" => drop(self.namespaces.insert(namespace)),
            "Ingress" if of.kind == "IngressClass" => self.all = true,
            "Event" if of.is_workload() || is_service || of.kind == "PersistentVolumeClaim" => {
                self.namespaces.insert(namespace);
            }
            "PersistentVolumeClaim" if of.kind == "StatefulSet" => drop(self.namespaces.insert(namespace)),
            "ServiceAccount" if of.kind == "Namespace" => drop(self.keys.insert((name, DEFAULT_ACCOUNT.to_owned()))),
            "Job" if of.kind == "CronJob" => drop(self.namespaces.insert(namespace)),
            "ReplicaSet" if of.kind == "Deployment" => {
                let origin = Origin { kind: "Deployment", namespace, name, document: None, is_orphan: false };
                self.workload(kind, &origin, worlds);
            }
            // The Deployment shows the newest ReplicaSet's revision number, and the others have no replicas.
            "Deployment" | "ReplicaSet" if of.kind == "ReplicaSet" => {
                if let Some(revision::RevisionOwner { name: owner, .. }) = revision::owner(&meta::content(document)) {
                    let origin = Origin {
                        kind: "Deployment",
                        namespace,
                        name: owner.to_owned(),
                        document: None,
                        is_orphan: false,
                    };
                    self.workload(kind, &origin, worlds);
                }
            }
            _ => {}
        }
    }

    /// Marks a workload's pods if the change to its document affects them.
    fn template(&mut self, versions: &[Option<std::sync::Arc<Document>>; 2], document: &Document, worlds: Worlds<'_>) {
        let object = meta::content(document);
        let owner = revision::owner(&object).map(|owner| owner.name.to_owned());
        let workload = revision::owner(&object).map(|owner| owner.kind).or_else(|| object["kind"].as_str());
        let part = |document: &Option<std::sync::Arc<Document>>| {
            let object = meta::content(document.as_ref()?);
            let spec = &object["spec"];
            Some(spec.get("template").or_else(|| spec.get("jobTemplate")).unwrap_or(&object).clone())
        };
        let is_same = match &owner {
            Some(_) => versions[0].is_some() == versions[1].is_some(),
            None => part(&versions[0]) == part(&versions[1]),
        };
        if is_same {
            return;
        }
        let name = owner.as_deref().unwrap_or_else(|| document.name());
        let names = service_names(workload.unwrap_or_default(), document.namespace(), name);
        let hash = owner.as_ref().and_then(|owner| document.name().strip_prefix(owner.as_str())?.strip_prefix('-'));
        let services = worlds.iter().flat_map(|world| names.iter().filter_map(|name| world.0.service_named(name)));
        let services: BTreeSet<ServiceId> = services.map(|service| service.id).collect();
        for id in services {
            self.pods_of(id, worlds, |task| {
                let of_task = task.service_labels.get(TEMPLATE_LABEL).map(String::as_str);
                hash.is_none() || of_task.is_none() || of_task == hash
            });
        }
    }

    fn node(&mut self, kind: &Kind, id: NodeId, worlds: Worlds<'_>) {
        let nodes = worlds.map(|world| world.0.node(id));
        match kind.kind {
            "Node" => self.keys.extend(nodes.iter().flatten().map(|found| (String::new(), node::name(found)))),
            "Pod" | "Endpoints" | "EndpointSlice" | "Event" => {
                let place = |found: &Option<std::sync::Arc<skep_proto::model::Node>>| {
                    found.as_ref().map(|found| (node::name(found), found.address, found.description.data_path.clone()))
                };
                self.all = place(&nodes[0]) != place(&nodes[1]);
            }
            // Load balancers are the nodes that are ready.
            "Service" | "Lease" => self.all = true,
            _ => {}
        }
    }
}
