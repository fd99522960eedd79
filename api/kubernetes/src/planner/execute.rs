//! Carries out plans.

use futures_util::future::join_all;
use skep_backend::Backend;
use skep_backend::control::{ControlError, ControlPlane, ServiceUpdate};
use skep_backend::image_pins::Resolve;
use skep_proto::model::DocumentId;
use skep_proto::model::document::DOCUMENT_LABEL;

use super::files;
use super::plan::{self, Plan, Step};
use crate::view::World;

/// Documents that are removed at a time: a namespace may have thousands.
const TOGETHER: usize = 64;

/// Applies the plan. Returns its namespace if no step succeeded, so that the next plan would be the same.
pub async fn execute(backend: &Backend, control: &dyn ControlPlane, plan: Plan) -> Option<String> {
    let mut has_changed = false;
    let (removals, steps): (Vec<Step>, Vec<Step>) =
        plan.steps.into_iter().partition(|step| matches!(step, Step::RemoveDocument(..)));
    for part in removals.chunks(TOGETHER) {
        let running: Vec<_> = part.iter().map(|step| run(backend, control, step.clone())).collect();
        has_changed |= join_all(running).await.iter().any(Result::is_ok);
    }
    for step in steps {
        let documents = documents_of(&step, &plan.waiting);
        match run(backend, control, step).await {
            Ok(()) => has_changed = true,
            // A concurrent write won: the next plan covers the remainder.
            Err(ControlError::OutOfSequence | ControlError::NotFound { .. } | ControlError::NameConflict(_)) => {}
            Err(error) => {
                tracing::debug!(namespace = plan.namespace, %error, "a step of a plan was refused");
                note(control, &plan.namespace, |id| documents.contains(&id), &error.to_string()).await;
            }
        }
    }
    (!has_changed).then_some(plan.namespace)
}

async fn run(backend: &Backend, control: &dyn ControlPlane, step: Step) -> Result<(), ControlError> {
    match step {
        Step::Put(document) => control.put_document(document).await.map(drop),
        Step::RemoveDocument(id, version) => control.remove_document(id, version).await,
        Step::CreateNetwork(spec) => control.create_network(spec).await.map(drop),
        Step::CreateSecret(spec) => control.create_secret(spec).await.map(drop),
        Step::CreateConfig(spec) => control.create_config(spec).await.map(drop),
        // A missing image is reported in the pods' status.
        Step::CreateService(mut spec) => {
            backend.pin_images(&mut spec, None, Resolve::Changed).await;
            control.create_service(spec).await.map(drop)
        }
        Step::UpdateService(id, at, mut spec) => {
            backend.pin_images(&mut spec, Some(&id.to_string()), Resolve::Changed).await;
            let update = ServiceUpdate { at, spec, rollback: false, auth_from_previous: false };
            control.update_service(&id.to_string(), update).await
        }
        Step::RemoveService(id) => control.remove_service(&id.to_string()).await,
        Step::RemoveNetwork(id) => control.remove_network(&id.to_string()).await,
        Step::RemoveSecret(id) => control.remove_secret(&id.to_string()).await,
        Step::RemoveConfig(id) => control.remove_config(&id.to_string()).await,
    }
}

/// The workloads that have no service, or an outdated one, when a step is refused.
fn documents_of(step: &Step, waiting: &[(String, DocumentId)]) -> Vec<DocumentId> {
    let name = match step {
        Step::CreateService(spec) | Step::UpdateService(_, _, spec) => {
            return spec.annotations.labels.get(DOCUMENT_LABEL).and_then(|id| id.parse().ok()).into_iter().collect();
        }
        Step::CreateNetwork(spec) => &spec.annotations.name,
        Step::CreateSecret(spec) => &spec.annotations.name,
        Step::CreateConfig(spec) => &spec.annotations.name,
        Step::Put(_)
        | Step::RemoveDocument(..)
        | Step::RemoveService(_)
        | Step::RemoveNetwork(_)
        | Step::RemoveSecret(_)
        | Step::RemoveConfig(_) => return Vec::new(),
    };
    waiting.iter().filter(|(declared, _)| files::number(name, declared).is_some()).map(|(_, id)| *id).collect()
}

/// Shows at all workloads of a namespace that it has no plan.
pub async fn note_failure(control: &dyn ControlPlane, namespace: &str) {
    note(control, namespace, |_| true, "the manifests of the namespace cannot be planned: see the leader's log").await;
}

/// Stores a refusal for workloads, so that `kubectl describe` shows it on every manager.
async fn note(control: &dyn ControlPlane, namespace: &str, is_meant: impl Fn(DocumentId) -> bool, text: &str) {
    let world = World(control.state());
    for kind in crate::kinds::KINDS.iter().filter(|kind| kind.is_workload()) {
        for document in world.documents(kind, Some(namespace)) {
            let (path, content) =
                (plan::problem_path(kind.kind, &document), plan::problem(kind.kind, document.name(), text));
            let known = world.0.document(&path);
            if is_meant(document.id) && known.as_ref().is_none_or(|known| known.content != content) {
                // The next attempt notes it again.
                let _ = control.put_document(plan::put(known.as_deref(), path, content)).await;
            }
        }
    }
}
