//! Reads objects that a cluster stores, as the Kubernetes API has them, as one stack.
//!
//! Unlike files, objects may come in any order: an object may refer to others that do not exist yet. So each problem says
//! which object and field it is about, and whether something is only missing.

use std::rc::Rc;

use serde_json::Value;
use skep_proto::model::kube::namespace::Namespace;
use skep_proto::model::route::ingress::IngressRoutes;

use super::build;
use super::known::ClusterContext;
use super::object::Objects;
use crate::check;
use crate::problem::{FileId, Problem, ProblemKind, Problems, SourceLocation};
use crate::stack::Parts;
use crate::yaml::{self, Entry, Node};

const API_ANNOTATIONS: [&str; 3] = [
    "kubectl.kubernetes.io/last-applied-configuration",
    "deployment.kubernetes.io/revision",
    "kubernetes.io/change-cause",
];

/// The services, networks and files of the objects.
#[derive(Debug, Default)]
pub struct Read {
    pub parts: Parts,
    /// For each service of `parts`, the position of its object.
    pub origins: Vec<usize>,
    /// Without its name and labels. Its Services have all their frontends.
    pub namespace: Namespace,
    /// For each Ingress that the gateway serves, with its position.
    pub routes: Vec<(usize, IngressRoutes)>,
    pub problems: Vec<Finding>,
    pub warnings: Vec<Finding>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Finding {
    /// The position of the object.
    pub object: usize,
    /// `spec.template.spec.containers[0].image`.
    pub field: String,
    pub message: String,
    pub kind: ProblemKind,
}

/// Reads all objects as the stack of this name.
pub fn read(stack: &str, objects: &[&Value]) -> Read {
    read_with(stack, objects, ClusterContext::default())
}

/// As [`read`], for a namespace of a cluster.
pub fn read_with(stack: &str, objects: &[&Value], known: ClusterContext) -> Read {
    let mut problems = Problems::of_separate_files();
    let mut fields = vec![String::new()];
    let mut found = Objects::default();
    found.known = ClusterContext { is_api: true, ..known };
    for object in objects {
        let file = problems.file("", "");
        let is_job = object["kind"] == "Job";
        found.read(&to_node(object, file, is_job, &mut String::new(), &mut fields), &mut problems);
    }
    let build::Converted { mut parts, workloads, routes, frontends } =
        build::with_workloads(&found, stack, &mut problems);
    if found.known.has_pod_network() {
        super::ports::settle(&mut parts.services, &found.known);
    }
    let mut frontends = frontends.settled(&parts.services);
    let mut services: Vec<_> = found.services.iter().map(super::namespace::service).collect();
    services.iter_mut().for_each(|service| service.frontends = frontends.remove(&service.name).unwrap_or_default());
    check::stack(&parts, &mut problems);
    let position = |location: SourceLocation| location.file.position();
    let finding = |problem: &Problem| Finding {
        object: position(problem.location),
        field: fields.get(problem.location.line).cloned().unwrap_or_default(),
        message: problem.message.clone(),
        kind: problem.kind,
    };
    Read {
        origins: parts.services.iter().map(|service| position(service.location)).collect(),
        problems: problems.all().iter().map(finding).collect(),
        warnings: problems.all_warnings().iter().map(finding).collect(),
        routes: routes.into_iter().map(|(location, routes)| (position(location), routes)).collect(),
        parts,
        namespace: Namespace {
            workloads,
            services,
            policies: found.policies.into_iter().map(|(_, policy)| policy).collect(),
            ..Namespace::default()
        },
    }
}

/// Whether a field is left to the API and its planner. Annotations would become labels of the service, which every
/// `kubectl apply` would then update.
fn is_for_api(path: &str, key: &str, is_job: bool) -> bool {
    match path {
        "metadata" => !["name", "namespace", "labels", "annotations"].contains(&key),
        "metadata.annotations" => API_ANNOTATIONS.contains(&key),
        "spec" => key == "paused" || key == "ttlSecondsAfterFinished" || (is_job && key == "suspend"),
        _ => false,
    }
}

/// A tree whose lines are numbers of fields.
fn to_node(value: &Value, file: FileId, is_job: bool, path: &mut String, fields: &mut Vec<String>) -> Rc<Node> {
    let location = SourceLocation { file, line: fields.len(), column: 1 };
    fields.push(path.clone());
    let length = path.len();
    let here = path.clone();
    let mut below = |step: &str, value: &Value| {
        path.push_str(step);
        let node = to_node(value, file, is_job, path, fields);
        path.truncate(length);
        node
    };
    let value = match value {
        Value::Null => yaml::Value::Scalar { text: String::new(), quoted: false },
        Value::String(text) => yaml::Value::Scalar { text: text.clone(), quoted: true },
        Value::Bool(_) | Value::Number(_) => yaml::Value::Scalar { text: value.to_string(), quoted: false },
        Value::Array(items) => {
            yaml::Value::Sequence(items.iter().enumerate().map(|(n, item)| below(&format!("[{n}]"), item)).collect())
        }
        Value::Object(map) => {
            let dot = if length == 0 { "" } else { "." };
            let entry = |(key, value): (&String, &Value)| {
                let value = below(&format!("{dot}{key}"), value);
                Entry { key: key.clone(), location: value.location, value }
            };
            yaml::Value::Mapping(map.iter().filter(|(key, _)| !is_for_api(&here, key, is_job)).map(entry).collect())
        }
    };
    Rc::new(Node::new(location, value, None))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn problems_name_the_object_and_the_field() {
        let pod = |spec: Value| json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "a", "namespace": "shop"}, "spec": spec});
        let container = json!({"name": "a", "image": "x", "envFrom": [{"configMapRef": {"name": "later"}}]});
        let good = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "c", "namespace": "shop"}});
        let read = super::read("shop", &[&good, &pod(json!({"containers": [container], "hostPID": true}))]);
        let problems: Vec<_> =
            read.problems.iter().map(|p| (p.object, p.field.as_str(), p.kind == ProblemKind::Missing)).collect();
        assert_eq!(problems, [(1, "spec.hostPID", false), (1, "spec.containers[0].envFrom[0].configMapRef", true),]);
        assert_eq!(
            (read.origins.as_slice(), read.parts.services[0].spec.annotations.name.as_str()),
            (&[1][..], "shop_a")
        );
    }

    #[test]
    fn an_object_with_many_problems_or_too_many_bytes_fails_alone() {
        let pod = |name: &str, env: Vec<Value>| {
            json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name},
                "spec": {"containers": [{"name": "a", "image": "x", "env": env}]}})
        };
        let missing = |n| json!({"name": format!("A{n}"), "valueFrom": {"secretKeyRef": {"name": "no", "key": "k"}}});
        let doubled = |n: u8| json!({"name": format!("A{}", n + 1), "value": format!("$(A{n})$(A{n})")});
        let many = |n| json!({"name": format!("A{n}"), "value": "1"});
        let objects = [
            pod("noisy", (0..500).map(missing).collect()),
            pod("doubling", (0..40).map(doubled).collect()),
            pod("waiting", vec![missing(0)]),
            pod("sound", (0..30_000).map(many).collect()),
        ];
        let read = super::read("shop", &objects.iter().collect::<Vec<_>>());
        let of = |object| read.problems.iter().filter(|p| p.object == object).map(|p| &*p.message).collect::<Vec<_>>();
        assert_eq!([0, 1, 2, 3].map(|object| of(object).len()), [20, 1, 1, 0]);
        assert!(of(1)[0].contains("more than 1048576 bytes"), "{:?}", of(1));
        assert_eq!(read.parts.services[3].spec.task.containers[0].env.len(), 30_000);
    }
}
