//! Keeps a container of Compose from starting beside the task that has taken over its storage.

use skep_backend::EngineError;
use skep_proto::labels::STACK_LABEL;
use skep_proto::model::engine::Container;
use skep_runner::is_live;

use crate::NodeEngine;

impl NodeEngine {
    pub(super) fn check_not_taken_over(&self, plain: &Container) -> Result<(), EngineError> {
        let tasks = self.runner.containers.select(|config| {
            let stack = config.spec.labels.get(STACK_LABEL);
            config.task.is_some() && stack.is_some_and(|stack| plain.compose_service(stack).is_some())
        });
        for task in tasks.iter().filter(|task| is_live(task.state.status)) {
            if let Some((_, source)) = task.written().find(|(_, its)| plain.written().any(|(_, own)| own.overlaps(its)))
            {
                return Err(EngineError::Conflict(format!(
                    "container {} would write to {source} beside the task {}: to return to Compose, run `skep stack rm {}` \
                     first",
                    plain.config.name, task.config.name, task.config.spec.labels[STACK_LABEL]
                )));
            }
        }
        Ok(())
    }
}
