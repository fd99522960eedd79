//! The planner of Kubernetes objects: which services, networks, secrets and configs the manifests of a namespace need.
//!
//! It is pure. The leader's reconciler of stacks (`manager/src/stacks`) runs it and executes its steps.
//!
//! Changes made to a service through Docker are preserved: the planner updates a service only when its manifests differ
//! from those last applied ([`Applied`]).

mod applied;
mod backends;
mod claims;
mod expiry;
mod files;
mod handover;
mod inputs;
mod interruption;
mod known;
mod manifest;
mod names;
mod network;
mod plan;
mod problems;
mod revisions;
mod routes;
mod stack;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;
use std::time::Duration;

use files::CONTENT_LABEL;
use plan::NETWORK_LABEL;
use skep_manifest::stack::STACK_LABEL;
use skep_proto::model::document::{DOCUMENT_LABEL, Kind};
use skep_proto::model::stack::points::Points;
use skep_proto::model::stack::wanted::version_of;
use skep_proto::model::{Annotations, Document, DocumentId, Service, Timestamp};

pub use applied::Applied;
pub use inputs::{HELM_RELEASE, Inputs, read_shared};
pub use plan::plan;
pub use problems::{AwaitedData, awaited_data};
pub use revisions::missing as missing_revision;
pub use skep_core::stacks::Step;
use skep_core::stacks::{Action, Failure, StackPlan, StackPlanner};
use skep_core::view::View;
use skep_proto::ControlError;

use crate::metadata::Metadata;
use crate::view::World;
use crate::view::origin::Origin;

/// Plans each namespace as the stack of its name.
pub struct Manifests;

impl StackPlanner for Manifests {
    fn fingerprints(&self, state: &Arc<View>) -> BTreeMap<String, u64> {
        fingerprints(&World(Arc::clone(state)))
    }

    /// Clients write a ConfigMap and the workload that uses it one after the other, and one rollout is enough.
    fn quiet_period(&self) -> Duration {
        Duration::from_millis(150)
    }

    fn plan(&self, state: &Arc<View>, namespace: &str, now: Timestamp) -> StackPlan {
        let world = World(Arc::clone(state));
        let inputs = Inputs::of(&world, namespace);
        let plan::Plan { mut steps, waiting } = plan(&inputs);
        let (expired, recheck_at) = expiry::due(&inputs, now);
        if inputs.unreadable.is_none() {
            steps.extend(expired);
        }
        let action = |step| Action { concerns: workloads_of(&step, &waiting), ..Action::from(step) };
        StackPlan { actions: steps.into_iter().map(action).collect(), recheck_at, ..StackPlan::default() }
    }

    /// Stores refusals for their workloads, so that `kubectl describe` shows them on every manager.
    fn report(&self, state: &Arc<View>, namespace: &str, failures: &[Failure], _: Timestamp) -> Vec<Action> {
        // After these, a concurrent write has won, and the next plan covers the remainder.
        let lasts = |f: &&Failure| !matches!(f.error, ControlError::NotFound { .. } | ControlError::NameConflict(_));
        let world = World(Arc::clone(state));
        let mut actions = Vec::new();
        for kind in crate::kinds::KINDS.iter().filter(|kind| kind.is_workload() || kind.kind == "Service") {
            for document in world.documents(kind, Some(namespace)) {
                let Some(failure) = failures.iter().filter(lasts).find(|f| f.concerns(document.id)) else { continue };
                let step = problems::record(&world, kind.kind, &document, &failure.error.to_string(), None);
                actions.extend(step.map(Action::from));
            }
        }
        actions
    }
}

/// The workloads that have no service, or an outdated one, when a step is refused.
fn workloads_of(step: &Step, waiting: &[(String, DocumentId)]) -> Vec<DocumentId> {
    let name = match step {
        Step::CreateService(spec) | Step::UpdateService(_, _, spec) | Step::RestoreService { spec, .. } => {
            return spec.annotations.labels.get(DOCUMENT_LABEL).and_then(|id| id.parse().ok()).into_iter().collect();
        }
        Step::CreateNetwork(spec) => &spec.annotations.name,
        Step::CreateSecret(spec) => &spec.annotations.name,
        Step::CreateConfig(spec) => &spec.annotations.name,
        Step::Put(_)
        | Step::RemoveDocument(..)
        | Step::RemoveService(_)
        | Step::HandOverPorts { .. }
        | Step::RemoveNetwork(_)
        | Step::RemoveSecret(_)
        | Step::RemoveConfig(_)
        | Step::Together(_) => return Vec::new(),
    };
    waiting.iter().filter(|(declared, _)| version_of(name, declared).is_some()).map(|(_, id)| *id).collect()
}

/// A fingerprint for each namespace that has documents, or services built from documents. It changes whenever the
/// namespace's plan may change.
fn fingerprints(world: &World) -> BTreeMap<String, u64> {
    let (mut hashers, mut planned): (BTreeMap<String, DefaultHasher>, BTreeSet<String>) = Default::default();
    let mut add = |namespace: &str, id: u128, version: u64| {
        if !namespace.is_empty() {
            (id, version).hash(hashers.entry(namespace.to_owned()).or_default());
        }
    };
    // Writes of Leases, Events and custom resources plan nothing.
    let kinds = crate::kinds::KINDS.iter().filter(|kind| kind.namespaced && kind.is_planned());
    let own =
        [Kind::Problem, Kind::Namespace, Kind::Routes].into_iter().flat_map(|kind| world.0.documents(&kind.prefix()));
    for document in kinds.flat_map(|kind| world.documents(kind, None)).chain(own) {
        let has_status = matches!(document.resource(), "pods" | "ingresses.networking.k8s.io");
        add(
            document.namespace(),
            document.id.0,
            if has_status { digest_without_status(&document) } else { document.meta.version.0 },
        );
        planned.insert(document.namespace().to_owned());
    }
    for document in
        ["Endpoints", "EndpointSlice"].into_iter().flat_map(|kind| world.documents(crate::kinds::known(kind), None))
    {
        add(document.namespace(), document.id.0, backends::fingerprint(&document));
    }
    for record in world.documents(crate::kinds::known("Namespace"), None) {
        add(record.name(), record.id.0, record.meta.version.0);
        planned.insert(record.name().to_owned());
        if Metadata::of(&record).is_terminating() {
            add(record.name(), 0, world.contents(record.name()).len() as u64);
        }
    }
    for network::RelabelledPod { namespace, task, labels } in network::relabelled(world, None) {
        add(&namespace, task.id.0, digest(&labels));
    }
    for (namespace, fingerprint) in stack::fingerprints(world) {
        add(&namespace, 0, fingerprint);
        planned.insert(namespace);
    }
    for document in world.0.documents(&Kind::Points.prefix()) {
        let points = document.read::<Points>().unwrap_or_default();
        add(document.namespace(), 0, digest(&(points.is_restoring(), points.interruption)));
    }
    // They outlive their namespace.
    for record in world.0.documents(&Kind::Claim.prefix()) {
        add(record.namespace(), record.id.0, record.meta.version.0);
    }
    let services = world.0.services();
    let owned = owned_objects(world);
    let is_planned = |service: &Arc<Service>| service.spec.annotations.labels.contains_key(DOCUMENT_LABEL);
    if planned.is_empty() && owned.is_empty() && !services.iter().any(is_planned) {
        return BTreeMap::new();
    }
    for service in services {
        let origin = Origin::of(&service);
        add(&origin.namespace, service.id.0, service.meta.version.0);
        planned.extend(origin.document.map(|_| origin.namespace));
    }
    for (made, id) in owned {
        add(&made, id, 0);
        planned.insert(made);
    }
    let networks: Vec<u128> = world.0.networks().iter().map(|network| network.id.0).collect();
    let classes =
        ["StorageClass", "PriorityClass"].map(|kind| world.documents(crate::kinds::known(kind), None)).concat();
    let classes: Vec<(u128, u64)> = classes.iter().map(|class| (class.id.0, class.meta.version.0)).collect();
    let volumes = world.documents(crate::kinds::known("PersistentVolume"), None);
    let volumes: Vec<_> = volumes.iter().map(|volume| (volume.id.0, volume.meta.version.0)).collect();
    let shared = (world.pod_subnet(), volumes, world.published_ports(), known::gateway(world));
    let routes = (known::digest_of_routes(world), world.ingress_classes());
    let finish = |(namespace, mut hasher): (String, DefaultHasher)| {
        (&networks, &classes, &shared).hash(&mut hasher);
        // A route of another namespace may have become free.
        world.documents(crate::kinds::known("Ingress"), Some(&namespace)).first().map(|_| &routes).hash(&mut hasher);
        (namespace, hasher.finish())
    };
    hashers.into_iter().filter(|(namespace, _)| planned.contains(namespace)).map(finish).collect()
}

fn digest(value: &impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}

fn digest_without_status(document: &Document) -> u64 {
    let mut object = crate::view::meta::content(document);
    object.as_object_mut().map(|fields| fields.remove("status"));
    object["metadata"].as_object_mut().map(|fields| fields.remove("managedFields"));
    digest(&object)
}

/// The objects that the planner created for services, with their namespaces: the last service to use one may be gone.
fn owned_objects(world: &World) -> Vec<(String, u128)> {
    let of = |annotations: &Annotations, label: &str, id: u128| {
        let stack = annotations.labels.get(STACK_LABEL)?;
        annotations.labels.contains_key(label).then(|| (stack.clone(), id))
    };
    let state = &world.0;
    let networks = state.networks().into_iter().filter_map(|n| of(&n.spec.annotations, NETWORK_LABEL, n.id.0));
    let secrets = state.secrets().into_iter().filter_map(|s| of(&s.spec.annotations, CONTENT_LABEL, s.id.0));
    let configs = state.configs().into_iter().filter_map(|c| of(&c.spec.annotations, CONTENT_LABEL, c.id.0));
    networks.chain(secrets).chain(configs).collect()
}
