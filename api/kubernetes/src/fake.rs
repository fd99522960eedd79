//! An in-memory cluster for tests. It executes plans like the manager, as far as tests can observe.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use serde_json::Value;
use skep_backend::stacks::Draft;
use skep_backend::state::{ClusterState, DocumentChange, TaskCounts};

use skep_proto::model::kube::namespace::POD_NETWORK;
use skep_proto::model::network::{IpamConfig, NetworkSpec};
use skep_proto::model::secret::SecretData;
use skep_proto::model::service::{Endpoint, PortConfig, Protocol, PublishMode, VirtualIp};
use skep_proto::model::status::TaskPhase;
use skep_proto::model::task::PodRestart;
use skep_proto::model::{
    Cluster, ClusterVolume, Config, ConfigId, Document, DocumentId, Meta, Network, NetworkId, Node, NodeId, Secret,
    SecretId, Service, ServiceId, ServiceMode, ServiceSpec, Task, TaskId, TaskState, TaskStatus, Timestamp, Version,
};

use crate::Collector;
use crate::kinds::known;
use crate::planner::{Inputs, Step, plan};
use crate::view::World;
use crate::webhook::Caller;
use crate::webhook::config::ClientConfig;

#[derive(Debug, Clone, Default)]
pub struct Fake {
    index: u64,
    pub nodes: Vec<Arc<Node>>,
    pub volumes: Vec<Arc<ClusterVolume>>,
    services: BTreeMap<String, Arc<Service>>,
    tasks: BTreeMap<TaskId, Task>,
    documents: BTreeMap<String, Arc<Document>>,
    networks: Vec<Arc<Network>>,
    secrets: Vec<Arc<Secret>>,
    configs: Vec<Arc<Config>>,
    log: Vec<DocumentChange>,
}

impl Fake {
    pub fn world(&self) -> World {
        World(Arc::new(self.clone()))
    }

    /// Without it the cluster is like one with nodes of an earlier release.
    pub fn add_pod_network(&mut self) {
        let (subnet, range) = ("10.42.0.0/15".parse().ok(), "10.42.0.0/16".parse().ok());
        let mut spec =
            NetworkSpec { ipam: vec![IpamConfig { subnet, range, ..Default::default() }], ..Default::default() };
        spec.annotations.name = POD_NETWORK.into();
        self.apply(Step::CreateNetwork(spec));
    }

    fn meta(&mut self) -> Meta {
        self.index += 1;
        let at = Timestamp(self.index * 1000);
        Meta { version: Version(self.index), created_at: at, updated_at: at }
    }

    /// Stores an object in the namespace `shop`, with the next generation.
    pub fn put(&mut self, mut object: Value) {
        let kind = known(object["kind"].as_str().expect("a kind"));
        let name = object["metadata"]["name"].as_str().expect("a name").to_owned();
        let path = Document::path(&kind.resource(), "shop", &name);
        let meta = self.meta();
        let earlier = self.documents.get(&path);
        let id = earlier.map_or(DocumentId(u128::from(self.index)), |earlier| earlier.id);
        object["metadata"]["namespace"] = "shop".into();
        object["metadata"]["generation"] = self.index.into();
        let content = SecretData(object.to_string().into());
        self.write(path.clone(), Some(Document { id, meta, path, content }));
    }

    /// Makes the last two writes one step, with one version.
    pub fn join_writes(&mut self) {
        let at = self.log.len() - 2;
        self.log[at].version = self.index;
    }

    pub fn remove(&mut self, kind: &str, name: &str) {
        self.index += 1;
        self.write(Document::path(&known(kind).resource(), "shop", name), None);
    }

    fn write(&mut self, path: String, document: Option<Document>) {
        let (before, after) = (self.documents.remove(&path), document.map(Arc::new));
        self.documents.extend(after.clone().map(|after| (path, after)));
        self.log.push(DocumentChange { version: self.index, before, after });
    }

    pub fn service(&self, name: &str) -> Option<&Arc<Service>> {
        self.services.get(name)
    }

    /// Updates a service as a Docker client would.
    pub fn update(&mut self, name: &str, change: impl FnOnce(&mut ServiceSpec)) {
        let mut service = (*self.services[name]).clone();
        change(&mut service.spec);
        service.meta.version = self.meta().version;
        self.services.insert(name.to_owned(), Arc::new(service));
    }

    /// Gives a service a published port, as the allocator would.
    pub fn publish(&mut self, name: &str, target: u16, published: u16) {
        let (protocol, mode, published) = (Protocol::Tcp, PublishMode::Ingress, Some(published));
        let port = PortConfig { name: String::new(), protocol, target, published, mode, address: None };
        Arc::make_mut(self.services.get_mut(name).expect("it exists")).endpoint.ports.push(port);
    }

    /// Plans and executes until the plan is empty; returns the number of steps.
    pub fn settle(&mut self) -> usize {
        let mut count = 0;
        for _ in 0..20 {
            let world = self.world();
            let collected = Vec::from_iter(Collector::default().collect(&world, self.now()).steps.into_values());
            let steps = if collected.is_empty() { plan(&Inputs::of(&world, "shop")).steps } else { collected };
            if steps.is_empty() {
                return count;
            }
            count += steps.len();
            steps.into_iter().for_each(|step| self.apply(step));
        }
        panic!("the plans do not end");
    }

    pub fn apply(&mut self, step: Step) {
        let mut meta = self.meta();
        let number = u128::from(self.index);
        match step {
            Step::Put(Draft { replaces, path, content }) => {
                // Names of events have the first digits of an id, so those must differ.
                let id = replaces.map_or(DocumentId(number.reverse_bits()), |(id, _)| id);
                self.write(path.clone(), Some(Document { id, meta, path, content }));
            }
            Step::RemoveDocument(id, _) => {
                self.document_with(id).into_iter().for_each(|gone| self.write(gone.path.clone(), None))
            }
            Step::CreateNetwork(spec) => {
                let id = NetworkId(number);
                let network = Network { id, meta, spec, vni: None, subnets: Vec::new(), pending_delete: false };
                self.networks.push(Arc::new(network));
            }
            Step::CreateSecret(spec) => {
                // The cluster never shows contents.
                let spec = skep_proto::model::SecretSpec { data: SecretData::default(), ..spec };
                self.secrets.push(Arc::new(Secret { id: SecretId(number), meta, spec }));
            }
            Step::CreateConfig(spec) => self.configs.push(Arc::new(Config { id: ConfigId(number), meta, spec })),
            Step::CreateService(spec) => self.put_service(ServiceId(number), meta, spec),
            Step::UpdateService(id, _, spec) => {
                meta.created_at = self.services[&spec.annotations.name].meta.created_at;
                self.put_service(id, meta, spec);
            }
            Step::RemoveService(id) => {
                self.services.retain(|_, service| service.id != id);
                self.tasks.retain(|_, task| task.service != Some(id));
            }
            Step::HandOverPorts { from, to } => {
                from.into_iter().for_each(|id| self.apply(Step::RemoveService(id)));
                for spec in to {
                    self.apply(match self.service(&spec.annotations.name) {
                        Some(holder) => Step::UpdateService(holder.id, holder.meta.version, spec),
                        None => Step::CreateService(spec),
                    });
                }
            }
            Step::RemoveNetwork(id) => self.networks.retain(|network| network.id != id),
            Step::RemoveSecret(id) => self.secrets.retain(|secret| secret.id != id),
            Step::RestoreService { .. } => unreachable!("only applies restore services"),
            Step::RemoveConfig(id) => self.configs.retain(|config| config.id != id),
        }
    }

    fn put_service(&mut self, id: ServiceId, meta: Meta, mut spec: ServiceSpec) {
        for attachment in &mut spec.task.networks {
            if let Some(found) = self.networks.iter().find(|known| known.spec.annotations.name == attachment.target) {
                attachment.target = found.id.to_string();
            }
        }
        let address = VirtualIp { network: NetworkId(1), address: "10.0.0.2/24".parse().expect("an address") };
        let service = Service {
            id,
            meta,
            spec,
            spec_version: self.index,
            previous: None,
            endpoint: Endpoint { virtual_ips: vec![address], ..Endpoint::default() },
            update_status: None,
            pending_delete: false,
            runs: None,
            canary: None,
            decision: None,
            clearance: None,
        };
        self.services.insert(service.spec.annotations.name.clone(), Arc::new(service));
    }

    /// Ends the running tasks of a service. Others wait in their slots, as after a restart.
    pub fn crash(&mut self, name: &str) {
        let service = Arc::clone(&self.services[name]);
        let is_running = |task: &&Task| task.service == Some(service.id) && task.status.state == TaskState::Running;
        for before in self.tasks.values().filter(is_running).cloned().collect::<Vec<_>>() {
            let meta = self.meta();
            let ended = TaskStatus {
                state: TaskState::Failed,
                exit_code: Some(3),
                pod: None,
                at: meta.created_at,
                ..before.status.clone()
            };
            let pod =
                before.restart.unwrap_or(PodRestart { first: before.id, created_at: before.meta.created_at, count: 0 });
            let next = Task {
                id: TaskId(u128::from(self.index) << 100),
                meta,
                desired: TaskState::Ready,
                status: TaskStatus { state: TaskState::Ready, exit_code: None, ..ended.clone() },
                restart: Some(PodRestart { count: pod.count + 1, ..pod }),
                ..before.clone()
            };
            let meta = Meta { version: meta.version, ..before.meta };
            self.tasks.insert(before.id, Task { meta, desired: TaskState::Shutdown, status: ended, ..before });
            self.tasks.insert(next.id, next);
        }
    }

    /// Adds the task that is to replace the one in a slot, as an update does while that still runs.
    pub fn prepare(&mut self, name: &str, slot: u32) {
        let (service, meta) = (Arc::clone(&self.services[name]), self.meta());
        let present = self.tasks.values().find(|task| (task.service, task.slot) == (Some(service.id), slot));
        let next = Task {
            id: TaskId(u128::from(self.index) << 100),
            meta,
            spec_version: service.spec_version,
            desired: TaskState::Ready,
            status: TaskStatus::new(TaskState::Preparing, meta.created_at),
            ..present.expect("the slot has a task").clone()
        };
        self.tasks.insert(next.id, next);
    }

    /// Replaces the tasks of a service by new running ones.
    pub fn start(&mut self, name: &str) {
        let service = Arc::clone(&self.services[name]);
        self.tasks.retain(|_, task| task.service != Some(service.id));
        let replicas = match service.spec.mode {
            ServiceMode::Replicated { replicas } => replicas,
            ServiceMode::ReplicatedJob { max_concurrent, .. } => max_concurrent,
            ServiceMode::Global | ServiceMode::GlobalJob => return,
        };
        for slot in 1..=u32::try_from(replicas).expect("a test has few") {
            let meta = self.meta();
            let status = TaskStatus {
                pod: Some(TaskPhase::Ready.into()),
                ..TaskStatus::new(TaskState::Running, meta.created_at)
            };
            let task = Task {
                id: TaskId(u128::from(self.index) << 100),
                meta,
                service: Some(service.id),
                service_name: name.to_owned(),
                service_labels: service.spec.annotations.labels.to_labels(),
                slot,
                node: None,
                spec: Arc::new(service.spec.task.clone()),
                spec_version: service.spec_version,
                desired: TaskState::Running,
                status,
                attachments: Vec::new(),
                ports: Vec::new(),
                restart: None,
            };
            self.tasks.insert(task.id, task);
        }
    }
}

impl ClusterState for Fake {
    fn index(&self) -> u64 {
        self.index
    }
    fn now(&self) -> Timestamp {
        Timestamp(self.index * 1000)
    }
    fn cluster(&self) -> Option<Arc<Cluster>> {
        None
    }
    fn nodes(&self) -> Vec<Arc<Node>> {
        self.nodes.clone()
    }
    fn node(&self, _: NodeId) -> Option<Arc<Node>> {
        None
    }
    fn services(&self) -> Vec<Arc<Service>> {
        self.services.values().cloned().collect()
    }
    fn service(&self, id: ServiceId) -> Option<Arc<Service>> {
        self.services.values().find(|service| service.id == id).cloned()
    }
    fn service_named(&self, name: &str) -> Option<Arc<Service>> {
        self.services.get(name).cloned()
    }
    fn task_counts(&self, _: ServiceId) -> TaskCounts {
        TaskCounts::default()
    }
    fn tasks(&self) -> Vec<Task> {
        self.tasks.values().cloned().collect()
    }
    fn tasks_of(&self, service: ServiceId) -> Vec<Task> {
        self.tasks.values().filter(|task| task.service == Some(service)).cloned().collect()
    }
    fn tasks_on(&self, _: NodeId) -> Vec<Task> {
        Vec::new()
    }
    fn task(&self, id: TaskId) -> Option<Task> {
        self.tasks.get(&id).cloned()
    }
    fn task_ids_with_prefix(&self, prefix: &str) -> Vec<TaskId> {
        self.tasks.keys().filter(|id| id.to_string().starts_with(prefix)).copied().collect()
    }
    fn networks(&self) -> Vec<Arc<Network>> {
        self.networks.clone()
    }
    fn network(&self, id: NetworkId) -> Option<Arc<Network>> {
        self.networks.iter().find(|network| network.id == id).cloned()
    }
    fn secrets(&self) -> Vec<Arc<Secret>> {
        self.secrets.clone()
    }
    fn configs(&self) -> Vec<Arc<Config>> {
        self.configs.clone()
    }
    fn volumes(&self) -> Vec<Arc<ClusterVolume>> {
        self.volumes.clone()
    }
    fn document(&self, path: &str) -> Option<Arc<Document>> {
        self.documents.get(path).cloned()
    }
    fn document_changes(&self, index: u64) -> Option<Vec<DocumentChange>> {
        Some(self.log.iter().filter(|change| change.version > index).cloned().collect())
    }
    fn documents(&self, prefix: &str) -> Vec<Arc<Document>> {
        self.documents
            .iter()
            .filter(|(path, _)| path.starts_with(prefix))
            .map(|(_, document)| document.clone())
            .collect()
    }
}

/// Each webhook is down.
pub struct Unreachable;

#[async_trait::async_trait]
impl Caller for Unreachable {
    async fn post(&self, _: &World, _: &ClientConfig, _: &Value, _: Duration) -> Result<Value, String> {
        Err("connection refused".into())
    }
}
