//! The runs of CronJobs as Jobs. Nothing is stored of them: a run is the tasks that have its version, as long as they are kept.

use std::collections::BTreeMap;

use serde_json::{Value, json};
use skep_proto::model::{Service, ServiceId, Task, TaskState};

use super::World;
use super::meta::{time, uid};
use super::origin::{Origin, service_names};
use super::status::{Counts, job};
use super::workload::JOB_LABEL;
use crate::kinds::known;

/// The name of a run; `version` is that of its tasks.
pub fn run_name(cron_job: &str, version: u64) -> String {
    format!("{cron_job}-{version}")
}

pub fn id(service: ServiceId, version: u64) -> u128 {
    service.0 ^ u128::from(version)
}

impl World {
    pub fn runs(&self, namespace: Option<&str>) -> Vec<Value> {
        let services = self.0.services().into_iter().map(|service| {
            let origin = Origin::of(&service);
            (service, origin)
        });
        let is_wanted = |origin: &Origin| {
            origin.kind == "CronJob" && namespace.is_none_or(|namespace| namespace == origin.namespace)
        };
        services
            .filter(|(_, origin)| is_wanted(origin))
            .flat_map(|(service, origin)| self.runs_of(&service, &origin))
            .collect()
    }

    pub fn run(&self, namespace: &str, name: &str) -> Option<Value> {
        let (cron_job, version) = name.rsplit_once('-')?;
        version.parse::<u64>().ok()?;
        let by_name = service_names("CronJob", namespace, cron_job).into_iter().chain([cron_job.to_owned()]);
        let services = by_name.filter_map(|name| self.0.service_named(&name));
        let mut runs = services.flat_map(|service| {
            let origin = Origin::of(&service);
            let is_it = (origin.kind, origin.namespace.as_str()) == ("CronJob", namespace);
            if is_it { self.runs_of(&service, &origin) } else { Vec::new() }
        });
        runs.find(|run| run["metadata"]["name"] == name)
    }

    fn runs_of(&self, service: &Service, origin: &Origin) -> Vec<Value> {
        let mut runs: BTreeMap<u64, Vec<Task>> = BTreeMap::new();
        for task in self.0.tasks_of(service.id) {
            runs.entry(task.spec_version).or_default().push(task);
        }
        // Tasks that a user stopped or an update replaced.
        let is_gone =
            |task: &Task| matches!(task.status.state, TaskState::Shutdown | TaskState::Remove | TaskState::Orphaned);
        runs.retain(|_, tasks| !tasks.iter().all(is_gone));
        if runs.is_empty() {
            return Vec::new();
        }
        let kind = known("CronJob");
        let cron_job =
            self.workload(kind, &origin.namespace, &origin.name).unwrap_or_else(|| self.of_docker(service, origin));
        let template = &cron_job["spec"]["jobTemplate"];
        let show = |(version, tasks): (u64, Vec<Task>)| {
            let name = run_name(&origin.name, version);
            let owner = json!({"apiVersion": kind.api_version(), "kind": kind.kind, "name": origin.name,
                "uid": cron_job["metadata"]["uid"], "controller": true, "blockOwnerDeletion": true});
            let mut spec = template["spec"].clone();
            spec["selector"] = json!({"matchLabels": {JOB_LABEL: name}});
            let newest = tasks.iter().map(|task| task.meta.version.0).max().unwrap_or_default();
            let created = tasks.iter().map(|task| task.meta.created_at).min().unwrap_or_default();
            let mut metadata = json!({"name": name, "namespace": origin.namespace, "uid": uid(id(service.id, version)),
                "resourceVersion": newest.to_string(), "creationTimestamp": time(created)});
            if !origin.is_orphan {
                metadata["ownerReferences"] = json!([owner]);
            }
            if template["metadata"]["labels"].is_object() {
                metadata["labels"] = template["metadata"]["labels"].clone();
            }
            let status = job(service, Counts::of(service, &tasks, version));
            json!({"metadata": metadata, "spec": spec, "status": status})
        };
        runs.into_iter().map(show).collect()
    }
}
