//! The ConfigMap `kube-root-ca.crt`, which has the cluster's roots in each namespace of kubectl.

use std::collections::BTreeSet;

use serde_json::{Value, json};
use skep_core::stacks::{Draft, Step};
use skep_manifest::kube::ROOTS_CONFIG_MAP as NAME;
use skep_proto::model::Document;
use skep_proto::model::secret::SecretData;

use super::Plan;
use crate::access;
use crate::kinds::known;
use crate::metadata::Metadata;
use crate::view::namespace::ALWAYS;
use crate::view::{World, meta};

const DESCRIPTION: &str = "kubernetes.io/description";
const TEXT: &str = "The certificates with which clients verify the Kubernetes API. skep keeps them up to date.";

/// A user may have stored a ConfigMap of this name, which skep leaves alone.
pub fn is_own(object: &Value) -> bool {
    object["metadata"]["name"] == NAME && object["metadata"]["annotations"][DESCRIPTION] == TEXT
}

pub fn plan(world: &World, plan: &mut Plan) {
    if !access::is_on(&world.0) {
        return;
    }
    let Some(cluster) = world.0.cluster() else { return };
    let data = json!({"ca.crt": cluster.trusted_roots()});
    let records = world.documents(known("Namespace"), None);
    let active = records.iter().filter(|record| !Metadata::of(record).is_terminating()).map(|record| record.name());
    for namespace in active.chain(ALWAYS).collect::<BTreeSet<_>>() {
        let stored = world.document(known("ConfigMap"), namespace, NAME);
        let new = || {
            json!({"apiVersion": "v1", "kind": "ConfigMap",
                "metadata": {"name": NAME, "namespace": namespace, "annotations": {DESCRIPTION: TEXT}}})
        };
        let mut object = stored.as_deref().map_or_else(new, meta::content);
        if is_own(&object) && object["data"] != data {
            object["data"] = data.clone();
            let path = Document::path("configmaps", namespace, NAME);
            let draft = Draft::new(stored.as_deref(), path.clone(), SecretData(object.to_string().into()));
            plan.steps.entry(path).or_insert(Step::Put(draft));
        }
    }
}
