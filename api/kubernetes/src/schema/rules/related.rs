//! The rules that relate several fields of a message.

use std::collections::HashSet;

use serde_json::Value;
use skep_manifest::kube::quantity;

use super::Causes;
use crate::schema::Path;

pub fn check(message: &str, object: &Value, path: &Path<'_>, causes: &mut Causes) {
    let at = |field| Path::Field(path, field);
    let has = |field: &str| !object[field].is_null();
    let items = |field: &str| object[field].as_array().map(Vec::as_slice).unwrap_or_default();
    match message {
        "meta.ObjectMeta" => {
            if items("ownerReferences").iter().filter(|owner| owner["controller"] == true).count() > 1 {
                causes.add(at("ownerReferences"), "Invalid value: only one reference can have controller set to true");
            }
            if ["orphan", "foregroundDeletion"].iter().all(|name| items("finalizers").contains(&(*name).into())) {
                causes
                    .add(at("finalizers"), "Invalid value: finalizer orphan and foregroundDeletion cannot be both set");
            }
        }
        "meta.LabelSelectorRequirement" => match object["operator"].as_str() {
            Some("In" | "NotIn") if !has("values") => causes.required(at("values")),
            Some("Exists" | "DoesNotExist") if has("values") => {
                causes.add(at("values"), "Forbidden: this operator has no values")
            }
            _ => {}
        },
        "apps/v1.RollingUpdateDeployment"
            if ["maxSurge", "maxUnavailable"].iter().all(|key| object[key] == 0 || object[key] == "0%") =>
        {
            causes.invalid(at("maxUnavailable"), &object["maxUnavailable"], "may not be 0 when `maxSurge` is 0");
        }
        "apps/v1.DeploymentSpec"
            if has("minReadySeconds")
                && object["progressDeadlineSeconds"].as_i64() <= object["minReadySeconds"].as_i64() =>
        {
            causes.invalid(
                at("progressDeadlineSeconds"),
                &object["progressDeadlineSeconds"],
                "must be greater than minReadySeconds",
            );
        }
        "policy/v1.PodDisruptionBudgetSpec" if has("minAvailable") && has("maxUnavailable") => {
            causes.invalid(path, object, "minAvailable and maxUnavailable cannot be both set");
        }
        "rbac.authorization.k8s.io/v1.PolicyRule" if !has("nonResourceURLs") => {
            ["apiGroups", "resources"]
                .into_iter()
                .filter(|field| !has(field))
                .for_each(|field| causes.required(at(field)));
        }
        "rbac.authorization.k8s.io/v1.ClusterRoleBinding" => {
            let lacks = |subject: &Value| {
                subject["kind"] == "ServiceAccount" && subject["namespace"].as_str().is_none_or(str::is_empty)
            };
            if let Some(n) = items("subjects").iter().position(lacks) {
                causes.required(format_args!("subjects[{n}].namespace"));
            }
        }
        "v1.ConfigMap" => {
            let mut keys = object["data"].as_object().into_iter().flat_map(|data| data.keys());
            if let Some(key) = keys.find(|key| object["binaryData"].get(key).is_some()) {
                causes.invalid(
                    format_args!("data[{key}]"),
                    &key.as_str().into(),
                    "duplicate of key present in binaryData",
                );
            }
        }
        "v1.EnvVar" if has("valueFrom") && object["value"].as_str().is_some_and(|text| !text.is_empty()) => {
            causes.add(at("valueFrom"), "Invalid value: may not be specified when `value` is not empty");
        }
        "v1.ResourceRequirements" => {
            for (name, request) in object["requests"].as_object().into_iter().flatten() {
                let limit = &object["limits"][name];
                if quantity::amount(limit).is_some_and(|limit| quantity::amount(request) > Some(limit)) {
                    causes.invalid(
                        at("requests"),
                        request,
                        format_args!("must be less than or equal to {name} limit of {limit}"),
                    );
                }
            }
        }
        "v1.Secret" => secret(object, causes),
        "v1.ServiceSpec" => service(object, items("ports"), path, causes),
        _ => {}
    }
}

fn secret(object: &Value, causes: &mut Causes) {
    let lacks = |key: &&&str| object["data"].get(key).is_none();
    let keys: &[&str] = match object["type"].as_str().unwrap_or_default() {
        "kubernetes.io/tls" => &["tls.crt", "tls.key"],
        "kubernetes.io/dockerconfigjson" => &[".dockerconfigjson"],
        "kubernetes.io/dockercfg" => &[".dockercfg"],
        "kubernetes.io/ssh-auth" => &["ssh-privatekey"],
        // One of the two is enough.
        "kubernetes.io/basic-auth" if lacks(&&"password") => &["username"],
        _ => &[],
    };
    keys.iter().filter(lacks).for_each(|key| causes.required(format_args!("data[{key}]")));
}

fn service(spec: &Value, ports: &[Value], path: &Path<'_>, causes: &mut Causes) {
    let is_published = matches!(spec["type"].as_str(), Some("NodePort" | "LoadBalancer"));
    if spec["clusterIP"] == "None" && is_published {
        causes.invalid(format_args!("{path}.clusterIP"), &spec["clusterIP"], "may not be set to 'None' for this type");
    }
    if ports.is_empty() && spec["clusterIP"] != "None" && spec["type"] != "ExternalName" {
        causes.required(format_args!("{path}.ports"));
    }
    let mut seen = HashSet::new();
    for (at, port) in ports.iter().enumerate() {
        if ports.len() > 1 && port["name"].as_str().is_none_or(str::is_empty) {
            causes.required(format_args!("{path}.ports[{at}].name"));
        }
        if !seen.insert((port["port"].as_u64(), port["protocol"].as_str())) {
            causes.add(format_args!("{path}.ports[{at}]"), format_args!("Duplicate value: port {}", port["port"]));
        }
        if spec["type"] == "ClusterIP" && port["nodePort"].as_u64().is_some_and(|number| number > 0) {
            causes.add(
                format_args!("{path}.ports[{at}].nodePort"),
                "Forbidden: may not be used when `type` is 'ClusterIP'",
            );
        }
    }
}
