//! Takes a project over from `docker compose up`, and hands it back if the release fails.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use futures_util::future::join_all;
use skep_control::duties::{AT_ONCE, Duty, Outcome, Runs};
use skep_core::apply::Takeover;
use skep_core::release::Earlier;
use skep_core::stacks::Step;
use skep_core::view::View;
use skep_operations::{Backend, Surveys};
use skep_proto::ControlError;
use skep_proto::model::document::Kind;
use skep_proto::model::stack::release::State;
use skep_proto::model::survey::{FoundContainer, StorageOrder, SurveyQuery};
use skep_proto::model::{Document, NodeId, Timestamp};

use crate::release::{StoredRelease, replaced};

/// Between two rounds of orders for one stack.
const REPEAT: Duration = Duration::from_secs(2);
/// Longer than the usual grace period: some programs take a second signal for an order to abort.
const STOP_AGAIN: Duration = Duration::from_secs(15);
/// Older releases are not read for each plan: they have their verdicts, or their containers have long stopped.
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
pub struct Takeovers(pub Backend);

#[async_trait]
impl Duty for Takeovers {
    /// A stack. Its orders are one job, so that a start never overtakes a stop.
    type Job = String;
    type Note = ();
    const NAME: &'static str = "takeovers";
    const PLAN_INTERVAL: Duration = REPEAT;
    const CAN_CANCEL: bool = false;

    fn jobs(&self, state: &Arc<View>) -> BTreeSet<String> {
        let releases = state.documents(&Kind::Release.prefix());
        releases.iter().filter(|one| is_recent(one, state.now())).map(|one| one.namespace().to_owned()).collect()
    }

    fn due_at(&self, state: &Arc<View>, stack: &String, runs: Runs<()>) -> Option<Timestamp> {
        next_round(state, stack, state.now(), runs)
    }

    async fn run(self: Arc<Self>, stack: String, _: Runs<()>) -> Outcome<()> {
        match send(&self.0, &stack).await {
            Ok(()) => Outcome::Done(()),
            Err(error) => {
                tracing::warn!(stack, error = skep_proto::chain(&error), "cannot finish a takeover from Compose");
                Outcome::Failed
            }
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
    /// The [key](skep_core::release::Replaced::key) of the container.
    pub key: String,
}

async fn send(backend: &Backend, stack: &str) -> Result<(), ControlError> {
    let control = backend.control()?;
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
        join_all(due(&state, stack, state.now()).into_iter().map(send)).await.into_iter().flatten()
    {
        if let Some(step) = started(&*control.current_state().await?, &stack, key) {
            control.transact(vec![step]).await?;
        }
    }
    Ok(())
}

/// When the nodes get the next orders for a stack.
pub fn next_round(state: &View, stack: &str, now: Timestamp, runs: Runs<()>) -> Option<Timestamp> {
    let releases = recent(state, stack, now);
    let times = releases.iter().filter_map(|one| {
        let at = orders_begin(state, one)?;
        // Most releases end before that time, and are never unpacked.
        (at > now || !orders(one).is_empty()).then_some(at)
    });
    let last_round = runs.failed_at.or(runs.done.map(|done| done.at));
    Some(times.min()?.max(last_round.map_or(AT_ONCE, |at| at.after(REPEAT))))
}

/// The orders for a stack whose time has come.
pub fn due(state: &View, stack: &str, now: Timestamp) -> Vec<Order> {
    let releases = recent(state, stack, now);
    releases.iter().filter(|one| orders_begin(state, one).is_some_and(|at| at <= now)).flat_map(orders).collect()
}

fn recent(state: &View, stack: &str, now: Timestamp) -> Vec<StoredRelease> {
    let documents = state.documents(&Kind::Release.path(stack, "")).into_iter();
    documents.filter(|one| is_recent(one, now)).filter_map(|one| StoredRelease::read(state, one).ok()).collect()
}

fn is_recent(release: &Document, now: Timestamp) -> bool {
    now.since(release.meta.updated_at) < RECENT
}

/// The time from which the [`orders`] of a release are sent.
fn orders_begin(state: &View, one: &StoredRelease) -> Option<Timestamp> {
    if one.release.state == State::Running {
        return one.release.written.map(|written| written.at.after(STOP_AGAIN));
    }
    can_hand_back(state, one).then_some(AT_ONCE)
}

/// A running release stops the containers that it has replaced, and an undo starts them.
fn orders(one: &StoredRelease) -> Vec<Order> {
    let is_running = one.release.state == State::Running;
    let mut orders = Vec::new();
    for old in replaced::read(one).into_iter().filter(|old| is_running || one.hands_back(old)) {
        let key = old.key();
        let Earlier::Container { node, found } = old.earlier else { continue };
        if is_running {
            let order = StorageOrder { stop: vec![found.id], ..StorageOrder::default() };
            orders.push(Order { node, order, starts: None });
        } else {
            let order = StorageOrder { start: [(found.id, found.restart)].into(), ..StorageOrder::default() };
            orders.push(Order { node, order, starts: Some(AwaitedStart { stack: one.stack().to_owned(), key }) });
        }
    }
    orders
}

/// Whether the containers of Compose can start again, because the tasks that replaced them have ended.
fn can_hand_back(state: &View, one: &StoredRelease) -> bool {
    let Some(undo) = one.undo().filter(|undo| one.is_changing() && !undo.restarted.is_empty()) else { return false };
    let services = [state.services(), state.services_being_removed()].concat();
    !services.iter().any(|service| undo.removed.contains(&service.spec.annotations.name))
}

/// Records in the undo of the stack that a container runs again.
pub fn started(state: &View, stack: &str, key: String) -> Option<Step> {
    let one = StoredRelease::all(state, stack).into_iter().find(StoredRelease::is_changing)?;
    let State::Undoing(mut failure) = one.release.state.clone() else { return None };
    failure.undo.done.insert(key);
    Some(one.with_state(State::Undoing(failure)))
}
