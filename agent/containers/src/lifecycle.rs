//! Creating, starting, stopping and removing plain containers.

use std::time::Duration;

use skep_backend::engine::{Created, EngineError, WaitCondition, WaitHandle};
use skep_engine::containers::{self as engine, ContainerError, Intent};
use skep_engine::images::PullPolicy;
use skep_engine::runtime::apparmor;
use skep_io::task::boxed;
use skep_proto::model::ContainerId;
use skep_proto::model::engine::{Container, ContainerConfig, ContainerStatus, NetworkMode};

use super::networks::plan;
use super::{NodeEngine, errors, links, root_binds, shared_binds};
use skep_runner::network::SandboxRequest;
use skep_runner::{Connection, Owner, RunError, Start, is_live};

const SIGKILL: i32 = 9;
/// How long a client waits until a task has started its container.
const TASK_START: Duration = Duration::from_secs(30);

impl NodeEngine {
    pub(super) fn find(&self, reference: &str) -> Result<ContainerId, EngineError> {
        self.runner.containers.find(reference).map_err(errors::container)
    }

    pub(super) fn inspect(&self, id: ContainerId) -> Result<Container, EngineError> {
        self.runner.containers.inspect(id).map_err(errors::container)
    }

    pub(super) async fn containers(&self, all: bool) -> Vec<Container> {
        let sandboxes = self.runner.network.sandboxes().await;
        let networks = self.networks();
        let known = self.runner.containers.list(true);
        // One that waits for its restart counts as running, as with Docker.
        let shown = known.iter().filter(|c| all || is_live(c.state.status)).cloned().map(|mut container| {
            links::show(&mut container, &known);
            plan::show(container, &sandboxes, &networks)
        });
        shown.collect()
    }

    pub(super) async fn container(&self, id: ContainerId) -> Result<Container, EngineError> {
        // Every request that names a container comes here: it must not wait for the sandboxes of others.
        let sandbox = self.runner.network.sandbox(Owner::of(&self.inspect(id)?.config)).await;
        // Read again, because the sandbox may have been waited for.
        let mut container = self.inspect(id)?;
        let targets: Vec<ContainerId> = container.config.links.iter().map(|link| link.container).collect();
        let is_linked = |other: &ContainerConfig| {
            targets.contains(&other.id) || other.links.iter().any(|link| link.container == container.config.id)
        };
        let linked = self.runner.containers.select(is_linked);
        links::show(&mut container, &linked);
        container.execs = self.runner.containers.open_execs(id);
        Ok(plan::show(container, sandbox.as_slice(), &self.networks()))
    }

    pub(super) async fn create(&self, mut config: ContainerConfig) -> Result<Created, EngineError> {
        check_name(&config.name)?;
        if config.privileged && !self.inner.facts.allow_privileged {
            return Err(EngineError::Invalid("privileged containers are not allowed on this node".to_owned()));
        }
        root_binds::follow_unmounts(&mut config.spec.mounts, &self.inner.facts.root)?;
        // `docker run` asks for the start a few milliseconds later.
        self.runner.containers.warm_up();
        let mut warnings: Vec<_> = apparmor::warning(&config).into_iter().collect();
        warnings.extend(shared_binds::warnings(&config.spec.mounts).await);
        warnings.extend(config.spec.mounts.iter().find_map(|mount| mount.lacks_on_node()).map(str::to_owned));
        self.pin_networks(&mut config).await?;
        warnings.extend(self.prefer_stack_networks(&mut config).await);
        match self.planned_connection(&config).await? {
            Connection::Host => {
                if !config.ports.is_empty() {
                    warnings.push("Published ports are discarded when using host network mode".to_owned());
                }
                if config.spec.hostname.is_empty() {
                    config.spec.hostname.clone_from(&self.inner.facts.name);
                }
            }
            Connection::Container(other) => {
                let hostname = self.inspect(other)?.process.hostname;
                if config.spec.hostname.is_empty() {
                    config.spec.hostname = hostname;
                }
            }
            Connection::Sandbox(_) | Connection::None => {}
        }
        // Never pulled here: a client that reads `No such image` pulls it.
        let image = self.runner.images.resolve(&config.spec.image, PullPolicy::Never, None).await;
        let image = image.map_err(errors::image)?;
        let id = config.id;
        warnings.extend(self.runner.create(config, &image).await?);
        Ok(Created { id, warnings })
    }

    /// Checks the networks of a new container. Those that do not exist yet, and a container whose network it is to
    /// share, are looked for at its start.
    async fn planned_connection(&self, config: &ContainerConfig) -> Result<Connection<SandboxRequest>, EngineError> {
        if matches!(config.network, NetworkMode::ContainerNamed(_)) {
            return Ok(Connection::None);
        }
        let networks = self.networks();
        match self.check_networks(config, &networks).await {
            Ok(attachments) => plan::connection(config, "", &networks, &attachments),
            Err(EngineError::NoSuchNetwork(_)) => Ok(Connection::None),
            Err(error) => Err(error),
        }
    }

    #[boxed]
    pub(super) async fn start(&self, id: ContainerId) -> Result<bool, EngineError> {
        if self.runner.containers.intent(id).is_some() && !is_live(self.inspect(id)?.state.status) {
            return self.start_by_task(id).await.map(|()| true);
        }
        let started = self.connect_and_start(id).await;
        match started {
            Ok(true) => self.follow_links(id).await,
            Ok(false) => {}
            Err(_) => self.release_unused(id).await,
        }
        started
    }

    async fn start_by_task(&self, id: ContainerId) -> Result<(), EngineError> {
        let containers = &self.runner.containers;
        let before = self.inspect(id)?.state.started_at;
        self.ask_task(id, Intent::Start);
        let done = containers.wait_for_intent(id, |intent| intent != Some(Intent::Start));
        let is_late = tokio::time::timeout(TASK_START, done).await.is_err();
        let Container { state, config, .. } = self.inspect(id)?;
        let why = match state.error.as_str() {
            _ if state.started_at != before || is_live(state.status) => return Ok(()),
            _ if is_late => "it starts when its task has what it waits for, such as secrets from a manager",
            "" => "it was stopped meanwhile, or its task has ended",
            error => error,
        };
        Err(EngineError::Conflict(format!("container {} has not started: {why}", config.name)))
    }

    /// Has no effect unless a task restarts the container.
    fn ask_task(&self, id: ContainerId, wish: Intent) {
        self.runner.containers.change_intent(id, |intent| intent.and(Some(wish)));
    }

    async fn connect_and_start(&self, id: ContainerId) -> Result<bool, EngineError> {
        let lock = self.runner.lock(Owner::Container(id)).await;
        let container = self.inspect(id)?;
        match container.state.status {
            ContainerStatus::Running => return Ok(false),
            ContainerStatus::Paused => {
                let text = "cannot start a paused container, try unpause instead";
                return Err(EngineError::Conflict(text.to_owned()));
            }
            ContainerStatus::Created
            | ContainerStatus::Restarting
            | ContainerStatus::Exited
            | ContainerStatus::Removing
            | ContainerStatus::Dead => {}
        }
        if let Some(owner) = &container.config.task {
            let text = format!(
                "container {} belongs to task {}, which is never started again: the cluster replaces it",
                container.config.name, owner.task
            );
            return Err(EngineError::Conflict(text));
        }
        self.check_not_taken_over(&container)?;
        let connected = match container.config.isolation.pid_of {
            Some(of) if self.inspect(of).is_ok_and(|other| other.state.pid == 0) => Err(no_pid_namespace(of)),
            Some(_) | None => self.connect_container(&container).await,
        };
        let start = match connected {
            Ok(start) => start,
            Err(error) => {
                if !is_live(container.state.status) {
                    let noted = self.runner.containers.note_refused_start(id, &error.to_string());
                    noted.map_err(errors::container)?;
                }
                self.remove_unstarted(&container).await?;
                return Err(error);
            }
        };
        let error = match self.runner.start(lock, start).await {
            Ok(started) => return Ok(started),
            Err(RunError::Container(error)) => errors::container(error),
            Err(error) => error.into(),
        };
        // The engine has removed it if its process could not be started.
        if let Ok(container) = self.inspect(id) {
            self.remove_unstarted(&container).await?;
        }
        Err(error)
    }

    /// Removes a container that cannot be started if it would also be removed after its end.
    async fn remove_unstarted(&self, container: &Container) -> Result<(), EngineError> {
        if container.config.auto_remove && !is_live(container.state.status) {
            self.runner.containers.remove(container.config.id, true).await.map_err(errors::container)?;
        }
        Ok(())
    }

    /// Attaches the container to its networks.
    pub(crate) async fn connect_container(&self, container: &Container) -> Result<Start, EngineError> {
        let config = &container.config;
        let hostname = &container.process.hostname;
        if let NetworkMode::ContainerNamed(name) = &config.network {
            let other = self.find(name)?;
            if other == config.id {
                return Err(EngineError::Invalid("cannot join own network namespace".to_owned()));
            }
            self.runner.containers.set_network(config.id, NetworkMode::Container(other)).map_err(errors::container)?;
            return Ok(Start::new(config.id, Connection::Container(other)));
        }
        self.keep_fixed_addresses(config);
        let linked = self.linked(config).await?;
        let networks = self.networks();
        let _attaching = self.lock_attachments(config, &networks).await;
        let attachments = self.attach_to_networks(config, hostname, &networks).await?;
        let connection = plan::connection(config, hostname, &networks, &attachments)?;
        if matches!(connection, Connection::Sandbox(_)) && !is_live(container.state.status) {
            // The sandbox of the last run may not be deleted yet.
            self.runner.network.delete_sandbox(Owner::of(config)).await.map_err(errors::sandbox)?;
        }
        let connected = self.runner.connect(connection).await;
        let connection = connected.map_err(|error| errors::connecting(&config.name, error))?;
        Ok(Start { gateways: plan::gateways(&networks), linked, ..Start::new(config.id, connection) })
    }

    pub(super) async fn stop(
        &self,
        id: ContainerId,
        signal: Option<i32>,
        grace: Option<u64>,
    ) -> Result<bool, EngineError> {
        self.pending_starts().remove(&id);
        self.ask_task(id, Intent::Stop);
        let stopped = self.runner.stop(id, signal, grace.map(Duration::from_secs)).await;
        // Ports and addresses are free when the client reads the answer.
        self.release_unused(id).await;
        stopped.map_err(errors::container)
    }

    pub(super) async fn restart(
        &self,
        id: ContainerId,
        signal: Option<i32>,
        grace: Option<u64>,
    ) -> Result<(), EngineError> {
        let container = self.inspect(id)?;
        if let Some(owner) = &container.config.task
            && self.runner.containers.intent(id).is_none()
        {
            let text = format!("container {id} belongs to task {}: update its service instead", owner.task);
            return Err(EngineError::Conflict(text));
        }
        // The restart must not remove it.
        self.runner.containers.set_auto_remove(id, false).map_err(errors::container)?;
        let stopped = self.stop(id, signal, grace).await;
        self.runner.containers.set_auto_remove(id, container.config.auto_remove).map_err(errors::container)?;
        stopped?;
        self.start(id).await.map(drop)
    }

    pub(crate) async fn remove(&self, id: ContainerId, force: bool, volumes: bool) -> Result<(), EngineError> {
        let container = self.inspect(id)?;
        self.pending_starts().remove(&id);
        if volumes {
            self.runner.remove_volumes_with(&container);
        }
        let auto_remove = container.config.auto_remove;
        let ends_now = force && auto_remove;
        if ends_now {
            // Otherwise its end would remove it a second time.
            self.runner.containers.set_auto_remove(id, false).map_err(errors::container)?;
        }
        let mut removed = self.runner.containers.remove(id, force).await;
        if ends_now && matches!(removed, Err(ContainerError::NotFound(_))) {
            // It ended by itself a moment before.
            removed = Ok(());
        }
        if removed.is_err() {
            if ends_now {
                self.runner.containers.set_auto_remove(id, true).map_err(errors::container)?;
            }
            if volumes && !auto_remove {
                self.runner.keep_volumes_of(id);
            }
        }
        self.release_unused(id).await;
        removed.map_err(errors::container)
    }

    pub(super) async fn kill(&self, id: ContainerId, signal: i32) -> Result<(), EngineError> {
        let container = self.inspect(id)?;
        if is_live(container.state.status) && [SIGKILL, container.process.stop_signal].contains(&signal) {
            self.ask_task(id, Intent::Stop);
        }
        let killed = self.runner.containers.kill(id, signal).await;
        self.release_unused(id).await;
        killed.map_err(errors::container)
    }

    pub(super) fn rename(&self, id: ContainerId, name: &str) -> Result<(), EngineError> {
        let name = name.trim_prefix('/');
        check_name(name)?;
        if self.inspect(id)?.config.name == name {
            let text = "Renaming a container with the same name as its current name";
            return Err(EngineError::Invalid(text.to_owned()));
        }
        self.runner.containers.rename(id, name).map_err(errors::container)
    }

    pub(super) fn wait(&self, id: ContainerId, condition: WaitCondition) -> Result<WaitHandle, EngineError> {
        let condition = match condition {
            WaitCondition::NotRunning => engine::WaitCondition::NotRunning,
            WaitCondition::NextExit => engine::WaitCondition::NextExit,
            WaitCondition::Removed => engine::WaitCondition::Removed,
        };
        let container = self.inspect(id)?;
        let ended = self.runner.containers.wait(id, condition).map_err(errors::container)?;
        let this = self.clone();
        Ok(Box::pin(async move {
            let (code, error) = ended.await;
            if is_reusable(&container) {
                this.release_unused(id).await;
            } else if this.inspect(id).is_err() {
                // `follow_ends` deletes the sandbox, which takes the kernel longer than the rest of a short run.
                this.runner.forget(id).await;
            }
            Ok((code, error))
        }))
    }
}

/// The container whose PID namespace is to be joined does not run. Docker reports this as a failure of the daemon.
fn no_pid_namespace(of: ContainerId) -> EngineError {
    let cause = format!("container {of} is not running");
    errors::internal(format!("failed to join PID namespace: {cause}"), cause)
}

/// Whether a client may use what the container had as soon as it has ended: a port, an address, a volume or a network.
fn is_reusable(container: &Container) -> bool {
    let config = &container.config;
    let has_network = matches!(config.network, NetworkMode::Networks(_));
    has_network || !config.ports.is_empty() || !container.mounts.is_empty()
}

/// Docker's rule for container names.
fn check_name(name: &str) -> Result<(), EngineError> {
    let inner = |b: &u8| b.is_ascii_alphanumeric() || matches!(b, b'_' | b'.' | b'-');
    match name.as_bytes() {
        [first, rest @ ..] if first.is_ascii_alphanumeric() && !rest.is_empty() && rest.iter().all(inner) => Ok(()),
        _ => {
            let text = format!("Invalid container name ({name}), only [a-zA-Z0-9][a-zA-Z0-9_.-] are allowed");
            Err(EngineError::Invalid(text))
        }
    }
}

#[cfg(test)]
mod tests {
    use skep_engine::images::ImageError;

    use super::*;

    #[test]
    fn container_names_follow_dockers_rule() {
        for good in ["web", "a1", "A_b.c-d", "0x"] {
            assert!(check_name(good).is_ok(), "{good}");
        }
        for bad in ["", "a", "-web", "we b", "web/", "wéb", "_a"] {
            assert!(check_name(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn a_missing_pid_namespace_is_an_internal_error_that_names_the_container() {
        let error = no_pid_namespace(ContainerId([0x11; 32]));
        assert!(matches!(error, EngineError::Internal { .. }));
        let expected = format!("failed to join PID namespace: container {} is not running", "1".repeat(64));
        assert_eq!(error.to_string(), expected);
    }

    #[test]
    fn a_missing_image_is_named_with_its_tag() {
        let text = |name: &str| errors::image(ImageError::NotFound(name.into())).to_string();
        assert_eq!(text("nosuch"), "No such image: nosuch:latest");
        assert_eq!(text("r.example/a:1"), "No such image: r.example/a:1");
    }
}
