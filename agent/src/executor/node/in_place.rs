//! The container of a task with Compose's life cycle. The task's worker decides when it is restarted.

use skep_engine::containers::Intent;
use skep_proto::chain;

use super::NodeExecutor;
use crate::executor::{Cause, ExecutorError, Exit, TaskUnit};

impl NodeExecutor {
    /// Whether its container has run, and can be started again.
    pub(super) fn is_restartable(&self, unit: &TaskUnit) -> bool {
        let containers = &self.runner.containers;
        let id = unit.container_id(0);
        containers.intent(id).is_some() && containers.inspect(id).is_ok_and(|found| found.state.started_at.is_some())
    }

    pub(super) fn restartable_exit(&self, unit: &TaskUnit, exit: Exit) -> Exit {
        let containers = &self.runner.containers;
        let id = unit.container_id(0);
        let cause = match containers.intent(id) {
            Some(Intent::Stop) => Some(Cause::Stopped),
            _ if self.has_lost_network(unit) => None,
            Some(Intent::Start) => Some(Cause::StartRequested),
            // It is being removed, or the node has ended it because its volume is no longer the current copy.
            _ if containers.was_stopped_by_hand(id) => None,
            _ if containers.was_stopped(id) => Some(Cause::Reboot),
            Some(Intent::Policy) | None => Some(Cause::Exited),
        };
        Exit { cause, is_interrupted: cause.is_none(), unhealthy: false, ..exit }
    }

    pub(super) async fn restart_in_place(&self, unit: &TaskUnit) -> Result<(), ExecutorError> {
        let containers = &self.runner.containers;
        let id = unit.container_id(0);
        let is_requested = containers.intent(id) == Some(Intent::Start);
        // As with Docker, only restarts by the policy count.
        let is_counted = !is_requested && !containers.was_stopped(id);
        self.watchers.forget(id);
        let started = async {
            self.connect_at_start(unit).await?;
            self.start_container(unit, &self.prepared_of(unit)?, 0, is_counted).await
        };
        let started = started.await;
        if is_requested && let Err(error) = &started {
            containers.note_refused_start(id, &chain(error)).map_err(skep_runner::RunError::from)?;
        }
        let next = if started.is_ok() { Intent::Policy } else { Intent::Stop };
        if is_requested || containers.inspect(id).is_ok_and(|found| found.state.pid != 0) {
            containers.change_intent(id, |intent| if intent == Some(Intent::Start) { Some(next) } else { intent });
        }
        started
    }

    pub(super) async fn wait_for_other_intent(&self, unit: &TaskUnit, seen: Cause) {
        let seen = match seen {
            Cause::Exited | Cause::Reboot => Intent::Policy,
            Cause::Stopped => Intent::Stop,
            Cause::StartRequested => Intent::Start,
        };
        self.runner.containers.wait_for_intent(unit.container_id(0), |intent| intent != Some(seen)).await;
    }
}
