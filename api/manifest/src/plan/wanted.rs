//! The wanted state in the API's format.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use serde_json::Value;
use skep_docker_json::requests::{self, each_reference};
use skep_proto::model::FileKind;
use skep_proto::model::kube::applied::AppliedPods;

use super::checkout::Checkout;
use super::directives::Directives;
use crate::stack::{Follower, Object, Stack};

/// A stack in the API's format. Clients send it and revisions store it, so fields may only be added.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
pub struct Wanted {
    pub name: String,
    /// Request bodies of `POST /networks/create`, by name.
    pub networks: BTreeMap<String, Value>,
    /// Names.
    #[serde(default)]
    pub external_networks: Vec<String>,
    /// Without their content.
    #[serde(default)]
    pub files: Vec<FileWanted>,
    /// By name.
    pub services: BTreeMap<String, Value>,
    /// Kept for files that are applied later.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub objects: Vec<Object>,
    /// See [`Stack::namespaces`]. With `None` they stay as they are.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub namespaces: Option<BTreeMap<String, AppliedPods>>,
    /// The files that declare each service and network, by [`crate::stack::origin_key`].
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub origins: BTreeMap<String, Vec<String>>,
    /// The given files and folders.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub scope: Vec<String>,
    /// The stack comes from an earlier revision, so the objects of later ones may be removed.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_return: bool,
    /// Services of earlier files that the given files change, by name: (spec before, spec after).
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub followers: BTreeMap<String, (Value, Value)>,
    /// Aliases that are no reason to replace tasks that another client created.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub other_names: BTreeMap<String, Vec<String>>,
    /// By service, the paths of fields that an incomplete apply may have written. A difference there is no manual change.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub unsettled: BTreeMap<String, BTreeSet<Vec<String>>>,
    /// `None` where mounts have Swarm's meaning, and in revisions.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub checkout: Option<Checkout>,
    #[serde(default, skip_serializing_if = "Directives::is_empty")]
    pub directives: Directives,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FileWanted {
    pub kind: FileKind,
    pub key: String,
    /// Name in the cluster, without a version number.
    pub name: String,
    /// The file gives the name.
    pub is_named: bool,
    /// Otherwise it must exist.
    pub has_content: bool,
}

impl From<&Stack> for Wanted {
    fn from(stack: &Stack) -> Self {
        let networks = stack.parts.networks.iter().map(|n| (n.annotations.name.clone(), requests::network_create(n)));
        let services = stack.parts.services.iter().map(|service| {
            let spec = service.whole_spec();
            (spec.annotations.name.clone(), requests::service_spec(&spec))
        });
        let files = stack.parts.files.iter().map(|file| FileWanted {
            kind: file.kind,
            key: file.key.clone(),
            name: file.name.clone(),
            is_named: file.is_named,
            has_content: file.content.is_some(),
        });
        let followers = stack.followers.iter().map(|Follower { before, now }| {
            (now.annotations.name.clone(), (requests::service_spec(before), requests::service_spec(now)))
        });
        let other_names = stack.parts.services.iter().map(|s| (s.spec.annotations.name.clone(), s.other_names.clone()));
        Self {
            name: stack.name.clone(),
            networks: networks.collect(),
            external_networks: stack.parts.external_networks.iter().map(|(name, _)| name.clone()).collect(),
            files: files.collect(),
            services: services.collect(),
            objects: stack.objects.clone(),
            namespaces: stack.namespaces.clone(),
            directives: stack.parts.directives.clone(),
            origins: stack.origins.clone(),
            scope: stack.scope.clone(),
            is_return: false,
            followers: followers.collect(),
            other_names: other_names.collect(),
            unsettled: BTreeMap::new(),
            checkout: stack.checkout.clone(),
        }
    }
}

/// Secrets and configs that a service's spec refers to.
pub fn references(spec: &Value) -> Vec<(FileKind, String)> {
    let mut found = Vec::new();
    each_reference(&mut spec.clone(), |kind, reference, name, _| {
        found.extend(reference[name].as_str().map(|name| (kind, name.to_owned())));
    });
    found
}

impl Wanted {
    /// The images of its services, and of those that it changes.
    pub fn images(&self) -> BTreeSet<String> {
        let mut images = BTreeSet::new();
        for spec in self.services.values().chain(self.followers.values().map(|(_, now)| now)) {
            super::each_image(&mut spec.clone(), |_, image| images.extend([image.clone()]));
        }
        images
    }

    /// Secrets and configs that its services and objects refer to.
    pub fn references(&self) -> impl Iterator<Item = (FileKind, String)> + '_ {
        self.services.values().flat_map(references).chain(self.objects.iter().flat_map(Object::references))
    }

    /// Whether an incomplete apply may have written the field of a service, or a part of it.
    pub(super) fn is_unsettled(&self, service: &str, field: &[String]) -> bool {
        self.unsettled.get(service).into_iter().flatten().any(|path| path.starts_with(field) || field.starts_with(path))
    }

    /// Replaces the names of secrets and configs by those in the cluster.
    pub fn resolved(&self, names: &BTreeMap<(FileKind, String), String>) -> Self {
        let services = self.services.iter().map(|(name, spec)| (name.clone(), super::with_names(spec, names)));
        let objects = self.objects.iter().map(|object| object.resolved(names));
        Self { services: services.collect(), objects: objects.collect(), ..self.clone() }
    }
}
