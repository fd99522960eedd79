//! The planner: creates the services, networks, secrets and configs that the manifests of a namespace describe.
//!
//! [`plan`](plan::plan) is pure. [`run`] plans each namespace whose documents or services changed, but only on the
//! leader; other managers only check whether they have become it. It runs in this crate and not in
//! the manager, because parsing manifests belongs to the API layer.
//!
//! Changes made to a service through Docker are preserved: the planner updates a service only when its manifests differ
//! from those last applied ([`Applied`]).

mod applied;
mod execute;
mod files;
mod inputs;
mod names;
mod plan;
mod revisions;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::join_all;
use skep_backend::state::{Changed, Followed, ObjectId};
use skep_backend::{Backend, ControlPlane};
use skep_manifest::stack::STACK_LABEL;
use skep_proto::model::{Annotations, NodeId};
use tokio::time::{Instant, timeout, timeout_at};

use files::CONTENT_LABEL;
use plan::NETWORK_LABEL;

pub use applied::Applied;
pub use inputs::{Inputs, PROBLEMS};
pub use plan::{Step, plan};
pub use revisions::missing as missing_revision;
pub use skep_proto::labels::APPLIED_LABEL;

use crate::view::World;
use crate::view::origin::Origin;

/// How long a namespace must be quiet: clients write a ConfigMap and the workload that uses it one after the other, and one
/// rollout is enough.
const QUIET: Duration = Duration::from_millis(150);
/// Maximum delay before planning a namespace that keeps changing.
const MAX_DELAY: Duration = Duration::from_secs(2);
/// Retry interval for a manager that is not the leader, or whose change was refused.
const RETRY: Duration = Duration::from_secs(2);
/// Maximum consecutive rounds. Each depends on objects that the previous one created.
const MAX_ROUNDS: usize = 8;

/// Plans until the manager stops.
pub async fn run(backend: &Backend, control: Arc<dyn ControlPlane>, node: NodeId) {
    let Followed { state, mut changes } = control.follow();
    let (mut world, mut settled) = (World(state), BTreeMap::new());
    loop {
        let is_settled = settle(backend, &*control, node, &mut world, &mut settled).await;
        let mut deadline = (!is_settled).then(|| Instant::now() + RETRY);
        let mut last = Instant::now() + Duration::from_secs(u32::MAX.into());
        loop {
            let change = match deadline {
                Some(deadline) => match timeout_at(deadline.min(last), changes.next()).await {
                    Ok(change) => change,
                    Err(_) => break,
                },
                None => changes.next().await,
            };
            let Some(change) = change else { return };
            world = World(change.state);
            if concerns(&change.changed) {
                last = last.min(Instant::now() + MAX_DELAY);
                deadline = Some(Instant::now() + QUIET);
            }
        }
    }
}

/// Whether a plan can be different after these changes. Tasks change often, and no plan depends on them.
fn concerns(changed: &Changed) -> bool {
    match changed {
        Changed::All => true,
        Changed::Some(objects) => objects
            .iter()
            .any(|object| matches!(object, ObjectId::Document(_) | ObjectId::Service(_) | ObjectId::Network(_))),
    }
}

/// Carries out the plans of all namespaces; false when something is left to do.
async fn settle(
    backend: &Backend,
    control: &dyn ControlPlane,
    node: NodeId,
    world: &mut World,
    settled: &mut BTreeMap<String, u64>,
) -> bool {
    let (mut is_leader, mut stuck) = (false, BTreeSet::new());
    for _ in 0..MAX_ROUNDS {
        let mut due = fingerprints(world);
        settled.retain(|namespace, fingerprint| due.get(namespace) == Some(fingerprint));
        due.retain(|namespace, _| !settled.contains_key(namespace) && !stuck.contains(namespace));
        if due.is_empty() {
            return stuck.is_empty();
        }
        is_leader = is_leader || leads(control, node).await;
        if !is_leader {
            return false;
        }
        let mut plans = Vec::new();
        for (namespace, fingerprint) in due {
            let (of, name) = (world.clone(), namespace.clone());
            match tokio::task::spawn_blocking(move || plan(&Inputs::of(&of, &name))).await {
                Ok(plan) if !plan.steps.is_empty() => {
                    plans.push(plan);
                    continue;
                }
                Ok(_) => {}
                // The other namespaces continue. This one is planned again when it changes.
                Err(error) => {
                    tracing::error!(namespace, %error, "the manifests of a namespace cannot be planned");
                    execute::note_failure(control, &namespace).await;
                }
            }
            settled.insert(namespace, fingerprint);
        }
        // Concurrently, so that a busy namespace does not delay the others.
        let running: Vec<_> = plans.into_iter().map(|plan| execute::execute(backend, control, plan)).collect();
        stuck.extend(join_all(running).await.into_iter().flatten());
        *world = World(control.state());
    }
    false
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
    for document in world.0.documents("") {
        let is_namespace = document.resource() == "namespaces";
        let namespace = if is_namespace { document.name() } else { document.namespace() };
        add(namespace, document.id.0, document.meta.version.0);
        planned.insert(namespace.to_owned());
    }
    for service in world.0.services() {
        let origin = Origin::of(&service);
        add(&origin.namespace, service.id.0, service.meta.version.0);
        planned.extend(origin.document.map(|_| origin.namespace));
    }
    for (made, id) in leftovers(world) {
        add(&made, id, 0);
        planned.insert(made);
    }
    let networks: Vec<u128> = world.0.networks().iter().map(|network| network.id.0).collect();
    let finish = |(namespace, mut hasher): (String, DefaultHasher)| {
        networks.hash(&mut hasher);
        (namespace, hasher.finish())
    };
    hashers.into_iter().filter(|(namespace, _)| planned.contains(namespace)).map(finish).collect()
}

/// The objects that the planner created for services, with their namespaces: the last service to use one may be gone.
fn leftovers(world: &World) -> Vec<(String, u128)> {
    let of = |annotations: &Annotations, label: &str, id: u128| {
        let stack = annotations.labels.get(STACK_LABEL).filter(|_| annotations.labels.contains_key(label))?;
        Some((stack.clone(), id))
    };
    let state = &world.0;
    let networks = state.networks().into_iter().filter_map(|n| of(&n.spec.annotations, NETWORK_LABEL, n.id.0));
    let secrets = state.secrets().into_iter().filter_map(|s| of(&s.spec.annotations, CONTENT_LABEL, s.id.0));
    let configs = state.configs().into_iter().filter_map(|c| of(&c.spec.annotations, CONTENT_LABEL, c.id.0));
    networks.chain(secrets).chain(configs).collect()
}

async fn leads(control: &dyn ControlPlane, node: NodeId) -> bool {
    let managers = timeout(Duration::from_secs(10), control.managers()).await.unwrap_or_default();
    managers.get(&node).is_some_and(|manager| manager.leader)
}
