//! What the random requests are made of.

use serde_json::{Value, json};

pub struct Kind {
    pub version: &'static str,
    pub name: &'static str,
    pub plural: &'static str,
    /// A valid object, without its metadata.
    pub base: Value,
    /// Merge patches, not all of them valid.
    pub changes: Value,
}

impl Kind {
    pub fn collection(&self, namespace: &str) -> String {
        let root = if self.version == "v1" { "api" } else { "apis" };
        format!("/{root}/{}/namespaces/{namespace}/{}", self.version, self.plural)
    }
}

/// Merge patches of any object's metadata.
pub fn metadata_changes() -> Value {
    json!([{"labels": {"tier": "a"}}, {"labels": {"tier": "b", "app": "x"}}, {"labels": {"tier": null}},
        {"labels": {"tier": "not valid"}}, {"annotations": {"note": "1"}}, {"annotations": {"a/b/c": ""}},
        {"finalizers": ["example.com/a"]}, {"finalizers": ["example.com/b"]}, {"finalizers": null}, {"finalizers": []}])
}

pub fn definition() -> Value {
    let part = json!({"type": "object", "required": ["name"],
        "properties": {"name": {"type": "string"}, "weight": {"type": "integer", "default": 1}}});
    let spec = json!({"type": "object", "required": ["size"],
        "x-kubernetes-validations": [{"rule": "!has(self.limit) || self.size <= self.limit"}],
        "properties": {
            "size": {"type": "integer", "minimum": 0},
            "limit": {"type": "integer"},
            "color": {"type": "string", "enum": ["red", "blue"], "default": "red"},
            "serial": {"type": "string", "pattern": "^s[0-9]$", "x-kubernetes-validations": [{"rule": "self == oldSelf"}]},
            "port": {"x-kubernetes-int-or-string": true},
            "parts": {"type": "array", "items": part, "x-kubernetes-list-type": "map", "x-kubernetes-list-map-keys": ["name"]},
            "tags": {"type": "array", "items": {"type": "string"}, "x-kubernetes-list-type": "set"},
            "free": {"type": "object", "x-kubernetes-preserve-unknown-fields": true}}});
    let status = json!({"type": "object", "properties": {"seen": {"type": "integer"}}});
    let schema = json!({"type": "object", "properties": {"spec": spec, "status": status}});
    json!({"apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition",
        "metadata": {"name": "widgets.example.com"},
        "spec": {"group": "example.com", "scope": "Namespaced", "names": {"plural": "widgets", "kind": "Widget"},
            "versions": [{"name": "v1", "served": true, "storage": true, "subresources": {"status": {}},
                "schema": {"openAPIV3Schema": schema}}]}})
}

fn kind(version: &'static str, name: &'static str, plural: &'static str, base: Value, changes: Value) -> Kind {
    Kind { version, name, plural, base, changes }
}

fn specs(changes: &[Value]) -> Value {
    changes.iter().map(|spec| json!({"spec": spec})).collect()
}

/// No workload has a pod.
fn workloads() -> [Kind; 3] {
    let pod = |spec: Value| json!({"template": {"spec": spec}});
    let main = |mut more: Value| {
        more["name"] = "main".into();
        more["image"] = "app:1".into();
        pod(json!({"containers": [more]}))
    };
    let template =
        json!({"metadata": {"labels": {"app": "a"}}, "spec": {"containers": [{"name": "main", "image": "app:1"}]}});
    let base = json!({"spec": {"replicas": 0, "selector": {"matchLabels": {"app": "a"}}, "template": template}});
    let shared = [
        main(json!({"env": [{"name": "B", "value": "1"}, {"name": "A", "value": "2"}]})),
        main(json!({"env": [{"name": "C", "value": "3"}, {"name": "B", "value": "4"}]})),
        main(json!({"ports": [{"containerPort": 80}], "readinessProbe": {"httpGet": {"port": 80}}})),
        main(json!({"resources": {"limits": {"memory": "1024Mi", "cpu": "0.5"}}})),
        main(json!({"resources": {"limits": {"memory": "1GB"}}})),
        main(json!({"volumeMounts": [{"name": "missing", "mountPath": "/data"}]})),
        pod(json!({"containers": [{"name": "side", "image": "other"}]})),
        pod(json!({"initContainers": [{"name": "b", "image": "app:1"}, {"name": "a", "image": "app:1"}]})),
        pod(json!({"volumes": [{"name": "settings", "configMap": {"name": "x"}}]})),
        pod(json!({"restartPolicy": "Never"})),
        json!({"selector": {"matchLabels": {"app": "b"}}, "template": {"metadata": {"labels": {"app": "b"}}}}),
        json!({"replicas": -1}),
        json!({"minReadySeconds": 5}),
    ];
    let with = |own: &[Value]| specs(&[&shared, own].concat());
    let job = pod(json!({"restartPolicy": "Never", "containers": [{"name": "main", "image": "app:1"}]}));
    [
        kind(
            "apps/v1",
            "Deployment",
            "deployments",
            base.clone(),
            with(&[json!({"strategy": {"type": "Recreate"}}), json!({"strategy": {"rollingUpdate": {"maxSurge": 2}}})]),
        ),
        kind(
            "apps/v1",
            "StatefulSet",
            "statefulsets",
            base,
            with(&[json!({"serviceName": "other"}), json!({"podManagementPolicy": "Parallel"})]),
        ),
        kind(
            "batch/v1",
            "CronJob",
            "cronjobs",
            json!({"spec": {"schedule": "0 3 * * *", "suspend": true, "jobTemplate": {"spec": job}}}),
            specs(&[
                json!({"schedule": "@hourly"}),
                json!({"schedule": "often"}),
                json!({"concurrencyPolicy": "Forbid"}),
                json!({"concurrencyPolicy": "Maybe"}),
                json!({"jobTemplate": {"spec": {"backoffLimit": 2}}}),
            ]),
        ),
    ]
}

pub fn kinds() -> Vec<Kind> {
    let widget = || {
        let changes = [
            json!({"size": 7}),
            json!({"size": -1}),
            json!({"size": "big"}),
            json!({"size": null}),
            json!({"limit": 5}),
            json!({"color": "blue"}),
            json!({"color": "green"}),
            json!({"color": null}),
            json!({"serial": "s1"}),
            json!({"serial": "s2"}),
            json!({"serial": "x"}),
            json!({"port": "http"}),
            json!({"port": true}),
            json!({"parts": [{"name": "b"}, {"name": "a", "weight": 2}]}),
            json!({"parts": [{"name": "c"}, {"name": "a"}]}),
            json!({"tags": ["y", "x"]}),
            json!({"tags": ["z"]}),
            json!({"free": {"any": [1]}}),
            json!({"unknown": 1}),
        ];
        kind("example.com/v1", "Widget", "widgets", json!({"spec": {"size": 1}}), specs(&changes))
    };
    let port = |name: &str, port: u32| json!({"name": name, "port": port});
    let others = [
        widget(),
        kind(
            "v1",
            "ConfigMap",
            "configmaps",
            json!({"data": {"a": "1"}}),
            json!([{"data": {"b": "2"}}, {"data": {"a": null}}, {"data": {"a b": ""}}, {"binaryData": {"a": "AA=="}},
                {"binaryData": {"c": "?"}}, {"immutable": true}, {"immutable": false}]),
        ),
        kind(
            "v1",
            "Secret",
            "secrets",
            json!({"data": {"a": "AA=="}}),
            json!([{"data": {"b": "AQ=="}}, {"stringData": {"a": "text"}}, {"type": "kubernetes.io/tls"},
                {"type": "example.com/own"}, {"immutable": true}]),
        ),
        kind(
            "v1",
            "Service",
            "services",
            json!({"spec": {"selector": {"app": "a"}, "ports": [port("web", 80)]}}),
            specs(&[
                json!({"type": "NodePort"}),
                json!({"type": "ClusterIP"}),
                json!({"type": "Other"}),
                json!({"ports": [port("tls", 443), port("web", 80)]}),
                json!({"ports": [port("web", 81)]}),
                json!({"ports": [port("far", 70_000)]}),
                json!({"selector": {"tier": "b"}}),
            ]),
        ),
        kind(
            "coordination.k8s.io/v1",
            "Lease",
            "leases",
            json!({"spec": {"holderIdentity": "a"}}),
            specs(&[
                json!({"holderIdentity": "b"}),
                json!({"leaseDurationSeconds": 15}),
                json!({"leaseDurationSeconds": -1}),
                json!({"renewTime": "2026-01-01T00:00:00.000000Z"}),
                json!({"renewTime": "noon"}),
            ]),
        ),
        kind(
            "policy/v1",
            "PodDisruptionBudget",
            "poddisruptionbudgets",
            json!({"spec": {"selector": {"matchLabels": {"app": "a"}}}}),
            specs(&[json!({"minAvailable": 1}), json!({"maxUnavailable": "50%"}), json!({"minAvailable": "many"})]),
        ),
    ];
    others.into_iter().chain(workloads()).collect()
}
