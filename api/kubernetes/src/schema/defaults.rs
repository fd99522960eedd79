//! Defaults of the public API types, which clients assume to be set. `defaults.txt` has the constant ones by message.
//!
//! Objects get them when they are written, and again when they are shown, since a stored object may lack some.

use std::collections::HashMap;
use std::sync::LazyLock;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use serde_json::{Map, Value, json};
use skep_proto::labels::DEFAULTS_ANNOTATION;
use skep_proto::reference::Parts;

use super::{Shape, check, message};

type Object = Map<String, Value>;

/// The fields whose defaults differ in a manifest that asks for Docker's.
const OF_DOCKER: [&str; 2] = ["terminationGracePeriodSeconds", "imagePullPolicy"];

static CONSTANT: LazyLock<HashMap<&'static str, Value>> = LazyLock::new(|| {
    let lines = include_str!("defaults.txt").lines().filter_map(|line| line.split_once(' '));
    lines.map(|(name, json)| (name, serde_json::from_str(json).expect("a test reads the table"))).collect()
});

/// Gives a value the form in which clients see it: without what they could not decode, and with its defaults.
pub fn complete(schema: &'static str, value: &mut Value) {
    check::check(schema, value);
    let is_docker = value["metadata"]["annotations"][DEFAULTS_ANNOTATION] == "docker";
    add(&Shape::Message(schema), value, is_docker);
}

fn add(shape: &Shape, value: &mut Value, is_docker: bool) {
    match (shape, value) {
        (Shape::List(inner), Value::Array(items)) => items.iter_mut().for_each(|item| add(inner, item, is_docker)),
        (Shape::Message(name), Value::Object(object)) => {
            let open: Vec<_> = OF_DOCKER.into_iter().filter(|key| is_docker && !object.contains_key(*key)).collect();
            // Those that depend on other fields come first: some look at what the client left out.
            let dependent = dependent(name, object);
            [&dependent].into_iter().chain(CONSTANT.get(name)).for_each(|defaults| fill(object, defaults));
            open.into_iter().for_each(|key| drop(object.remove(key)));
            for (key, value) in object {
                message(name)
                    .and_then(|known| known.names.get(key.as_str()))
                    .inspect(|shape| add(shape, value, is_docker));
            }
        }
        _ => {}
    }
}

fn dependent(message: &str, object: &mut Object) -> Value {
    if message == "v1.Secret" {
        move_string_data(object);
    }
    let field = |key: &str| object.get(key).unwrap_or(&Value::Null);
    let text = |key: &str| field(key).as_str().unwrap_or_default();
    match message {
        "apps/v1.DeploymentStrategy" | "apps/v1.DaemonSetUpdateStrategy" if text("type") == "RollingUpdate" => {
            json!({"rollingUpdate": {}})
        }
        "apps/v1.StatefulSetUpdateStrategy" if text("type").is_empty() => {
            json!({"type": "RollingUpdate", "rollingUpdate": {}})
        }
        // With `parallelism` alone, its pods share a queue.
        "batch/v1.Job" => json!({"spec": {"completions": field("spec")["parallelism"].is_null().then_some(1)}}),
        // Kubernetes' default is not valid for a Job.
        "batch/v1.JobSpec" => json!({"template": {"spec": {"restartPolicy": "OnFailure"}}}),
        "apiextensions.k8s.io/v1.CustomResourceDefinitionNames" if !text("kind").is_empty() => {
            json!({"singular": text("kind").to_lowercase(), "listKind": format!("{}List", text("kind"))})
        }
        "networking.k8s.io/v1.NetworkPolicySpec" if field("egress").is_null() => json!({"policyTypes": ["Ingress"]}),
        "networking.k8s.io/v1.NetworkPolicySpec" => json!({"policyTypes": ["Ingress", "Egress"]}),
        "rbac.authorization.k8s.io/v1.Subject" if text("kind") != "ServiceAccount" => {
            json!({"apiGroup": crate::rbac::GROUP})
        }
        "v1.Container" => {
            let is_latest = matches!(Parts::of(text("image")), Parts { tag: None | Some("latest"), digest: None, .. });
            json!({"imagePullPolicy": if is_latest { "Always" } else { "IfNotPresent" }})
        }
        "v1.ReplicationControllerSpec" if field("selector").is_null() => {
            json!({"selector": field("template")["metadata"]["labels"]})
        }
        "v1.ServicePort" => json!({"targetPort": field("port")}),
        "v1.ServiceSpec" if text("type") != "ExternalName" => {
            let is_sticky = text("sessionAffinity") == "ClientIP";
            let is_published = matches!(text("type"), "NodePort" | "LoadBalancer");
            let is_plain = field("ipFamilies").is_null() && field("ipFamilyPolicy").is_null();
            json!({"internalTrafficPolicy": "Cluster", "externalTrafficPolicy": is_published.then_some("Cluster"),
                "ipFamilies": is_plain.then_some(["IPv4"]), "ipFamilyPolicy": is_plain.then_some("SingleStack"),
                "sessionAffinityConfig": is_sticky.then(|| json!({"clientIP": {"timeoutSeconds": 10_800}}))})
        }
        _ => Value::Null,
    }
}

/// `stringData` is for writing only.
fn move_string_data(secret: &mut Object) {
    let Some(Value::Object(plain)) = secret.remove("stringData") else { return };
    let data = secret.entry("data").or_insert_with(|| json!({}));
    for (key, value) in plain {
        data[key] = json!(BASE64_STANDARD.encode(value.as_str().unwrap_or_default()));
    }
}

/// Adds the members of `defaults` that are missing, also in mappings. As in Go, an empty text is missing.
fn fill(object: &mut Object, defaults: &Value) {
    for (key, default) in defaults.as_object().into_iter().flatten().filter(|(_, default)| !default.is_null()) {
        match object.get_mut(key).filter(|present| **present != "") {
            Some(Value::Object(present)) => fill(present, default),
            Some(_) => {}
            None => drop(object.insert(key.clone(), default.clone())),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_default_is_a_valid_field_of_its_message() {
        for (name, defaults) in &*CONSTANT {
            assert!(message(name).is_some(), "{name}");
            assert_eq!(check::check(name, &mut defaults.clone()), check::Findings::default(), "{name}");
        }
    }

    /// The expected container is that of kube-apiserver 1.34.
    #[test]
    fn defaults_are_added_once() {
        let container =
            json!({"image": "a:1", "ports": [{"containerPort": 1}], "env": [], "resources": {"limits": {"cpu": 0.5}}});
        let mut object = json!({"spec": {"replicas": 0, "template": {"spec": {"containers": [container]}}}});
        complete("apps/v1.Deployment", &mut object);
        let once = object.clone();
        complete("apps/v1.Deployment", &mut object);
        assert_eq!((&object, &object["spec"]["replicas"]), (&once, &json!(0)));
        assert_eq!(
            object["spec"]["template"]["spec"]["containers"],
            json!([{"image": "a:1", "imagePullPolicy": "IfNotPresent", "ports": [{"containerPort": 1, "protocol": "TCP"}],
                "resources": {"limits": {"cpu": "500m"}}, "terminationMessagePath": "/dev/termination-log",
                "terminationMessagePolicy": "File"}])
        );
    }

    #[test]
    fn texts_of_a_secret_become_data() {
        let mut object = json!({"stringData": {"a": "x"}});
        complete("v1.Secret", &mut object);
        assert_eq!(object, json!({"type": "Opaque", "data": {"a": "eA=="}}));
    }
}
