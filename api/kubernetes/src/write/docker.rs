//! Writes to a workload that represents a service created by Docker or `skep apply`. Replicas, images and restarts
//! update the service directly. An admin's `kubectl apply` of other changes converts it to a Kubernetes workload.

use serde_json::Value;
use skep_docker_json::fields::{canonical, diff, shown};
use skep_docker_json::requests;
use skep_proto::model::role::Role;
use skep_proto::model::validate;
use skep_proto::model::{Service, ServiceMode};

use super::operate::{LAST_APPLIED, operated};
use super::store::Write;
use crate::planner::Inputs;
use crate::refusal::Refusal;
use crate::request::RequestTarget;
use crate::view::World;
use crate::view::origin::service_name;

const RESTARTED: &str = "/spec/template/metadata/annotations/kubectl.kubernetes.io~1restartedAt";

pub enum Outcome {
    /// `None` when nothing changes.
    Update(Option<Write>),
    /// The object is stored from now on, and the planner takes the service over. With a warning about what it loses.
    TakeOver(Option<String>),
}

pub fn decide(
    world: &World,
    target: &RequestTarget,
    service: &Service,
    live: &Value,
    object: &Value,
    role: Role,
) -> Result<Outcome, Refusal> {
    let kind = &target.kind;
    let name = target.name();
    let docker = &service.spec.annotations.name;
    let invalid = |field: String, text: String| Refusal::invalid(kind, name, &[(field, text)]);
    let paused = (object["spec"]["paused"] == true).then(|| "spec.paused".to_owned());
    if let Some(field) = operated(kind, live, object).err().or(paused) {
        let is_applied = object["metadata"]["annotations"].get(LAST_APPLIED).is_some()
            || object["metadata"]["managedFields"].as_array().is_some_and(|fields| !fields.is_empty());
        if role == Role::Admin && is_applied && *docker == service_name(target.namespace(), name) {
            return Ok(Outcome::TakeOver(losses(world, target, service, object)));
        }
        let text = format!(
            "docker made the service {docker}: kubectl changes its replicas and images, docker service update the rest; \
             or kubectl apply the whole manifest"
        );
        return Err(invalid(field, text));
    }
    let mut spec = service.spec.clone();
    if let ServiceMode::Replicated { replicas } = &mut spec.mode {
        let wrong = || invalid("spec.replicas".to_owned(), "must be greater than or equal to 0".to_owned());
        *replicas = object["spec"]["replicas"].as_u64().ok_or_else(wrong)?;
    }
    let containers = object.pointer("/spec/template/spec/containers").and_then(Value::as_array);
    for (container, wanted) in spec.task.containers.iter_mut().zip(containers.into_iter().flatten()) {
        let image = wanted["image"].as_str().unwrap_or_default();
        if image != container.image {
            let wrong = |_| invalid("spec.template.spec.containers".to_owned(), format!("{image:?} is not an image"));
            validate::image_reference(image).map_err(wrong)?;
            image.clone_into(&mut container.image);
        }
    }
    if object.pointer(RESTARTED) != live.pointer(RESTARTED) {
        spec.task.force_update += 1;
    }
    let is_changed = spec != service.spec;
    Ok(Outcome::Update(is_changed.then(|| Write::UpdateService(service.id, service.meta.version, Box::new(spec)))))
}

/// Names the settings of the service that the manifest lacks.
fn losses(world: &World, target: &RequestTarget, service: &Service, object: &Value) -> Option<String> {
    let (read, position) = Inputs::of(world, target.namespace()).read(Some(object));
    let (planned, _) = read.parts.services.iter().zip(&read.origins).find(|(_, origin)| **origin == position)?;
    let [old, new] = [&service.spec, &planned.spec].map(|spec| canonical(&requests::service_spec(spec)));
    let mut lost: Vec<String> = diff(&old, &new)
        .iter()
        .filter(|field| field.new.is_none() && !field.path.iter().any(|step| step == "Networks" || step == "Platforms"))
        .map(|field| shown(&field.path[..field.path.len().min(4)]))
        .collect();
    lost.dedup();
    let name = &service.spec.annotations.name;
    (!lost.is_empty()).then(|| {
        format!(
            "the manifest takes over docker's service {name}, which loses what the manifest lacks: {}",
            lost.join(", ")
        )
    })
}
