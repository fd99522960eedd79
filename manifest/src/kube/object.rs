//! Reads the objects of all files by kind. References between them are resolved later.

use std::collections::BTreeMap;
use std::rc::Rc;

use skep_proto::model::kube::namespace::{NetworkPolicy, dns_label};
use skep_proto::model::{FileKind, Labels};

use super::claim::{self, Claim};
use super::class::{self, PROVISIONER};
use super::data::{self, Data};
use super::known::ClusterContext;
use super::meta;
use super::service::{self, Service};
use super::workload::{self, Kind, Workload};
use crate::decode::{boolean, entries, items};
use crate::problem::Problems;
use crate::yaml::Node;

#[derive(Debug, Default)]
pub struct Objects {
    /// ConfigMaps and Secrets.
    data: BTreeMap<DataName, Data>,
    /// By namespace and name.
    claims: BTreeMap<(String, String), Claim>,
    /// The labels that skep's StorageClasses give to volumes, by name.
    pub classes: BTreeMap<String, Labels>,
    pub priority_classes: super::priority::PriorityClasses,
    pub known: ClusterContext,
    /// `automountServiceAccountToken` of the service accounts that set it, by namespace and name.
    pub automounts: BTreeMap<(String, String), bool>,
    /// The labels of Namespaces, by name.
    pub namespace_labels: BTreeMap<String, Labels>,
    /// The `spec` of PersistentVolumes by name.
    pub persistent_volumes: BTreeMap<String, Rc<Node>>,
    pub policies: Vec<(meta::Meta, NetworkPolicy)>,
    /// In the order of the files.
    pub services: Vec<Service>,
    /// In the order of the files.
    pub workloads: Vec<Workload>,
    pub ingresses: Vec<super::ingress::Ingress>,
    pub autoscalers: Vec<super::autoscaler::Autoscaler>,
}

/// Identifies a ConfigMap or a Secret.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct DataName {
    pub kind: FileKind,
    pub namespace: String,
    pub name: String,
}

impl DataName {
    pub fn new(kind: FileKind, namespace: &str, name: &str) -> Self {
        Self { kind, namespace: namespace.to_owned(), name: name.to_owned() }
    }
}

const NEEDS_SUBNET: &str = "it needs a free subnet for pods in the cluster's address pools";
const GRANTS: &str = "rights are granted with kubectl or Helm";

/// Kinds that are ignored, and why.
const IGNORED: [(&str, &str); 11] = [
    ("ServiceAccount", NEEDS_SUBNET),
    ("Role", GRANTS),
    ("RoleBinding", GRANTS),
    ("ClusterRole", GRANTS),
    ("ClusterRoleBinding", GRANTS),
    ("PodDisruptionBudget", "update_config and drain decide how many tasks stop at a time"),
    ("StorageClass", "only a class with the provisioner skep has an effect"),
    ("PersistentVolume", "volumes are made by the node that needs them: use hostPath for an existing path"),
    ("LimitRange", "set resources of the containers"),
    ("ResourceQuota", "nothing limits what a stack uses as a whole"),
    ("IngressClass", "the gateway serves the classes skep, nginx and traefik"),
];

const GATEWAY_API: &str = "it lacks the Gateway API; use an Ingress";

/// Kinds that are refused, with an alternative.
const REFUSED: [(&str, &str); 6] = [
    ("NetworkPolicy", NEEDS_SUBNET),
    ("Gateway", GATEWAY_API),
    ("HTTPRoute", GATEWAY_API),
    ("CustomResourceDefinition", "it has only the kinds of Kubernetes itself"),
    ("EndpointSlice", "a Service finds its pods by its selector"),
    ("Endpoints", "a Service finds its pods by its selector"),
];

impl Objects {
    /// Reads one document: an object, or a `List` of objects.
    pub fn read(&mut self, node: &Rc<Node>, problems: &mut Problems) {
        self.read_one(&super::absent::removed(node), 0, problems);
    }

    fn read_one(&mut self, node: &Rc<Node>, depth: usize, problems: &mut Problems) {
        let word = |key: &str| node.get(key).and_then(|value| value.as_text()).unwrap_or_default().to_owned();
        let version = word("apiVersion");
        let kind = word("kind");
        if kind == "List" && depth == 0 {
            for field in entries(node, "a List", problems).iter().filter(|field| field.key == "items") {
                for item in items(&field.value, "items", problems) {
                    self.read_one(item, depth + 1, problems);
                }
            }
            return;
        }
        let location = node.get("kind").map_or(node.location, |kind| kind.location);
        let metadata = node.get("metadata").map(|node| &**node);
        super::settings::check(node, &kind, problems);
        if let Some(workload) = Kind::of(&kind) {
            self.expect(&version, workload.api_version(), node, problems);
            let mut meta = meta::read(metadata, location, true, problems);
            if let Some(name) = self.known.names.get(&(kind, meta.name.clone())) {
                meta.annotations.entry(super::extension::NAME.to_owned()).or_insert_with(|| name.clone());
            }
            self.workloads.extend(workload::read(workload, node, meta, problems));
            return;
        }
        match kind.as_str() {
            "ConfigMap" | "Secret" | "Service" | "PersistentVolumeClaim" | "Namespace" => {
                self.expect(&version, "v1", node, problems);
                let meta = meta::read(metadata, location, true, problems);
                self.read_plain(&kind, node, meta, problems);
            }
            "Ingress" => {
                self.expect(&version, "networking.k8s.io/v1", node, problems);
                let meta = meta::read(metadata, location, true, problems);
                self.ingresses.extend(super::ingress::read(node, meta, &self.known.ingress_classes, problems));
            }
            "HorizontalPodAutoscaler" => {
                if version != "autoscaling/v1" {
                    self.expect(&version, "autoscaling/v2", node, problems);
                }
                let meta = meta::read(metadata, location, true, problems);
                self.autoscalers.extend(super::autoscaler::read(node, meta, problems));
            }
            "NetworkPolicy" if self.known.has_pod_network() => {
                let meta = meta::read(metadata, location, true, problems);
                self.policies.push((meta, super::policy::read(node, problems)));
            }
            "ServiceAccount" if self.known.has_pod_network() => {
                let meta = meta::read(metadata, location, true, problems);
                if let Some(value) = node.get("automountServiceAccountToken") {
                    self.automounts
                        .insert((meta.namespace, meta.name), boolean(value, "automountServiceAccountToken", problems));
                }
                if let Some(value) = node.get("imagePullSecrets") {
                    problems.warn(value.location, "imagePullSecrets of an account is left out: name them in the pods");
                }
            }
            "PersistentVolume" if self.known.binds_volumes() => {
                let meta = meta::read(metadata, location, true, problems);
                let spec = super::pod::check_persistent_volume(node, problems);
                self.persistent_volumes.extend(spec.map(|spec| (meta.name, spec)));
            }
            "PriorityClass" => self.priority_classes.read(node, problems),
            "StorageClass" if word("provisioner") == PROVISIONER => {
                self.expect(&version, "storage.k8s.io/v1", node, problems);
                let meta = meta::read(metadata, location, true, problems);
                if self.classes.insert(meta.name.clone(), class::read(node, &meta, problems)).is_some() {
                    problems.add(meta.location, format!("the StorageClass {} is declared twice", meta.name));
                }
            }
            _ => {
                let advice =
                    |list: &[(&str, &'static str)]| list.iter().find(|(name, _)| *name == kind).map(|(_, text)| *text);
                if let Some(text) = advice(&IGNORED) {
                    problems.warn(location, format!("the {kind} is left out: {text}"));
                } else if let Some(text) = advice(&REFUSED) {
                    problems.add(location, format!("{kind} is not supported by skep: {text}"));
                } else {
                    let hint = crate::decode::nearest(&kind, &KINDS);
                    let hint = hint.map(|kind| format!("; did you mean {kind}?")).unwrap_or_default();
                    problems.add(location, format!("the kind {kind:?} of {version} is not supported by skep{hint}"));
                }
            }
        }
    }

    fn read_plain(&mut self, kind: &str, node: &Rc<Node>, meta: meta::Meta, problems: &mut Problems) {
        let location = meta.location;
        let namespace = meta.namespace.clone();
        let name = meta.name.clone();
        let is_double = match kind {
            "ConfigMap" | "Secret" => {
                let kind = if kind == "Secret" { FileKind::Secret } else { FileKind::Config };
                let data = data::read(kind, node, meta, problems);
                self.data.insert(DataName::new(kind, &namespace, &name), data).is_some()
            }
            "Service" => {
                let is_double =
                    self.services.iter().any(|known| known.meta.namespace == namespace && known.meta.name == name);
                self.services.push(service::read(node, meta, self.known.has_pod_network(), problems));
                is_double
            }
            "PersistentVolumeClaim" => {
                let claim = claim::read(node, meta, problems);
                self.claims.insert((namespace.clone(), name.clone()), claim).is_some()
            }
            _ => {
                self.namespace_labels.insert(meta.name, meta.labels);
                false
            }
        };
        if is_double {
            problems.add(location, format!("the {kind} {name} is declared twice in the namespace {namespace}"));
        }
    }

    fn expect(&self, version: &str, expected: &str, node: &Node, problems: &mut Problems) {
        if version != expected {
            let location = node.get("apiVersion").map_or(node.location, |node| node.location);
            problems.add(location, format!("the apiVersion of this kind is {expected}, not {version:?}"));
        }
    }

    pub fn data(&self, kind: FileKind, namespace: &str, name: &str) -> Option<&Data> {
        self.data.get(&DataName::new(kind, namespace, name))
    }

    pub fn claim(&self, namespace: &str, name: &str) -> Option<&Claim> {
        self.claims.get(&(namespace.to_owned(), name.to_owned()))
    }

    pub fn claims(&self, namespace: &str) -> impl Iterator<Item = &Claim> {
        self.all_claims().filter(move |claim| claim.meta.namespace == namespace)
    }

    pub fn all_claims(&self) -> impl Iterator<Item = &Claim> {
        self.claims.values()
    }

    /// The name in the cluster of a namespace. Those of the files belong to the stack, so that two stacks of the same
    /// files stay apart: its own is named like it, and others begin with its name.
    pub fn namespace_of(&self, stack: &str, written: &str) -> String {
        let of_workloads = self.workloads.iter().map(|workload| &workload.meta.namespace);
        let of_services = self.services.iter().map(|service| &service.meta.namespace);
        let mut of_files = of_workloads.chain(of_services).chain(self.policies.iter().map(|(meta, _)| &meta.namespace));
        if self.known.is_api || !of_files.any(|own| own == written) {
            written.to_owned()
        } else if written == meta::DEFAULT || written == stack {
            dns_label(stack)
        } else {
            dns_label(&format!("{stack}-{written}"))
        }
    }

    /// The namespaces of the workloads.
    pub fn namespaces(&self) -> std::collections::BTreeSet<&str> {
        self.workloads.iter().map(|workload| workload.meta.namespace.as_str()).collect()
    }
}

/// The supported kinds.
const KINDS: [&str; 15] = [
    "Ingress",
    "HorizontalPodAutoscaler",
    "Deployment",
    "ReplicaSet",
    "DaemonSet",
    "StatefulSet",
    "ReplicationController",
    "Pod",
    "Service",
    "ConfigMap",
    "Secret",
    "Namespace",
    "PersistentVolumeClaim",
    "Job",
    "CronJob",
];
