//! skep's own Events, derived from the states of tasks and volumes. Only those of clients are stored.

use std::collections::BTreeMap;

use serde_json::{Value, json};
use skep_proto::model::document::Kind;
use skep_proto::model::document::records::WorkloadProblem;
use skep_proto::model::status::{PodStatus, Reason};
use skep_proto::model::transfer::MoveFailure;
use skep_proto::model::{ClusterVolume, ServiceMode, Task, TaskState, Timestamp, Version};

use super::World;
use super::meta::{content, time, uid};
use super::node;
use super::origin::Origin;
use super::pod_status::{bound_node, explain, lacks_data, lacks_volume};
use crate::kinds::{known, named};

/// Events are shown for at most this many of a service's newest tasks.
const MAX_TASKS: usize = 1000;

/// The fields that have other names in `events.k8s.io`.
const RENAMED: [(&str, &str); 7] = [
    ("involvedObject", "regarding"),
    ("message", "note"),
    ("reportingComponent", "reportingController"),
    ("source", "deprecatedSource"),
    ("firstTimestamp", "deprecatedFirstTimestamp"),
    ("lastTimestamp", "deprecatedLastTimestamp"),
    ("count", "deprecatedCount"),
];

/// Gives an Event the form of this kind's group. Any other object stays as it is.
pub fn convert(kind: &crate::kinds::Kind, object: &mut Value) {
    if kind.kind != "Event" {
        return;
    }
    let Some(fields) = object.as_object_mut() else { return };
    for (core, other) in RENAMED {
        let (from, to) = if kind.group().is_empty() { (other, core) } else { (core, other) };
        let value = fields.remove(from);
        fields.extend(value.map(|value| (to.to_owned(), value)));
    }
    fields.insert("apiVersion".to_owned(), json!(kind.api_version()));
}

impl World {
    pub fn events(&self, namespace: Option<&str>) -> Vec<Value> {
        let is_wanted = |of: &str| namespace.is_none_or(|namespace| namespace == of);
        let mut tasks: Vec<(Task, Origin)> = self
            .0
            .tasks()
            .into_iter()
            .filter(|task| task.service.is_some())
            .map(|task| {
                let origin = Origin::of_task(&task);
                (task, origin)
            })
            .filter(|(_, origin)| is_wanted(&origin.namespace))
            .collect();
        tasks.sort_by_key(|(task, _)| std::cmp::Reverse(task.status.at));
        tasks.truncate(MAX_TASKS);
        let mut found: Vec<Value> = tasks.iter().flat_map(|(task, origin)| self.of_task(task, origin)).collect();
        found.extend(self.problems(namespace));
        found.extend(self.rollouts(namespace));
        found.extend(self.of_claims(namespace));
        found.extend(self.pending_balancers(namespace));
        found
    }

    fn of_task(&self, task: &Task, origin: &Origin) -> Vec<Value> {
        let pod = json!({"kind": "Pod", "apiVersion": "v1", "name": origin.pod_name(task), "namespace": origin.namespace,
            "uid": uid(origin.pod_id(task)), "resourceVersion": task.meta.version.0.to_string()});
        let event = |reason: &str, message: String, at: Timestamp| {
            show(&pod, reason, &message, at, task.meta.version, task.id.0)
        };
        let mut events = Vec::new();
        let node = bound_node(task).and_then(|id| self.0.node(id));
        if let Some(node) = &node {
            let text =
                format!("Successfully assigned {}/{} to {}", origin.namespace, origin.pod_name(task), node::name(node));
            events.push(event("Scheduled", text, task.meta.created_at));
        }
        let status = &task.status;
        let error = status.reason.as_ref().map_or_else(|| status.message.clone(), explain);
        let is_restart = task.restart.is_some_and(|restart| restart.count > 0);
        events.extend(match status.state {
            _ if matches!(status.reason, Some(Reason::BindSourceMissing { .. })) || lacks_volume(task) => {
                Some(event("FailedMount", error, status.at))
            }
            _ if lacks_data(task) => Some(event("Failed", format!("Error: {error}"), status.at)),
            state if state < TaskState::Starting && is_restart && status.reason.is_none() => {
                Some(event("BackOff", "Back-off restarting failed containers".to_owned(), task.meta.created_at))
            }
            TaskState::New | TaskState::Pending if !status.message.is_empty() && node.is_none() => {
                Some(event("FailedScheduling", error, status.at))
            }
            TaskState::Preparing => Some(event("Pulling", status.message.clone(), status.at)),
            TaskState::Running => Some(event("Started", "Started all containers".to_owned(), status.at)),
            TaskState::Complete => Some(event("Completed", "All containers have succeeded".to_owned(), status.at)),
            TaskState::Shutdown => Some(event("Killing", "Stopped all containers".to_owned(), status.at)),
            TaskState::Failed | TaskState::Rejected => Some(event("Failed", error, status.at)),
            TaskState::Orphaned => Some(event("NodeLost", "The node is lost".to_owned(), status.at)),
            _ => None,
        });
        let runs = status.pod.iter().flat_map(PodStatus::last_runs);
        let last = if status.state.is_terminal() { None } else { runs.max_by_key(|(_, end)| end.finished_at) };
        if let Some((container, end)) = last.and_then(|(index, end)| Some((task.spec.containers.get(index)?, end))) {
            let text =
                format!("Back-off restarting failed container {} in pod {}", container.name, origin.pod_name(task));
            // The uid depends on the length of the reason, which is that of "Started".
            let id = task.id.0 ^ (1 << 8);
            events.retain(|known| known["reason"] != "BackOff");
            events.push(show(&pod, "BackOff", &text, end.finished_at, task.meta.version, id));
        }
        events
    }

    /// The latest rollout of each Deployment.
    fn rollouts(&self, namespace: Option<&str>) -> Vec<Value> {
        let kind = known("Deployment");
        let show_one = |document: std::sync::Arc<skep_proto::model::Document>| {
            let service = self.service_of(&document);
            let ServiceMode::Replicated { replicas } = service?.spec.mode else { return None };
            let mut revisions = self.revisions(kind, document.namespace(), document.name());
            let newest = revisions.pop()?.0;
            let before = revisions.pop();
            let object = json!({"kind": kind.kind, "apiVersion": kind.api_version(), "name": document.name(),
                "namespace": document.namespace(), "uid": uid(document.id.0)});
            let event = |text: String, id: u128| {
                show(&object, "ScalingReplicaSet", &text, newest.meta.updated_at, newest.meta.version, id)
            };
            let up = event(format!("Scaled up replica set {} to {replicas}", newest.name()), newest.id.0);
            let down =
                before.map(|(before, _)| event(format!("Scaled down replica set {} to 0", before.name()), before.id.0));
            Some([Some(up), down])
        };
        self.documents(kind, namespace).into_iter().filter_map(show_one).flatten().flatten().collect()
    }

    fn pending_balancers(&self, namespace: Option<&str>) -> Vec<Value> {
        let mut events = Vec::new();
        for document in self.documents(known("Service"), namespace) {
            if content(&document)["spec"]["type"] == "LoadBalancer"
                && self.stored_service(&document)["status"]["loadBalancer"]["ingress"].is_null()
            {
                let object = json!({"kind": "Service", "apiVersion": "v1", "name": document.name(),
                    "namespace": document.namespace(), "uid": uid(document.id.0)});
                let text = "Waiting until it selects a workload, and no other service or route has one of its ports";
                let meta = &document.meta;
                events.push(show(&object, "EnsuringLoadBalancer", text, meta.updated_at, meta.version, document.id.0));
            }
        }
        events
    }

    /// What has failed for the volumes of claims.
    fn of_claims(&self, namespace: Option<&str>) -> Vec<Value> {
        let records = self.0.volumes();
        let failing = records.iter().map(|record| (record.name(), (record, failures(record))));
        let failing: BTreeMap<_, _> = failing.filter(|(_, (_, failures))| !failures.is_empty()).collect();
        let mut events = Vec::new();
        for claim in if failing.is_empty() { Vec::new() } else { self.claims(namespace) } {
            let Some((record, failures)) = claim["spec"]["volumeName"].as_str().and_then(|name| failing.get(name))
            else {
                continue;
            };
            let meta = &claim["metadata"];
            let object = json!({"kind": "PersistentVolumeClaim", "apiVersion": "v1", "name": meta["name"],
                "namespace": meta["namespace"], "uid": meta["uid"]});
            let event = |&VolumeFailure { reason, message, at }| {
                show(&object, reason, message, at, record.meta.version, record.id.0)
            };
            events.extend(failures.iter().map(event));
        }
        events
    }

    /// What keeps the planner from making the service of a workload.
    fn problems(&self, namespace: Option<&str>) -> Vec<Value> {
        let prefix = namespace.map_or_else(|| Kind::Problem.prefix(), |namespace| Kind::Problem.path(namespace, ""));
        let show = |document: std::sync::Arc<skep_proto::model::Document>| {
            let WorkloadProblem { kind, name, message, .. } = document.read().ok()?;
            let kind = named(&kind)?;
            let workload = self.document(kind, document.namespace(), &name)?;
            let object = json!({"kind": kind.kind, "apiVersion": kind.api_version(), "name": name,
                "namespace": document.namespace(), "uid": uid(workload.id.0)});
            Some(show(
                &object,
                "FailedCreate",
                &message,
                document.meta.updated_at,
                document.meta.version,
                document.id.0,
            ))
        };
        self.0.documents(&prefix).into_iter().filter_map(show).collect()
    }
}

struct VolumeFailure<'a> {
    reason: &'static str,
    message: &'a str,
    at: Timestamp,
}

/// The lengths of the reasons differ, since the uid of an event depends on that.
fn failures(record: &ClusterVolume) -> Vec<VolumeFailure<'_>> {
    let history = record.backups.as_ref();
    let failures = [
        ("FailedBackup", history.and_then(|history| history.failure.as_ref())),
        ("FailedMove", record.failure.as_ref()),
        ("FailedRecovery", record.recovery_failure.as_ref()),
    ];
    let failures = failures.into_iter().filter_map(|(reason, failure)| {
        failure.map(|MoveFailure { reason: message, at, .. }| VolumeFailure { reason, message, at: *at })
    });
    let damaged = history.filter(|history| !history.damage.is_empty());
    let damage = damaged.map(|history| VolumeFailure {
        reason: "FailedVerification",
        message: &history.damage,
        at: history.verified_at,
    });
    failures.chain(damage).collect()
}

fn show(object: &Value, reason: &str, message: &str, at: Timestamp, version: Version, id: u128) -> Value {
    let is_warning = reason.starts_with("Failed") || matches!(reason, "NodeLost" | "BackOff");
    // Clients select by the component that reports it in Kubernetes.
    let source = match reason {
        "Scheduled" | "FailedScheduling" => "default-scheduler",
        _ if object["kind"] == "Pod" => "kubelet",
        _ => "skep",
    };
    let name = format!("{}.{:08x}{}", object["name"].as_str().unwrap_or_default(), id >> 96, reason.to_lowercase());
    json!({
        "metadata": {"name": name, "namespace": object["namespace"], "uid": uid(id ^ u128::from(reason.len() as u64)),
            "resourceVersion": version.0.to_string(), "creationTimestamp": time(at)},
        "involvedObject": object, "reason": reason, "message": message, "type": if is_warning { "Warning" } else { "Normal" },
        "source": {"component": source}, "reportingComponent": "skep", "reportingInstance": "",
        "firstTimestamp": time(at), "lastTimestamp": time(at), "eventTime": null, "count": 1,
    })
}
