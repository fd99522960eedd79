//! Writes to a workload that represents a service created by Docker or `skep apply`. Replicas, images and restarts
//! update the service directly. `kubectl apply` of a whole manifest converts it to a Kubernetes workload.

use serde_json::{Value, json};
use skep_backend::control::ServiceUpdate;
use skep_backend::image_pins::Resolve;
use skep_backend::{Backend, ControlPlane};
use skep_proto::model::ServiceMode;

use super::Written;
use crate::refusal::Refusal;
use crate::request::{Target, WriteOptions};
use crate::view::World;
use crate::view::origin::service_name;

const RESTARTED: &str = "/spec/template/metadata/annotations/kubectl.kubernetes.io~1restartedAt";
const LAST_APPLIED: &str = "kubectl.kubernetes.io/last-applied-configuration";

/// `None` when the object is stored from now on, and the planner takes the service over.
pub async fn write(
    backend: &Backend,
    control: &dyn ControlPlane,
    world: &World,
    target: &Target,
    (live, object): (&Value, &Value),
    options: &WriteOptions,
) -> Result<Option<Written>, Refusal> {
    let (kind, namespace, name) = (target.kind, target.namespace(), target.name());
    let Some((service, _)) = world.docker_service(kind, namespace, name) else { return Ok(None) };
    let is_applied = object["metadata"]["annotations"].get(LAST_APPLIED).is_some()
        || object["metadata"]["managedFields"].as_array().is_some_and(|fields| !fields.is_empty());
    if is_applied && service.spec.annotations.name == service_name(namespace, name) {
        return Ok(None);
    }
    let mut spec = service.spec.clone();
    if let (ServiceMode::Replicated { replicas }, Some(wanted)) = (&mut spec.mode, object["spec"]["replicas"].as_u64())
    {
        *replicas = wanted;
    }
    let containers = object.pointer("/spec/template/spec/containers").and_then(Value::as_array);
    for (container, wanted) in spec.task.containers.iter_mut().zip(containers.into_iter().flatten()) {
        if let Some(image) = wanted["image"].as_str() {
            image.clone_into(&mut container.image);
        }
    }
    if object.pointer(RESTARTED) != live.pointer(RESTARTED) {
        spec.task.force_update += 1;
    }
    if let Some(field) = other_change(live, object) {
        let docker = &service.spec.annotations.name;
        let text = format!(
            "docker made the service {docker}: kubectl changes its replicas and images, docker service update \
                            the rest; or kubectl apply the whole manifest"
        );
        return Err(Refusal::invalid(kind, name, &[(field, text)]));
    }
    if !options.is_dry_run && spec != service.spec {
        backend.pin_images(&mut spec, Some(&service.id.to_string()), Resolve::Changed).await;
        let update = ServiceUpdate { at: service.meta.version, spec, rollback: false, auth_from_previous: false };
        control.update_service(&service.id.to_string(), update).await?;
    }
    let object = World(control.state()).get(kind, namespace, name).unwrap_or_else(|| object.clone());
    Ok(Some(Written { object, is_new: false, warnings: Vec::new() }))
}

/// The first part of the template with a change other than an image or a restart.
fn other_change(live: &Value, object: &Value) -> Option<String> {
    let plain = |object: &Value| {
        let mut template = object["spec"]["template"].clone();
        if let Some(annotations) = template["metadata"]["annotations"].as_object_mut() {
            annotations.remove("kubectl.kubernetes.io/restartedAt");
        }
        if template["metadata"]["annotations"].as_object().is_none_or(serde_json::Map::is_empty)
            && let Some(metadata) = template["metadata"].as_object_mut()
        {
            metadata.remove("annotations");
        }
        for container in template["spec"]["containers"].as_array_mut().into_iter().flatten() {
            container["image"] = json!("");
            for port in container["ports"].as_array_mut().into_iter().flatten() {
                port["protocol"] = json!("TCP");
            }
            if container["ports"].is_null()
                && let Some(container) = container.as_object_mut()
            {
                container.remove("ports");
            }
        }
        template
    };
    let (before, after) = (plain(live), plain(object));
    let parts = ["metadata", "spec"].into_iter().find(|part| before[*part] != after[*part]);
    parts.map(|part| format!("spec.template.{part}"))
}
