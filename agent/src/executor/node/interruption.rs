//! Tells a task that was interrupted from one that has completed or failed.

use skep_proto::model::kube::details::PodDetails;
use skep_proto::model::task::RestartCondition;

use super::NodeExecutor;
use super::lifecycle::restart_condition;
use crate::executor::{Containers, Exit, TaskUnit};

impl NodeExecutor {
    /// A server exits with 0 when its machine shuts down or `docker stop` ends it. It has not completed, and a policy
    /// that restarts after failures must bring it back.
    pub(super) fn with_cause(&self, unit: &TaskUnit, containers: Containers) -> Containers {
        let Containers::Ended(exit) = containers else { return containers };
        if self.is_restartable(unit) {
            return Containers::Ended(self.restartable_exit(unit, exit));
        }
        let was_stopped = exit == Exit::default()
            && restart_condition(unit) == RestartCondition::OnFailure
            && PodDetails::of_task(&unit.spec.task).is_none()
            && self.runner.containers.was_stopped(unit.container_id(0));
        // The end of its network may have made it fail, or kept it from starting.
        let is_interrupted = was_stopped || (exit != Exit::default() && self.has_lost_network(unit));
        Containers::Ended(Exit { is_interrupted, ..exit })
    }
}
