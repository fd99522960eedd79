//! The inputs for planning one namespace.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde_json::Value;
use skep_manifest::kube::known::ClusterContext;
use skep_manifest::kube::objects::{self, Read};
use skep_proto::model::document::{Kind, Unreadable};
use skep_proto::model::kube::applied::AppliedPods;
use skep_proto::model::kube::namespace::Namespace;
use skep_proto::model::stack::points::Interruption;
use skep_proto::model::{Document, Service};

use super::manifest::Manifest;
use crate::collector::roots;
use crate::kinds::{KINDS, known};
use crate::view::World;
use crate::view::meta;
use crate::view::origin::Origin;
use crate::view::revision;

/// The Secret type of Helm releases, which no pod uses.
pub const HELM_RELEASE: &str = "helm.sh/release.v1";
/// The kinds outside of namespaces that claims refer to.
const SHARED: [&str; 2] = ["StorageClass", "PersistentVolume"];

pub struct Inputs<'a> {
    pub world: &'a World,
    pub namespace: &'a str,
    /// The namespace's documents that produce services, and the documents that they refer to.
    pub manifests: Vec<(Arc<Document>, Manifest)>,
    /// Earlier templates of workloads.
    pub revisions: Vec<Arc<Document>>,
    /// The other documents that a plan depends on.
    pub others: Vec<Arc<Document>>,
    /// The services of the namespace.
    pub services: Vec<(Arc<Service>, Origin)>,
    /// The record of the namespace itself.
    pub record: Option<Arc<Document>>,
    /// See [`World::generations`].
    pub generations: BTreeMap<String, u32>,
    /// What a restore of the namespace asks for.
    pub interruption: Interruption,
    /// That restore has not ended.
    pub is_restoring: bool,
    /// A document that the plan depends on. The other fields are then incomplete.
    pub unreadable: Option<Unreadable>,
}

impl<'a> Inputs<'a> {
    pub fn of(world: &'a World, namespace: &'a str) -> Self {
        let mut manifests = Vec::new();
        let mut revisions = Vec::new();
        let mut others = Vec::new();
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
                    revisions.push(document);
                } else if kind.is_read() && object["type"] != HELM_RELEASE && !roots::is_own(&object) {
                    manifests.push((document, Manifest::of_kind(kind, object)));
                } else {
                    others.push(document);
                }
            }
        }
        for kind in [Kind::Problem, Kind::Namespace, Kind::Routes, Kind::Applied] {
            others.extend(world.0.documents(&kind.path(namespace, "")));
        }
        let record = world.document(known("Namespace"), "", namespace);
        let has_claims = manifests.iter().any(|(_, o)| o.is("PersistentVolumeClaim") || o.is("StatefulSet"));
        let shared_kinds = if has_claims { &SHARED[..] } else { &[] };
        let shared = shared_kinds.iter().flat_map(|kind| world.documents(known(kind), None));
        let pods = world.0.documents(&Kind::Pod.path(namespace, ""));
        let mut further = shared.chain(pods).chain(record.clone()).chain(
            [Namespace::path(namespace), AppliedPods::path(namespace)]
                .into_iter()
                .filter_map(|path| world.0.document(&path)),
        );
        let generations = world.generations(namespace);
        let points = world.0.points(namespace).unwrap_or_default();
        let unreadable = unreadable.or_else(|| further.find_map(|document| document.check().err()));
        let services = world.0.services().into_iter().map(|service| {
            let origin = Origin::of(&service);
            (service, origin)
        });
        Self {
            services: services.filter(|(_, origin)| origin.namespace == namespace).collect(),
            record,
            is_restoring: points.is_restoring(),
            interruption: points.interruption.unwrap_or_default(),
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
        let other = other.and_then(Manifest::read);
        let is_replaced = |manifest: &Manifest| other.as_ref().is_some_and(|other| other.key() == manifest.key());
        let stored = self.manifests.iter().map(|(document, manifest)| (Some(&**document), manifest));
        let replaced = stored.clone().find(|(_, manifest)| is_replaced(manifest)).and_then(|(document, _)| document);
        let kept = stored.filter(|(_, manifest)| !is_replaced(manifest));
        let all: Vec<_> = kept.chain(other.as_ref().map(|other| (replaced, other))).collect();
        let shared =
            SHARED.into_iter().chain(["PriorityClass"]).flat_map(|kind| self.world.documents(known(kind), None));
        let shared: Vec<_> = shared.map(|document| meta::content(&document)).collect();
        let objects: Vec<_> = all.iter().map(|(_, manifest)| &manifest.object).chain(&shared).collect();
        (objects::read_with(self.namespace, &objects, self.known(&all)), all.len().saturating_sub(1))
    }

    /// Ids of all documents of the namespace.
    pub fn ids(&self) -> BTreeSet<u128> {
        let documents = self.manifests.iter().map(|(document, _)| document);
        documents.chain(&self.revisions).chain(&self.others).map(|document| document.id.0).collect()
    }
}

/// Reads a StorageClass or PersistentVolume, which belongs to no namespace.
pub fn read_shared(world: &World, object: &Value) -> Read {
    objects::read_with("", &[object], ClusterContext { subnet: world.pod_subnet(), ..ClusterContext::default() })
}
