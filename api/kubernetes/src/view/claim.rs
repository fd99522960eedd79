//! PersistentVolumeClaims: those that are stored, and those of the members of StatefulSets.

use serde_json::{Value, json};
use skep_manifest::kube::claim_generation;
use skep_proto::model::{Document, ServiceMode};

use super::World;
use super::meta::{self, time, uid};
use crate::kinds::known;
use crate::metadata::Metadata;

/// JSON pointer to a StatefulSet's claim templates.
const TEMPLATES: &str = "/spec/volumeClaimTemplates";

impl World {
    pub fn claims(&self, namespace: Option<&str>) -> Vec<Value> {
        let kind = known("PersistentVolumeClaim");
        let stored = self.documents(kind, namespace);
        let mut found: Vec<Value> = stored.iter().map(|document| self.bound(meta::stored(document))).collect();
        for set in self.documents(known("StatefulSet"), namespace) {
            let is_free = |claim: &Value| {
                let name = claim["metadata"]["name"].as_str().unwrap_or_default();
                self.document(kind, set.namespace(), name).is_none()
            };
            found.extend(
                self.claims_of_members(&set, u64::MAX).into_iter().filter(is_free).map(|claim| self.bound(claim)),
            );
        }
        found
    }

    /// A claim for each member and template of a StatefulSet, for `most` members at most.
    pub fn claims_of_members(&self, set: &Document, most: u64) -> Vec<Value> {
        let object = meta::content(set);
        let running = self.service_of(set).and_then(|service| match service.spec.mode {
            ServiceMode::Replicated { replicas } => Some(replicas),
            _ => None,
        });
        let members = running.or_else(|| object["spec"]["replicas"].as_u64()).unwrap_or(0).min(most);
        let templates = object.pointer(TEMPLATES).and_then(Value::as_array).cloned().unwrap_or_default();
        let claim = |number: usize, template: &Value, member: u64| {
            let name = format!("{}-{}-{member}", template["metadata"]["name"].as_str().unwrap_or_default(), set.name());
            let mut labels = object["spec"]["selector"]["matchLabels"].as_object().cloned().unwrap_or_default();
            labels.extend(template["metadata"]["labels"].as_object().cloned().unwrap_or_default());
            let id = set.id.0 ^ (u128::from(member) << 16) ^ (number as u128 + 1);
            json!({"metadata": {"name": name, "namespace": set.namespace(), "labels": labels, "uid": uid(id),
                "resourceVersion": set.meta.version.0.to_string(), "creationTimestamp": time(set.meta.created_at)},
                "spec": template["spec"]})
        };
        let mut claims = Vec::new();
        for (number, template) in templates.iter().enumerate() {
            claims.extend((0..members).map(|member| claim(number, template, member)));
        }
        claims
    }

    /// The StatefulSet whose present member has this claim.
    pub fn set_of_claim(&self, namespace: &str, name: &str) -> Option<std::sync::Arc<Document>> {
        let has_it = |claim: &Value| claim["metadata"]["name"] == name;
        let mut sets = self.documents(known("StatefulSet"), Some(namespace)).into_iter();
        sets.find(|set| !Metadata::of(set).is_terminating() && self.claims_of_members(set, u64::MAX).iter().any(has_it))
    }

    /// Of a PersistentVolume. One that a claim has had stays reserved for that claim's name.
    pub fn phase_of_volume(&self, volume: &Value) -> &'static str {
        let [namespace, name] =
            ["namespace", "name"].map(|key| volume["spec"]["claimRef"][key].as_str().unwrap_or_default());
        let claim = self.document(known("PersistentVolumeClaim"), namespace, name).map(|claim| meta::content(&claim));
        match claim {
            Some(claim) if claim["spec"]["volumeName"] == volume["metadata"]["name"] => "Bound",
            _ if name.is_empty() => "Available",
            _ => "Released",
        }
    }

    /// The volume is made by the node that uses it first, so there is always one, unless it is unknown which.
    pub(super) fn bound(&self, mut claim: Value) -> Value {
        let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
        let namespace = text(&claim["metadata"]["namespace"]);
        let name = text(&claim["metadata"]["name"]);
        if claim["spec"]["volumeName"]
            .as_str()
            .is_none_or(|volume| claim_generation(&namespace, &namespace, &name, volume).is_some())
        {
            let Ok(volume) = self.volume_of_claim(&namespace, &name) else {
                claim["status"] = json!({"phase": "Lost"});
                return claim;
            };
            claim["spec"]["volumeName"] = json!(volume);
        }
        claim["status"] = json!({"phase": "Bound", "accessModes": claim["spec"]["accessModes"],
        "capacity": {"storage": claim["spec"]["resources"]["requests"]["storage"]}});
        claim
    }
}

/// Adds a claim to a StatefulSet's pod for each mount that has no volume in the template.
pub fn mount(spec: &mut Value, pod: &str) {
    let name = |value: &Value| value["name"].as_str().unwrap_or_default().to_owned();
    let mut volumes = spec["volumes"].as_array().cloned().unwrap_or_default();
    let lists = ["containers", "initContainers"];
    let containers = lists.iter().filter_map(|list| spec[*list].as_array()).flatten();
    for mount in containers.filter_map(|container| container["volumeMounts"].as_array()).flatten() {
        let name = name(mount);
        if !volumes.iter().any(|volume| volume["name"] == name.as_str()) {
            let claim = json!({"claimName": format!("{name}-{pod}")});
            volumes.push(json!({"name": name, "persistentVolumeClaim": claim}));
        }
    }
    if !volumes.is_empty() {
        spec["volumes"] = json!(volumes);
    }
}
