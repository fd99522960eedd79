//! Takes a project over from `docker compose up`, and hands it back if the release fails.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use skep_backend::apply::Takeover;
use skep_backend::release::{Earlier, Replaced};
use skep_backend::state::ClusterState;
use skep_backend::{ControlError, ControlPlane};
use skep_operations::{Backend, Surveys};
use skep_proto::model::document::Kind;
use skep_proto::model::stack::release::State;
use skep_proto::model::survey::{FoundContainer, StorageOrder, SurveyQuery};
use skep_proto::model::{Document, NodeId, Timestamp};
use tokio_util::sync::CancellationToken;

use crate::release::{StoredRelease, replaced};

const POLL: Duration = Duration::from_secs(2);
/// Longer than the usual grace period: some programs take a second signal for an order to abort.
const STOP_AGAIN: Duration = Duration::from_secs(15);
/// A silent node must not keep the containers of the others from starting.
const ORDER_TIMEOUT: Duration = Duration::from_secs(20);

/// The published ports on which the containers accept connections.
pub async fn listening(takeover: &Takeover, nodes: &dyn Surveys) -> BTreeSet<u16> {
    let all = || takeover.0.values().flatten();
    let query = SurveyQuery { listening: all().map(|found| found.id.clone()).collect(), ..SurveyQuery::default() };
    let surveys = nodes.survey(takeover.0.keys().copied().collect(), &query).await;
    let open = BTreeMap::from_iter(surveys.into_values().flat_map(|survey| survey.listening));
    let ports = all().flat_map(|found| found.published.iter().map(|ports| (open.get(&found.id), ports)));
    ports.filter(|(open, (_, own))| open.is_some_and(|open| open.contains(own))).map(|(_, (port, _))| *port).collect()
}

/// Stops the containers. Returns warnings.
pub async fn stop(takeover: Takeover, backend: Option<Backend>) -> Vec<String> {
    let Some(backend) = &backend else { return Vec::new() };
    let stop = |(node, containers): (NodeId, Vec<FoundContainer>)| async move {
        let (stop, names): (_, Vec<_>) = containers.into_iter().map(|found| (found.id, found.name)).unzip();
        let error =
            backend.remote.order_storage(node, &StorageOrder { stop, ..StorageOrder::default() }).await.err()?;
        Some(format!("cannot stop {} ({error}); tasks wait for their storage: apply again", names.join(", ")))
    };
    join_all(takeover.0.into_iter().map(stop)).await.into_iter().flatten().collect()
}

/// The part of a release that the leader's planner cannot do, since plain containers are not in the store. It repeats a
/// stop, whose manager may have died, and starts the containers again in an undo. The undo counts as being written until
/// then, so no apply starts a writer beside them.
pub async fn finish_takeovers(backend: Backend, stop: CancellationToken) {
    while stop.run_until_cancelled(tokio::time::sleep(POLL)).await.is_some() {
        if let Ok(control) = backend.control()
            && let state = control.state()
            && !due(&*state, state.now()).is_empty()
            && backend.leads().await
            && let Some(Err(error)) = stop.run_until_cancelled(send(&backend, &*control)).await
        {
            tracing::warn!(error = skep_proto::chain(&error), "cannot finish a takeover from Compose");
        }
    }
}

pub struct Order {
    node: NodeId,
    order: StorageOrder,
    /// Removed when the order is carried out.
    pub consumes: Option<Arc<Document>>,
}

async fn send(backend: &Backend, control: &dyn ControlPlane) -> Result<(), ControlError> {
    let send = |Order { node, order, consumes }: Order| async move {
        let sent = tokio::time::timeout(ORDER_TIMEOUT, backend.remote.order_storage(node, &order)).await;
        let error = match (sent, consumes) {
            (Ok(Ok(())), Some(document)) => return control.remove_document(document.id, document.meta.version).await,
            (Ok(Ok(())), None) => return Ok(()),
            (Ok(Err(error)), _) => skep_proto::chain(&error),
            (Err(elapsed), _) => elapsed.to_string(),
        };
        tracing::warn!(node.id = %node, error, "cannot stop or start a container of Compose");
        Ok(())
    };
    let state = control.current_state().await?;
    let due = due(&*state, state.now());
    join_all(due.into_iter().map(send)).await.into_iter().collect()
}

pub fn due(state: &dyn ClusterState, now: Timestamp) -> Vec<Order> {
    let (mut stacks, mut orders) = (state.documents(&Kind::Undo.prefix()), Vec::new());
    stacks.dedup_by(|a, b| a.namespace() == b.namespace());
    let is_late = |one: &StoredRelease| {
        one.release.state == State::Running
            && one.release.written.is_some_and(|written| now >= written.at.after(STOP_AGAIN))
    };
    for stack in stacks.iter().map(|document| document.namespace()) {
        let late = StoredRelease::all(state, stack).into_iter().filter(is_late);
        for (_, Replaced { earlier, .. }) in late.flat_map(|one| replaced::all(state, &one)) {
            let Earlier::Container { node, found } = earlier else { continue };
            orders.push(Order {
                node,
                order: StorageOrder { stop: vec![found.id], ..StorageOrder::default() },
                consumes: None,
            });
        }
        for (document, Replaced { earlier, .. }) in due_containers(state, stack) {
            let Earlier::Container { node, found } = earlier else { continue };
            let order = StorageOrder { start: [(found.id, found.restart)].into(), ..StorageOrder::default() };
            orders.push(Order { node, order, consumes: Some(document) });
        }
    }
    orders
}

/// The containers of Compose that can start again, because the tasks that replaced them have ended.
fn due_containers(state: &dyn ClusterState, stack: &str) -> Vec<(Arc<Document>, Replaced)> {
    let Some(one) = StoredRelease::all(state, stack).into_iter().find(StoredRelease::is_changing) else {
        return Vec::new();
    };
    let is_to_end = |name| one.undo().is_some_and(|undo| undo.removed.contains(name));
    let services = [state.services(), state.services_being_removed()].concat();
    if services.iter().any(|service| is_to_end(&service.spec.annotations.name)) {
        return Vec::new();
    }
    replaced::all(state, &one).into_iter().filter(|(_, old)| one.hands_back(old)).collect()
}
