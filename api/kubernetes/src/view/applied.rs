//! The pods of `skep apply`. Their manifests are no stored objects, so they are described from their tasks' specs.

use serde_json::{Map, Value, json};
use skep_proto::model::kube::applied::AppliedPods;
use skep_proto::model::kube::details::{DataRef, Folder, PodDetails, Variable};
use skep_proto::model::pod::{Action, Probe};
use skep_proto::model::{ContainerSpec, TaskSpec};

use super::World;
use super::origin::Origin;
use super::template::{self, SERVICE_LABEL};

impl World {
    /// A warning for a list of this kind, if it lacks objects of `skep apply`.
    pub fn unlisted(&self, kind: &str, namespace: &str) -> Option<String> {
        let read = || self.0.document(&AppliedPods::path(namespace))?.read::<AppliedPods>().ok();
        let (what, applied) = match kind {
            "Service" => ("Services", read().filter(|applied| !applied.services.is_empty())?),
            "NetworkPolicy" => ("policies", read().filter(|applied| !applied.policies.is_empty())?),
            _ => return None,
        };
        Some(format!("the {what} of skep apply are not listed: see `skep stack export {} -o kube`", applied.stack))
    }

    /// `metadata` and `spec` of the pods of a service that has no stored template.
    pub(super) fn template_of_spec(&self, origin: &Origin, service: &str, task: &TaskSpec) -> Value {
        let mut pod = template::of_task(&origin.name, service, task);
        let Some(details) = PodDetails::of_task(task) else { return pod };
        add_details(&mut pod["spec"], details, task);
        let applied = self.0.document(&AppliedPods::path(&origin.namespace)).and_then(|one| one.read().ok());
        let mut workloads = applied.into_iter().flat_map(|applied: AppliedPods| applied.workloads);
        // The labels of a container are those of its pod, and its annotations.
        if let Some(workload) = workloads.find(|workload| workload.service == service) {
            let meta = &mut pod["metadata"];
            let mut annotations = meta["labels"].as_object().cloned().unwrap_or_default();
            meta["labels"] = json!(workload.labels);
            meta["labels"][SERVICE_LABEL] = annotations.remove(SERVICE_LABEL).unwrap_or_default();
            annotations.retain(|key, value| workload.labels.get(key).map(String::as_str) != value.as_str());
            put(meta, "annotations", annotations.into());
        }
        pod
    }
}

fn add_details(spec: &mut Value, details: &PodDetails, task: &TaskSpec) {
    put(spec, "serviceAccountName", json!(details.account));
    let grace = task.containers.first().and_then(|container| container.stop_grace);
    put(spec, "terminationGracePeriodSeconds", json!(grace.map(|grace| grace.as_secs())));
    let mut volumes = Vec::new();
    for list in ["containers", "initContainers"] {
        for shown in spec.get_mut(list).and_then(Value::as_array_mut).into_iter().flatten() {
            if let Some(container) = task.containers.iter().find(|container| shown["name"] == container.name) {
                describe(shown, container, &mut volumes);
            }
        }
    }
    volumes.into_iter().for_each(|volume| push(spec, "volumes", volume));
}

fn describe(shown: &mut Value, container: &ContainerSpec, volumes: &mut Vec<Value>) {
    let Some((pod, details)) = container.pod.as_ref().zip(PodDetails::of(container)) else { return };
    let (user, group) = container.user.split_once(':').unwrap_or((&container.user, ""));
    let mut security = Value::Object(Map::new());
    put(&mut security, "runAsUser", json!(user.parse::<u32>().ok()));
    put(&mut security, "runAsGroup", json!(group.parse::<u32>().ok()));
    put(&mut security, "runAsNonRoot", json!(details.non_root.then_some(true)));
    put(&mut security, "readOnlyRootFilesystem", json!(container.read_only.then_some(true)));
    put(shown, "securityContext", security);
    for (key, probe) in
        [("startupProbe", &pod.startup), ("readinessProbe", &pod.readiness), ("livenessProbe", &pod.liveness)]
    {
        put(shown, key, json!(probe.as_ref().map(show_probe)));
    }
    // `docker service update --env-add` replaces a variable of the manifest.
    let is_replaced = |name: &str| container.env.iter().any(|line| line.split('=').next() == Some(name));
    for variable in details.variables.iter().filter(|variable| !is_replaced(&variable.name)) {
        let (list, entry) = show_variable(variable);
        push(shown, list, entry);
    }
    for folder in &details.folders {
        let Some((name, volume)) = show_folder(folder) else { continue };
        push(shown, "volumeMounts", json!({"name": name, "mountPath": folder.target, "readOnly": true}));
        if !volumes.contains(&volume) {
            volumes.push(volume);
        }
    }
}

fn show_probe(probe: &Probe) -> Value {
    let mut shown = json!({"periodSeconds": probe.period.as_secs(), "timeoutSeconds": probe.timeout.as_secs(),
        "successThreshold": probe.successes, "failureThreshold": probe.failures});
    put(&mut shown, "initialDelaySeconds", json!(Some(probe.initial_delay.as_secs()).filter(|delay| *delay > 0)));
    match &probe.action {
        Action::Exec { command } => shown["exec"] = json!({"command": command}),
        Action::HttpGet(get) => {
            let scheme = if get.tls { "HTTPS" } else { "HTTP" };
            shown["httpGet"] = json!({"path": get.path, "port": get.port, "scheme": scheme});
        }
        Action::TcpSocket { port, .. } => shown["tcpSocket"] = json!({"port": port}),
        Action::Sleep { .. } => {}
    }
    shown
}

/// The container's list that it belongs to, and its entry there.
fn show_variable(Variable { name, value, from }: &Variable) -> (&'static str, Value) {
    let Some(DataRef { is_secret, name: object, .. }) = from else {
        return ("env", json!({"name": name, "value": value}));
    };
    let kind = if *is_secret { "secret" } else { "configMap" };
    if value.is_empty() {
        let mut entry = json!({format!("{kind}Ref"): {"name": object}});
        put(&mut entry, "prefix", json!(name));
        return ("envFrom", entry);
    }
    ("env", json!({"name": name, "valueFrom": {format!("{kind}KeyRef"): {"name": object, "key": value}}}))
}

/// The name and the volume of a folder whose files are all of one ConfigMap or Secret.
fn show_folder(folder: &Folder) -> Option<(String, Value)> {
    let from = folder.files.first()?.from.as_ref()?;
    folder.files.iter().all(|file| file.from.as_ref() == Some(from)).then_some(())?;
    let (kind, key) = if from.is_secret { ("secret", "secretName") } else { ("configMap", "name") };
    let name = super::meta::dns_label(&format!("{kind}-{}", from.name));
    Some((name.clone(), json!({"name": name, kind: {key: from.name}})))
}

/// Leaves out what is empty, as Kubernetes does.
fn put(object: &mut Value, key: &str, value: Value) {
    if !(value.is_null() || value == "" || value.as_object().is_some_and(Map::is_empty)) {
        object[key] = value;
    }
}

fn push(object: &mut Value, list: &str, entry: Value) {
    match &mut object[list] {
        Value::Array(entries) => entries.push(entry),
        none => *none = json!([entry]),
    }
}
