//! Removes objects. A workload's service ends when the planner finds no document for it; pods are replaced.

use serde_json::{Value, json};
use skep_backend::ControlPlane;
use skep_backend::control::ControlError;
use skep_proto::model::document::DOCUMENT_LABEL;
use skep_proto::model::secret::SecretData;
use skep_proto::model::{Document, DocumentId, Meta, TaskState, Version};

use super::TRIES;
use crate::kinds::{Class, known};
use crate::refusal::Refusal;
use crate::request::Target;
use crate::selector::Selector;
use crate::view::meta::{self, time};
use crate::view::namespace::is_permanent;
use crate::view::origin::Origin;
use crate::view::{World, meta as shown};

/// Removes an object; `options` are the request's `DeleteOptions`. Returns the object if it is still terminating,
/// otherwise a `Status`.
pub async fn delete(
    control: &dyn ControlPlane,
    target: &Target,
    options: &Value,
    is_dry_run: bool,
) -> Result<Value, Refusal> {
    let (kind, namespace, name) = (target.kind, target.namespace(), target.name());
    for _ in 0..TRIES {
        let world = World(control.current_state().await?);
        let live = world.get(kind, namespace, name).ok_or_else(|| Refusal::not_found(kind, name))?;
        check(target, options, &live)?;
        if is_dry_run {
            return Ok(done(target, &live));
        }
        match kind.kind {
            "Pod" if world.document(kind, namespace, name).is_none() => {
                stop_pod(control, &world, namespace, name).await?;
                return Ok(live);
            }
            "Namespace" => {
                end_namespace(control, &world, name).await?;
                return Ok(live);
            }
            "Node" => {
                control.remove_node(name, false).await?;
                return Ok(done(target, &live));
            }
            _ => {}
        }
        let Some(document) = world.document(kind, namespace, name) else {
            let is_run = || kind.kind == "Job" && world.run(namespace, name).is_some();
            if kind.class == Class::Computed || matches!(kind.kind, "Service" | "PersistentVolumeClaim") || is_run() {
                return Err(Refusal::no_method(format!("{} {name} goes with what it is made from", kind.kind)));
            }
            // A service of docker.
            let (service, _) =
                world.docker_service(kind, namespace, name).ok_or_else(|| Refusal::not_found(kind, name))?;
            control.remove_service(&service.id.to_string()).await?;
            return Ok(done(target, &live));
        };
        if options["propagationPolicy"] == "Orphan" {
            leave_service(control, &world, &document).await?;
        }
        let result = match has_finalizers(&live) {
            true => mark(control, &document).await,
            false => control.remove_document(document.id, document.meta.version).await,
        };
        match result {
            Ok(()) if has_finalizers(&live) => {
                return Ok(World(control.state()).get(kind, namespace, name).unwrap_or(live));
            }
            Ok(()) | Err(ControlError::NotFound { .. }) => return Ok(done(target, &live)),
            Err(ControlError::OutOfSequence) => {}
            Err(error) => return Err(error.into()),
        }
    }
    Err(Refusal::conflict(kind, name))
}

/// Removes all objects that a selector matches.
pub async fn delete_all(
    control: &dyn ControlPlane,
    target: &Target,
    selector: &Selector,
    options: &Value,
    is_dry_run: bool,
) -> Result<Vec<Value>, Refusal> {
    let world = World(control.current_state().await?);
    let found: Vec<Value> = world
        .list(target.kind, target.namespace.as_deref())
        .into_iter()
        .filter(|object| selector.matches(object))
        .collect();
    for object in &found {
        let text = |key: &str| object["metadata"][key].as_str().map(str::to_owned);
        let one = Target { namespace: text("namespace"), name: text("name"), ..target.clone() };
        match delete(control, &one, options, is_dry_run).await {
            Ok(_) => {}
            // Removed with another one.
            Err(refusal) if refusal.code == 404 => {}
            Err(refusal) => return Err(refusal),
        }
    }
    Ok(found)
}

/// Stops a pod; its workload gets another one on a node that takes pods.
pub async fn evict(control: &dyn ControlPlane, target: &Target, is_dry_run: bool) -> Result<Value, Refusal> {
    let world = World(control.current_state().await?);
    let (namespace, name) = (target.namespace(), target.name());
    let pod = world.get(target.kind, namespace, name).ok_or_else(|| Refusal::not_found(target.kind, name))?;
    // `kubectl drain` continues where a pod is gone.
    if matches!(pod["status"]["phase"].as_str(), Some("Succeeded" | "Failed")) {
        return Err(Refusal::not_found(target.kind, name));
    }
    if world.document(target.kind, namespace, name).is_some() {
        // Nothing replaces a bare pod, here as in Kubernetes.
        return delete(control, target, &json!({}), is_dry_run).await;
    }
    if !is_dry_run {
        stop_pod(control, &world, namespace, name).await?;
    }
    Ok(done(target, &pod))
}

async fn stop_pod(control: &dyn ControlPlane, world: &World, namespace: &str, name: &str) -> Result<(), Refusal> {
    let pod = world.pod_task(namespace, name).ok_or_else(|| Refusal::not_found(known("Pod"), name))?;
    // The job counts completions by its task records.
    if pod.task.status.state == TaskState::Complete && Origin::of_task(&pod.task).kind == "Job" {
        return Err(Refusal::forbidden(format!("pod {name} has completed, and goes with its Job: delete that")));
    }
    Ok(control.stop_task(pod.task.id).await?)
}

/// The planner removes what is in the namespace, then the record of it.
async fn end_namespace(control: &dyn ControlPlane, world: &World, name: &str) -> Result<(), Refusal> {
    if is_permanent(name) {
        return Err(Refusal::forbidden(format!(
            "namespaces \"{name}\" is forbidden: this namespace may not be deleted"
        )));
    }
    let kind = known("Namespace");
    let document = world.document(kind, "", name);
    let mut object = match &document {
        Some(document) => meta::content(document),
        None => json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": name}}),
    };
    object["metadata"]["deletionTimestamp"] = json!(time(world.0.now()));
    let (id, meta) =
        document.map_or_else(|| (DocumentId::random(&mut rand::rng()), Meta::default()), |d| (d.id, d.meta));
    let path = Document::path(&kind.resource(), "", name);
    control.put_document(Document { id, meta, path, content: SecretData(object.to_string().into()) }).await?;
    Ok(())
}

/// With `--cascade=orphan` the service remains as a plain Docker service.
async fn leave_service(control: &dyn ControlPlane, world: &World, document: &Document) -> Result<(), Refusal> {
    let Some(service) = world.service_of(document) else { return Ok(()) };
    let mut spec = service.spec.clone();
    spec.annotations.labels.remove(DOCUMENT_LABEL);
    spec.annotations.labels.remove(crate::planner::APPLIED_LABEL);
    let update = skep_backend::control::ServiceUpdate {
        at: service.meta.version,
        spec,
        rollback: false,
        auth_from_previous: false,
    };
    Ok(control.update_service(&service.id.to_string(), update).await?)
}

/// An object with finalizers ends when its controllers have removed them.
async fn mark(control: &dyn ControlPlane, document: &Document) -> Result<(), ControlError> {
    let mut object = shown::content(document);
    if object["metadata"].get("deletionTimestamp").is_none() {
        object["metadata"]["deletionTimestamp"] = json!(time(control.state().now()));
    }
    let content = SecretData(object.to_string().into());
    control.put_document(Document { content, ..document.clone() }).await.map(drop)
}

fn has_finalizers(object: &Value) -> bool {
    object["metadata"]["finalizers"].as_array().is_some_and(|finalizers| !finalizers.is_empty())
}

/// The preconditions of the request.
fn check(target: &Target, options: &Value, live: &Value) -> Result<(), Refusal> {
    let expected = &options["preconditions"];
    let version = |value: &Value| value.as_str().and_then(|text| text.parse().ok()).map(Version);
    let is_other = expected["uid"].as_str().is_some_and(|uid| live["metadata"]["uid"] != uid)
        || version(&expected["resourceVersion"])
            .is_some_and(|read| Some(read) < version(&live["metadata"]["resourceVersion"]));
    if is_other { Err(Refusal::conflict(target.kind, target.name())) } else { Ok(()) }
}

fn done(target: &Target, live: &Value) -> Value {
    json!({"kind": "Status", "apiVersion": "v1", "metadata": {}, "status": "Success",
        "details": {"name": target.name(), "group": target.kind.group, "kind": target.kind.plural,
            "uid": live["metadata"]["uid"]}})
}
