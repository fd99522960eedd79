//! Carries out plans.

use futures_util::future::join_all;
use skep_backend::Backend;
use skep_backend::control::{ControlError, ControlPlane, ServiceUpdate};
use skep_backend::image_pins::Resolve;
use skep_proto::model::DocumentId;
use skep_proto::model::document::DOCUMENT_LABEL;

use super::plan::{self, Plan, Step};
use crate::view::World;

/// Documents that are removed at a time: a namespace may have thousands.
const TOGETHER: usize = 64;

/// Applies the plan; returns false if some steps need a retry.
pub async fn execute(backend: &Backend, control: &dyn ControlPlane, plan: Plan) -> bool {
    let mut is_done = true;
    let (removals, steps): (Vec<Step>, Vec<Step>) =
        plan.steps.into_iter().partition(|step| matches!(step, Step::RemoveDocument(..)));
    for part in removals.chunks(TOGETHER) {
        let running: Vec<_> = part.iter().map(|step| run(backend, control, step.clone())).collect();
        is_done &= join_all(running).await.iter().all(Result::is_ok);
    }
    for step in steps {
        let document = document_of(&step);
        match run(backend, control, step).await {
            Ok(()) => {}
            // A concurrent write won: the next plan covers the remainder.
            Err(ControlError::OutOfSequence | ControlError::NotFound { .. } | ControlError::NameConflict(_)) => {
                is_done = false;
            }
            Err(error) => {
                is_done = false;
                tracing::debug!(namespace = plan.namespace, %error, "a step of a plan was refused");
                if let Some(id) = document {
                    note(control, &plan.namespace, id, &error).await;
                }
            }
        }
    }
    is_done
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

/// The workload's document that a step makes a service of.
fn document_of(step: &Step) -> Option<DocumentId> {
    let (Step::CreateService(spec) | Step::UpdateService(_, _, spec)) = step else { return None };
    spec.annotations.labels.get(DOCUMENT_LABEL)?.parse().ok()
}

/// Stores the refusal, so that `kubectl describe` shows it on every manager.
async fn note(control: &dyn ControlPlane, namespace: &str, id: DocumentId, error: &ControlError) {
    let world = World(control.state());
    let workloads = crate::kinds::KINDS.iter().filter(|kind| kind.is_workload());
    let found = workloads
        .flat_map(|kind| world.documents(kind, Some(namespace)).into_iter().map(move |document| (kind, document)));
    let Some((kind, document)) = found.into_iter().find(|(_, document)| document.id == id) else { return };
    let text = crate::refusal::message(error);
    let (path, content) = (plan::problem_path(kind.kind, &document), plan::problem(kind.kind, document.name(), &text));
    let known = world.0.document(&path);
    if known.as_ref().is_none_or(|known| known.content != content) {
        // The next attempt notes it again.
        let _ = control.put_document(plan::put(known.as_deref(), path, content)).await;
    }
}
