//! Workloads: stored ones, including later changes made through Docker, and Docker services shown as workloads.

use serde_json::{Value, json};
use skep_proto::labels::{SCHEDULE_LABEL, SUSPENDED_LABEL};
use skep_proto::model::{ContainerSpec, Document, Service, ServiceMode, Task, TaskState};

use super::image::is_pinned_from;
use super::meta::{self, time, uid};
use super::origin::Origin;
use super::revision::{self, REVISION, TEMPLATE_LABEL};
use super::status::{self, Counts};
use super::template::{self, SERVICE_LABEL};
use super::{World, finished};
use crate::kinds::Kind;
use crate::planner::Applied;

/// Annotation of a workload that shows a service of docker: the service's name.
pub const DOCKER: &str = skep_proto::labels::DOCKER_SERVICE_ANNOTATION;

/// Label of the pods of a Job, with its name.
pub const JOB_LABEL: &str = "batch.kubernetes.io/job-name";

/// Such a Job has no service yet.
pub fn is_suspended_job(object: &Value) -> bool {
    object["kind"] == "Job" && object["spec"]["suspend"] == true
}

/// Whether an object's status says that it has succeeded or failed for good. A Job is stored with such a status only if it
/// had finished before the backup from which it is restored. It then gets no service.
pub fn has_ended(object: &Value) -> bool {
    let is_end = |value: &Value| matches!(value.as_str(), Some("Complete" | "Succeeded" | "Failed"));
    let status = &object["status"];
    is_end(&status["phase"]) || status["conditions"].as_array().into_iter().flatten().any(|one| is_end(&one["type"]))
}

impl World {
    pub fn workload(&self, kind: &Kind, namespace: &str, name: &str) -> Option<Value> {
        if let Some(document) = self.document(kind, namespace, name) {
            return Some(self.stored_workload(kind, &document));
        }
        self.docker_service(kind, namespace, name).map(|(service, origin)| self.of_docker(&service, &origin))
    }

    /// Whether the document is a Job or a pod that has succeeded or failed for good.
    pub fn has_finished(&self, document: &Document) -> bool {
        let kind = crate::kinds::of(document).filter(|kind| matches!(kind.kind, "Job" | "Pod"));
        kind.is_some_and(|kind| has_ended(&self.show(kind, document)))
    }

    /// The service of docker that is shown as this workload.
    pub fn docker_service(
        &self,
        kind: &Kind,
        namespace: &str,
        name: &str,
    ) -> Option<(std::sync::Arc<Service>, Origin)> {
        let found = self.0.services().into_iter().find_map(|service| {
            let origin = Origin::of(&service);
            let is_it = origin.is_of_docker()
                && (origin.kind, origin.namespace.as_str(), origin.name.as_str()) == (kind.kind, namespace, name);
            is_it.then_some((service, origin))
        })?;
        self.document(kind, namespace, name).is_none().then_some(found)
    }

    pub fn workloads(&self, kind: &Kind, namespace: Option<&str>) -> Vec<Value> {
        let documents = self.documents(kind, namespace);
        let mut found: Vec<Value> = documents.iter().map(|document| self.stored_workload(kind, document)).collect();
        for service in self.0.services() {
            let origin = Origin::of(&service);
            let is_wanted = origin.is_of_docker()
                && origin.kind == kind.kind
                && namespace.is_none_or(|namespace| namespace == origin.namespace);
            if is_wanted && self.document(kind, &origin.namespace, &origin.name).is_none() {
                found.push(self.of_docker(&service, &origin));
            }
        }
        found
    }

    pub(super) fn stored_workload(&self, kind: &Kind, document: &Document) -> Value {
        let written = meta::content(document);
        let hash = revision::hash(&written["spec"]["template"]);
        let mut object = meta::identified(document, meta::with_defaults(document, written));
        if kind.kind == "ReplicaSet" && revision::owner(&object).is_some() {
            return self.replica_set(document);
        }
        if kind.kind == "Job" && object["spec"]["selector"].is_null() {
            // As Kubernetes makes one: clients find the pods of a Job by it.
            object["spec"]["selector"] = json!({"matchLabels": {JOB_LABEL: document.name()}});
        }
        if kind.kind == "Deployment" {
            let revisions = self.revisions(kind, document.namespace(), document.name());
            let name = format!("{}-{hash}", document.name());
            let current = revisions.iter().find(|(revision, _)| revision.name() == name);
            let number = current.map_or(revisions.len() as u64 + 1, |(_, revision)| revision::number(revision));
            // An undo replaces the annotations, so there are always some.
            object["metadata"]["annotations"][REVISION] = json!(number.to_string());
        }
        let Some(service) = self.service_of(document) else {
            if kind.kind == "Job" && has_ended(&object) {
                return finished(kind, object);
            }
            let is_suspended = is_suspended_job(&object);
            object["status"] =
                json!(if is_suspended { status::suspended(document.meta.created_at) } else { status::none(kind.kind) });
            return finished(kind, object);
        };
        let applied = Applied::of(&service);
        if object["metadata"]["generation"].as_u64() == Some(applied.generation) {
            show_changes(&mut object, &service);
        }
        let tasks = self.0.tasks_of(service.id);
        let mut counts = count(kind.kind, &service, &tasks);
        if kind.kind == "DaemonSet" && tasks.is_empty() {
            // Before its tasks exist it would count as ready.
            counts.desired = self.0.nodes_for(&service);
        }
        if object["spec"]["strategy"]["type"] == "Recreate" && counts.updated < counts.live {
            // The new pods are prepared, but none starts before the old ones have ended.
            counts.live -= counts.updated;
            counts.updated = 0;
        }
        let older =
            tasks.iter().filter(|task| task.desired <= TaskState::Running && task.spec_version != service.iteration());
        let older = older
            .min_by_key(|task| task.slot)
            .map(|task| task.service_labels.get(TEMPLATE_LABEL).map_or("before", String::as_str));
        let revisions = [older.unwrap_or(&hash), &hash].map(|hash| format!("{}-{hash}", document.name()));
        object["status"] = json!(status::of(kind.kind, &service, counts, applied.generation, revisions));
        let versions = tasks.iter().map(|task| task.meta.version.0);
        let version = versions.chain([document.meta.version.0, service.meta.version.0]).max();
        object["metadata"]["resourceVersion"] = json!(version.unwrap_or_default().to_string());
        object
    }

    pub(super) fn of_docker(&self, service: &Service, origin: &Origin) -> Value {
        let annotations = &service.spec.annotations;
        let tasks = self.0.tasks_of(service.id);
        let counts = count(origin.kind, service, &tasks);
        let versions = tasks.iter().map(|task| task.meta.version.0).chain([service.meta.version.0]);
        let template = self.template_of_spec(origin, &annotations.name, &service.spec.task);
        let labels = json!({SERVICE_LABEL: template["metadata"]["labels"][SERVICE_LABEL]});
        let selector = if origin.kind == "ReplicationController" { labels } else { json!({"matchLabels": labels}) };
        let mut spec = json!({"selector": selector, "template": template});
        match service.spec.mode {
            ServiceMode::Replicated { replicas } => spec["replicas"] = json!(replicas),
            ServiceMode::ReplicatedJob { max_concurrent, total_completions } => {
                spec["parallelism"] = json!(max_concurrent);
                spec["completions"] = json!(total_completions);
            }
            ServiceMode::Global | ServiceMode::GlobalJob => {}
        }
        match origin.kind {
            "Deployment" => spec["strategy"] = json!({"type": "RollingUpdate"}),
            "DaemonSet" | "StatefulSet" => spec["updateStrategy"] = json!({"type": "RollingUpdate"}),
            "CronJob" => {
                let label = |key| annotations.labels.get(key).map(String::as_str).unwrap_or_default();
                spec = json!({"schedule": label(SCHEDULE_LABEL), "suspend": label(SUSPENDED_LABEL) == "true",
                    "jobTemplate": {"spec": spec}});
            }
            _ => {}
        }
        let status =
            status::of(origin.kind, service, counts, service.spec_version, [(); 2].map(|()| origin.name.clone()));
        json!({
            "metadata": {
                "name": origin.name, "namespace": origin.namespace, "uid": uid(service.id.0),
                "resourceVersion": versions.max().unwrap_or_default().to_string(),
                "creationTimestamp": time(service.meta.created_at), "generation": service.spec_version,
                "labels": template::shown_labels(&annotations.labels),
                "annotations": {DOCKER: annotations.name, REVISION: "1"},
            },
            "spec": spec, "status": status,
        })
    }
}

fn count(kind: &str, service: &Service, tasks: &[Task]) -> Counts {
    match kind {
        "StatefulSet" | "DaemonSet" => Counts::of(service, &status::members(tasks), service.iteration()),
        _ => Counts::of(service, tasks, service.iteration()),
    }
}

/// Shows what `docker service scale` and `update --image` changed after the planner's last change.
fn show_changes(object: &mut Value, service: &Service) {
    if let (ServiceMode::Replicated { replicas }, true) = (service.spec.mode, object["spec"].get("replicas").is_some())
    {
        object["spec"]["replicas"] = json!(replicas);
    }
    let pod = if object["spec"].get("template").is_some() { "/spec/template/spec" } else { "/spec" };
    let image = |name: &Value| {
        let found = service.spec.task.containers.iter().find(|spec: &&ContainerSpec| *name == spec.name.as_str());
        found.map(|spec| spec.image.clone())
    };
    for list in ["containers", "initContainers"] {
        let containers = object.pointer_mut(&format!("{pod}/{list}")).and_then(Value::as_array_mut);
        for container in containers.into_iter().flatten() {
            let written = container["image"].as_str().unwrap_or_default();
            if let Some(image) = image(&container["name"]).filter(|image| !is_pinned_from(image, written)) {
                container["image"] = json!(image);
            }
        }
    }
}
