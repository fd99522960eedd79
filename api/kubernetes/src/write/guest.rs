//! `…/ephemeralcontainers`: stores a pod for each container that is added ([`crate::view::guest`]).

use serde_json::{Value, json};
use skep_proto::model::TaskState;
use skep_proto::model::kube::guest::{EphemeralContainer, LABEL};

use super::change::{RequestedChange, changed};
use super::object;
use super::store::Decision;
use crate::options::WriteOptions;
use crate::refusal::Refusal;
use crate::request::RequestTarget;
use crate::view::World;
use crate::view::guest::{TARGET, pod_name};

/// What Kubernetes forbids in an ephemeral container.
const FORBIDDEN: [&str; 6] = ["ports", "resources", "lifecycle", "livenessProbe", "readinessProbe", "startupProbe"];

pub fn decide(
    world: &World,
    target: &RequestTarget,
    change: &RequestedChange,
    options: &WriteOptions,
) -> Result<Decision, Refusal> {
    let kind = &target.kind;
    let namespace = target.namespace();
    let name = target.name();
    let invalid = |text: String| Refusal::invalid(kind, name, &[("spec.ephemeralContainers".to_owned(), text)]);
    let live = world.get(kind, namespace, name).ok_or_else(|| Refusal::not_found(kind, name))?;
    let (mut wanted, warnings) = changed(target, name, Some(&live), change, options)?;
    for container in wanted.pointer_mut("/spec/ephemeralContainers").and_then(Value::as_array_mut).into_iter().flatten()
    {
        let target = container.as_object_mut().and_then(|fields| fields.remove("targetContainerName"));
        crate::schema::complete("v1.Container", container);
        if let Some(name) = target {
            container["targetContainerName"] = name;
        }
    }
    let list = |pod: &Value, key: &str| pod["spec"][key].as_array().cloned().unwrap_or_default();
    let known = list(&live, "ephemeralContainers");
    let wanted = list(&wanted, "ephemeralContainers");
    if let Some(gone) = known.iter().find(|container| !wanted.contains(container)) {
        return Err(invalid(format!("Forbidden: the container {} may not be removed or changed", gone["name"])));
    }
    let mut decision = Decision::new([], live.clone(), warnings).rereading(name);
    decision.answer.object["spec"]["ephemeralContainers"] = json!(wanted);
    let own = [list(&live, "containers"), list(&live, "initContainers"), known.clone()].concat();
    let mut names: Vec<_> = own.iter().map(|container| &container["name"]).collect();
    for container in wanted.iter().filter(|container| !known.contains(container)) {
        if names.contains(&&container["name"]) {
            return Err(invalid(format!("Duplicate value: {}", container["name"])));
        }
        names.push(&container["name"]);
        let pod = guest_pod(world, target, &live, container.clone()).map_err(invalid)?;
        let all = RequestTarget { name: None, sub: String::new(), ..target.clone() };
        let Decision { writes, answer, .. } = object::decide(world, &all, &RequestedChange::Create(pod), options)?;
        decision.writes.extend(writes);
        decision.answer.warnings.extend(answer.warnings);
    }
    Ok(decision)
}

fn guest_pod(world: &World, target: &RequestTarget, host: &Value, mut container: Value) -> Result<Value, String> {
    let is_set = |key: &&str| container.get(key).is_some_and(|value| *value != json!({}));
    if let Some(key) = FORBIDDEN.into_iter().find(is_set) {
        return Err(format!("Forbidden: an ephemeral container cannot have {key}"));
    }
    if is_set(&"volumeMounts") {
        return Err("volumeMounts is not supported by skep: use --target, and the path /proc/1/root".to_owned());
    }
    if world.pod_subnet().is_none() {
        return Err("ephemeral containers need a free subnet for pods in the cluster's address pools".to_owned());
    }
    let pod = world.pod_task(target.namespace(), target.name());
    let pod = pod.filter(|pod| matches!(pod.task.status.state, TaskState::Starting | TaskState::Running));
    let pod = pod.ok_or("the pod does not run: debug a copy of it with --copy-to")?;
    let wanted = container.as_object_mut().and_then(|fields| fields.remove("targetContainerName")).unwrap_or_default();
    let position = |name| pod.container(name).map(|(_, index)| index).ok_or(format!("Not found: the container {name}"));
    let spec = &host["spec"];
    let shared = (spec["shareProcessNamespace"] == true).then_some("");
    let position = wanted.as_str().or(shared).map(position).transpose()?;
    let position = if spec["hostPID"] == true { None } else { position };
    let name = pod_name(target.name(), container["name"].as_str().unwrap_or_default());
    let guest = EphemeralContainer { host: pod.task.id, target: position };
    let annotations = json!({LABEL: guest.to_string(), TARGET: wanted.as_str().unwrap_or_default()});
    let mut spec = json!({"containers": [container], "restartPolicy": "Never", "automountServiceAccountToken": false,
        "terminationGracePeriodSeconds": 1, "tolerations": [{"operator": "Exists"}]});
    for key in ["nodeName", "hostPID", "securityContext", "imagePullSecrets", "serviceAccountName"] {
        if let Some(value) = host["spec"].get(key) {
            spec[key] = value.clone();
        }
    }
    // The namespace that they belong to is the host's.
    spec.get_mut("securityContext").and_then(Value::as_object_mut).map(|context| context.remove("sysctls"));
    Ok(json!({"metadata": {"name": name, "annotations": annotations}, "spec": spec}))
}
