//! What the node's history learns of a task: the origin of its lines, and its failures.

use skep_proto::labels::{KEEP_LOGS_LABEL, RUN_OF_LABEL, STACK_LABEL};
use skep_proto::model::history::{Failure, Origin};
use skep_proto::model::status::{ContainerRun, Reason};
use skep_proto::model::{ContainerId, NodeId, TaskStatus};
use skep_proto::settings;
use skep_proto::text::clip;
use tracing::warn;

use super::NodeExecutor;
use crate::executor::TaskUnit;

/// The origin of container number `index`.
pub(super) fn origin(unit: &TaskUnit, node: NodeId, index: usize) -> Origin {
    let labels = &unit.spec.service_labels;
    let container = unit.spec.task.containers.get(index);
    let keep = settings::read(labels, KEEP_LOGS_LABEL).ok().flatten().and_then(settings::Value::duration);
    Origin {
        service: unit.spec.service_name.clone(),
        service_id: unit.task.spec.service.to_string(),
        stack: labels.get(STACK_LABEL).map_or("", |stack| clip(stack)).to_owned(),
        version: unit.task.spec.version,
        task_id: unit.task.id.to_string(),
        slot: unit.task.slot,
        container: container.map_or("", |spec| clip(&spec.name)).to_owned(),
        image: container.map_or("", |spec| clip(&spec.image)).to_owned(),
        node_id: node.to_string(),
        node: String::new(),
        // The output of `skep service run` is for its caller, and may be the dump of a database.
        keep_seconds: if labels.contains_key(RUN_OF_LABEL) { Some(0) } else { keep.map(|time| time.as_secs()) },
    }
}

impl NodeExecutor {
    pub(super) async fn record_end(&self, unit: &TaskUnit, status: &TaskStatus) {
        let containers: Vec<_> = (0..unit.spec.task.containers.len()).map(|index| unit.container_id(index)).collect();
        // In a pod, the container that failed first has ended the task.
        let failed_at = |(index, id): (usize, &ContainerId)| {
            let state = self.runner.containers.inspect(*id).ok()?.state;
            (state.exit_code != 0).then_some((state.finished_at?, index))
        };
        let culprit = containers.iter().enumerate().filter_map(failed_at).min().map_or(0, |(_, index)| index);
        let health_output = match status.reason {
            Some(Reason::Unhealthy { .. }) => {
                containers.iter().find_map(|id| self.failed_check(*id)).unwrap_or_default()
            }
            _ => String::new(),
        };
        let failure = Failure {
            origin: origin(unit, self.node, culprit),
            at: status.at,
            reason: status.reason.clone().unwrap_or_else(|| Reason::other("it ended with exit code 0")),
            exit_code: status.exit_code,
            is_restart: !status.state.is_terminal(),
            health_output,
            lines: Vec::new(),
            repeats: 0,
        };
        self.record(failure, &containers).await;
    }

    fn failed_check(&self, id: ContainerId) -> Option<String> {
        let probes = self.runner.containers.inspect(id).ok()?.health?.log;
        // The stop of the container may have killed the last one.
        let probe = probes.into_iter().rfind(|probe| probe.exit_code != 0 && !probe.output.trim().is_empty())?;
        Some(probe.output.trim().to_owned())
    }

    /// The end of a container that is restarted in place. `probe` is why its probe failed.
    pub(super) async fn record_restart(&self, unit: &TaskUnit, index: usize, run: ContainerRun, probe: Option<String>) {
        let ContainerRun { exit_code, is_out_of_memory, finished_at, .. } = run;
        let reason = match probe {
            Some(detail) => Reason::Unhealthy { is_out_of_memory, detail },
            None if exit_code != 0 || is_out_of_memory => {
                Reason::Exited { exit_code, is_out_of_memory, detail: String::new() }
            }
            None => Reason::other("it ended with exit code 0"),
        };
        let failure = Failure {
            origin: origin(unit, self.node, index),
            at: finished_at,
            reason,
            exit_code: Some(exit_code),
            is_restart: true,
            health_output: String::new(),
            lines: Vec::new(),
            repeats: 0,
        };
        self.record(failure, &[unit.container_id(index)]).await;
    }

    /// The task is reported and replaced all the same if the disk is full.
    async fn record(&self, failure: Failure, containers: &[ContainerId]) {
        let task = failure.origin.task_id.clone();
        if let Err(error) = self.runner.containers.record_failure(failure, containers).await {
            warn!(task.id = task, %error, "cannot keep the failure of a task");
        }
    }
}
