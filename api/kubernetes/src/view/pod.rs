//! Pods: the tasks of services. A pod whose containers restart is a sequence of tasks ([`Task::restart`]), of which the
//! newest is shown.
//!
//! The view includes live tasks, tasks that exited by themselves and were not replaced, and all attempts of a job.
//! Tasks that a user removed or an update replaced are omitted, as in Kubernetes.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;

use serde_json::{Value, json};
use skep_proto::model::kube::namespace::{POD_INDEX_LABEL, POD_NAME_LABEL};
use skep_proto::model::{ContainerId, Document, Service, ServiceId, Task, TaskId, TaskState, Timestamp};
use skep_proto::template::task::SHORT_ID;

use super::image::is_pinned_from;
use super::meta::{self, time, uid};
use super::origin::{Origin, service_names};
use super::revision::{self, REVISION_HASH, TEMPLATE_HASH, TEMPLATE_LABEL, kind_of};
use super::run::run_name;
use super::template::{self, SERVICE_LABEL};
use super::workload::JOB_LABEL;
use super::{Key, World, claim, pod_status, record, run};
use crate::kinds::known;
use crate::metadata::Metadata;

/// Where a task runs among those of its service: its slot, or the node of a global one.
fn place(task: &Task) -> u128 {
    if task.slot > 0 { u128::from(task.slot) } else { task.node.map_or(0, |node| node.0) }
}

/// The tasks of one place, and what is needed of their service.
struct Place<'a> {
    tasks: Vec<&'a Task>,
    spec_version: Option<u64>,
    is_job: bool,
}

impl Place<'_> {
    fn is_shown(&self, task: &Task) -> bool {
        let others = || self.tasks.iter().filter(|other| other.id != task.id);
        match task.status.state {
            TaskState::Shutdown | TaskState::Remove | TaskState::Orphaned => false,
            TaskState::Complete | TaskState::Failed | TaskState::Rejected if self.is_job => true,
            // Its replacement is the pod now.
            TaskState::Complete | TaskState::Failed | TaskState::Rejected if task.desired > TaskState::Running => false,
            TaskState::Complete | TaskState::Failed | TaskState::Rejected => {
                let is_newest = !others().any(|other| other.meta.created_at > task.meta.created_at);
                // A failed update attempt is shown next to the old pod until the update is rolled back.
                let is_alone = !others().any(|other| !other.status.state.is_terminal());
                is_newest && (is_alone || self.spec_version == Some(task.spec_version))
            }
            // No node will report the end of a task that was stopped before it had one.
            state => state >= TaskState::Assigned || task.desired <= TaskState::Running,
        }
    }

    /// The task whose containers ran before those of this one, in the same pod; `None` also when it was deleted.
    fn last_run(&self, task: &Task) -> Option<Task> {
        task.restart.filter(|restart| restart.count > 0)?;
        let ended = |other: &&&Task| {
            matches!(other.status.state, TaskState::Failed | TaskState::Complete)
                && other.spec_version == task.spec_version
                && other.meta.created_at < task.meta.created_at
        };
        self.tasks.iter().filter(ended).max_by_key(|other| other.meta.created_at).map(|last| (**last).clone())
    }
}

/// The tasks of pods by namespace and name; `None` for a pod that is only stored.
pub type PodNames = BTreeMap<Key, Option<TaskId>>;

/// What pods have in common, by service and version of its spec.
type Shapes = BTreeMap<(Option<ServiceId>, u64), Value>;

/// A pod, with what is needed to reach its containers.
pub struct PodTask {
    pub task: Task,
}

impl PodTask {
    /// The container's id and index. An empty name selects the first main container.
    pub fn container(&self, name: &str) -> Option<(ContainerId, usize)> {
        let containers = &self.task.spec.containers;
        let is_it =
            |spec: &skep_proto::model::ContainerSpec| name.is_empty() || spec.name == name || spec.name.is_empty();
        let index = containers.iter().position(is_it)?;
        Some((ContainerId::of_task(self.task.id, index), index))
    }
}

impl World {
    /// All pods of a namespace, or of all.
    pub fn pods(&self, namespace: Option<&str>) -> Vec<Value> {
        self.each_pod(&self.pod_names(namespace), None).collect()
    }

    /// The named pods that follow `after`. They are built lazily, because ten thousand take a lot of memory.
    pub fn each_pod<'a>(&'a self, names: &'a PodNames, after: Option<&Key>) -> impl Iterator<Item = Value> + use<'a> {
        let mut shapes = Shapes::default();
        let start = after.map_or(Bound::Unbounded, |after| Bound::Excluded(after.clone()));
        let later = names.range((start, Bound::Unbounded));
        later.filter_map(move |((namespace, name), task)| match task.and_then(|id| self.0.task(id)) {
            Some(task) => Some(self.pod_of(&task, &mut shapes)),
            None => self.without_task(namespace, name),
        })
    }

    pub fn pod_names(&self, namespace: Option<&str>) -> PodNames {
        let mut places: BTreeMap<(ServiceId, u128), Vec<Task>> = BTreeMap::new();
        for task in self.0.tasks() {
            if let Some(service) = task.service {
                places.entry((service, place(&task))).or_default().push(task);
            }
        }
        // Several tasks may briefly share a name, as in a StatefulSet: the newest wins.
        let mut named: BTreeMap<Key, (Timestamp, TaskId)> = BTreeMap::new();
        for ((service, _), tasks) in &places {
            let place = self.place_of(*service, tasks.iter().collect());
            for task in tasks.iter().filter(|task| place.is_shown(task)) {
                let origin = Origin::of_task(task);
                if namespace.is_none_or(|namespace| namespace == origin.namespace) && !self.is_deleted(&origin) {
                    let name = origin.pod_name(task);
                    let this = (task.meta.created_at, task.id);
                    let newest = named.entry((origin.namespace, name)).or_insert(this);
                    *newest = this.max(*newest);
                }
            }
        }
        let mut all: PodNames = named.into_iter().map(|(key, (_, id))| (key, Some(id))).collect();
        let held = self
            .records(namespace)
            .into_iter()
            .filter(|record| record.ended_pod().is_some())
            .map(|record| record.document);
        for document in self.documents(known("Pod"), namespace).into_iter().chain(held) {
            all.entry((document.namespace().to_owned(), document.name().to_owned())).or_insert(None);
        }
        all
    }

    /// Namespace and name of the pods in a task's place.
    pub fn pods_beside(&self, service: ServiceId, task: &Task) -> Vec<(String, String)> {
        let key = |task: &Task| {
            let origin = Origin::of_task(task);
            let name = origin.pod_name(task);
            (origin.namespace, name)
        };
        self.0.tasks_in_slot(service, task.slot, task.node).iter().map(key).collect()
    }

    /// Pods by namespace and name.
    pub fn named_pods<'a>(&self, keys: impl Iterator<Item = &'a (String, String)>) -> Vec<Value> {
        let mut shapes = Shapes::default();
        keys.filter_map(|(namespace, name)| self.pod_like(namespace, name, &mut shapes)).collect()
    }

    pub fn pod(&self, namespace: &str, name: &str) -> Option<Value> {
        self.pod_like(namespace, name, &mut Shapes::default())
    }

    fn pod_like(&self, namespace: &str, name: &str, shapes: &mut Shapes) -> Option<Value> {
        let Some(PodTask { task }) = self.pod_task(namespace, name) else {
            return self.without_task(namespace, name);
        };
        Some(self.pod_of(&task, shapes))
    }

    fn pod_of(&self, task: &Task, shapes: &mut Shapes) -> Value {
        let origin = Origin::of_task(task);
        if let Some(document) = self.document_of_pod(&origin) {
            return self.stored_pod(&document, Some(task));
        }
        let mut pod = self.shape(task, &origin, shapes);
        identify(task, &origin, &mut pod);
        self.add_state(task, &origin, &mut pod);
        self.record(&origin.namespace, &origin.pod_name(task)).inspect(|record| record.add_to(&mut pod));
        pod
    }

    fn without_task(&self, namespace: &str, name: &str) -> Option<Value> {
        let stored = self.document(known("Pod"), namespace, name).map(|document| self.stored_pod(&document, None));
        stored.or_else(|| self.record(namespace, name)?.ended_pod())
    }

    /// The document of a bare pod.
    fn document_of_pod(&self, origin: &Origin) -> Option<Arc<Document>> {
        if origin.kind != "Pod" {
            return None;
        }
        self.0.document_with(origin.document?)
    }

    /// A bare pod ends with its document, even if its containers are still being stopped.
    fn is_deleted(&self, origin: &Origin) -> bool {
        origin.kind == "Pod" && origin.document.is_some() && self.document_of_pod(origin).is_none()
    }

    pub(super) fn bare_pod(&self, document: &Document) -> Value {
        let task = self.pod_task(document.namespace(), document.name()).map(|pod| pod.task);
        self.stored_pod(document, task.as_ref().filter(|task| Origin::of_task(task).document == Some(document.id)))
    }

    fn stored_pod(&self, document: &Document, task: Option<&Task>) -> Value {
        let mut pod = meta::stored(document);
        let of_clients = pod["status"].take();
        template::complete(&mut pod["spec"]);
        match task {
            Some(task) => self.add_state(task, &Origin::of_task(task), &mut pod),
            None => {
                let phase = if Metadata::read(&pod).is_terminating() { "Unknown" } else { "Pending" };
                pod["status"] = json!({"phase": phase, "qosClass": template::quality(&pod["spec"])});
            }
        }
        record::add_status(&of_clients, &mut pod["status"]);
        pod
    }

    fn place_of<'a>(&self, service: ServiceId, tasks: Vec<&'a Task>) -> Place<'a> {
        let service = self.0.service(service);
        let is_job = service.as_ref().is_some_and(|service| service.spec.mode.is_job());
        Place { tasks, spec_version: service.map(|service| service.iteration()), is_job }
    }

    fn with_place<T>(&self, task: &Task, look: impl FnOnce(&Place<'_>) -> T) -> T {
        let service = task.service.unwrap_or(ServiceId(0));
        look(&self.place_of(service, self.0.tasks_in_slot(service, task.slot, task.node).iter().collect()))
    }

    /// The task whose containers ran before those of this one, in the same pod.
    pub fn last_run(&self, task: &Task) -> Option<Task> {
        task.restart?;
        self.with_place(task, |place| place.last_run(task))
    }

    /// The task of a pod.
    pub fn pod_task(&self, namespace: &str, name: &str) -> Option<PodTask> {
        let is_it = |task: &Task| {
            let origin = Origin::of_task(task);
            task.service.is_some()
                && origin.namespace == namespace
                && origin.pod_name(task) == name
                && !self.is_deleted(&origin)
        };
        // The end of most names is the start of the id of the pod's first task.
        let by_id = name.rsplit_once('-').filter(|(_, id)| id.len() == SHORT_ID).and_then(|(_, id)| {
            let ids = self.0.task_ids_with_prefix(id).into_iter().chain(self.0.restarted_tasks(id));
            let tasks = ids.filter_map(|id| self.0.task(id)).filter(is_it);
            tasks.max_by_key(|task| task.meta.created_at)
        });
        if let Some(task) = by_id {
            return self.with_place(&task, |place| place.is_shown(&task)).then_some(PodTask { task });
        }
        let owner = name.rsplit_once('-').map_or(name, |(owner, _)| owner);
        let of_kind = |(kind, name): (&str, &str)| {
            service_names(kind, namespace, name).into_iter().chain([name.to_owned()]).collect::<Vec<_>>()
        };
        let services: Vec<_> = [("StatefulSet", owner), ("Pod", name)].into_iter().flat_map(of_kind).collect();
        let mut named: Vec<_> = services.iter().filter_map(|name| self.0.service_named(name)).collect();
        if named.is_empty() {
            named = self.0.services_being_removed();
            named.retain(|service| services.contains(&service.spec.annotations.name));
        }
        let tasks = named.iter().flat_map(|service| self.0.tasks_of(service.id)).filter(is_it);
        let shown = tasks.filter(|task| self.with_place(task, |place| place.is_shown(task)));
        shown.max_by_key(|task| task.meta.created_at).map(|task| PodTask { task })
    }

    /// The labels and `spec` that a task has from its template.
    pub fn shape_of(&self, task: &Task) -> Value {
        self.new_shape(task, &Origin::of_task(task))
    }

    /// What a pod has in common with the others of its service and template: labels, controller and `spec`.
    fn shape(&self, task: &Task, origin: &Origin, known: &mut Shapes) -> Value {
        known.entry((task.service, task.spec_version)).or_insert_with(|| self.new_shape(task, origin)).clone()
    }

    fn new_shape(&self, task: &Task, origin: &Origin) -> Value {
        let service = task.service.and_then(|id| self.0.service(id));
        let mut pod = self.template(task, origin, service.as_deref());
        // The task's spec is authoritative for what runs, even during an update.
        for container in pod["spec"]["containers"].as_array_mut().into_iter().flatten() {
            let name = container["name"].as_str().unwrap_or_default();
            let written = container["image"].as_str().unwrap_or_default();
            let of_name = task.spec.containers.iter().find(|spec| spec.name == name);
            if let Some(spec) = of_name.filter(|spec| !is_pinned_from(&spec.image, written)) {
                container["image"] = json!(spec.image);
            }
        }
        template::complete(&mut pod["spec"]);
        let meta = &mut pod["metadata"];
        meta["namespace"] = json!(origin.namespace);
        let job = match origin.kind {
            "Job" => Some(origin.name.clone()),
            "CronJob" => Some(run_name(&origin.name, task.spec_version)),
            _ => None,
        };
        if let Some(job) = job {
            meta["labels"][JOB_LABEL] = json!(job);
            meta["labels"]["job-name"] = json!(job);
        }
        // The runs of an orphaned CronJob keep their pods.
        let is_orphan = origin.kind != "CronJob" && service.as_deref().is_some_and(|one| Origin::of(one).is_orphan);
        if origin.kind != "Pod" && !is_orphan {
            let (owner, hash) = self.owner(task, origin, service.as_deref());
            meta["ownerReferences"] = json!([owner]);
            if let Some(hash) = hash {
                meta["labels"][TEMPLATE_HASH] = hash;
            }
        }
        match (origin.kind, task.service_labels.get(TEMPLATE_LABEL)) {
            ("StatefulSet", Some(hash)) => meta["labels"][REVISION_HASH] = json!(format!("{}-{hash}", origin.name)),
            ("DaemonSet", Some(hash)) => meta["labels"][REVISION_HASH] = json!(hash),
            _ => {}
        }
        pod
    }

    /// Adds the node and the status of a task, and the pod's one version: that of whatever changed last.
    fn add_state(&self, task: &Task, origin: &Origin, pod: &mut Value) {
        let node = pod_status::bound_node(task).and_then(|id| self.0.node(id));
        if let Some(node) = &node {
            pod["spec"]["nodeName"] = json!(super::node::name(node));
        }
        pod["metadata"]["resourceVersion"] = json!(meta::version_of(pod).max(task.meta.version.0).to_string());
        let host = node.and_then(|node| node.address.or_else(|| node.description.data_path.first().copied()));
        let service = task.service.and_then(|id| self.0.service(id));
        let context = pod_status::Context {
            last_run: self.last_run(task),
            is_job: service.is_some_and(|service| service.spec.mode.is_job()),
            host: host.map(|address| address.to_string()),
        };
        pod["status"] = pod_status::of(task, &context);
        pod["status"]["qosClass"] = json!(template::quality(&pod["spec"]));
        self.add_guests(task, &origin.namespace, &origin.pod_name(task), pod);
    }

    /// `metadata` and `spec` of the pod: those of the manifest that the task was created from, as far as that is known.
    fn template(&self, task: &Task, origin: &Origin, service: Option<&Service>) -> Value {
        if let Some(revision) = self.revision_of(task, origin) {
            return revision::template(&meta::stored(&revision));
        }
        let kind = crate::kinds::named(origin.kind);
        let current = service.filter(|service| origin.document.is_some() && service.spec_version == task.spec_version);
        let document = current.and_then(|_| self.document(kind?, &origin.namespace, &origin.name));
        let object = document.map(|document| meta::stored(&document));
        let template = object.and_then(|object| match origin.kind {
            "CronJob" => object.pointer("/spec/jobTemplate/spec/template").cloned(),
            _ => object.pointer("/spec/template").cloned(),
        });
        template.unwrap_or_else(|| {
            let mut made = self.template_of_spec(origin, &task.service_name, &task.spec);
            if origin.document.is_some()
                && let Some(labels) = made["metadata"]["labels"].as_object_mut()
            {
                labels.remove(SERVICE_LABEL);
            }
            made
        })
    }

    /// The revision of its workload that a task was created from.
    fn revision_of(&self, task: &Task, origin: &Origin) -> Option<Arc<Document>> {
        let hash = task.service_labels.get(TEMPLATE_LABEL)?;
        let of = kind_of(known(origin.kind))?;
        self.document(of, &origin.namespace, &format!("{}-{hash}", origin.name))
    }

    /// The controller of a pod, and the hash of its template: the ReplicaSet of a Deployment, the run of a CronJob.
    fn owner(&self, task: &Task, origin: &Origin, service: Option<&Service>) -> (Value, Option<Value>) {
        let kind = known(origin.kind);
        let reference = |kind: &crate::kinds::Kind, name: &str, id: u128| {
            json!({"apiVersion": kind.api_version(), "kind": kind.kind, "name": name, "uid": uid(id), "controller": true,
                "blockOwnerDeletion": true})
        };
        if let ("CronJob", Some(service)) = (origin.kind, service) {
            let id = run::id(service.id, task.spec_version);
            return (reference(known("Job"), &run_name(&origin.name, task.spec_version), id), None);
        }
        let Some(document) = self.document(kind, &origin.namespace, &origin.name) else {
            return (reference(kind, &origin.name, service.map_or(0, |service| service.id.0)), None);
        };
        let of_task = self.revision_of(task, origin).or_else(|| {
            // A stored service may lack the label of its template.
            Some(self.revisions(kind, &origin.namespace, &origin.name).pop()?.0)
        });
        let replica_set =
            of_task.filter(|revision| revision.resource() == known("ReplicaSet").resource()).map(|revision| {
                let hash = meta::content(&revision)["metadata"]["labels"][TEMPLATE_HASH].clone();
                (reference(known("ReplicaSet"), revision.name(), revision.id.0), Some(hash))
            });
        replica_set.unwrap_or_else(|| (reference(kind, &origin.name, document.id.0), None))
    }
}

/// Adds the fields that distinguish a pod from the others of its workload.
fn identify(task: &Task, origin: &Origin, pod: &mut Value) {
    let name = origin.pod_name(task);
    if origin.kind == "StatefulSet" {
        claim::mount(&mut pod["spec"], &name);
        pod["metadata"]["labels"][POD_NAME_LABEL] = json!(name);
        pod["metadata"]["labels"][POD_INDEX_LABEL] = json!(task.slot.saturating_sub(1).to_string());
    }
    let grace = pod["spec"]["terminationGracePeriodSeconds"].clone();
    let meta = &mut pod["metadata"];
    meta["name"] = json!(name);
    meta["uid"] = json!(uid(origin.pod_id(task)));
    meta["creationTimestamp"] = json!(time(pod_status::created_at(task)));
    if task.desired >= TaskState::Shutdown && !task.status.state.is_terminal() {
        meta["deletionTimestamp"] = json!(time(task.meta.updated_at));
        meta["deletionGracePeriodSeconds"] = grace;
    }
}
