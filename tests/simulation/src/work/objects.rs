//! Operations on services, secrets, configs and manifests.

use std::sync::Arc;

use rand::RngExt;
use rand::seq::{IndexedRandom, IteratorRandom};
use skep_control::ObjectFilter;
use skep_core::admission::services::ServiceUpdate;
use skep_core::stacks::Draft;
use skep_proto::ControlError;
use skep_proto::model::secret::SecretData;
use skep_proto::model::{ConfigSpec, Document, SecretSpec, Service, ServiceMode, ServiceSpec};

use super::Client;
use super::specs::{self, DEPLOYMENTS, SERVICES, STATEFUL_SETS, WORKLOADS, named, pick};
use crate::invariants::acknowledged;
use crate::machine::containers::Program;

/// Writes in a burst.
const BURST: usize = 10;

type Outcome = Result<(), ControlError>;

impl Client {
    pub(super) async fn write(&mut self) -> Outcome {
        self.announce("a config");
        self.write_config().await
    }

    pub(super) async fn read(&mut self) -> Outcome {
        self.announce("configs");
        acknowledged::read(&*self.control, &self.ledger).await
    }

    pub(super) async fn burst(&mut self) -> Outcome {
        self.announce("configs");
        for _ in 0..BURST {
            self.write_config().await?;
            acknowledged::read(&*self.control, &self.ledger).await?;
        }
        Ok(())
    }

    async fn write_config(&mut self) -> Outcome {
        let removal = self.ledger.lock().writes.begin_removal(&mut self.rng);
        if let Some(name) = removal {
            let removed = self.control.remove_config(&name).await;
            acknowledged::check_once(&name, &removed);
            removed?;
            self.ledger.lock().writes.removed(name);
        } else {
            let name = format!("c{:016x}", self.rng.random::<u64>());
            let data = vec![1; self.rng.random_range(1..4000)].into();
            let created = self
                .control
                .create_config(ConfigSpec { annotations: named(&name), data, templating: None })
                .await
                .map(drop);
            acknowledged::check_once(&name, &created);
            created?;
            self.ledger.lock().writes.created(name);
        }
        self.ledger.lock().last_write = crate::sys::elapsed();
        Ok(())
    }

    pub(super) async fn create_service(&mut self) -> Outcome {
        let secrets = self.control.secrets(&ObjectFilter::default()).await?;
        let secret = secrets.choose(&mut self.rng).map(|secret| &**secret);
        let spec = specs::service(pick(&SERVICES, &mut self.rng), secret, &mut self.rng);
        self.announce(format_args!("{} {:?} {}", spec.annotations.name, spec.mode, spec.task.containers[0].image));
        self.control.create_service(spec).await.map(drop)
    }

    pub(super) async fn update_image(&mut self, is_bad: bool) -> Outcome {
        let service = self.any_service().await?;
        let program = match service.spec.mode.is_job() {
            _ if is_bad => pick(&Program::BAD, &mut self.rng),
            true => Program::Completes,
            false => pick(&Program::GOOD, &mut self.rng),
        };
        let image = specs::image(program, &mut self.rng);
        self.announce(format_args!("{} to {image}", service.spec.annotations.name));
        self.update(&service, |spec| spec.task.containers[0].image = image).await
    }

    pub(super) async fn roll_back(&mut self) -> Outcome {
        let service = self.any_service().await?;
        self.announce(&service.spec.annotations.name);
        let update = ServiceUpdate { rollback: true, ..update_of(&service) };
        self.control.update_service(&service.id.to_string(), update).await
    }

    pub(super) async fn scale(&mut self) -> Outcome {
        let service = self.any_service().await?;
        let name = &service.spec.annotations.name;
        // Each further replica of a database would have data of its own.
        let replicas = self.rng.random_range(0..if name == "db" { 2 } else { 8 });
        self.announce(format_args!("{name} to {replicas}"));
        self.update(&service, |spec| spec.mode = ServiceMode::Replicated { replicas }).await
    }

    pub(super) async fn remove_service(&mut self) -> Outcome {
        let service = self.any_service().await?;
        self.announce(&service.spec.annotations.name);
        self.control.remove_service(&service.id.to_string()).await
    }

    pub(super) async fn stop_task(&mut self) -> Outcome {
        let service = self.disturb().await?;
        let tasks = self.control.state().tasks_of(service.id);
        let Some(task) = tasks.choose(&mut self.rng) else { return Ok(()) };
        self.control.stop_task(task.id).await
    }

    pub(super) async fn rebalance(&mut self) -> Outcome {
        let service = self.disturb().await?;
        self.control.rebalance_service(&service.id.to_string()).await
    }

    pub(super) async fn replace_secret(&mut self) -> Outcome {
        let service = self.any_service().await?;
        let name = format!("s{:08x}", self.rng.random::<u32>());
        self.announce(format_args!("{name} for {}", service.spec.annotations.name));
        for old in self.control.secrets(&ObjectFilter::default()).await? {
            // The cluster refuses those in use.
            let _ = self.control.remove_secret(&old.id.to_string()).await;
        }
        let spec = SecretSpec { annotations: named(&name), data: SecretData("hidden".into()), ..SecretSpec::default() };
        self.control.create_secret(spec).await?;
        let secret = self.control.secret(&name).await?;
        self.update(&service, |spec| spec.task.containers[0].secrets = vec![specs::reference(&secret)]).await
    }

    pub(super) async fn apply_manifest(&mut self) -> Outcome {
        let is_set = self.rng.random::<bool>();
        let name = pick(if is_set { &STATEFUL_SETS } else { &DEPLOYMENTS }, &mut self.rng);
        let path = Document::path(WORKLOADS[usize::from(is_set)], "default", name);
        if let Some(stored) = self.control.current_state().await?.document(&path)
            && self.rng.random_ratio(1, 4)
        {
            self.announce(format_args!("remove {name}"));
            return self.control.remove_document(stored.id, stored.meta.version).await;
        }
        self.apply_workload(name, None).await
    }

    pub(super) async fn apply_workload(&mut self, name: &str, replicas: Option<usize>) -> Outcome {
        let state = self.control.current_state().await?;
        let is_set = STATEFUL_SETS.contains(&name);
        let path = Document::path(WORKLOADS[usize::from(is_set)], "default", name);
        let stored = state.document(&path);
        self.announce(format_args!("apply {name}"));
        for (resource, name, object) in specs::of_stateful_sets(&mut self.rng) {
            let path = Document::path(resource, "default", name);
            if is_set && state.document(&path).is_none() {
                let document =
                    Draft::new(None, path, SecretData(object.to_string().into())).into_document(&mut rand::rng());
                self.control.put_document(document).await?;
            }
        }
        // Any growing number is a generation.
        let generation = stored.as_ref().map_or(1, |stored| stored.meta.version.0);
        let workload = if is_set { specs::stateful_set } else { specs::deployment };
        let mut object = workload(name, generation, &mut self.rng);
        if let Some(replicas) = replicas {
            object["spec"]["replicas"] = replicas.into();
        }
        let content = SecretData(object.to_string().into());
        let document = Draft::new(stored.as_deref(), path, content).into_document(&mut rand::rng());
        self.control.put_document(document).await.map(drop)
    }

    pub(super) async fn update(&self, service: &Service, change: impl FnOnce(&mut ServiceSpec)) -> Outcome {
        let mut update = update_of(service);
        change(&mut update.spec);
        self.control.update_service(&service.id.to_string(), update).await
    }

    /// One of those that users create directly.
    async fn any_service(&mut self) -> Result<Arc<Service>, ControlError> {
        let services = self.control.current_state().await?.services().into_iter();
        let service = services.filter(|s| SERVICES.contains(&&*s.spec.annotations.name)).choose(&mut self.rng);
        service.ok_or(ControlError::NotFound { kind: "service", reference: "any".into() })
    }

    /// A service whose healthy tasks may be stopped from now on.
    async fn disturb(&mut self) -> Result<Arc<Service>, ControlError> {
        let service = self.any_service().await?;
        self.announce(&service.spec.annotations.name);
        self.ledger.lock().disturbed.insert(service.spec.annotations.name.clone());
        Ok(service)
    }
}

fn update_of(service: &Service) -> ServiceUpdate {
    ServiceUpdate::new(service.meta.version, service.spec.clone())
}
