//! What an operator does before and after the storm. Each phase is repeated until it succeeds.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use rand::rngs::StdRng;
use skep_control::Swarm;
use skep_proto::ControlError;
use skep_proto::model::container::{Driver, SecretReference};
use skep_proto::model::document::DOCUMENT_LABEL;
use skep_proto::model::service::{UpdateConfig, UpdateState};
use skep_proto::model::{
    Availability, NetworkSpec, NodeId, NodeRole, NodeSpec, ServiceMode, ServiceSpec, Task, TaskState, Version,
};
use tokio::sync::oneshot;

use super::project::Flaw;
use super::specs::{self, NETWORKS, named};
use super::{Client, report, volumes};
use crate::invariants::acknowledged;
use crate::machine::containers::Program;
use crate::world::World;

/// Far more than the specs that a node keeps without a task.
const CHURN: usize = 55;
const RETRY: Duration = Duration::from_secs(1);

#[derive(Debug, Clone, Copy)]
pub enum Phase {
    /// Creates the networks and the first services.
    Deploy,
    /// Undoes what users broke on purpose: drained nodes and bad images. Removes nodes that no machine is.
    Recover,
    /// Applies the Compose project.
    Release(Option<Flaw>),
    /// Creates the services by which an ordeal is judged.
    Witness { doomed: Option<NodeId> },
    /// Removes them.
    Dismiss,
    /// Removes the services that keep crashing because their next release waits for lost data.
    GiveUp,
    /// Ends the schedules of backups.
    Rest,
    /// Updates a global service many times.
    Churn,
    /// Removes all services and manifests.
    Clear,
}

impl Phase {
    /// Begins it at the leader. The receiver gets a message at its success, and is closed when there is no leader.
    pub fn begin(self, world: &World, rng: StdRng) -> oneshot::Receiver<()> {
        let (done, receiver) = oneshot::channel();
        let ledger = Arc::clone(&world.ledger);
        let members = world.members().map(|(_, node)| node).collect();
        let homes = volumes::homes(world);
        let Some(leader) = world.leader() else { return receiver };
        leader.serve(|swarm| async move {
            let Ok(control) = swarm.control() else { return };
            let mut client = Client { control, ledger, node: swarm.status().node, rng, label: format!("{self:?}") };
            let outcome = match self {
                Self::Deploy => client.deploy().await,
                Self::Recover => client.recover(&members, &homes).await,
                Self::Release(flaw) => client.replace_stack(flaw).await.map(drop),
                Self::Witness { doomed } => client.create_witnesses(doomed).await,
                Self::Dismiss => client.remove_witnesses().await,
                Self::GiveUp => client.remove_failing().await,
                Self::Rest => client.end_schedules().await,
                Self::Churn => client.churn().await,
                Self::Clear => client.clear().await,
            };
            report(&client.label, &outcome);
            match outcome {
                Ok(()) => _ = done.send(()),
                Err(_) => tokio::time::sleep(RETRY).await,
            }
        });
        receiver
    }
}

impl Client {
    async fn deploy(&mut self) -> Result<(), ControlError> {
        for name in NETWORKS {
            let driver = Driver { name: "overlay".into(), ..Driver::default() };
            let spec = NetworkSpec { annotations: named(name), driver, ..NetworkSpec::default() };
            is_done(self.control.create_network(spec).await.map(drop))?;
        }
        for name in ["web", "db"].into_iter().chain(specs::SHARING) {
            let mut spec = specs::service(name, None, &mut self.rng);
            spec.endpoint.take_if(|_| name != "web");
            is_done(self.control.create_service(spec).await.map(drop))?;
        }
        // Members that only an operation creates would rarely meet a fault of their node.
        let nodes = self.control.current_state().await?.nodes();
        self.apply_workload(specs::STATEFUL_SETS[0], Some(nodes.len() - 1)).await?;
        Ok(())
    }

    async fn recover(
        &mut self,
        members: &BTreeSet<NodeId>,
        homes: &BTreeMap<String, NodeId>,
    ) -> Result<(), ControlError> {
        self.ledger.lock().is_recovering = true;
        acknowledged::read(&*self.control, &self.ledger).await?;
        let state = self.control.current_state().await?;
        for node in state.nodes() {
            let id = node.id;
            let at = node.meta.version;
            let spec = node.spec.clone();
            if members.contains(&id) {
                self.control.update_node(id, at, NodeSpec { availability: Availability::Active, ..spec }).await?;
                continue;
            }
            if spec.role == NodeRole::Manager && node.manager.is_some() {
                self.control.update_node(id, at, NodeSpec { role: NodeRole::Worker, ..spec }).await?;
            }
            self.control.remove_node(&id.to_string(), true).await?;
        }
        self.choose_copies(homes).await?;
        let is_repaired = self.repair_stack().await?;
        for service in &state.services() {
            if is_repaired && service.spec.annotations.name.starts_with(specs::STACK) {
                continue;
            }
            // An update that is under way may still pause, or return to a bad image.
            let is_settled = service
                .update_status
                .as_ref()
                .is_none_or(|status| matches!(status.state, UpdateState::Completed | UpdateState::RollbackCompleted));
            // A rollback may have returned to a secret that was removed.
            let exists = |used: &SecretReference| state.secrets().iter().any(|secret| secret.id == used.id);
            if Program::BAD.contains(&Program::of(&service.spec.task))
                || !service.spec.task.containers[0].secrets.iter().all(exists)
            {
                let program = if service.spec.mode.is_job() { Program::Completes } else { Program::Serves };
                let image = specs::image(program, &mut self.rng);
                self.update(service, |spec| {
                    spec.task.containers[0].image = image;
                    spec.task.containers[0].secrets.retain(exists);
                })
                .await?;
            } else if !is_settled {
                self.update(service, |spec| spec.task.force_update += 1).await?;
            }
        }
        Ok(())
    }

    async fn create_witnesses(&mut self, doomed: Option<NodeId>) -> Result<(), ControlError> {
        let nodes = self.control.current_state().await?.nodes();
        let on_workers = nodes.iter().any(|node| node.manager.is_none()).then(|| "node.role==worker".to_owned());
        let replicas = |replicas| ServiceMode::Replicated { replicas };
        let [anywhere, workers, everywhere] = specs::WITNESSES;
        let all = [
            (anywhere, replicas(6), None),
            (workers, replicas(3), on_workers),
            (everywhere, ServiceMode::Global, None),
        ];
        let doomed = doomed.map(|node| (specs::DOOMED, replicas(1), Some(format!("node.id=={node}"))));
        for (name, mode, constraint) in all.into_iter().chain(doomed) {
            let mut spec = specs::plain(name, mode, constraint, &mut self.rng);
            // A misspelt label gives it a warning, which must not pass for the report of its outage.
            if name == specs::DOOMED {
                spec.annotations.labels.insert("skep.rebalanse".into(), "auto".into());
            }
            is_done(self.control.create_service(spec).await.map(drop))?;
        }
        Ok(())
    }

    async fn remove_witnesses(&mut self) -> Result<(), ControlError> {
        let state = self.control.current_state().await?;
        for service in specs::WITNESSES.iter().chain([&specs::DOOMED]).filter_map(|name| state.service_named(name)) {
            self.control.remove_service(&service.id.to_string()).await?;
        }
        Ok(())
    }

    async fn remove_failing(&mut self) -> Result<(), ControlError> {
        let state = self.control.current_state().await?;
        let fails = |task: &Task| task.desired <= TaskState::Running && Program::BAD.contains(&Program::of(&task.spec));
        for service in state.services().iter().filter(|service| service.spec.annotations.name.starts_with(specs::STACK))
        {
            if state.tasks_of(service.id).iter().any(fails) {
                self.control.remove_service(&service.id.to_string()).await?;
            }
        }
        Ok(())
    }

    async fn churn(&mut self) -> Result<(), ControlError> {
        const NAME: &str = "churn";
        let mut spec =
            ServiceSpec { annotations: named(NAME), endpoint: None, ..specs::service("agent", None, &mut self.rng) };
        spec.task.containers[0].image = Program::Serves.image().into();
        spec.update = Some(UpdateConfig { parallelism: 0, ..UpdateConfig::default() });
        is_done(self.control.create_service(spec).await.map(drop))?;
        let mut updates = 0;
        while updates < CHURN {
            tokio::time::sleep(Duration::from_millis(300)).await;
            let service = self.control.current_state().await?.service_named(NAME).expect("it was created");
            match self.update(&service, |spec| spec.task.force_update += 1).await {
                Ok(()) => updates += 1,
                // The orchestrator has since written the status of the last update.
                Err(ControlError::OutOfSequence) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    async fn clear(&mut self) -> Result<(), ControlError> {
        let state = self.control.current_state().await?;
        let resources = specs::WORKLOADS.into_iter().chain([specs::SERVICE_RESOURCE, specs::CLAIM_RESOURCE]);
        for document in resources.flat_map(|resource| state.documents(&format!("{resource}/"))) {
            self.control.remove_document(document.id, Version(0)).await?;
        }
        for service in state.services().iter().filter(|s| !s.spec.annotations.labels.contains_key(DOCUMENT_LABEL)) {
            self.control.remove_service(&service.id.to_string()).await?;
        }
        Ok(())
    }
}

/// An earlier attempt may have created the object.
fn is_done(outcome: Result<(), ControlError>) -> Result<(), ControlError> {
    match outcome {
        Ok(()) | Err(ControlError::NameConflict(_)) => Ok(()),
        Err(error) => Err(error),
    }
}
