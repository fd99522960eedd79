//! API discovery: `/api`, `/apis` and each group's resource list (apimachinery `meta/v1`; `apidiscovery.k8s.io/v2`).

use std::collections::BTreeMap;

use serde_json::{Value, json};

use crate::kinds::{ANSWERED, KINDS, api_version};

const ALL: &[&str] = &["create", "delete", "deletecollection", "get", "list", "patch", "update", "watch"];
/// Kinds that `kubectl get all` shows.
const CATEGORY_ALL: &[&str] = &[
    "pods",
    "services",
    "replicationcontrollers",
    "deployments",
    "replicasets",
    "statefulsets",
    "daemonsets",
    "jobs",
    "cronjobs",
];

/// Resources of a group and version as in an `APIResourceList`. Both forms of discovery are made from it.
fn resources(group: &str, version: &str) -> Vec<Value> {
    let mut found = Vec::new();
    for kind in KINDS.iter().filter(|kind| (kind.group, kind.version) == (group, version)) {
        let mut whole = json!({"name": kind.plural, "singularName": kind.kind.to_lowercase(),
            "namespaced": kind.namespaced, "kind": kind.kind, "verbs": ALL, "shortNames": kind.short});
        if CATEGORY_ALL.contains(&kind.plural) {
            whole["categories"] = json!(["all"]);
        }
        found.push(whole);
        for sub in kind.sub {
            // A sub-resource of another kind names it: kubectl drain finds out about evictions here.
            let (of, verbs): (_, &[&str]) = match *sub {
                "scale" => (("autoscaling", "v1", "Scale"), &["get", "patch", "update"]),
                "eviction" => (("policy", "v1", "Eviction"), &["create"]),
                "exec" => (("", "v1", "PodExecOptions"), &["create", "get"]),
                "attach" => (("", "v1", "PodAttachOptions"), &["create", "get"]),
                "portforward" => (("", "v1", "PodPortForwardOptions"), &["create", "get"]),
                "log" => (("", "v1", "Pod"), &["get"]),
                _ => ((group, version, kind.kind), &["get", "patch", "update"]),
            };
            found.push(json!({"name": format!("{}/{sub}", kind.plural), "singularName": "",
                "namespaced": kind.namespaced, "group": of.0, "version": of.1, "kind": of.2, "verbs": verbs}));
        }
    }
    for answered in ANSWERED.iter().filter(|answered| (answered.group, answered.version) == (group, version)) {
        found.push(json!({"name": answered.plural, "singularName": "", "namespaced": answered.namespaced,
            "kind": answered.kind, "verbs": answered.verbs}));
    }
    found
}

fn groups() -> BTreeMap<&'static str, &'static str> {
    let kinds = KINDS.iter().map(|kind| (kind.group, kind.version));
    kinds.chain(ANSWERED.iter().map(|answered| (answered.group, answered.version))).collect()
}

/// `/api` or `/apis`. Clients since 1.26 get everything in one document, others ask for each group.
pub fn root(is_core: bool, aggregated: bool) -> Value {
    let groups: Vec<_> = groups().into_iter().filter(|(group, _)| group.is_empty() == is_core).collect();
    if aggregated {
        let items: Vec<Value> = groups.iter().map(|(group, version)| aggregate(group, version)).collect();
        return json!({"kind": "APIGroupDiscoveryList", "apiVersion": "apidiscovery.k8s.io/v2", "metadata": {},
            "items": items});
    }
    if is_core {
        return json!({"kind": "APIVersions", "versions": ["v1"], "serverAddressByClientCIDRs": []});
    }
    let groups = groups.iter().map(|(group, version)| {
        let version = json!({"groupVersion": api_version(group, version), "version": version});
        json!({"name": group, "versions": [version], "preferredVersion": version})
    });
    json!({"kind": "APIGroupList", "apiVersion": "v1", "groups": groups.collect::<Vec<_>>()})
}

fn aggregate(group: &str, version: &str) -> Value {
    let mut whole: Vec<Value> = Vec::new();
    for resource in resources(group, version) {
        let name = resource["name"].as_str().unwrap_or_default();
        let of = |key: &str, other: &str| resource.get(key).cloned().unwrap_or_else(|| json!(other));
        let kind = json!({"group": of("group", group), "version": of("version", version), "kind": resource["kind"]});
        match (name.split_once('/'), whole.last_mut()) {
            (Some((_, sub)), Some(last)) => {
                let entry = json!({"subresource": sub, "responseKind": kind, "verbs": resource["verbs"]});
                last["subresources"].as_array_mut().expect("a list, made below").push(entry);
            }
            _ => {
                whole.push(json!({"resource": name, "responseKind": kind, "singularResource": resource["singularName"],
                "scope": if resource["namespaced"] == true { "Namespaced" } else { "Cluster" },
                "verbs": resource["verbs"], "shortNames": resource.get("shortNames"),
                "categories": resource.get("categories"), "subresources": []}))
            }
        }
    }
    json!({"metadata": {"name": group}, "versions": [{"version": version, "freshness": "Current", "resources": whole}]})
}

/// `/apis/GROUP`.
pub fn group(name: &str) -> Option<Value> {
    let version = groups().get(name).filter(|_| !name.is_empty()).copied()?;
    let version = json!({"groupVersion": api_version(name, version), "version": version});
    Some(
        json!({"kind": "APIGroup", "apiVersion": "v1", "name": name, "versions": [version], "preferredVersion": version}),
    )
}

/// `/api/v1`, `/apis/GROUP/VERSION`.
pub fn list(group: &str, version: &str) -> Option<Value> {
    let resources = resources(group, version);
    let list = json!({"kind": "APIResourceList", "apiVersion": "v1", "groupVersion": api_version(group, version),
        "resources": resources});
    (!resources.is_empty()).then_some(list)
}

/// Verbs that `kubectl auth can-i --list` shows for a role.
pub fn rules(is_admin: bool) -> Value {
    if is_admin {
        return json!([{"verbs": ["*"], "apiGroups": ["*"], "resources": ["*"]}]);
    }
    let shown = KINDS.iter().filter(|kind| crate::view::hidden::is_visible(kind));
    let mut groups: BTreeMap<&str, Vec<String>> = BTreeMap::new();
    for kind in shown {
        let resources = groups.entry(kind.group).or_default();
        resources.push(kind.plural.to_owned());
        resources.extend(kind.sub.iter().filter(|sub| **sub == "log").map(|sub| format!("{}/{sub}", kind.plural)));
    }
    let rule =
        |(group, resources)| json!({"verbs": ["get", "list", "watch"], "apiGroups": [group], "resources": resources});
    groups.into_iter().map(rule).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn drain_finds_out_about_evictions() {
        let list = list("", "v1").expect("the core group");
        let eviction = list["resources"].as_array().unwrap().iter().find(|r| r["name"] == "pods/eviction").unwrap();
        assert_eq!(
            (&eviction["group"], &eviction["version"], &eviction["kind"]),
            (&json!("policy"), &json!("v1"), &json!("Eviction"))
        );
    }

    #[test]
    fn both_forms_of_discovery_have_all_groups() {
        let one = root(false, true)["items"].as_array().unwrap().len();
        assert_eq!(one, root(false, false)["groups"].as_array().unwrap().len());
        assert!(group("apps").is_some() && group("").is_none() && group("x").is_none());
    }
}
