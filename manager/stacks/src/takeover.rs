//! Takes a project over from `docker compose up`, and hands it back if the release fails.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::future::join_all;
use skep_backend::apply::Takeover;
use skep_backend::release::Earlier;
use skep_backend::stacks::Step;
use skep_backend::state::ClusterState;
use skep_backend::{ControlError, ControlPlane};
use skep_operations::{Backend, Surveys};
use skep_proto::model::document::Kind;
use skep_proto::model::stack::release::State;
use skep_proto::model::survey::{FoundContainer, StorageOrder, SurveyQuery};
use skep_proto::model::{NodeId, Timestamp};
use tokio_util::sync::CancellationToken;

use crate::release::{StoredRelease, replaced};

const POLL: Duration = Duration::from_secs(2);
/// Longer than the usual grace period: some programs take a second signal for an order to abort.
const STOP_AGAIN: Duration = Duration::from_secs(15);
/// Older releases are not read at each poll: they have their verdicts, or their containers have long stopped.
const RECENT: Duration = Duration::from_secs(3600);
/// A silent node must not keep the containers of the others from starting.
const ORDER_TIMEOUT: Duration = Duration::from_secs(20);

/// The published ports on which the containers accept connections.
pub async fn listening(takeover: &Takeover, nodes: &dyn Surveys) -> BTreeSet<u16> {
    let all = || takeover.0.values().flatten();
    let query = SurveyQuery { listening: all().map(|found| found.id.clone()).collect(), ..SurveyQuery::default() };
    let surveys = nodes.survey(takeover.0.keys().copied().collect(), &query).await;
    let open: BTreeMap<_, _> = surveys.into_values().flat_map(|survey| survey.listening).collect();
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
    pub starts: Option<AwaitedStart>,
}

/// The start of a container, for which the undo of a stack waits.
pub struct AwaitedStart {
    pub stack: String,
    /// The [key](skep_backend::release::Replaced::key) of the container.
    pub key: String,
}

async fn send(backend: &Backend, control: &dyn ControlPlane) -> Result<(), ControlError> {
    let send = |Order { node, order, starts }: Order| async move {
        let error = match tokio::time::timeout(ORDER_TIMEOUT, backend.remote.order_storage(node, &order)).await {
            Ok(Ok(())) => return starts,
            Ok(Err(error)) => skep_proto::chain(&error),
            Err(elapsed) => elapsed.to_string(),
        };
        tracing::warn!(node.id = %node, error, "cannot stop or start a container of Compose");
        None
    };
    let state = control.current_state().await?;
    for AwaitedStart { stack, key } in
        join_all(due(&*state, state.now()).into_iter().map(send)).await.into_iter().flatten()
    {
        if let Some(step) = started(&*control.current_state().await?, &stack, key) {
            control.transact(vec![step]).await?;
        }
    }
    Ok(())
}

pub fn due(state: &dyn ClusterState, now: Timestamp) -> Vec<Order> {
    let recent =
        state.documents(&Kind::Release.prefix()).into_iter().filter(|one| now.since(one.meta.updated_at) < RECENT);
    let mut orders = Vec::new();
    for one in recent.filter_map(|document| StoredRelease::read(state, document).ok()) {
        let is_late = one.release.state == State::Running
            && one.release.written.is_some_and(|written| now >= written.at.after(STOP_AGAIN));
        if !is_late && !can_hand_back(state, &one) {
            continue;
        }
        for old in replaced::read(&one).into_iter().filter(|old| is_late || one.hands_back(old)) {
            let key = old.key();
            let Earlier::Container { node, found } = old.earlier else { continue };
            let (order, starts) = match is_late {
                true => (StorageOrder { stop: vec![found.id], ..StorageOrder::default() }, None),
                false => {
                    let order = StorageOrder { start: [(found.id, found.restart)].into(), ..StorageOrder::default() };
                    (order, Some(AwaitedStart { stack: one.stack().to_owned(), key }))
                }
            };
            orders.push(Order { node, order, starts });
        }
    }
    orders
}

/// Whether the containers of Compose can start again, because the tasks that replaced them have ended.
fn can_hand_back(state: &dyn ClusterState, one: &StoredRelease) -> bool {
    let Some(undo) = one.undo().filter(|undo| one.is_changing() && !undo.restarted.is_empty()) else { return false };
    let services = [state.services(), state.services_being_removed()].concat();
    !services.iter().any(|service| undo.removed.contains(&service.spec.annotations.name))
}

/// Records in the undo of the stack that a container runs again.
pub fn started(state: &dyn ClusterState, stack: &str, key: String) -> Option<Step> {
    let one = StoredRelease::all(state, stack).into_iter().find(StoredRelease::is_changing)?;
    let State::Undoing(mut failure) = one.release.state.clone() else { return None };
    failure.undo.done.insert(key);
    Some(one.with_state(State::Undoing(failure)))
}
