//! API discovery: `/api`, `/apis` and each group's resource list (apimachinery `meta/v1`; `apidiscovery.k8s.io/v2`).

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Value, json};

use crate::kinds::{ANSWERED, KINDS, Kind, api_version};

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
///
/// Here and below, `custom` are the served versions of the custom kinds.
fn resources(custom: &[Kind], group: &str, version: &str) -> Vec<Value> {
    let mut found = Vec::new();
    for kind in KINDS.iter().chain(custom).filter(|kind| (kind.group(), kind.version()) == (group, version)) {
        let mut whole = json!({"name": kind.plural(), "singularName": kind.name().to_lowercase(),
            "namespaced": kind.namespaced, "kind": kind.name(), "verbs": ALL, "shortNames": kind.short_names()});
        if let Some(names) = kind.custom().map(|custom| &custom.definition().names) {
            whole["singularName"] = json!(names.singular);
            whole["categories"] = json!(names.categories);
        } else if CATEGORY_ALL.contains(&kind.plural()) {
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
                "token" => (("authentication.k8s.io", "v1", "TokenRequest"), &["create"]),
                "proxy" => {
                    let options = if kind.kind == "Pod" { "PodProxyOptions" } else { "ServiceProxyOptions" };
                    (("", "v1", options), &["create", "delete", "get", "patch", "update"])
                }
                _ => ((group, version, kind.name()), &["get", "patch", "update"]),
            };
            found.push(json!({"name": format!("{}/{sub}", kind.plural()), "singularName": "",
                "namespaced": kind.namespaced, "group": of.0, "version": of.1, "kind": of.2, "verbs": verbs}));
        }
    }
    for answered in ANSWERED.iter().filter(|answered| (answered.group, answered.version) == (group, version)) {
        found.push(json!({"name": answered.plural, "singularName": "", "namespaced": answered.namespaced,
            "kind": answered.kind, "verbs": answered.verbs}));
    }
    found
}

/// Each group with its versions, the preferred one first. Built-in groups come first: kubectl takes the first group that
/// has a name.
pub fn groups(custom: &[Kind]) -> Vec<(&str, Vec<&str>)> {
    let mut all: BTreeMap<(bool, &str), BTreeSet<&str>> = BTreeMap::new();
    let kinds = KINDS.iter().chain(custom).map(|kind| (kind.custom().is_some(), kind.group(), kind.version()));
    for (is_custom, group, version) in kinds.chain(ANSWERED.iter().map(|kind| (false, kind.group, kind.version))) {
        all.entry((is_custom, group)).or_default().insert(version);
    }
    let mut groups = Vec::new();
    for ((_, group), versions) in all {
        let mut versions: Vec<_> = versions.into_iter().collect();
        versions.sort_by_key(|version| Reverse(priority(version)));
        groups.push((group, versions));
    }
    groups
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Priority {
    stage: u8,
    major: u32,
    minor: u32,
}

/// Stable versions before beta and alpha, and higher numbers first. `None` for any other name.
fn priority(version: &str) -> Option<Priority> {
    let numbers = version.strip_prefix('v')?;
    let staged =
        [(1, "beta"), (0, "alpha")].into_iter().find_map(|(stage, word)| Some((stage, numbers.split_once(word)?)));
    let (stage, (major, minor)) = staged.unwrap_or((2, (numbers, "0")));
    Some(Priority { stage, major: major.parse().ok()?, minor: minor.parse().ok()? })
}

/// `/api` or `/apis`. Clients since 1.26 get everything in one document, others ask for each group.
pub fn root(custom: &[Kind], is_core: bool, aggregated: bool) -> Value {
    let groups = groups(custom).into_iter().filter(|(group, _)| group.is_empty() == is_core);
    if aggregated {
        let item = |(group, versions): (&str, Vec<&str>)| {
            let versions: Vec<_> = versions.iter().map(|version| aggregate(custom, group, version)).collect();
            json!({"metadata": {"name": group}, "versions": versions})
        };
        return json!({"kind": "APIGroupDiscoveryList", "apiVersion": "apidiscovery.k8s.io/v2", "metadata": {},
            "items": groups.map(item).collect::<Vec<_>>()});
    }
    if is_core {
        return json!({"kind": "APIVersions", "versions": ["v1"], "serverAddressByClientCIDRs": []});
    }
    let groups: Vec<_> = groups.map(|(group, versions)| describe(group, &versions)).collect();
    json!({"kind": "APIGroupList", "apiVersion": "v1", "groups": groups})
}

fn describe(group: &str, versions: &[&str]) -> Value {
    let versions: Vec<_> =
        versions.iter().map(|one| json!({"groupVersion": api_version(group, one), "version": one})).collect();
    json!({"name": group, "preferredVersion": versions.first(), "versions": versions})
}

fn aggregate(custom: &[Kind], group: &str, version: &str) -> Value {
    let mut whole: Vec<Value> = Vec::new();
    for resource in resources(custom, group, version) {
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
    json!({"version": version, "freshness": "Current", "resources": whole})
}

/// `/apis/GROUP`.
pub fn group(custom: &[Kind], name: &str) -> Option<Value> {
    let (_, versions) = groups(custom).into_iter().find(|(group, _)| *group == name && !name.is_empty())?;
    let mut group = describe(name, &versions);
    group["kind"] = json!("APIGroup");
    group["apiVersion"] = json!("v1");
    Some(group)
}

/// `/api/v1`, `/apis/GROUP/VERSION`.
pub fn list(custom: &[Kind], group: &str, version: &str) -> Option<Value> {
    let resources = resources(custom, group, version);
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
        let resources = groups.entry(kind.group()).or_default();
        resources.push(kind.plural().to_owned());
        resources.extend(kind.sub.iter().filter(|sub| **sub == "log").map(|sub| format!("{}/{sub}", kind.plural())));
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
        let list = list(&[], "", "v1").expect("the core group");
        let eviction = list["resources"].as_array().unwrap().iter().find(|r| r["name"] == "pods/eviction").unwrap();
        assert_eq!(
            (&eviction["group"], &eviction["version"], &eviction["kind"]),
            (&json!("policy"), &json!("v1"), &json!("Eviction"))
        );
    }

    /// The example of "Versions in CustomResourceDefinitions".
    #[test]
    fn versions_are_sorted_by_priority() {
        let sorted = ["v10", "v2", "v1", "v11beta2", "v10beta3", "v3beta1", "v12alpha1", "v11alpha2", "foo1", "foo10"];
        assert!(sorted.is_sorted_by_key(|version| Reverse(priority(version))));
    }

    #[test]
    fn both_forms_of_discovery_have_all_groups() {
        let one = root(&[], false, true)["items"].as_array().unwrap().len();
        assert_eq!(one, root(&[], false, false)["groups"].as_array().unwrap().len());
        assert!(group(&[], "apps").is_some() && group(&[], "").is_none() && group(&[], "x").is_none());
    }
}
