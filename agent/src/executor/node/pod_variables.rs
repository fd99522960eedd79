//! The variables that a pod's container takes from ConfigMaps and Secrets.
//!
//! As under the kubelet, they are read when the container's turn comes, so an init container can create or change
//! them. A container that lacks one waits alone. All containers are created with the task, and one whose values have
//! changed since then is created again.

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use skep_proto::model::ContainerSpec;
use skep_proto::model::kube::details::PodDetails;
use skep_proto::model::status::Reason;

use super::pod::{self, Member, contents};
use super::{NodeExecutor, files, plan, pod_files};
use crate::executor::files::Sent;
use crate::executor::{ExecutorError, TaskUnit};

/// Whether a container whose turn has come can start.
pub(super) enum Turn {
    /// It has no such variables.
    Plain,
    Resolved(Box<ContainerSpec>),
    /// `None` until the managers have sent the pod's data to this process.
    Waits(Option<Reason>),
}

impl NodeExecutor {
    pub(super) fn turn(&self, unit: &TaskUnit, index: usize) -> Result<Turn, ExecutorError> {
        if !has_references(&unit.spec.task.containers[index]) {
            return Ok(Turn::Plain);
        }
        let sent = self.files.subscribe().borrow().clone();
        if !contents::ids(unit.task.id, &unit.spec.task).iter().all(|id| sent.contains_key(id)) {
            return Ok(Turn::Waits(None));
        }
        let mut spec = files::containers(unit, &plan::context(unit, self.node, &self.description))?.swap_remove(index);
        match pod_files::sources(unit, &sent).resolve_variables(&mut spec) {
            Ok(()) => Ok(Turn::Resolved(Box::new(spec))),
            Err(ExecutorError::Temporary(reason @ Reason::DataMissing { .. })) => Ok(Turn::Waits(Some(reason))),
            Err(error) => Err(error),
        }
    }

    /// Whether a container can be started now. One with an error counts, since its start reports that.
    pub(super) fn is_any_due(&self, unit: &TaskUnit) -> bool {
        let next = pod::next_to_start(&self.members(unit));
        next.into_iter().any(|index| !matches!(self.turn(unit, index), Ok(Turn::Waits(_))))
    }

    /// What the first container that waits lacks.
    pub(super) fn awaited_data(&self, unit: &TaskUnit, members: &[Member]) -> Option<Reason> {
        pod::next_to_start(members).into_iter().find_map(|index| self.lacked_by(unit, index))
    }

    /// Fails if none of the containers with which the pod begins could start.
    pub(super) fn check_first_variables(&self, unit: &TaskUnit) -> Result<(), ExecutorError> {
        let first = pod::first_to_start(&self.members(unit));
        let lacked: Option<Vec<Reason>> = first.into_iter().map(|index| self.lacked_by(unit, index)).collect();
        lacked.into_iter().flatten().next().map_or(Ok(()), |reason| Err(ExecutorError::Temporary(reason)))
    }

    fn lacked_by(&self, unit: &TaskUnit, index: usize) -> Option<Reason> {
        match self.turn(unit, index) {
            Ok(Turn::Waits(reason)) => reason,
            Ok(Turn::Plain | Turn::Resolved(_)) | Err(_) => None,
        }
    }

    /// Resolves when the data of a pod with a container that is yet to start changes.
    pub(super) fn data_change(&self, unit: &TaskUnit, members: &[Member]) -> Option<BoxFuture<'static, ()>> {
        let mut containers = members.iter().zip(&unit.spec.task.containers);
        if !containers.any(|(member, spec)| member.was_never_started() && has_references(spec)) {
            return None;
        }
        let mut changes = self.files.subscribe();
        let ids = contents::ids(unit.task.id, &unit.spec.task);
        let sent = changes.borrow_and_update().clone();
        let differs = move |now: &Sent| ids.iter().any(|id| now.get(id) != sent.get(id));
        Some(async move { _ = changes.wait_for(differs).await }.boxed())
    }

    /// Gives a container that was never started the values of `spec`.
    pub(super) async fn use_values(
        &self,
        unit: &TaskUnit,
        index: usize,
        spec: ContainerSpec,
    ) -> Result<(), ExecutorError> {
        let Ok(created) = self.runner.containers.inspect(unit.container_id(index)) else { return Ok(()) };
        // Generic resources append their variables.
        let has_values = created.config.spec.env.starts_with(&spec.env)
            && (&created.config.spec.command, &created.config.spec.args) == (&spec.command, &spec.args);
        if let Some(prepared) = self.prepared().get_mut(&unit.task.id) {
            prepared.containers[index].0 = spec;
        }
        if !has_values {
            let prepared = self.prepared_of(unit)?;
            let _held = self.runner.remove_to_replace(created.config.id).await?;
            self.create_container(unit, &prepared, index).await?;
        }
        Ok(())
    }
}

fn has_references(spec: &ContainerSpec) -> bool {
    PodDetails::of(spec).is_some_and(|pod| !pod.variables.is_empty())
}
