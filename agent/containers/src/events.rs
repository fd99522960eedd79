//! Events of this node's containers, images, volumes and networks, in Docker's words.
//!
//! Events of containers come from the engine, whether a client or a task caused them. The attributes of each container
//! are kept while it exists, because the event of its removal needs them.

use std::collections::BTreeMap;

use futures_util::StreamExt;
use futures_util::stream::{BoxStream, SelectAll, unfold};
use skep_backend::events::{Event, EventKind};
use skep_engine::containers::{Event as ContainerEvent, EventKind as Happened, ExecEvent};
use skep_engine::images::Reference;
use skep_proto::model::engine::{Container, LocalNetwork, NetworkMode};
use skep_proto::model::{ContainerId, Health, HealthStatus};
use tokio::sync::broadcast::error::RecvError;
use tokio::sync::{mpsc, oneshot, watch};
use tokio_util::sync::CancellationToken;

use super::NodeEngine;

/// Requests that the recorder of events has not taken yet.
const WAITING: usize = 64;

type Attributes = BTreeMap<String, String>;

/// What all events of a container carry.
#[derive(Default)]
struct Subject {
    attributes: Attributes,
    /// Networks of the node that it is on while it runs.
    networks: Vec<String>,
    /// Attributes of its volumes, by name.
    volumes: Vec<(String, Attributes)>,
}

/// Changes in the health of containers.
type Healths = SelectAll<BoxStream<'static, (ContainerId, HealthStatus)>>;

impl Subject {
    /// With labels, name and image, as dockerd has it.
    fn of(container: &Container) -> Self {
        let config = &container.config;
        let mut attributes = container.process.labels.clone();
        attributes.insert("name".to_owned(), config.shown_name().to_owned());
        attributes.insert("image".to_owned(), config.shown_image().to_owned());
        let networks = match &config.network {
            NetworkMode::Bridge => vec!["bridge".to_owned()],
            NetworkMode::Networks(all) => all.iter().map(|n| n.network.clone()).collect(),
            NetworkMode::Host
            | NetworkMode::None
            | NetworkMode::Container(_)
            | NetworkMode::ContainerNamed(_)
            | NetworkMode::Sandbox(_) => Vec::new(),
        };
        let volumes = container.mounts.iter().filter(|mount| mount.kind == "volume").map(|mount| {
            let attributes = [
                ("driver", "local".to_owned()),
                ("container", config.id.to_string()),
                ("destination", mount.target.clone()),
                ("propagation", mount.propagation.clone()),
                ("read/write", mount.writable.to_string()),
            ];
            (mount.name.clone(), Attributes::from(attributes.map(|(key, value)| (key.to_owned(), value))))
        });
        Self { attributes, networks, volumes: volumes.collect() }
    }
}

/// The changes of a container's health from now on, without `starting`, which each start begins with.
fn changes(
    id: ContainerId,
    health: watch::Receiver<Option<Health>>,
) -> BoxStream<'static, (ContainerId, HealthStatus)> {
    let before = health.borrow().as_ref().map(|health| health.status);
    let next = move |(mut health, before): (watch::Receiver<Option<Health>>, _)| async move {
        let mut before = before;
        loop {
            // The sender is dropped with the container.
            health.changed().await.ok()?;
            let status = health.borrow_and_update().as_ref().map(|health| health.status);
            if status == before {
                continue;
            }
            before = status;
            if let Some(status @ (HealthStatus::Healthy | HealthStatus::Unhealthy)) = status {
                return Some(((id, status), (health, before)));
            }
        }
    };
    unfold((health, before), next).boxed()
}

impl NodeEngine {
    /// Records the events of containers until `stop`.
    pub(super) async fn record_events(&self, stop: CancellationToken) {
        let mut happened = self.runner.containers.events();
        let mut known: BTreeMap<ContainerId, Subject> = BTreeMap::new();
        let mut healths = Healths::new();
        let (recorder, mut requests) = mpsc::channel::<oneshot::Sender<()>>(WAITING);
        *self.inner.recorder.lock() = Some(recorder);
        // Callers that wait, each with the number of events before its request that are still to be recorded.
        let mut waiting: Vec<(usize, oneshot::Sender<()>)> = Vec::new();
        loop {
            for container in self.runner.containers.list(true) {
                self.note(&mut known, &mut healths, &container);
            }
            let lagged = loop {
                // Dropping the sender ends the wait.
                waiting.retain(|(left, _)| *left > 0 && !happened.is_empty());
                let next = tokio::select! {
                    Some(request) = requests.recv() => {
                        waiting.push((happened.len(), request));
                        continue;
                    }
                    () = stop.cancelled() => return,
                    Some((id, status)) = healths.next() => {
                        self.publish_container(id, &format!("health_status: {}", status.as_str()));
                        continue;
                    }
                    next = happened.recv() => next,
                };
                match next {
                    Ok(event) => {
                        if let Ok(container) = self.runner.containers.inspect(event.id) {
                            self.note(&mut known, &mut healths, &container);
                        }
                        self.publish_event(&mut known, event);
                        waiting.iter_mut().for_each(|(left, _)| *left -= 1);
                    }
                    Err(RecvError::Lagged(events)) => break events,
                    Err(RecvError::Closed) => return,
                }
            };
            tracing::warn!(events = lagged, "events of containers were lost: there were more than could be recorded");
        }
    }

    /// Waits until the events that have happened are recorded, so that their times are earlier than all that follows.
    pub(super) async fn events_recorded(&self) {
        let recorder = self.inner.recorder.lock().clone();
        let (request, done) = oneshot::channel();
        if let Some(recorder) = recorder
            && recorder.send(request).await.is_ok()
        {
            let _ = done.await;
        }
    }

    /// Keeps the attributes of a container, and follows the health of a new one.
    fn note(&self, known: &mut BTreeMap<ContainerId, Subject>, healths: &mut Healths, container: &Container) {
        let id = container.config.id;
        let is_new = known.insert(id, Subject::of(container)).is_none();
        if is_new
            && container.process.healthcheck.is_some()
            && let Ok(health) = self.runner.containers.health(id)
        {
            healths.push(changes(id, health));
        }
    }

    fn publish_event(&self, known: &mut BTreeMap<ContainerId, Subject>, ContainerEvent { id, kind }: ContainerEvent) {
        let container = self.runner.containers.inspect(id).ok();
        let Some(about) = known.get(&id) else { return };
        if kind == Happened::Start {
            self.publish_mounts("mount", about);
            self.publish_connections("connect", id, about);
        }
        let mut attributes = about.attributes.clone();
        let mut with = |key: &str, value: String| drop(attributes.insert(key.to_owned(), value));
        let exec = |with: &mut dyn FnMut(&str, String), action: &str, exec: &ExecEvent| {
            with("execID", exec.id.clone());
            format!("{action}: {}", exec.command)
        };
        let action = match &kind {
            Happened::Create => "create".to_owned(),
            Happened::Start => "start".to_owned(),
            Happened::Oom => "oom".to_owned(),
            Happened::Destroy => "destroy".to_owned(),
            Happened::Stop => "stop".to_owned(),
            Happened::Pause => "pause".to_owned(),
            Happened::Unpause => "unpause".to_owned(),
            Happened::Used { action, attributes: more } => {
                more.iter().for_each(|(key, value)| with(key, value.clone()));
                action.clone()
            }
            Happened::Die { exit_code } => {
                with("exitCode", exit_code.to_string());
                with("execDuration", run_time(container.as_ref()).to_string());
                "die".to_owned()
            }
            Happened::Kill { signal } => {
                with("signal", signal.to_string());
                "kill".to_owned()
            }
            Happened::Rename { old } => {
                with("oldName", format!("/{old}"));
                "rename".to_owned()
            }
            Happened::ExecCreate(process) => exec(&mut with, "exec_create", process),
            Happened::ExecStart(process) => exec(&mut with, "exec_start", process),
            Happened::ExecDie { exec: process, exit_code } => {
                with("execID", process.id.clone());
                with("exitCode", exit_code.to_string());
                "exec_die".to_owned()
            }
        };
        self.publish(EventKind::Container, &action, id.to_string(), attributes);
        if matches!(kind, Happened::Die { .. }) {
            self.publish_connections("disconnect", id, about);
            self.publish_mounts("unmount", about);
        } else if kind == Happened::Destroy {
            known.remove(&id);
        }
    }

    fn publish_mounts(&self, action: &str, about: &Subject) {
        for (name, attributes) in &about.volumes {
            let mut attributes = attributes.clone();
            if action == "unmount" {
                attributes.retain(|key, _| ["driver", "container"].contains(&key.as_str()));
            }
            self.publish(EventKind::Volume, action, name.clone(), attributes);
        }
    }

    fn publish_connections(&self, action: &str, id: ContainerId, about: &Subject) {
        if about.networks.is_empty() {
            return;
        }
        let networks = self.networks();
        let joined =
            networks.iter().filter(|n| about.networks.iter().any(|joined| *joined == n.name || *joined == n.id));
        for network in joined {
            self.publish_connection(action, id, network);
        }
    }

    /// A container joins or leaves a network of this node.
    pub(super) fn publish_connection(&self, action: &str, id: ContainerId, network: &LocalNetwork) {
        let mut attributes = of_network(network);
        attributes.insert("container".to_owned(), id.to_string());
        self.publish(EventKind::LocalNetwork, action, network.id.clone(), attributes);
    }

    /// A container joins or leaves a network of the cluster.
    pub(super) fn publish_overlay(&self, action: &str, id: ContainerId, network: &str, name: &str) {
        let attributes = [("name", name.to_owned()), ("type", "overlay".to_owned()), ("container", id.to_string())];
        let attributes = attributes.map(|(key, value)| (key.to_owned(), value)).into();
        self.publish(EventKind::LocalNetwork, action, network.to_owned(), attributes);
    }

    pub(super) fn publish_container(&self, id: ContainerId, action: &str) {
        self.publish_container_with(id, action, []);
    }

    /// `more` are attributes of this event.
    pub(super) fn publish_container_with<const N: usize>(
        &self,
        id: ContainerId,
        action: &str,
        more: [(&str, &str); N],
    ) {
        let more = more.map(|(key, value)| (key.to_owned(), value.to_owned()));
        self.runner.containers.note_use(id, action, more.into());
    }

    /// `reference` is the client's name for the image. A removed name is reported as it was.
    pub(crate) fn publish_image(&self, action: &str, reference: &str) {
        let found = self.runner.images.get(reference).ok();
        let mut attributes = found.as_ref().map(|image| image.config.labels.clone()).unwrap_or_default();
        let name = if action == "tag" { familiar(reference) } else { reference.to_owned() };
        attributes.insert("name".to_owned(), name);
        let id = match (action, found) {
            // dockerd names the reference for pulls and pushes, and the image for everything else.
            ("pull" | "push", _) | (_, None) => reference.to_owned(),
            (_, Some(image)) => image.id,
        };
        if action == "delete" {
            attributes.insert("name".to_owned(), id.clone());
        }
        self.publish(EventKind::Image, action, id, attributes);
    }

    pub(super) fn publish_volume(&self, action: &str, name: &str, driver: &str) {
        let attributes = Attributes::from([("driver".to_owned(), driver.to_owned())]);
        self.publish(EventKind::Volume, action, name.to_owned(), attributes);
    }

    pub(super) fn publish_network(&self, action: &str, network: &LocalNetwork) {
        self.publish(EventKind::LocalNetwork, action, network.id.clone(), of_network(network));
    }

    fn publish(&self, kind: EventKind, action: &str, id: String, attributes: Attributes) {
        let at = (self.inner.clock)();
        self.inner.events.publish(Event {
            kind,
            action: action.to_owned(),
            id,
            attributes,
            at,
            is_requested: false,
            author: String::new(),
            changed: Vec::new(),
        });
    }
}

/// The name of an image as users write it, with its tag.
pub(super) fn familiar(name: &str) -> String {
    name.parse::<Reference>().map_or_else(|_| name.to_owned(), |parsed| parsed.familiar())
}

fn of_network(network: &LocalNetwork) -> Attributes {
    Attributes::from([("name".to_owned(), network.name.clone()), ("type".to_owned(), network.driver.clone())])
}

/// Duration of the last run in seconds.
fn run_time(container: Option<&Container>) -> u64 {
    let state = container.map(|c| &c.state);
    let span = state.and_then(|s| Some(s.finished_at?.since(s.started_at?)));
    span.unwrap_or_default().as_secs()
}
