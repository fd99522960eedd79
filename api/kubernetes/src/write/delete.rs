//! Deletions and evictions by clients. A stored object takes the path of [`Deletion`]; a workload's pod is replaced.

use std::collections::BTreeSet;
use std::sync::Arc;

use serde_json::{Map, Value, json};
use skep_core::stacks::Step;
use skep_proto::model::role::Role;
use skep_proto::model::{Document, NodeState, ServiceId, Task, TaskState};

use super::claim;
use super::object::to_document;
use super::store::{Answer, Decide, Decision, Store, Write};
use crate::collector::deletion::Deletion;
use crate::kinds::{Class, Kind, known};
use crate::metadata::{Metadata, ORPHAN};
use crate::options::{DeleteOptions, Propagation};
use crate::refusal::Refusal;
use crate::request::RequestTarget;
use crate::selector::{Selector, matches_label_selector};
use crate::types::pod::{Phase, Pod};
use crate::view::World;
use crate::view::budget::{Budget, is_healthy};
use crate::view::builtin::is_builtin;
use crate::view::meta::{self, time};
use crate::view::namespace::is_permanent;
use crate::view::origin::Origin;
use crate::webhook::admission::Attempt;
use crate::webhook::config::Operation;

impl Decide for DeleteOptions {
    fn attempt(&self, world: &World, target: &RequestTarget) -> Result<Attempt, Refusal> {
        let kind = &target.kind;
        let namespace = target.namespace();
        let name = target.name();
        let live = world.get(kind, namespace, name).ok_or_else(|| Refusal::not_found(kind, name))?;
        if target.sub == "eviction" {
            let eviction = json!({"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": name, "namespace": namespace}});
            return Ok(Attempt::new(Operation::Create, eviction, Value::Null));
        }
        let mut attempt = Attempt::new(Operation::Delete, Value::Null, live);
        let policy = self.propagation.map(|policy| format!("{policy:?}"));
        crate::patch::merge(
            &mut attempt.options,
            &json!({"propagationPolicy": policy, "gracePeriodSeconds": self.grace_seconds}),
        );
        Ok(attempt)
    }

    fn decide(&self, world: &World, target: &RequestTarget, mutated: Option<Value>) -> Result<Decision, Refusal> {
        match (mutated, target.sub.as_str()) {
            (Some(_), _) => {
                Err(Refusal::new(500, "InternalError", "an admission webhook attempted to modify a deletion"))
            }
            (None, "eviction") => evict(world, target, self),
            (None, _) => decide(world, target, self),
        }
    }
}

/// Removes an object. The answer is the object if it is still terminating, otherwise a `Status`.
fn decide(world: &World, target: &RequestTarget, options: &DeleteOptions) -> Result<Decision, Refusal> {
    let DeleteOptions { grace_seconds, uid, version, propagation, role } = options;
    let kind = &target.kind;
    let namespace = target.namespace();
    let name = target.name();
    let live = world.get(kind, namespace, name).ok_or_else(|| Refusal::not_found(kind, name))?;
    let document = world.document(kind, namespace, name);
    if *role < Role::Admin && (kind.kind != "Pod" || document.is_some()) {
        return Err(for_admins());
    }
    let current = live["metadata"]["resourceVersion"].as_str().and_then(|text| text.parse().ok());
    if uid.as_ref().is_some_and(|uid| live["metadata"]["uid"] != **uid)
        || version.is_some_and(|read| Some(read) < current)
    {
        return Err(Refusal::conflict(kind, name));
    }
    let mut warnings = Vec::new();
    let is_forced = kind.kind == "Pod" && document.is_none() && *grace_seconds == Some(0);
    let abandoned = if is_forced { abandon_member(world, target) } else { Vec::new() };
    if (is_forced && abandoned.is_empty()) || (kind.kind == "Pod" && grace_seconds.is_some_and(|seconds| seconds > 0)) {
        warnings
            .push("gracePeriodSeconds has no effect: a pod stops within its terminationGracePeriodSeconds".to_owned());
    }
    if kind.kind == "PersistentVolumeClaim" {
        claim::check_unused(world, namespace, name)?;
        warnings.extend(claim::restarted_members(world, namespace, name));
    }
    if kind.kind == "PersistentVolume" && live["status"]["phase"] == "Bound" {
        return Err(Refusal::forbidden(format!("persistentvolumes \"{name}\" is bound to a claim: delete that first")));
    }
    if kind.kind == "StorageClass" {
        warnings.extend(claim::left_unprotected(world, &live));
    }
    let write = match (kind.kind, &document) {
        ("Pod", None) => {
            return Ok(Decision::new(abandoned.into_iter().chain(stop_pod(world, target)?), live, warnings));
        }
        ("Namespace", _) if is_permanent(name) => {
            let text = format!("namespaces \"{name}\" is forbidden: this namespace may not be deleted");
            return Err(Refusal::forbidden(text));
        }
        // A stack that docker made has no document yet.
        ("Namespace", None) => {
            let metadata = json!({"name": name, "deletionTimestamp": time(world.0.now())});
            Write::Put(to_document(
                kind,
                "",
                name,
                None,
                json!({"apiVersion": "v1", "kind": kind.kind, "metadata": metadata}),
            )?)
        }
        ("Node", _) => Write::RemoveNode(world.node_named(name).ok_or_else(|| Refusal::not_found(kind, name))?.id),
        // Kubernetes creates it again. Without the uid in the answer, kubectl does not wait until it is gone.
        (_, None) if is_builtin(kind, namespace, name) => {
            return Ok(Decision::new([], done(target, &json!({"metadata": {"uid": ""}})), warnings));
        }
        (_, None) => match docker_workload(world, kind, namespace, name) {
            Some(_) if *propagation == Some(Propagation::Orphan) => {
                return Err(Refusal::bad(format!("{name} is a service of docker, which cannot go without its pods")));
            }
            Some(service) => Write::RemoveService(service),
            None if kind.kind == "Job" => {
                return Err(Refusal::no_method(format!(
                    "Job {name} is a run of a CronJob: delete that, or the service that it has left (docker service rm)"
                )));
            }
            None => return Err(Refusal::no_method(format!("{} {name} goes with what it is made from", kind.name()))),
        },
        // Releasing a service changes its spec, and a job runs again after any change.
        ("Job", Some(document)) if orphans(document, *propagation) && world.service_of(document).is_some() => {
            return Err(Refusal::bad(format!(
                "the pods of Job {name} cannot be orphaned: delete them with it (--cascade=background)"
            )));
        }
        (_, Some(document)) => {
            let deletion = Deletion { propagation: *propagation, grace_seconds: *grace_seconds };
            return Ok(answered(target, stored(world, target, document, deletion), live, warnings));
        }
    };
    Ok(answered(target, vec![write], live, warnings))
}

fn orphans(document: &Document, propagation: Option<Propagation>) -> bool {
    match propagation {
        Some(policy) => policy == Propagation::Orphan,
        None => Metadata::of(document).finalizers.iter().any(|finalizer| finalizer == ORPHAN),
    }
}

fn stored(world: &World, target: &RequestTarget, document: &Document, mut deletion: Deletion) -> Vec<Write> {
    if target.kind.kind == "Namespace" {
        // Its objects go with it, whatever the client asks for.
        deletion.propagation = None;
    }
    match deletion.step(world, document) {
        Some(Step::Put(draft)) => vec![Write::Put(draft.into_document(&mut rand::rng()))],
        Some(_) => vec![Write::RemoveDocument(document.id, document.meta.version)],
        None => Vec::new(),
    }
}

fn answered(target: &RequestTarget, writes: Vec<Write>, live: Value, warnings: Vec<String>) -> Decision {
    match writes.last() {
        Some(Write::Put(marked)) => {
            let mut object = live;
            let marked = meta::content(marked);
            for key in ["deletionTimestamp", "deletionGracePeriodSeconds", "finalizers"] {
                marked["metadata"].get(key).inspect(|value| object["metadata"][key] = (*value).clone());
            }
            Decision::new(writes, object, warnings).rereading(target.name())
        }
        None => Decision::new(writes, live, warnings),
        Some(_) => Decision::new(writes, done(target, &live), warnings),
    }
}

/// Removes all objects that a selector matches.
pub async fn all(
    store: &Store<'_>,
    target: &RequestTarget,
    selector: &Selector,
    options: &DeleteOptions,
) -> Result<Answer, Refusal> {
    if options.role < Role::Admin {
        return Err(for_admins());
    }
    let kind = &target.kind;
    let world = store.current().await?;
    let found = world.matching(&store.converted(&world, target).await?.kind, target.namespace.as_deref(), selector);
    let mut warnings = Vec::new();
    for object in &found {
        let text = |key: &str| {
            let applies = key == "name" || kind.namespaced;
            if applies { object["metadata"][key].as_str().map(str::to_owned) } else { None }
        };
        let one = RequestTarget { namespace: text("namespace"), name: text("name"), ..target.clone() };
        let options = options.clone();
        match store.settle(&one, Arc::new(options)).await {
            Ok(answer) => warnings = answer.warnings,
            // Removed with another one, or computed.
            Err(refusal) if refusal.code == 404 || (refusal.code == 405 && kind.class != Class::Computed) => {}
            Err(refusal) => return Err(refusal),
        }
    }
    let object = json!({"kind": kind.list_name(), "apiVersion": kind.api_version(), "metadata": {}, "items": found});
    Ok(Answer { object, is_new: false, warnings })
}

/// Stops a pod; its workload gets another one on a node that takes pods. Nothing replaces a bare pod, here as in Kubernetes.
fn evict(world: &World, target: &RequestTarget, options: &DeleteOptions) -> Result<Decision, Refusal> {
    let pod = world.get(&target.kind, target.namespace(), target.name());
    // `kubectl drain` continues where a pod is gone.
    let pod = pod.filter(|pod| !Pod::of(pod).has_ended());
    let pod = pod.ok_or_else(|| Refusal::not_found(&target.kind, target.name()))?;
    let Decision { writes, answer, reread: _ } = decide(world, target, options)?;
    let writes = [charge_budgets(world, target.namespace(), &pod)?, writes].concat();
    Ok(Decision { writes, answer: Answer { object: done(target, &pod), is_new: true, ..answer }, reread: None })
}

/// Refuses an eviction that a PodDisruptionBudget does not allow. The writes record the pod in its budgets, so that of
/// concurrent evictions one is decided again.
fn charge_budgets(world: &World, namespace: &str, pod: &Value) -> Result<Vec<Write>, Refusal> {
    let kind = known("PodDisruptionBudget");
    let mut writes = Vec::new();
    let typed = Pod::of(pod);
    let is_exempt = typed.status.phase == Phase::Pending || typed.is_terminating();
    if is_exempt {
        return Ok(writes);
    }
    for document in &world.documents(kind, Some(namespace)) {
        let mut object = document.object()?;
        if !matches_label_selector(&object["spec"]["selector"], &pod["metadata"]["labels"]) {
            continue;
        }
        let Budget { healthy, desired, .. } = world.budget(namespace, &object["spec"]);
        // Evictions that are recorded, but whose pods are not stopping yet.
        let is_pending = |(name, uid): &(&String, &Value)| {
            pod["metadata"]["name"] != **name
                && world
                    .pod(namespace, name)
                    .is_some_and(|other| other["metadata"]["uid"] == **uid && is_healthy(&other))
        };
        let pending = object["status"]["evicted"].as_object().into_iter().flatten().filter(is_pending);
        let mut pending: Map<String, Value> = pending.map(|(name, uid)| (name.clone(), uid.clone())).collect();
        let is_free = !is_healthy(pod) && object["spec"]["unhealthyPodEvictionPolicy"] == "AlwaysAllow";
        if !is_free && healthy < desired + pending.len() as u64 + u64::from(is_healthy(pod)) {
            let text = "Cannot evict pod as it would violate the pod's disruption budget.";
            let mut refusal = Refusal::new(429, "TooManyRequests", text);
            let why = format!(
                "The disruption budget {} needs {desired} healthy pods and has {healthy} currently",
                document.name()
            );
            refusal.details = json!({"causes": [{"reason": "DisruptionBudget", "message": why}]});
            return Err(refusal);
        }
        pending.insert(pod["metadata"]["name"].as_str().unwrap_or_default().to_owned(), pod["metadata"]["uid"].clone());
        object["status"] = json!({"evicted": pending});
        writes.push(Write::Put(to_document(kind, namespace, document.name(), Some(document), object)?));
    }
    Ok(writes)
}

/// The service of Docker that is shown as this workload.
fn docker_workload(world: &World, kind: &Kind, namespace: &str, name: &str) -> Option<ServiceId> {
    if kind.class != Class::Workload {
        return None;
    }
    world.docker_service(kind, namespace, name).map(|(service, _)| service.id)
}

fn for_admins() -> Refusal {
    Refusal::forbidden("operators stop single pods of a workload, which are replaced; the rest needs the role admin")
}

/// A forced deletion frees the name of a StatefulSet's member without waiting for the nodes that do not answer.
fn abandon_member(world: &World, target: &RequestTarget) -> Vec<Write> {
    let pod = world.pod_task(target.namespace(), target.name()).map(|pod| pod.task);
    let Some(pod) = pod.filter(|task| Origin::of_task(task).kind == "StatefulSet") else { return Vec::new() };
    let removed = world.0.services_being_removed().into_iter();
    let removed = removed.filter(|service| service.spec.annotations.name == pod.service_name).map(|service| service.id);
    let services: BTreeSet<_> = removed.chain(pod.service).collect();
    let is_unseen = |task: &Task| {
        let node = task.node.and_then(|node| world.0.node(node));
        !task.status.state.is_terminal() && node.is_some_and(|node| node.state != NodeState::Ready)
    };
    let tasks = services.into_iter().flat_map(|service| world.0.tasks_in_slot(service, pod.slot, None));
    tasks.filter(is_unseen).map(|task| Write::AbandonTask(task.id)).collect()
}

/// `None` for a pod that only its finalizers hold.
fn stop_pod(world: &World, target: &RequestTarget) -> Result<Option<Write>, Refusal> {
    let name = target.name();
    let Some(pod) = world.pod_task(target.namespace(), name) else { return Ok(None) };
    // The job counts completions by its task records.
    if pod.task.status.state == TaskState::Complete && Origin::of_task(&pod.task).kind == "Job" {
        return Err(Refusal::forbidden(format!("pod {name} has completed, and goes with its Job: delete that")));
    }
    Ok(Some(Write::StopTask(pod.task.id)))
}

fn done(target: &RequestTarget, live: &Value) -> Value {
    json!({"kind": "Status", "apiVersion": "v1", "metadata": {}, "status": "Success",
        "details": {"name": target.name(), "group": target.kind.group(), "kind": target.kind.plural(),
            "uid": live["metadata"]["uid"]}})
}
