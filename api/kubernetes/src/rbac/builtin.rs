//! The ClusterRoles that Kubernetes has from the start and that charts bind. A stored role of the same name replaces one.

use serde_json::{Value, json};

use super::GROUP;
use crate::kinds::{Class, KINDS, Kind};

const READ: [&str; 3] = ["get", "list", "watch"];

pub fn role(name: &str) -> Option<Value> {
    let rule = |verbs: &[&str], group: &str, resources: &[&str]| json!({"verbs": verbs, "apiGroups": [group], "resources": resources});
    let rules = match name {
        "cluster-admin" => vec![rule(&["*"], "*", &["*"]), json!({"verbs": ["*"], "nonResourceURLs": ["*"]})],
        "system:auth-delegator" => vec![
            rule(&["create"], "authentication.k8s.io", &["tokenreviews"]),
            rule(&["create"], "authorization.k8s.io", &["subjectaccessreviews"]),
        ],
        "view" | "edit" | "admin" => {
            let namespaced = KINDS.iter().filter(|kind| kind.namespaced).flat_map(|kind| in_namespace(name, kind));
            namespaced.chain([rule(&READ, "", &["namespaces"])]).collect()
        }
        _ => return None,
    };
    let levels = ["view", "edit", "admin"];
    let included = levels.iter().position(|level| *level == name).map_or(&[][..], |last| &levels[..=last]);
    let selector = |level| json!({"matchLabels": {format!("{GROUP}/aggregate-to-{level}"): "true"}});
    let selectors: Vec<_> = included.iter().map(selector).collect();
    Some(json!({"rules": rules, "aggregationRule": {"clusterRoleSelectors": selectors}}))
}

fn in_namespace(role: &str, kind: &Kind) -> Option<Value> {
    let is_hidden =
        (kind.group() == GROUP && role != "admin") || (matches!(kind.kind, "Secret" | "Lease") && role == "view");
    let changes = role != "view"
        && matches!(kind.class, Class::Workload | Class::Stored)
        && !matches!(kind.kind, "Endpoints" | "EndpointSlice");
    let mut verbs = READ.to_vec();
    if changes {
        verbs.extend(["create", "update", "patch", "delete", "deletecollection"]);
    }
    let subs = kind.sub.iter().filter(|sub| changes || ["status", "scale", "log"].contains(sub));
    let resources: Vec<_> =
        subs.map(|sub| format!("{}/{sub}", kind.plural())).chain([kind.plural().to_owned()]).collect();
    (!is_hidden).then(|| json!({"verbs": verbs, "apiGroups": [kind.group()], "resources": resources}))
}
