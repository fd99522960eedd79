//! The tasks and concepts of Kubernetes' documentation, with stock kubectl. Expected values are the documentation's.

mod access;
mod backends;
mod network;
mod objects;
mod placement;
mod pods;
mod programs;
mod workloads;

use anyhow::ensure;
use serde_json::{Value, json};
use skep_tests::{Lab, eventually, images};

use crate::kubectl::Kubectl;

struct Cluster<'a> {
    lab: &'a Lab,
    kubectl: Kubectl<'a>,
}

impl<'a> Cluster<'a> {
    fn new(lab: &'a Lab) -> Self {
        images::load_busybox(lab);
        Self { lab, kubectl: Kubectl::new(lab, "m1", "admin") }
    }

    #[track_caller]
    fn run(&self, arguments: &str) -> String {
        self.kubectl.run(arguments).expect("kubectl succeeds").trim().to_owned()
    }

    /// Returns what kubectl says, also after a failure.
    fn try_apply(&self, namespace: &str, objects: &[Value]) -> String {
        let path = self.lab.root("m1").join("objects.json");
        let list = json!({"apiVersion": "v1", "kind": "List", "items": objects});
        std::fs::write(&path, list.to_string()).expect("the lab's own directory");
        self.kubectl.output(&format!("apply -n {namespace} -f {}", path.display()))
    }

    #[track_caller]
    fn apply(&self, namespace: &str, objects: &[Value]) {
        let said = self.try_apply(namespace, objects);
        assert!(
            said.lines().all(|line| ["created", "configured", "unchanged"].iter().any(|end| line.ends_with(end))),
            "{said}"
        );
    }

    /// Runs a script in a pod, or a workload's pod. `pod` may begin with `-n NAMESPACE`.
    fn sh(&self, pod: &str, script: &str) -> anyhow::Result<String> {
        let words = ["exec"].into_iter().chain(pod.split(' ')).chain(["--", "sh", "-c", script]);
        Ok(self.kubectl.run(words.into_iter().collect::<Vec<_>>().as_slice())?.trim().to_owned())
    }

    /// Waits until the script prints the text.
    #[track_caller]
    fn prints(&self, pod: &str, script: &str, expected: &str) {
        eventually(script, || {
            let printed = self.sh(pod, script)?;
            ensure!(printed == expected, "{printed:?} instead of {expected:?}");
            Ok(())
        });
    }

    /// Waits until kubectl says something that contains the text.
    #[track_caller]
    fn shows(&self, arguments: &str, expected: &str) {
        eventually(arguments, || {
            let said = self.kubectl.output(arguments).split_whitespace().collect::<Vec<_>>().join(" ");
            ensure!(said.contains(expected), "{said:?} lacks {expected:?}");
            Ok(())
        });
    }
}

fn object(version: &str, kind: &str, name: &str, more: Value) -> Value {
    merged(json!({"apiVersion": version, "kind": kind, "metadata": {"name": name}}), more)
}

/// Merges mappings, and the first items of lists.
fn merged(mut into: Value, more: Value) -> Value {
    match (&mut into, more) {
        (Value::Object(into), Value::Object(more)) => {
            for (key, value) in more {
                let known = into.remove(&key).unwrap_or_default();
                into.insert(key, merged(known, value));
            }
        }
        (Value::Array(into), Value::Array(mut more)) if !more.is_empty() => {
            more[0] = merged(into.remove(0), more[0].take());
            *into = more;
        }
        (_, more) => return more,
    }
    into
}

fn container(name: &str, script: &str) -> Value {
    json!({"name": name, "image": "busybox:test", "command": ["sh", "-c", script]})
}

/// The `spec` of a pod with one container.
fn running(script: &str, more: Value) -> Value {
    merged(json!({"terminationGracePeriodSeconds": 0, "containers": [container("main", script)]}), more)
}

fn pod(name: &str, spec: Value) -> Value {
    object("v1", "Pod", name, json!({"metadata": {"labels": {"app": name}}, "spec": spec}))
}

/// Its pods have the label `app`.
fn workload(kind: &str, name: &str, pod: Value, more: Value) -> Value {
    let template = json!({"metadata": {"labels": {"app": name}}, "spec": pod});
    let spec = json!({"selector": {"matchLabels": {"app": name}}, "template": template});
    object("apps/v1", kind, name, json!({"spec": merged(spec, more)}))
}

fn service(name: &str, spec: Value) -> Value {
    object("v1", "Service", name, json!({"spec": spec}))
}

/// From the host `NAME.test` to the Service `NAME`.
fn ingress(name: &str, port: u16, more: Value) -> Value {
    let path =
        json!({"path": "/", "pathType": "Prefix", "backend": {"service": {"name": name, "port": {"number": port}}}});
    let rules = json!([{"host": format!("{name}.test"), "http": {"paths": [path]}}]);
    object("networking.k8s.io/v1", "Ingress", name, merged(json!({"spec": {"rules": rules}}), more))
}

const IDLE: &str = "exec sleep 600";
