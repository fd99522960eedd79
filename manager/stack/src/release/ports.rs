//! Asks nodes which published ports accept connections before an update, so that new tasks must accept them too.

use std::collections::BTreeSet;

use skep_backend::state::ClusterState;
use skep_operations::Backend;
use skep_proto::model::feature::Feature;
use skep_proto::model::service::{PortConfig, Protocol};
use skep_proto::model::survey::SurveyQuery;
use skep_proto::model::{ContainerId, NodeState, ServiceSpec, Task, TaskState};

use crate::record::{Object, Target};

pub async fn record(backend: &Backend, state: &dyn ClusterState, targets: &mut [Target]) {
    if !state.managers_support(Feature::Stacks) {
        return;
    }
    let can_answer = |task: &Task| {
        let node = task.node.and_then(|id| state.node(id));
        task.status.state == TaskState::Running && node.is_some_and(|node| node.state == NodeState::Ready)
    };
    let (mut updates, mut nodes, mut query) = (Vec::new(), BTreeSet::new(), SurveyQuery::default());
    for target in targets {
        let Object::Service { spec, .. } = &mut target.wanted else { continue };
        let Some(old) = state.service_named(&target.name).filter(|old| old.spec.ports().next().is_some()) else {
            continue;
        };
        let task = state.tasks_of(old.id).into_iter().filter(can_answer).min_by_key(|task| task.meta.created_at);
        let container = task.as_ref().map(|task| ContainerId::of_task(task.id, 0).to_string());
        nodes.extend(task.and_then(|task| task.node));
        query.listening.extend(container.clone());
        updates.push((&mut spec.0, old, container));
    }
    let surveys = backend.survey(nodes.into_iter().collect(), &query).await;
    for (spec, old, container) in updates {
        let open = container.and_then(|id| surveys.values().find_map(|survey| survey.listening.get(&id)));
        let ports = awaited(&old.spec, spec, open);
        spec.update.iter_mut().for_each(|update| update.awaited_ports.clone_from(&ports));
    }
}

/// `open` are the ports of a task of `old`. Without such a task, what its own update awaited still counts.
pub(super) fn awaited(old: &ServiceSpec, new: &ServiceSpec, open: Option<&BTreeSet<u16>>) -> Vec<u16> {
    let known = BTreeSet::from_iter(old.update.iter().flat_map(|update| update.awaited_ports.iter().copied()));
    let is_tcp = |port: &&PortConfig| port.protocol == Protocol::Tcp;
    let accepting =
        Vec::from_iter(old.ports().filter(is_tcp).filter(|port| open.unwrap_or(&known).contains(&port.target)));
    let accepted = |port: &&PortConfig| accepting.iter().any(|old| old.target == port.target || old.overlaps(port));
    BTreeSet::from_iter(new.ports().filter(is_tcp).filter(accepted).map(|port| port.target)).into_iter().collect()
}
