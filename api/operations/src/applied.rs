//! The containers of applied services on all nodes, for programs that were written for one host.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::stream::{self, BoxStream, SelectAll};
use futures_util::{FutureExt, StreamExt};
use skep_backend::events::Event;
use skep_core::view::View;
use skep_proto::model::compose::ComposeService;
use skep_proto::model::pre_deploy::is_step;
use skep_proto::model::{NodeId, NodeState, Service, Task, TaskState, Timestamp};

use crate::Backend;

/// Between two looks for further nodes to follow.
const POLL: Duration = Duration::from_secs(1);

/// Those of one project, or of all.
pub fn services(state: &View, project: Option<&str>) -> Vec<Arc<Service>> {
    let mut all = state.services();
    all.retain(|one| ComposeService::of(&one.spec).is_some_and(|own| project.is_none_or(|name| name == own.project)));
    all
}

/// The tasks on nodes that are up: those that have not ended, and the last one of each slot without such a task.
pub fn tasks(state: &View, service: &Service) -> Vec<Task> {
    let slot = |task: &Task| (task.slot, if task.slot == 0 { task.node } else { None });
    let mut all = state.tasks_of(service.id);
    all.retain(|task| !is_step(task.spec_version));
    all.sort_by_key(|task| (!task.status.state.is_terminal(), task.meta.created_at));
    let last: BTreeMap<_, _> = all.iter().map(|task| (slot(task), task.id)).collect();
    all.retain(|task| {
        let is_current = last[&slot(task)] == task.id && task.desired != TaskState::Remove;
        let node = task.node.and_then(|node| state.node(node));
        (is_current || !task.status.state.is_terminal())
            && node.is_some_and(|node| matches!(node.state, NodeState::Ready | NodeState::Unknown))
    });
    all
}

/// The host name of a node that is down, with a task that nothing has replaced.
pub fn lost_node(state: &View, service: &Service) -> Option<String> {
    let all = state.tasks_of(service.id);
    let is_replaced = |task: &Task| {
        all.iter().any(|other| other.slot == task.slot && other.node != task.node && other.in_place().is_some())
    };
    let alone = all.iter().filter(|task| task.in_place().is_some() && !is_replaced(task));
    let lost = alone.filter_map(|task| state.node(task.node?)).find(|node| node.state == NodeState::Down)?;
    Some(lost.description.hostname.clone())
}

impl Backend {
    /// The events of these containers on other nodes, from `since` on. It never ends: a node that was out of reach is asked
    /// for the events since its last one.
    pub fn applied_events(&self, project: Option<String>, since: Timestamp) -> BoxStream<'static, Event> {
        let mut ticks = tokio::time::interval(POLL);
        ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        let (positions, followed, feeds) = Default::default();
        let follower = Follower { backend: self.clone(), project, since, positions, followed, feeds, ticks };
        stream::unfold(follower, |mut follower| async { Some((follower.next().await, follower)) }).boxed()
    }
}

struct Follower {
    backend: Backend,
    project: Option<String>,
    since: Timestamp,
    /// Where a node's next feed begins.
    positions: BTreeMap<NodeId, Timestamp>,
    followed: BTreeSet<NodeId>,
    /// `None` is the end of a node's feed.
    feeds: SelectAll<BoxStream<'static, (NodeId, Option<Event>)>>,
    ticks: tokio::time::Interval,
}

impl Follower {
    async fn next(&mut self) -> Event {
        loop {
            tokio::select! {
                _ = self.ticks.tick() => self.follow_nodes(),
                Some((node, event)) = self.feeds.next() => match event {
                    Some(event) => {
                        self.positions.insert(node, event.at.after(Duration::from_millis(1)));
                        return event;
                    }
                    None => drop(self.followed.remove(&node)),
                },
            }
        }
    }

    fn follow_nodes(&mut self) {
        let Ok(state) = self.backend.control().map(|control| control.state()) else { return };
        let services = services(&state, self.project.as_deref());
        let own = self.backend.node();
        for node in services.iter().flat_map(|service| tasks(&state, service)).filter_map(|task| task.node) {
            if Some(node) != own && self.followed.insert(node) {
                let remote = Arc::clone(&self.backend.remote);
                let since = *self.positions.get(&node).unwrap_or(&self.since);
                let feed =
                    async move { stream::iter(remote.applied_events(node, since).await).flatten() }.flatten_stream();
                self.feeds.push(feed.map(Some).chain(stream::iter([None])).map(move |event| (node, event)).boxed());
            }
        }
    }
}
