//! Asks nodes on which ports the tasks of services listen.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;

use skep_backend::state::ClusterState;
use skep_proto::model::awaited_ports::AwaitedPorts;
use skep_proto::model::survey::SurveyQuery;
use skep_proto::model::{ContainerId, NodeState, Service, ServiceId, ServiceSpec, Task, TaskState};

use crate::Surveys;

/// A route to a port on which its service does not listen.
pub struct DeadRoute {
    pub address: String,
    port: u16,
    open: BTreeSet<u16>,
}

impl DeadRoute {
    /// The first one. `None` without any open port: the program may listen on one address only.
    pub fn of(spec: &ServiceSpec, open: BTreeSet<u16>) -> Option<Self> {
        let dead = spec.forwarded_routes().find(|route| !open.contains(&route.port))?;
        (!open.is_empty()).then(|| Self { address: dead.address(), port: dead.port, open })
    }

    /// The endings with which the route would lead to an open port.
    pub fn corrections(&self) -> String {
        Vec::from_iter(self.open.iter().map(|port| format!("`-> {port}`"))).join(" or ")
    }
}

impl fmt::Display for DeadRoute {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} leads to port {}, where nothing listens", self.address, self.port)
    }
}

/// By the name of the service.
pub async fn dead_routes(
    surveys: &dyn Surveys,
    state: &dyn ClusterState,
    mut services: Vec<Arc<Service>>,
) -> BTreeMap<String, DeadRoute> {
    services.retain(|service| AwaitedPorts::of(&service.spec, false).is_some());
    let ids = Vec::from_iter(services.iter().map(|service| service.id));
    let mut open = listening(surveys, state, ids).await;
    let dead = |service: Arc<Service>| {
        Some((service.spec.annotations.name.clone(), DeadRoute::of(&service.spec, open.remove(&service.id)?)?))
    };
    services.into_iter().filter_map(dead).collect()
}

/// The ports of the oldest running task of each service that is to stay, and whose node answers.
pub async fn listening(
    surveys: &dyn Surveys,
    state: &dyn ClusterState,
    services: Vec<ServiceId>,
) -> BTreeMap<ServiceId, BTreeSet<u16>> {
    let can_answer = |task: &Task| {
        let node = task.node.and_then(|id| state.node(id));
        task.status.state == TaskState::Running
            && task.desired <= TaskState::Complete
            && node.is_some_and(|node| node.state == NodeState::Ready)
    };
    let oldest = |id| state.tasks_of(id).into_iter().filter(can_answer).min_by_key(|task| task.meta.created_at);
    let tasks = BTreeMap::from_iter(
        services.into_iter().filter_map(oldest).map(|task| (ContainerId::of_task(task.id, 0).to_string(), task)),
    );
    let nodes = BTreeSet::from_iter(tasks.values().filter_map(|task| task.node));
    let query = SurveyQuery { listening: tasks.keys().cloned().collect(), ..SurveyQuery::default() };
    let found =
        surveys.survey(nodes.into_iter().collect(), &query).await.into_values().flat_map(|survey| survey.listening);
    found.filter_map(|(container, ports)| Some((tasks.get(&container)?.service?, ports))).collect()
}
