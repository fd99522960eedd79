//! `docker start` and `restart` of a container that its node cannot start again: its service gets a new task.

use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use skep_control::ControlPlane;
use skep_control::state::Followed;
use skep_core::view::View;
use skep_proto::ControlError;
use skep_proto::model::action::Action;
use skep_proto::model::{ContainerId, Service, Task, TaskState};

use crate::{Backend, applied, container_names};

/// How long the client waits for the new container.
const START: Duration = Duration::from_secs(60);
/// Digits of an id as Docker's client prints it.
const SHORT_ID: usize = 12;

impl Backend {
    /// Returns whether it has replaced the task. Otherwise the request is for the container's node.
    ///
    /// # Errors
    /// Those of [`Self::locate_named`] and [`Self::perform`], and when the new task does not start.
    pub async fn replace_task_of(&self, container: &str, is_restart: bool) -> Result<bool, ControlError> {
        let Ok(control) = self.control() else { return Ok(false) };
        let named = self.locate_named(container).await?;
        if named.is_none() && self.engine.container(container).await.is_ok_and(|found| found.config.task.is_none()) {
            return Ok(false);
        }
        let state = control.state();
        let service = match named {
            Some(_) => container_names::service(&state, container)?,
            None => by_id(&state, container),
        };
        let Some(service) = service else { return Ok(false) };
        let is_in_place = service.spec.task.restarts_in_place;
        let has_ended = || {
            let tasks = state.tasks_of(service.id);
            tasks.iter().all(|task| task.status.state.is_terminal())
                && tasks.iter().any(|task| task.desired <= TaskState::Running)
        };
        if !(if is_in_place { has_ended() } else { is_restart }) {
            return Ok(false);
        }
        self.perform(&Action::Restart { service: service.id.to_string() }).await?;
        if is_in_place {
            wait_for_start(&*control, &service).await?;
        }
        Ok(true)
    }
}

fn by_id(state: &View, id: &str) -> Option<Arc<Service>> {
    let has_id = |task: &Task| id.len() >= SHORT_ID && ContainerId::of_task(task.id, 0).to_string().starts_with(id);
    applied::services(state, None).into_iter().find(|service| applied::tasks(state, service).iter().any(has_id))
}

/// `before` is the service with the task that has ended.
async fn wait_for_start(control: &dyn ControlPlane, before: &Service) -> Result<(), ControlError> {
    let Followed { mut state, changes } = control.follow();
    let mut changes = std::pin::pin!(changes.take_until(tokio::time::sleep(START)));
    let has_started = |task: &Task| {
        task.spec.force_update > before.spec.task.force_update
            && (task.in_place().is_some() || task.status.exit_code.is_some())
    };
    while !state.tasks_of(before.id).iter().any(has_started) {
        let Some(next) = changes.next().await else {
            let name = &before.spec.annotations.name;
            let text = format!("the new container has not started yet: see `skep service ps {name}`");
            return Err(ControlError::FailedPrecondition(text));
        };
        state = next.state;
    }
    Ok(())
}
