//! The inputs for planning one namespace.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde_json::Value;
use skep_manifest::kube::NAME_ANNOTATION;
use skep_manifest::kube::known::ClusterContext;
use skep_manifest::kube::objects::{self, Read};
use skep_proto::model::document::{Kind, Unreadable};
use skep_proto::model::kube::namespace::Namespace;
use skep_proto::model::{Document, Service};

use crate::collector::roots;
use crate::kinds::{KINDS, known};
use crate::view::World;
use crate::view::meta;
use crate::view::origin::Origin;
use crate::view::revision::{self, REVISION};

/// The Secret type of Helm releases, which no pod uses.
const HELM_RELEASE: &str = "helm.sh/release.v1";
/// The kinds outside of namespaces that claims refer to.
const SHARED: [&str; 2] = ["StorageClass", "PersistentVolume"];
const LAST_APPLIED: &str = "kubectl.kubernetes.io/last-applied-configuration";

pub struct Inputs<'a> {
    pub world: &'a World,
    pub namespace: &'a str,
    /// The namespace's documents that produce services, and the documents that they refer to.
    pub manifests: Vec<(Arc<Document>, Value)>,
    /// Earlier templates of workloads.
    pub revisions: Vec<(Arc<Document>, Value)>,
    /// The other documents that a plan depends on.
    pub others: Vec<Arc<Document>>,
    /// The services of the namespace.
    pub services: Vec<(Arc<Service>, Origin)>,
    /// The record of the namespace itself.
    pub record: Option<Arc<Document>>,
    /// See [`World::generations`].
    pub generations: BTreeMap<String, u32>,
    /// A document that the plan depends on. The other fields are then incomplete.
    pub unreadable: Option<Unreadable>,
}

impl<'a> Inputs<'a> {
    pub fn of(world: &'a World, namespace: &'a str) -> Self {
        let (mut manifests, mut revisions, mut others) = (Vec::new(), Vec::new(), Vec::new());
        let mut unreadable = None;
        for kind in KINDS.iter().filter(|kind| kind.namespaced && kind.is_planned()) {
            for document in world.documents(kind, Some(namespace)) {
                let object = document.object().unwrap_or_else(|error| {
                    if kind.is_read() || kind.kind == "PodDisruptionBudget" {
                        unreadable.get_or_insert(error);
                    }
                    meta::placeholder(&document)
                });
                if revision::owner(&object).is_some() {
                    revisions.push((document, object));
                } else if kind.is_read() && object["type"] != HELM_RELEASE && !roots::is_own(&object) {
                    manifests.push((document, object));
                } else {
                    others.push(document);
                }
            }
        }
        for kind in [Kind::Problem, Kind::Namespace, Kind::Routes] {
            others.extend(world.0.documents(&kind.path(namespace, "")));
        }
        let record = world.document(known("Namespace"), "", namespace);
        let has_claims =
            manifests.iter().any(|(_, o)| o["kind"] == "PersistentVolumeClaim" || o["kind"] == "StatefulSet");
        let shared = SHARED.iter().filter(|_| has_claims).flat_map(|kind| world.documents(known(kind), None));
        let pods = world.0.documents(&Kind::Pod.path(namespace, ""));
        let mut further = shared.chain(pods).chain(record.clone()).chain(world.0.document(&Namespace::path(namespace)));
        let generations = world.generations(namespace);
        let unreadable = unreadable.or_else(|| further.find_map(|document| document.check().err()));
        let services = world.0.services().into_iter().map(|service| {
            let origin = Origin::of(&service);
            (service, origin)
        });
        Self {
            services: services.filter(|(_, origin)| origin.namespace == namespace).collect(),
            record,
            unreadable: unreadable.or_else(|| generations.as_ref().err().cloned()),
            generations: generations.unwrap_or_default(),
            world,
            namespace,
            manifests,
            revisions,
            others,
        }
    }

    /// Reads the manifests as a stack. `other` replaces the object of the same kind and name, or is appended; its
    /// position is returned too.
    pub fn read(&self, other: Option<&Value>) -> (Read, usize) {
        let key = |object: &Value| (object["kind"].clone(), object["metadata"]["name"].clone());
        let is_replaced = |object: &Value| other.is_some_and(|other| key(object) == key(other));
        let stored = self.manifests.iter().map(|(document, object)| (Some(&**document), object));
        let replaced = stored.clone().find(|(_, object)| is_replaced(object)).and_then(|(document, _)| document);
        let all = stored.filter(|(_, object)| !is_replaced(object)).chain(other.map(|other| (replaced, other)));
        let mut objects: Vec<Value> = all.map(|(document, object)| self.named(document, object)).collect();
        let position = objects.len().saturating_sub(1);
        let shared = SHARED.map(|kind| self.world.documents(known(kind), None));
        objects.extend(shared.iter().flatten().map(|document| prepared(&meta::content(document))));
        (objects::read_with(self.namespace, &objects.iter().collect::<Vec<_>>(), self.known_with(other)), position)
    }

    fn named(&self, document: Option<&Document>, object: &Value) -> Value {
        let mut prepared = prepared(object);
        if let Some(name) = self.name_with_kind(document, object).or_else(|| self.shortened_name(object))
            && prepared["metadata"]["annotations"].get(NAME_ANNOTATION).is_none()
        {
            prepared["metadata"]["annotations"][NAME_ANNOTATION] = name.into();
        }
        prepared
    }

    /// Ids of all documents of the namespace.
    pub fn ids(&self) -> BTreeSet<u128> {
        let documents = self.manifests.iter().chain(&self.revisions).map(|(document, _)| document);
        documents.chain(&self.others).map(|document| document.id.0).collect()
    }
}

/// Reads a StorageClass or PersistentVolume, which belongs to no namespace.
pub fn read_shared(world: &World, object: &Value) -> Read {
    objects::read_with(
        "",
        &[&prepared(object)],
        ClusterContext { subnet: world.pod_subnet(), ..ClusterContext::default() },
    )
}

/// Strips the fields that do not affect the service. Annotations would become service labels, so every apply would
/// update the service.
fn prepared(object: &Value) -> Value {
    let mut object = object.clone();
    if let Some(annotations) = object["metadata"]["annotations"].as_object_mut() {
        annotations.retain(|key, _| key != LAST_APPLIED && key != REVISION && key != "kubernetes.io/change-cause");
    }
    if let Some(metadata) = object["metadata"].as_object_mut() {
        metadata.retain(|key, _| ["name", "namespace", "labels", "annotations"].contains(&key.as_str()));
    }
    // The plan sets it for pods that can have it.
    for pod in ["/spec", "/spec/template/spec"] {
        let containers = object.pointer_mut(&format!("{pod}/containers")).and_then(Value::as_array_mut);
        for container in containers.into_iter().flatten().filter_map(Value::as_object_mut) {
            container.remove("stdinOnce");
        }
    }
    // The plan keeps the tasks of a paused Deployment, and holds back or removes a Job.
    let is_job = object["kind"] == "Job";
    if let Some(spec) = object["spec"].as_object_mut() {
        spec.retain(|key, _| !(is_job && key == "suspend"));
        spec.remove("paused");
        spec.remove("ttlSecondsAfterFinished");
    }
    object
}
