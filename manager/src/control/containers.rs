//! Containers of tasks, on any node.

use skep_control::ContainerLocation;
use skep_proto::ControlError;
use skep_proto::model::{ContainerId, Task, TaskId};

use super::Control;
use super::tasks::task_name;

/// Shortest prefix of a container id, in digits: shorter names are often hexadecimal by chance, and each would cost a
/// walk over all tasks.
const MIN_PREFIX: usize = 4;

impl Control {
    pub(super) async fn locate_container(&self, reference: &str) -> Result<Option<ContainerLocation>, ControlError> {
        let state = self.read().await?;
        let reference = reference.trim_prefix('/');
        // The name of a container ends with the id of its task.
        if let Some(id) = reference.rsplit('.').next().and_then(|id| id.parse::<TaskId>().ok()) {
            return Ok(state
                .task(id)
                .filter(|task| task_name(task) == reference || reference == task.id.to_string())
                .and_then(location));
        }
        let is_hex = reference.bytes().all(|b| b.is_ascii_hexdigit() && !b.is_ascii_uppercase());
        if !is_hex || reference.len() < MIN_PREFIX || reference.len() > 64 {
            return Ok(None);
        }
        let mut matches = state
            .tasks()
            .filter(|task| ContainerId::of_task(task.id, 0).to_string().starts_with(reference))
            .filter_map(location);
        let Some(first) = matches.next() else { return Ok(None) };
        match matches.count() {
            0 => Ok(Some(first)),
            others => {
                Err(ControlError::Ambiguous { kind: "container", reference: reference.to_owned(), matches: others + 1 })
            }
        }
    }
}

fn location(task: Task) -> Option<ContainerLocation> {
    Some(ContainerLocation { container: ContainerId::of_task(task.id, 0), node: task.node? })
}
