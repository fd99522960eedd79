//! Ephemeral containers. The container `NAME` of the pod `POD` is stored and run as the pod `POD.NAME`, its guest.

use serde_json::{Value, json};
use skep_proto::model::kube::guest::{EphemeralContainer, LABEL};
use skep_proto::model::{Document, Task, Version};

use super::{World, meta, pod_status};

/// The annotation with `targetContainerName`.
pub const TARGET: &str = skep_proto::labels::GUEST_TARGET_ANNOTATION;

pub fn pod_name(host: &str, container: &str) -> String {
    format!("{host}.{container}")
}

/// The name of the pod that would show this one as a container.
pub fn host_name(pod: &str) -> Option<&str> {
    pod.rsplit_once('.').map(|(host, _)| host)
}

/// `None` for any other object.
pub fn of(object: &Value) -> Option<EphemeralContainer> {
    if object["kind"] != "Pod" {
        return None;
    }
    EphemeralContainer::parse(object["metadata"]["annotations"][LABEL].as_str()?)
}

impl World {
    /// Adds the ephemeral containers to the pod of a task.
    pub(super) fn add_guests(&self, task: &Task, namespace: &str, name: &str, pod: &mut Value) {
        let mut containers = Vec::new();
        let mut statuses = Vec::new();
        let mut version = Version(meta::version_of(pod));
        for document in self.0.documents(&Document::path("pods", namespace, &pod_name(name, ""))) {
            let object = meta::stored(&document);
            if of(&object).is_none_or(|guest| guest.host != task.id) {
                continue;
            }
            let mut container = object["spec"]["containers"][0].clone();
            let target = object["metadata"]["annotations"].get(TARGET).filter(|name| *name != "");
            if let Some(name) = target {
                container["targetContainerName"] = name.clone();
            }
            let own = self.pod_task(namespace, document.name()).map(|pod| pod.task);
            let status = own.as_ref().map(|task| pod_status::of(task, &pod_status::Context::default()));
            let waiting = json!({"name": container["name"], "image": container["image"], "imageID": "", "ready": false,
                "restartCount": 0, "state": {"waiting": {"reason": "ContainerCreating"}}});
            statuses.push(status.and_then(|status| status.pointer("/containerStatuses/0").cloned()).unwrap_or(waiting));
            containers.push(container);
            version = version.max(own.map_or(document.meta.version, |task| task.meta.version));
        }
        if !containers.is_empty() {
            pod["metadata"]["resourceVersion"] = json!(version.0.to_string());
            pod["spec"]["ephemeralContainers"] = json!(containers);
            pod["status"]["ephemeralContainerStatuses"] = json!(statuses);
        }
    }
}
