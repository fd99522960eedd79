//! Asks nodes on which ports the tasks of services listen, and which pages they answer.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;

use skep_core::view::View;
use skep_proto::model::awaited_ports::{AwaitedPorts, Page};
use skep_proto::model::survey::SurveyQuery;
use skep_proto::model::{ContainerId, NodeId, NodeState, Service, ServiceId, ServiceSpec, Task, TaskState};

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

    /// For a task that is not ready: it may still open the port.
    pub fn while_starting(&self) -> String {
        let open = self.open.iter().map(u16::to_string).collect::<Vec<_>>().join(" and ");
        let Self { address, port, .. } = self;
        format!(
            "the route {address} leads to port {port}, but it listens on {open}: end the route with {}",
            self.corrections()
        )
    }

    /// The endings with which the route would lead to an open port.
    pub fn corrections(&self) -> String {
        self.open.iter().map(|port| format!("`-> {port}`")).collect::<Vec<_>>().join(" or ")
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
    state: &View,
    mut services: Vec<Arc<Service>>,
) -> BTreeMap<String, DeadRoute> {
    services.retain(|service| AwaitedPorts::of(&service.spec, false).is_some());
    // The task that counts is one of the spec in force, whether or not it is ready.
    let newest = |service: &Arc<Service>| {
        let is_up = |task: &Task| matches!(task.status.state, TaskState::Starting | TaskState::Running);
        oldest(state, service.id, |task| is_up(task) && task.spec_version == service.spec_version)
    };
    let mut open = ports_of(surveys, services.iter().filter_map(newest).collect()).await;
    let dead = |service: Arc<Service>| {
        Some((service.spec.annotations.name.clone(), DeadRoute::of(&service.spec, open.remove(&service.id)?)?))
    };
    services.into_iter().filter_map(dead).collect()
}

/// The ports of the oldest running task of each service that is to stay, and whose node answers.
pub async fn listening(
    surveys: &dyn Surveys,
    state: &View,
    services: Vec<ServiceId>,
) -> BTreeMap<ServiceId, BTreeSet<u16>> {
    ports_of(surveys, services.into_iter().filter_map(|id| oldest(state, id, is_running)).collect()).await
}

/// The routes whose pages that task of each service answers without an error of the server.
pub async fn answered(
    surveys: &dyn Surveys,
    state: &View,
    services: &[Arc<Service>],
) -> BTreeMap<ServiceId, BTreeSet<String>> {
    let mut tasks = Tasks::new();
    let mut query = SurveyQuery::default();
    for service in services.iter().filter(|service| service.spec.is_judged_by_answers()) {
        let Some((container, task)) = oldest(state, service.id, is_running) else { continue };
        query.pages.insert(container.clone(), Page::all(&service.spec).collect());
        tasks.insert(container, task);
    }
    let found = surveys.survey(nodes_of(&tasks), &query).await.into_values().flat_map(|survey| survey.answered);
    found.filter_map(|(container, routes)| Some((tasks.get(&container)?.service?, routes))).collect()
}

/// By the id of their first container.
type Tasks = BTreeMap<String, Task>;

async fn ports_of(surveys: &dyn Surveys, tasks: Tasks) -> BTreeMap<ServiceId, BTreeSet<u16>> {
    let query = SurveyQuery { listening: tasks.keys().cloned().collect(), ..SurveyQuery::default() };
    let found = surveys.survey(nodes_of(&tasks), &query).await.into_values().flat_map(|survey| survey.listening);
    found.filter_map(|(container, ports)| Some((tasks.get(&container)?.service?, ports))).collect()
}

fn nodes_of(tasks: &Tasks) -> Vec<NodeId> {
    tasks.values().filter_map(|task| task.node).collect::<BTreeSet<_>>().into_iter().collect()
}

fn is_running(task: &Task) -> bool {
    task.status.state == TaskState::Running
}

fn oldest(state: &View, service: ServiceId, is_meant: impl Fn(&Task) -> bool) -> Option<(String, Task)> {
    let can_answer = |task: &Task| {
        let node = task.node.and_then(|id| state.node(id));
        is_meant(task) && task.desired <= TaskState::Complete && node.is_some_and(|node| node.state == NodeState::Ready)
    };
    let task = state.tasks_of(service).into_iter().filter(can_answer).min_by_key(|task| task.meta.created_at)?;
    Some((ContainerId::of_task(task.id, 0).to_string(), task))
}
