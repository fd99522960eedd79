//! The containers of one task: created, started in their order, watched and stopped.
//!
//! ```text
//! start --> start_next: the containers whose turn it is     wait --> an end or a probe's result --> start_next again
//! stop  --> hooks, then stop signals: main containers first, sidecars last
//! ```
//! A start in progress is completed even if its caller no longer waits; stopping the task waits for it.

use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::{BoxFuture, join_all, select_all};
use skep_engine::containers::{ContainerError, WaitCondition};
use skep_proto::chain;
use skep_proto::model::engine::{Container, ContainerConfig};
use skep_proto::model::identity::Identity;
use skep_proto::model::kube::details::PodDetails;
use skep_proto::model::pod::{PodContainer, Role};
use skep_proto::model::status::{PodStatus, Reason};
use skep_proto::model::task::RestartCondition;
use skep_proto::model::{ContainerId, ContainerSpec, Health, TaskId, TaskState};
use tokio::time::Instant;
use tracing::warn;

use super::pod::probe_action::{ProbeTarget, run_action};
use super::pod::watchers::Watched;
use super::pod::{self, Member, Probed};
use super::pod_variables::Turn;
use super::restart::NextRestart;
use super::{NodeExecutor, Prepared, errors, plan, resources};
use crate::executor::{Containers, ExecutorError, Exit, Running, Seen, TaskUnit};
use skep_runner::network::{BridgeJoin, Sandbox};
use skep_runner::{Connection, Owner, RunError, Start, is_live};

/// Docker's grace between the stop signal and SIGKILL.
const STOP_GRACE: Duration = Duration::from_secs(10);
/// The minimum of the grace that remains for a container that is stopped after others (kubelet's figure).
const LEAST_GRACE: Duration = Duration::from_secs(2);

/// How long an interactive task waits for its client.
const CLIENT_TIMEOUT: Duration = Duration::from_secs(60);

impl NodeExecutor {
    /// The containers of the task, with the results of their probes.
    pub(super) fn members(&self, unit: &TaskUnit) -> Vec<Member> {
        let specs = unit.spec.task.containers.iter().enumerate();
        let in_place = match self.live_pods().contains(&unit.task.id) {
            true => pod::InPlace::of(&unit.spec.task),
            false => pod::InPlace::BesideOthers,
        };
        let member = |(index, spec): (usize, &ContainerSpec)| {
            let id = unit.container_id(index);
            Member {
                role: pod::role(spec),
                in_place,
                name: spec.name.clone(),
                container: self.runner.containers.inspect(id).ok(),
                probed: self.watchers.probed(id, spec.pod.as_ref()),
            }
        };
        specs.map(member).collect()
    }

    /// The part of the state of running containers that their sandbox has.
    pub(super) async fn sandbox_state(&self, task: TaskId) -> Running {
        let sandbox = self.runner.network.sandbox(Owner::Task(task)).await;
        sandbox.map_or_else(Running::default, |sandbox| Running {
            mesh: sandbox.mesh_address(),
            host_ports: plan::open_host_ports(&sandbox),
            ..Running::default()
        })
    }

    /// `None` for containers on the node's network.
    async fn sandbox_of_containers(&self, unit: &TaskUnit) -> Option<Sandbox> {
        if unit.spec.task.has_host_relay() {
            None
        } else {
            self.runner.network.sandbox(Owner::Task(unit.task.id)).await
        }
    }

    pub(super) async fn task_state(&self, unit: &TaskUnit) -> Containers {
        let members = self.members(unit);
        let running =
            if members.iter().any(is_running) { self.sandbox_state(unit.task.id).await } else { Running::default() };
        let mut pod = self.pod_status(unit, &members);
        if let Some(status) = &mut pod {
            self.add_messages(unit, status).await;
        }
        match pod::task_state(&members, restart_condition(unit), running) {
            Containers::Running(running) => {
                Containers::Running(Running { pod, awaited: self.awaited_data(unit, &members), ..running })
            }
            Containers::Ended(exit) => Containers::Ended(Exit { pod, ..exit }),
            unstarted @ (Containers::Absent | Containers::Created) => unstarted,
        }
    }

    /// `None` unless the task is a pod with details, or restarts in place.
    fn pod_status(&self, unit: &TaskUnit, members: &[Member]) -> Option<PodStatus> {
        let earlier = |index| self.restart_pauses.last_end(unit.container_id(index));
        let has_status = unit.spec.task.restarts_in_place || PodDetails::of_task(&unit.spec.task).is_some();
        has_status.then(|| pod::status::of(members, restart_condition(unit), earlier))
    }

    /// Observes the task. Running containers are probed from now on. If the task has ended, its remaining containers
    /// are stopped.
    pub(super) async fn observe_and_stop(&self, unit: &TaskUnit) -> Result<Containers, ExecutorError> {
        self.watch_running(unit).await;
        match self.task_state(unit).await {
            Containers::Ended(exit) if unit.spec.task.containers.len() > 1 => {
                let pod = self.stop_all(unit).await?.pod;
                Ok(Containers::Ended(Exit { pod, ..exit }))
            }
            Containers::Running(_) | Containers::Created if self.has_lost_network(unit) => {
                Ok(Containers::Ended(Exit { is_interrupted: true, ..self.stop_all(unit).await? }))
            }
            found => Ok(self.with_cause(unit, found)),
        }
    }

    /// The stored record of a container may lack one.
    pub(super) fn adopt_identity(&self, unit: &TaskUnit) {
        let containers = &self.runner.containers;
        let id = unit.container_id(0);
        if unit.task.desired <= TaskState::Running
            && unit.compose_service().is_some()
            && containers.inspect(id).is_ok_and(|container| container.config.identity.is_none())
            && let Some(identity) = Identity::of(&unit.spec, unit.task.slot)
        {
            // It may have been removed in the meantime.
            let _ = containers.set_identity(id, identity);
        }
    }

    /// The node's networks that a client has connected the task's container to, as far as they still exist.
    pub(super) fn joined_bridges(&self, unit: &TaskUnit) -> Vec<BridgeJoin> {
        let Ok(container) = self.runner.containers.inspect(unit.container_id(0)) else { return Vec::new() };
        let mut joined = BridgeJoin::of_identity(&container.config);
        joined.retain(|join| self.runner.network.bridges().iter().any(|bridge| bridge.name == join.bridge));
        joined
    }

    pub(super) async fn create_container(
        &self,
        unit: &TaskUnit,
        prepared: &Prepared,
        index: usize,
    ) -> Result<(), ExecutorError> {
        if self.runner.containers.exists(unit.container_id(index)) {
            return Ok(());
        }
        let network = prepared.connection.mode();
        let spec = prepared.containers[index].0.clone();
        let mut config = plan::container_config(unit, spec, self.node, index, network, &self.description.hostname);
        self.provide_socket(unit, &mut config.spec);
        // Until the container exists: its configuration is the record of the resources that it uses.
        let _choosing = self.choose_resources(unit, &mut config).await?;
        for warning in self.runner.create(config, &prepared.images[index]).await? {
            tracing::warn!(task.id = %unit.task.id, warning, "a task runs without one of its limits");
        }
        self.runner.containers.retire_namesakes(unit.container_id(index));
        Ok(())
    }

    /// Chooses the generic resources of the task. All its containers share those of the first.
    async fn choose_resources(
        &self,
        unit: &TaskUnit,
        config: &mut ContainerConfig,
    ) -> Result<Option<tokio::sync::MutexGuard<'_, ()>>, ExecutorError> {
        let Some(reserved) = &unit.spec.task.resources.reservations else { return Ok(None) };
        if reserved.generic.is_empty() {
            return Ok(None);
        }
        let choosing = self.choosing.lock().await;
        let others = self.runner.containers.select(|config| Owner::of(config) != Owner::Task(unit.task.id));
        let used = resources::used(&others, |id| self.runner.containers.intent(id).is_some());
        let environment = resources::environment(&reserved.generic, &self.named_resources, &used);
        config.spec.env.extend(environment.map_err(|error| ExecutorError::temporary(error.to_string()))?);
        Ok(Some(choosing))
    }

    /// Starts the containers whose turn it is.
    pub(super) async fn start_next(&self, unit: &TaskUnit) -> Result<(), ExecutorError> {
        for index in pod::next_to_start(&self.members(unit)) {
            match self.turn(unit, index)? {
                Turn::Plain => {}
                Turn::Resolved(spec) => self.use_values(unit, index, *spec).await?,
                Turn::Waits(_) => continue,
            }
            let prepared = self.prepared_of(unit)?;
            self.start_container(unit, &prepared, index, false).await?;
        }
        if pod::next_to_start(&self.members(unit)).is_empty()
            && unit.spec.task.containers.len() == 1
            && !unit.spec.task.restarts_in_place
            && PodDetails::of_task(&unit.spec.task).is_none()
            && let Some(prepared) = self.prepared().get_mut(&unit.task.id)
        {
            // Secrets are in the container, and the only container of a task does not start twice.
            prepared.containers.iter_mut().for_each(|(_, files)| files.clear());
        }
        Ok(())
    }

    /// A prompt or any other output before the client has attached would be lost.
    async fn wait_for_client(&self, unit: &TaskUnit, index: usize) -> Result<(), ExecutorError> {
        let deadline = Instant::now() + CLIENT_TIMEOUT;
        while index == 0 && unit.is_interactive() && !self.runner.containers.has_waiting_client(unit.container_id(0)) {
            if Instant::now() > deadline {
                return Err(ExecutorError::permanent("the client of `skep service run` has not attached".into()));
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        Ok(())
    }

    pub(super) async fn start_container(
        &self,
        unit: &TaskUnit,
        prepared: &Prepared,
        index: usize,
        again: bool,
    ) -> Result<(), ExecutorError> {
        self.refuse_root(unit, index)?;
        self.wait_for_client(unit, index).await?;
        self.fill_folders(unit, index, &prepared.containers[index].0).await?;
        self.clear_message(unit, index).await?;
        if !self.is_restartable(unit) || self.was_reset(unit, &prepared.containers[index].0).await {
            self.write_sent_files(unit, prepared, index).await?;
        }
        let lock = self.runner.lock(Owner::Task(unit.task.id)).await;
        let permit = Arc::clone(&self.starts).acquire_owned().await.map_err(|_| RunError::Stopping)?;
        let start = Start {
            gateways: match &prepared.connection {
                Connection::Sandbox(sandbox) => {
                    let mut gateways = sandbox.links.iter().flat_map(|link| link.gateways.iter().copied());
                    gateways.find(std::net::IpAddr::is_ipv4).into_iter().collect()
                }
                Connection::Host => vec![Ipv4Addr::LOCALHOST.into()],
                Connection::None | Connection::Container(_) => Vec::new(),
            },
            files: prepared.containers[index].1.clone(),
            again,
            ipc_of: self.ipc_of(unit, index),
            ..Start::new(unit.container_id(index), prepared.connection.clone())
        };
        self.runner.start((lock, permit), start).await.map_err(|error| {
            let container = self.runner.containers.inspect(unit.container_id(index)).ok();
            errors::of_start(error, container.map(|container| container.state.exit_code))
        })?;
        self.watch(unit, index, prepared.connection.sandbox(), true);
        Ok(())
    }

    /// Enforces `runAsNonRoot`. The user is known once the container is created from its image.
    pub(super) fn refuse_root(&self, unit: &TaskUnit, index: usize) -> Result<(), ExecutorError> {
        if !PodDetails::of(&unit.spec.task.containers[index]).is_some_and(|pod| pod.non_root) {
            return Ok(());
        }
        let user = self.runner.containers.inspect(unit.container_id(index)).map_err(RunError::from)?.process.user;
        let user_name = match user.split(':').next().unwrap_or_default() {
            name if name.parse::<u32>().is_ok_and(|id| id != 0) => return Ok(()),
            name if name.is_empty() || name.parse() == Ok(0u32) => None,
            name => Some(name.to_owned()),
        };
        Err(ExecutorError::Permanent(Reason::RunsAsRoot { user_name }))
    }

    /// The container whose System V and POSIX objects this one shares: the first running one that is no init container.
    /// An init container has its own, which end with it.
    fn ipc_of(&self, unit: &TaskUnit, index: usize) -> Option<ContainerId> {
        let spec = &unit.spec.task.containers[index];
        if pod::role(spec) == Role::Init || PodDetails::of(spec).is_some_and(|pod| pod.host_ipc) {
            return None;
        }
        let members = self.members(unit);
        let stays = |(_, member): &(usize, &Member)| member.role != Role::Init;
        let mut others = members.iter().enumerate().filter(stays);
        others.find(|(other, member)| *other != index && is_running(member)).map(|(other, _)| unit.container_id(other))
    }

    /// Probes a container if it runs.
    fn watch(&self, unit: &TaskUnit, index: usize, sandbox: Option<&Sandbox>, fresh: bool) {
        let spec = &unit.spec.task.containers[index];
        let Some(pod) = &spec.pod else { return };
        let id = unit.container_id(index);
        let Ok(container) = self.runner.containers.inspect(id) else { return };
        if pod.details.is_some() && (fresh || is_live(container.state.status)) {
            self.live_pods().insert(unit.task.id);
        }
        if !is_live(container.state.status) {
            return;
        }
        self.watchers.watch(
            &self.runner.containers,
            Watched {
                task: unit.task.id,
                name: spec.name.clone(),
                pod: PodContainer::clone(pod),
                target: target(id, sandbox),
                ran: self.runner.containers.running_for(id),
                serving: !fresh && unit.task.observed >= TaskState::Running,
                fresh,
            },
        );
    }

    /// Probes the containers that an earlier process started.
    async fn watch_running(&self, unit: &TaskUnit) {
        if unit.spec.task.containers.iter().all(|spec| spec.pod.is_none()) {
            return;
        }
        let sandbox = self.sandbox_of_containers(unit).await;
        for index in 0..unit.spec.task.containers.len() {
            self.watch(unit, index, sandbox.as_ref(), false);
        }
    }

    /// Waits until the task has ended or its state differs from `seen`. Starts containers when their turn comes.
    pub(super) async fn wait_for_change(&self, unit: &TaskUnit, seen: Seen) -> Result<Containers, ExecutorError> {
        loop {
            // Subscribed before the state is read, so that no change is missed.
            let mut changes = self.changes(unit)?;
            match self.observe_and_stop(unit).await? {
                Containers::Running(running) => {
                    let due = self.is_any_due(unit);
                    if running.seen() != seen {
                        return Ok(Containers::Running(running));
                    }
                    if due {
                        if let Err(error) = self.start_next(unit).await {
                            // A container that could not be started has usually ended the task, and says why.
                            return match self.observe_and_stop(unit).await? {
                                Containers::Ended(exit) => Ok(Containers::Ended(exit)),
                                _ => Err(error),
                            };
                        }
                        continue;
                    }
                    changes.extend(self.refresh_folders(unit).await);
                    match self.restart_ended(unit).await? {
                        NextRestart::None => {}
                        NextRestart::Changed => continue,
                        NextRestart::At(at) => changes.push(tokio::time::sleep_until(at).boxed()),
                    }
                }
                ended @ Containers::Ended(_) => return Ok(ended),
                Containers::Absent | Containers::Created => {
                    return Err(ExecutorError::temporary("the container ended and left no trace".into()));
                }
            }
            if changes.is_empty() {
                return Err(ExecutorError::temporary("no container of the task is left".into()));
            }
            select_all(changes).await;
        }
    }

    /// Futures that resolve when the state, the health or the probes of a running container change, or the data of one
    /// that waits.
    fn changes(&self, unit: &TaskUnit) -> Result<Vec<BoxFuture<'static, ()>>, ExecutorError> {
        let gone = |error: ContainerError| ExecutorError::temporary(error.to_string());
        let mut changes: Vec<BoxFuture<'static, ()>> = self.network_end(unit).into_iter().collect();
        let members = self.members(unit);
        changes.extend(self.data_change(unit, &members));
        for (index, member) in members.into_iter().enumerate() {
            let id = unit.container_id(index);
            let Some(container) = member.container.filter(|c: &Container| is_live(c.state.status)) else {
                continue;
            };
            let end = self.runner.containers.wait(id, WaitCondition::NotRunning).map_err(gone)?;
            changes.push(end.map(drop).boxed());
            let mut health = self.runner.containers.health(id).map_err(gone)?;
            let before = container.health.map(|health| health.status);
            changes.push(
                async move {
                    let other = |now: &Option<Health>| now.as_ref().map(|health| health.status) != before;
                    if health.wait_for(other).await.is_err() {
                        std::future::pending::<()>().await;
                    }
                }
                .boxed(),
            );
            if let Some(mut probed) = self.watchers.subscribe(id) {
                let before = member.probed;
                changes.push(
                    async move {
                        if probed.wait_for(|now: &Probed| *now != before).await.is_err() {
                            std::future::pending::<()>().await;
                        }
                    }
                    .boxed(),
                );
            }
        }
        Ok(changes)
    }

    /// Stops all containers, main ones first and sidecars last. Returns how the task ended.
    pub(super) async fn stop_all(&self, unit: &TaskUnit) -> Result<Exit, ExecutorError> {
        // A start in progress ends first.
        drop(self.runner.lock(Owner::Task(unit.task.id)).await);
        let members = self.members(unit);
        let failed = members.iter().find_map(|member| {
            let why = member.probed.failed.as_ref()?;
            Some(if member.name.is_empty() { why.clone() } else { format!("{}: {why}", member.name) })
        });
        let began = Instant::now();
        for group in pod::stop_order(&members) {
            let stops = group.into_iter().map(|index| self.stop_container(unit, index, began));
            for stopped in join_all(stops).await {
                match stopped {
                    Ok(_) | Err(ContainerError::NotFound(_)) => {}
                    Err(error) => return Err(ExecutorError::temporary(chain(&error))),
                }
            }
        }
        // Nothing is restarted after this, so that each end counts.
        self.live_pods().remove(&unit.task.id);
        let exit = match pod::task_state(&self.members(unit), restart_condition(unit), Running::default()) {
            Containers::Ended(exit) => exit,
            // They were removed by a client, or never started: they do not run, as requested.
            Containers::Absent | Containers::Created => Exit::default(),
            Containers::Running(_) if self.members(unit).iter().any(is_running) => {
                return Err(ExecutorError::temporary("the container still runs".into()));
            }
            // Between two init containers.
            Containers::Running(_) => Exit::default(),
        };
        let exit = Exit { pod: self.pod_status(unit, &self.members(unit)), ..exit };
        Ok(match failed {
            Some(error) => Exit { error, unhealthy: true, ..exit },
            None => exit,
        })
    }

    /// Runs the hook before the stop, then stops the container. The grace covers both; `began` is when the task's stop
    /// began.
    pub(super) async fn stop_container(
        &self,
        unit: &TaskUnit,
        index: usize,
        began: Instant,
    ) -> Result<bool, ContainerError> {
        let spec = &unit.spec.task.containers[index];
        let id = unit.container_id(index);
        self.watchers.stop(id);
        let Some(pod) = &spec.pod else { return self.runner.stop(id, None, None).await };
        if self.runner.containers.inspect(id)?.state.pid == 0 {
            return Ok(false);
        }
        let grace = spec.stop_grace.unwrap_or(STOP_GRACE);
        let left = || grace.saturating_sub(began.elapsed());
        if let Some(hook) = &pod.pre_stop
            && !left().is_zero()
        {
            let sandbox = self.sandbox_of_containers(unit).await;
            let target = target(id, sandbox.as_ref());
            let done = run_action(&self.runner.containers, &target, hook, left());
            let done = tokio::time::timeout(left(), done).await;
            if let Err(error) = done.unwrap_or_else(|_| Err("it took longer than the grace".to_owned())) {
                warn!(task.id = %unit.task.id, container = spec.name, error, "the hook before the stop failed");
            }
        }
        let grace = if grace.is_zero() { grace } else { left().max(LEAST_GRACE.min(grace)) };
        self.runner.stop(id, None, Some(grace)).await
    }
}

/// Where probes and hooks reach a container: in its sandbox, or on the node's own network.
fn target(container: ContainerId, sandbox: Option<&Sandbox>) -> ProbeTarget {
    ProbeTarget {
        container,
        netns: sandbox.map(|sandbox| sandbox.netns.clone()),
        address: sandbox.and_then(|sandbox| sandbox.own_addresses().next()).unwrap_or(Ipv4Addr::LOCALHOST.into()),
    }
}

fn is_running(member: &Member) -> bool {
    member.container.as_ref().is_some_and(|container| container.state.pid != 0)
}

/// Docker's default is to restart always.
pub(super) fn restart_condition(unit: &TaskUnit) -> RestartCondition {
    unit.spec.task.restart.as_ref().map(|policy| policy.condition).unwrap_or_default()
}
