//! Specs, files and documents of the state, as sessions read them.

use std::sync::Arc;

use skep_proto::labels::STACK_LABEL;
use skep_proto::model::document::Kind as DocumentKind;
use skep_proto::model::registry_auth::Logins;
use skep_proto::model::secret::SecretData;
use skep_proto::model::session::{AssignedSpec, FileContent, FileId, SpecKey};
use skep_proto::model::stack::Stack;
use skep_proto::model::task::RestartCondition;
use skep_proto::model::{DocumentId, Service, ServiceId, route};

use crate::placement::mounts;
use crate::store::State;

/// The volumes that the node of the task at this position must not create empty.
pub(super) fn recorded_volumes(state: &State, handle: u32) -> Vec<String> {
    let Some(row) = state.row_at(handle) else { return Vec::new() };
    mounts::recorded(state, row)
        .into_iter()
        .chain(crate::volumes::stack_storage::project_directory(state, row))
        .collect()
}

/// Whether the service's stack [distrusts images](Stack::distrusts_images).
pub(super) fn distrusts_images(state: &State, service: ServiceId) -> bool {
    let service = state.services().get(service);
    let Some(stack) = service.and_then(|own| own.spec.annotations.labels.get(STACK_LABEL)) else { return false };
    let stored = state.documents().named(&Stack::path(stack));
    stored.is_some_and(|stored| stored.read::<Stack>().ok().is_none_or(|stack| stack.distrusts_images()))
}

/// The records of all certificates, the closed paths, and the routes of all Ingresses.
pub fn gateway_documents(state: &State) -> Vec<DocumentId> {
    let prefix = DocumentKind::Certificate.prefix();
    state
        .documents()
        .named_with_prefix(&prefix)
        .chain(state.ingress_routes())
        .chain(state.closed_routes())
        .map(|document| document.id)
        .collect()
}

/// The service as it was when that spec came into force.
pub(super) fn service_as_of(state: &State, key: SpecKey) -> Option<&Service> {
    let service = state.services().reference(key.service)?;
    Some(&state.spec(service, key.version)?.service)
}

/// The spec that tasks with this key were created from.
pub fn spec(state: &State, key: SpecKey) -> Option<Arc<AssignedSpec>> {
    let services = state.services();
    let shared = state.spec(services.reference(key.service)?, key.version)?;
    let current = services.get(key.service)?;
    let mut service_labels = shared.service.spec.annotations.labels.to_labels();
    // A route needs the task's link to its node, and may have been added without a new spec.
    let is_step = skep_proto::model::pre_deploy::is_step(key.version);
    if current.spec.has_routes() && !route::has_any(&service_labels) && !is_step {
        service_labels.insert(skep_proto::labels::ROUTE_LABEL.into(), String::new());
    }
    let mut task = (*shared.task).clone();
    let logins = Logins::of(state.documents().named(&Logins::path()).map(Arc::as_ref));
    for container in &mut task.containers {
        container.registry_auth = logins.for_image(&service_labels, &container.image, container.registry_auth.take());
    }
    // Nodes do not know the mode, and would record the completion of a job as the failure of a server. The
    // orchestrator retries a job.
    if current.spec.mode.is_job() && task.restart.get_or_insert_default().condition == RestartCondition::Any {
        task.restart.get_or_insert_default().condition = RestartCondition::None;
    }
    Some(Arc::new(AssignedSpec {
        key,
        service_name: shared.service.spec.annotations.name.clone(),
        service_labels,
        task,
        ports: if is_step { Vec::new() } else { current.endpoint.ports.clone() },
    }))
}

/// Content of a secret or config; `None` when it was removed.
pub fn file(state: &State, id: FileId) -> Option<FileContent> {
    let (data, templating) = match id {
        FileId::Secret(id) => {
            let spec = &state.secrets().get(id)?.spec;
            (spec.data.clone(), &spec.templating)
        }
        FileId::Config(id) => {
            let spec = &state.configs().get(id)?.spec;
            (SecretData(spec.data.clone()), &spec.templating)
        }
        FileId::Data(_) | FileId::Identity(_) => return None,
    };
    Some(FileContent { data, template: templating.is_some() })
}
