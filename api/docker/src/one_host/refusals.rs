//! A command of Compose that a manager refuses leaves the stack running.
//!
//! Until its first removal, `docker compose down` sends the same requests as `docker compose stop`. So a manager reads
//! the command line of a Compose on its own host, and refuses at once. For a Compose on another host, it remembers what
//! the command has stopped, and starts that again when it refuses. A command begins with a list of the
//! containers on a new connection.

use std::collections::BTreeMap;
use std::sync::Arc;

use axum::extract::{Request, State};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use http::{HeaderMap, StatusCode};
use parking_lot::{Mutex, MutexGuard};
use skep_core::view::View;
use skep_operations::{Surveys, applied};
use skep_proto::labels::{OBJECT_LABEL, STACK_LABEL};
use skep_proto::model::action::Action;
use skep_proto::model::survey::SurveyQuery;
use skep_proto::model::{ContainerId, NodeId, Service, Task};

use super::commands::{self, LifecycleRequest, Removal};
use super::{is_applied, is_compose};
use crate::HttpEngines;
use crate::error::ApiError;
use crate::peer::{Connection, Peer};
use crate::state::App;

/// Compose opens one for each container that it works on at the same time.
const MAX_CONNECTIONS: usize = 1024;

/// The latest command of Compose for each stack.
#[derive(Clone, Default)]
pub(crate) struct Commands(Arc<Mutex<BTreeMap<String, Command>>>);

#[derive(Default)]
struct Command {
    /// Those that it has used. `rm --stop` lists the containers again on one of them.
    connections: Vec<Connection>,
    /// In the order of their stops.
    stopped: Vec<(NodeId, ContainerId)>,
    /// Compose works on several services at once, so stops may still arrive after this.
    refusal: Option<String>,
    /// Held while containers are started again, so that no refusal ends the command before that.
    restoring: Arc<tokio::sync::Mutex<()>>,
}

pub(super) fn of_creation(project: &str) -> String {
    format!(
        "the project {project} is a stack of the cluster: use `skep apply` in place of `docker compose up`, and \
         `skep service run` in place of `docker compose run`"
    )
}

pub(super) fn of_removal(project: &str) -> String {
    format!("the project {project} is a stack of the cluster: remove it with `skep stack rm {project}`")
}

fn of_stop(service: &str) -> String {
    format!(
        "{service} has Swarm's life cycle, so the cluster would replace a stopped container: stop it with `skep service \
         scale {service}=0`, or apply its file with `x-life-cycle: compose`"
    )
}

/// With Docker, a restart brings the edit of a mounted file. A task on another node than the original has a copy.
async fn of_edits(app: &App, service: &Service, task: &Task) -> Option<String> {
    let copies = service.spec.mounts().filter_map(|mount| mount.volume.as_ref()?.files.as_deref());
    let state = app.control().ok()?.state();
    let mut edited = Vec::new();
    for files in copies.filter(|files| files.node != task.node) {
        let query = SurveyQuery { originals: vec![files.clone()], ..SurveyQuery::default() };
        let found = app.backend.survey(files.node.into_iter().collect(), &query).await;
        let Some(node) = files.node.and_then(|id| state.node(id)) else { continue };
        let node = &node.description.hostname;
        edited.extend(found.into_values().flat_map(|survey| survey.edited).map(|file| format!("{file} on {node}")));
    }
    let name = &service.spec.annotations.name;
    let paths = edited.join(", ");
    (!edited.is_empty()).then(|| {
        format!(
            "{name} runs on another node, with a copy that lacks the edit of {paths}: `skep apply` in that project \
             directory sends it, and starts the service with it"
        )
    })
}

/// Called for each list of a project's containers.
pub(crate) fn begin_command(
    app: &App,
    project: &str,
    headers: &HeaderMap,
    peer: Option<&Peer>,
) -> Result<(), ApiError> {
    let (true, Ok(control)) = (is_compose(headers), app.control()) else { return Ok(()) };
    if !is_applied(&control.state(), project) {
        app.compose.all().remove(project);
        return Ok(());
    }
    app.compose.note_request(project, peer, true);
    match peer.and_then(|peer| commands::removal(&peer.arguments())) {
        Some(Removal::OfServices) => Err(ApiError::forbidden(of_removal(project))),
        Some(Removal::OfOrphans) => Err(ApiError::forbidden(of_creation(project))),
        None => Ok(()),
    }
}

/// Sees Compose's requests about the containers of stacks, before they go to their nodes.
pub(crate) async fn guard(State(app): State<App>, request: Request, next: Next) -> Response {
    let asked = LifecycleRequest::of(request.method(), request.uri().path());
    let (Some((change, id)), true, Ok(control)) = (asked, is_compose(request.headers()), app.control()) else {
        return next.run(request).await;
    };
    let found = find(&control.state(), id);
    let Some(StackContainer { stack: project, service, task }) = found else { return next.run(request).await };
    app.compose.note_request(&project, request.extensions().get(), false);
    let has_ended = task.status.state.is_terminal();
    let answer = match (change, service.spec.task.restarts_in_place) {
        (LifecycleRequest::Remove, _) => Some(refuse(&app, &project, of_removal(&project)).await),
        (LifecycleRequest::Stop, _) if has_ended || task.is_stopped() => None,
        (LifecycleRequest::Stop, true) => match app.compose.note_stop(&project, &task) {
            Ok(()) => None,
            Err(refusal) => Some(refuse(&app, &project, refusal).await),
        },
        (LifecycleRequest::Stop, false) => Some(refuse(&app, &project, of_stop(&service.spec.annotations.name)).await),
        (LifecycleRequest::Start, false) if !has_ended => None,
        // With Swarm's life cycle, a container runs only once.
        (LifecycleRequest::Start | LifecycleRequest::Restart, false) => {
            Some(match app.backend.perform(&Action::Restart { service: service.id.to_string() }).await {
                Ok(_) => StatusCode::NO_CONTENT.into_response(),
                Err(error) => ApiError::from(error).into_response(),
            })
        }
        (LifecycleRequest::Start, true) if !has_ended && !task.is_stopped() => None,
        (LifecycleRequest::Start | LifecycleRequest::Restart, true) => {
            of_edits(&app, &service, &task).await.map(|refusal| ApiError::conflict(refusal).into_response())
        }
    };
    match answer {
        Some(answer) => answer,
        None => next.run(request).await,
    }
}

struct StackContainer {
    stack: String,
    service: Arc<Service>,
    task: Task,
}

fn find(state: &View, container: &str) -> Option<StackContainer> {
    state.services().into_iter().find_map(|service| {
        let labels = &service.spec.annotations.labels;
        if labels.contains_key(OBJECT_LABEL) {
            return None;
        }
        let stack = labels.get(STACK_LABEL)?.clone();
        let mut tasks = applied::tasks(state, &service).into_iter();
        let task = tasks.find(|task| ContainerId::of_task(task.id, 0).to_string() == container)?;
        Some(StackContainer { stack, service, task })
    })
}

/// Starts what the command has stopped, dependencies first. That continues if the client leaves.
async fn refuse(app: &App, project: &str, refusal: String) -> Response {
    let (stopped, restoring) = {
        let mut all = app.compose.all();
        let command = all.entry(project.to_owned()).or_default();
        command.refusal = Some(refusal.clone());
        (std::mem::take(&mut command.stopped), Arc::clone(&command.restoring))
    };
    let engines = HttpEngines::new(Arc::new(Arc::clone(&app.backend.swarm)));
    let restore = async move {
        let _alone = restoring.lock().await;
        let mut failures = String::new();
        for (node, container) in stopped.into_iter().rev() {
            if let Err(error) = engines.start_after_stop(node, container).await {
                failures = format!("; a container stays stopped ({error}): run `docker compose start`");
            }
        }
        failures
    };
    let failures = skep_io::task::spawn(app.local.stream_tasks.track_future(restore)).await.unwrap_or_default();
    ApiError::forbidden(refusal + &failures).into_response()
}

impl Commands {
    fn note_request(&self, project: &str, peer: Option<&Peer>, is_list: bool) {
        let mut all = self.all();
        let command = all.entry(project.to_owned()).or_default();
        let connection = peer.map(Peer::connection);
        if connection.is_some_and(|own| command.connections.contains(own)) {
            return;
        }
        if is_list {
            *command = Command::default();
        }
        if command.connections.len() < MAX_CONNECTIONS {
            command.connections.extend(connection.cloned());
        }
    }

    /// # Errors
    /// The refusal, if the command has had one.
    fn note_stop(&self, project: &str, task: &Task) -> Result<(), String> {
        let mut all = self.all();
        let command = all.entry(project.to_owned()).or_default();
        command.refusal.clone().map_or(Ok(()), Err)?;
        let stop = task.node.map(|node| (node, ContainerId::of_task(task.id, 0)));
        command.stopped.extend(stop.filter(|stop| !command.stopped.contains(stop)));
        Ok(())
    }

    fn all(&self) -> MutexGuard<'_, BTreeMap<String, Command>> {
        self.0.lock()
    }
}
