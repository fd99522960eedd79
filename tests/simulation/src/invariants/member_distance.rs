//! A member does not get the node of another one while a node without members takes tasks. If a cluster comes to rest
//! with two members on one node and a free node, a finding says so.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::ensure;
use skep_core::view::View;
use skep_observe::findings::{self, Outputs};
use skep_observe::overview::Overview;
use skep_proto::model::finding::Object;
use skep_proto::model::kube::details::PodDetails;
use skep_proto::model::{Availability, Node, NodeId, NodeState, Task, TaskState, Timestamp};

use super::Invariant;
use crate::observed::Observed;
use crate::situation::Situation;
use crate::work::specs::stateful_set_of;
use crate::world::World;
use crate::{sys, trace};

#[derive(Default)]
pub struct MemberDistance {
    /// Since when each node has taken tasks.
    available_since: BTreeMap<NodeId, Timestamp>,
}

impl Invariant for MemberDistance {
    fn name(&self) -> &'static str {
        "members keep their distance"
    }

    fn on_state(&mut self, _: &World, before: &Observed, after: &Observed) -> anyhow::Result<()> {
        let since = |node: &Node| (node.id, self.available_since.get(&node.id).copied().unwrap_or(after.now()));
        self.available_since = available(after).map(since).collect();
        let is_placed = |task: &&Task| task.node.is_some() && before.task(task.id).is_none_or(|old| old.node.is_none());
        for task in members(after).filter(is_placed) {
            let others = members(after).filter(|other| other.service == task.service && other.slot != task.slot);
            let others: Vec<_> = others.filter(|other| other.node.is_some()).collect();
            let Some(beside) = others.iter().find(|other| other.node == task.node && is_wanted(other)) else {
                others.first().inspect(|_| trace::reach(Situation::MembersApart));
                continue;
            };
            // The scheduler has seen what was so when the task was created. It avoids nodes where tasks have failed.
            let created_at = task.meta.created_at;
            let was_free = |node: &&Node| {
                let has_left = |own: &Task| own.status.state == TaskState::Shutdown && own.meta.updated_at < created_at;
                let mut own = members(after).filter(|other| other.service == task.service);
                self.available_since[&node.id] < created_at && own.all(|own| own.node != Some(node.id) || has_left(own))
            };
            let has_failed_before = members(after).any(|own| own.status.state == TaskState::Failed);
            let free = if has_failed_before { None } else { available(after).find(was_free).map(|node| node.id) };
            ensure!(free.is_none(), "task {} is beside {}, although {free:?} is free", task.id, beside.id);
        }
        Ok(())
    }

    fn on_tick(&mut self, world: &World) -> anyhow::Result<()> {
        let Some(state) = &world.state else { return Ok(()) };
        if !world.is_settled || sys::elapsed().subsec_nanos() != 0 {
            return Ok(());
        }
        let mut nodes = BTreeMap::<_, Vec<_>>::new();
        let pods = members(state).filter(|task| is_wanted(task) && PodDetails::of_task(&task.spec).is_some());
        pods.for_each(|task| nodes.entry(&task.service_name).or_default().push(task.node));
        for (service, nodes) in nodes {
            let has_free = available(state).any(|node| !nodes.contains(&Some(node.id)));
            if has_free && nodes.iter().collect::<BTreeSet<_>>().len() < nodes.len() {
                let found =
                    findings::find(&Overview::new(&View::new(state.shared()), &BTreeMap::new()), &Outputs::new());
                let is_named = found.iter().any(|finding| finding.object == Object::Service(service.clone()));
                ensure!(is_named, "the members of {service} are on {nodes:?}, and that is no finding");
            }
        }
        Ok(())
    }
}

fn members(state: &Observed) -> impl Iterator<Item = &Task> {
    state.tasks().filter(|task| stateful_set_of(&task.service_name).is_some())
}

fn is_wanted(task: &Task) -> bool {
    task.desired == TaskState::Running && !task.status.state.is_terminal()
}

fn available(state: &Observed) -> impl Iterator<Item = &Node> {
    state.nodes().values().map(|node| &**node).filter(|node| {
        (node.state, node.spec.availability) == (NodeState::Ready, Availability::Active)
            && !node.is_shutting_down()
            && !node.is_full()
            && node.description.problems().is_empty()
    })
}
