//! The containers of a stack that write to the storage of a task.

use skep_proto::labels::STACK_LABEL;
use skep_proto::model::engine::Container;
use skep_proto::model::mount_source::allows_other_writers;
use skep_runner::is_live;

use super::NodeExecutor;
use crate::executor::{TaskUnit, Writer};

impl NodeExecutor {
    pub(super) fn writers_beside(&self, unit: &TaskUnit) -> Vec<Writer> {
        let labels = &unit.spec.service_labels;
        let Some(stack) = labels.get(STACK_LABEL) else { return Vec::new() };
        if allows_other_writers(labels) || unit.spec.task.written().next().is_none() {
            return Vec::new();
        }
        // They have their templates expanded.
        let own = self.containers_of(unit.task.id);
        let own: Vec<_> = own.iter().flat_map(Container::written).map(|(_, source)| source).collect();
        let others = self.runner.containers.select(|config| {
            config.task.as_ref().is_none_or(|owner| {
                owner.service != unit.task.spec.service && config.spec.labels.get(STACK_LABEL) == Some(stack)
            })
        });
        let is_of_stack = |other: &Container| other.config.task.is_some() || other.compose_service(stack).is_some();
        let writer = |other: &Container| {
            let (_, source) = other.written().find(|(_, source)| own.iter().any(|own| own.overlaps(source)))?;
            Some(Writer {
                task: other.config.task.as_ref().map(|owner| owner.task),
                name: other.config.name.clone(),
                source,
            })
        };
        others.iter().filter(|other| is_live(other.state.status) && is_of_stack(other)).filter_map(writer).collect()
    }
}
