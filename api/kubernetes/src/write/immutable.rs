//! The fields of an object that cannot change.

use serde_json::Value;
use skep_proto::model::protection::is_reserved;

use crate::kinds::{DEFINITION, Kind};
use crate::metadata::Metadata;
use crate::schema::rules::Causes;
use crate::view::revision::without_empty;

/// Both objects have their defaults.
pub fn check(kind: &Kind, old: &Value, object: &Value, causes: &mut Causes) {
    let is_frozen = matches!(kind.kind, "ConfigMap" | "Secret") && old["immutable"] == true;
    let frozen: &[&str] = if is_frozen { &["/data", "/binaryData", "/immutable"] } else { &[] };
    for field in fields(kind.kind).iter().chain(frozen) {
        // A stored Job may have `completions` although its manifest has none.
        let is_dropped = *field == "/spec/completions" && object.pointer(field).is_none();
        if essence(old.pointer(field)) != essence(object.pointer(field)) && !is_dropped {
            causes.add(
                field.trim_start_matches('/').replace('/', "."),
                "field is immutable: delete the object and create it again",
            );
        }
    }
    let before = Metadata::read(old);
    let after = Metadata::read(object);
    if before.is_terminating() && after.finalizers.iter().any(|name| !before.finalizers.contains(name)) {
        causes.add("metadata.finalizers", "Forbidden: no new finalizers can be added if the object is being deleted");
    }
}

/// As JSON pointers. Unlike in Kubernetes, a claim's class and the parameters of a class may change: they set backups.
fn fields(kind: &str) -> &'static [&'static str] {
    match kind {
        "Deployment" | "ReplicaSet" | "DaemonSet" => &["/spec/selector"],
        "StatefulSet" => {
            &["/spec/selector", "/spec/serviceName", "/spec/volumeClaimTemplates", "/spec/podManagementPolicy"]
        }
        "RoleBinding" | "ClusterRoleBinding" => &["/roleRef/kind", "/roleRef/name"],
        "PersistentVolume" => &["/spec/hostPath/path", "/spec/local/path", "/spec/nfs/path", "/spec/nfs/server"],
        "PersistentVolumeClaim" => &["/spec/accessModes", "/spec/volumeMode", "/spec/selector"],
        "Job" => &["/spec/template", "/spec/completions", "/spec/completionMode"],
        "EndpointSlice" => &["/addressType"],
        "Secret" => &["/type"],
        "StorageClass" => &["/provisioner", "/reclaimPolicy", "/volumeBindingMode"],
        "PriorityClass" => &["/value", "/preemptionPolicy"],
        "IngressClass" => &["/spec/controller"],
        "RuntimeClass" => &["/handler"],
        DEFINITION => &["/spec/group", "/spec/scope", "/spec/names/plural", "/spec/names/kind"],
        _ => &[],
    }
}

/// A field without what typed clients add to it or drop from it, and without the backups and standbys of claim
/// templates, which may change.
fn essence(field: Option<&Value>) -> Option<Value> {
    let mut field = field?.clone();
    for claim in field.as_array_mut().into_iter().flatten().filter_map(Value::as_object_mut) {
        claim.retain(|key, _| !["apiVersion", "kind", "status"].contains(&key.as_str()));
        let annotations =
            claim.get_mut("metadata").and_then(|metadata| metadata.get_mut("annotations")?.as_object_mut());
        if let Some(all) = annotations {
            all.retain(|key, _| !is_reserved(key));
        }
    }
    Some(without_empty(&field))
}
