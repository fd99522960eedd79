//! Tasks in the network namespace of another service, and tasks with fixed addresses.

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use skep_engine::containers::WaitCondition;
use skep_proto::model::engine::{Container, ContainerConfig, NetworkMode};
use skep_proto::model::status::Reason;
use skep_proto::model::{ContainerId, TaskId};
use skep_runner::{Connection, Owner, is_live};

use super::NodeExecutor;
use crate::executor::{ExecutorError, TaskUnit};

impl NodeExecutor {
    /// The task whose network this one needs, or the one that still has its address.
    pub(super) async fn awaited_network(&self, unit: &TaskUnit) -> Option<Reason> {
        if let Some(service) = unit.spec.task.shared_network() {
            return self.container_of(service).is_none().then(|| no_task_of(service));
        }
        if !unit.spec.task.has_fixed_address() {
            return None;
        }
        let fixed: Vec<_> = unit.spec.task.networks.iter().flat_map(|network| network.fixed_addresses()).collect();
        let sandboxes = self.runner.network.sandboxes().await;
        let others = sandboxes.iter().filter(|sandbox| sandbox.owner != Owner::Task(unit.task.id));
        let links = others.flat_map(|sandbox| &sandbox.links);
        let links = links.filter(|link| matches!(link.to, skep_runner::network::LinkTo::Cluster { .. }));
        let taken = links.flat_map(|link| &link.addresses).find(|address| fixed.contains(&address.addr()))?;
        Some(Reason::other(format!("waiting for another task to release the address {}", taken.addr())))
    }

    /// Connects a prepared task that could not be connected in advance.
    pub(super) async fn connect_at_start(&self, unit: &TaskUnit) -> Result<(), ExecutorError> {
        let connection = match unit.spec.task.shared_network() {
            Some(service) => {
                let found = self.joined(unit).or_else(|| self.container_of(service)).filter(|id| self.is_running(*id));
                Connection::Container(found.ok_or_else(|| ExecutorError::Temporary(no_task_of(service)))?)
            }
            None if unit.spec.task.has_fixed_address() => self.connect(unit).await?,
            None => return Ok(()),
        };
        if let Some(prepared) = self.prepared().get_mut(&unit.task.id) {
            prepared.connection = connection;
        }
        Ok(())
    }

    /// The first container of the service's task that started last on this node, if it runs.
    fn container_of(&self, service: &str) -> Option<ContainerId> {
        let is_of_service = |config: &ContainerConfig| {
            config.task.as_ref().is_some_and(|owner| config.id == ContainerId::of_task(owner.task, 0))
                && config.spec.labels.get("com.docker.swarm.service.name").is_some_and(|name| name == service)
                && !config.spec.labels.contains_key(skep_proto::labels::PRE_DEPLOY_LABEL)
        };
        let running = self.runner.containers.select(is_of_service).into_iter().filter(runs);
        running.max_by_key(|container| container.state.started_at).map(|container| container.config.id)
    }

    /// The container in whose network namespace the task was created.
    fn joined(&self, unit: &TaskUnit) -> Option<ContainerId> {
        unit.spec.task.shared_network()?;
        match self.runner.containers.inspect(unit.container_id(0)).ok()?.config.network {
            NetworkMode::Container(other) => Some(other),
            _ => None,
        }
    }

    /// The task itself, or the one in whose network namespace it runs.
    pub(super) fn owner_of_network(&self, task: TaskId) -> Owner {
        let config = |id| Some(self.runner.containers.inspect(id).ok()?.config);
        let joined = config(ContainerId::of_task(task, 0)).and_then(|own| match own.network {
            NetworkMode::Container(other) => config(other),
            _ => None,
        });
        joined.map_or(Owner::Task(task), |other| Owner::of(&other))
    }

    /// Whether the task whose network it has joined has ended. The namespace then has no links.
    pub(super) fn has_lost_network(&self, unit: &TaskUnit) -> bool {
        self.joined(unit).is_some_and(|other| !self.is_running(other) && self.runner.containers.intent(other).is_none())
    }

    fn is_running(&self, id: ContainerId) -> bool {
        self.runner.containers.inspect(id).is_ok_and(|found| runs(&found))
    }

    /// Resolves when [`Self::has_lost_network`] may have changed.
    pub(super) fn network_end(&self, unit: &TaskUnit) -> Option<BoxFuture<'static, ()>> {
        let containers = self.runner.containers.clone();
        let other = self.joined(unit)?;
        if containers.intent(other).is_some() {
            // Its sandbox outlasts its restarts.
            return Some(async move { containers.wait_for_intent(other, |intent| intent.is_none()).await }.boxed());
        }
        let end = containers.wait(other, WaitCondition::NotRunning);
        Some(end.map_or_else(|_| std::future::ready(()).boxed(), |end| end.map(drop).boxed()))
    }
}

fn runs(container: &Container) -> bool {
    is_live(container.state.status)
}

fn no_task_of(service: &str) -> Reason {
    Reason::other(format!("waiting for a task of {service} on this node, whose network it shares"))
}
