//! A cluster in memory for tests. It stores applies like a manager, and executes their plans like the leader.

use std::collections::BTreeMap;
use std::sync::Arc;

use skep_backend::ControlError;
use skep_backend::stacks::{Action, Failure, StackPlanner, Step};
use skep_backend::state::{ClusterState, GroupFit, Rollout, ServiceGroup, TaskCounts};
use skep_manifest::reader::Isolated;
use skep_manifest::{Input, Options};
use skep_plan::{How, Prune};
use skep_proto::model::service::Endpoint;
use skep_proto::model::{
    Cluster, ClusterVolume, Config, ConfigId, Document, DocumentId, Meta, Network, NetworkId, Node, NodeId, Secret,
    SecretId, Service, ServiceId, ServiceSpec, Task, TaskId, Timestamp, Version,
};

use crate::decide::{Decision, decide};
use crate::record::{Apply, Record, Stage};
use crate::revisions::History;
use crate::{Answer, Applies, Request, Revision};

pub const STACK: &str = "demo";

#[derive(Clone, Default)]
pub struct Fake {
    index: u64,
    pub now: Timestamp,
    pub services: BTreeMap<String, Arc<Service>>,
    pub documents: BTreeMap<String, Arc<Document>>,
    networks: Vec<Arc<Network>>,
    secrets: Vec<Arc<Secret>>,
    configs: Vec<Arc<Config>>,
    /// Names of services that cannot be written.
    pub refused: Vec<&'static str>,
    pub nodes: Vec<Node>,
    pub tasks: Vec<Task>,
    /// By image. Services of other images have no task to wait for.
    pub rollouts: BTreeMap<&'static str, Rollout>,
    pub volumes: Vec<Arc<ClusterVolume>>,
    /// For the next apply.
    pub takeover: crate::takeover::Takeover,
}

impl Fake {
    pub fn request(&self, text: &str) -> Request {
        self.request_of("compose.yml", text)
    }

    pub fn request_of(&self, file: &str, text: &str) -> Request {
        let input = Input { name: file.into(), text: text.into(), directory: "/".into() };
        let options = Options {
            stack: Some(STACK.into()),
            env_files: Some(Vec::new()),
            environment: [("KEY".into(), "sesame".into())].into(),
            ..Options::default()
        };
        let stack = skep_manifest::read(&[input], &options, &Isolated).unwrap_or_else(|problems| panic!("{problems}"));
        let request = Request::of(&stack, "test".into(), self.history().last());
        Request { how: How { force: false, prune: Prune::Owned }, ..request }
    }

    pub fn history(&self) -> History {
        History::of(self, STACK).unwrap()
    }

    /// Stores an apply, and leaves its record in `stage`.
    pub fn store(&mut self, text: &str, stage: Stage) -> Answer {
        self.store_request(self.request(text), stage)
    }

    fn store_request(&mut self, request: Request, stage: Stage) -> Answer {
        let remarks = crate::decide::Remarks { takeover: std::mem::take(&mut self.takeover), ..Default::default() };
        let Decision { answer, targets, release } = decide(&request, remarks, self, self.now).unwrap();
        if let Some(release) = release {
            let number = crate::record::next_number(self, STACK);
            for draft in release.drafts(STACK, number) {
                self.execute(Step::Put(draft).into()).unwrap();
            }
            let services = request.wanted.services.into_keys().collect();
            let record = Record { stage, targets: targets.len(), services, ..Record::default() };
            self.execute(Step::Put(Apply::create(STACK, number, &record)).into()).unwrap();
            let apply = self.last();
            for (position, target) in targets.iter().enumerate() {
                self.execute(Step::Put(apply.target(position, target)).into()).unwrap();
            }
        }
        answer
    }

    pub fn apply(&mut self, text: &str) -> Answer {
        self.run(self.request(text))
    }

    pub fn run(&mut self, request: Request) -> Answer {
        let answer = self.store_request(request, Stage::Running);
        self.settle();
        answer
    }

    /// Does what `skep stack rollback` does.
    pub fn roll_back(&mut self, number: Option<u64>) -> Answer {
        let all = self.history().revisions;
        let found = number.map_or(Revision::previous(&all), |number| all.iter().find(|found| found.number == number));
        let request = Request::of_rollback(found.unwrap(), all.last().unwrap());
        self.run(Request { how: How { force: false, prune: Prune::Owned }, ..request })
    }

    pub fn last(&self) -> Apply {
        Apply::all(self, STACK).pop().unwrap()
    }

    pub fn plan(&self) -> Vec<Action> {
        Applies.plan(&(Arc::new(self.clone()) as _), STACK, self.now).actions
    }

    pub fn settle(&mut self) {
        for _ in 0..100 {
            let actions = self.plan();
            let count = actions.len();
            if count == 0 {
                return;
            }
            let failures: Vec<Failure> = actions.into_iter().filter_map(|action| self.execute(action).err()).collect();
            if failures.len() == count {
                let report = Applies.report(&(Arc::new(self.clone()) as _), STACK, &failures, self.now);
                report.into_iter().for_each(|action| self.execute(action).unwrap());
            }
        }
        panic!("the plans do not end");
    }

    pub fn execute(&mut self, action: Action) -> Result<(), Failure> {
        let is_refused = match &action.step {
            Step::CreateService(spec) | Step::UpdateService(_, _, spec) => {
                self.refused.contains(&&*spec.annotations.name)
            }
            _ => false,
        };
        if is_refused || action.consumes.iter().any(|id| self.document_with(*id).is_none()) {
            return Err(Failure { concerns: Some(action.concerns), error: ControlError::InvalidArgument("no".into()) });
        }
        self.documents.retain(|_, document| !action.consumes.contains(&document.id));
        self.index += 1;
        let id = u128::from(self.index);
        let meta = Meta { version: Version(self.index), created_at: self.now, updated_at: self.now };
        match action.step {
            Step::Put(draft) => {
                let id = draft.replaces.map_or(DocumentId(id), |(id, _)| id);
                let document = Document { id, meta, path: draft.path.clone(), content: draft.content };
                self.documents.insert(draft.path, Arc::new(document));
            }
            Step::CreateNetwork(spec) => {
                let (id, subnets) = (NetworkId(id), Vec::new());
                self.networks.push(Arc::new(Network { id, meta, spec, vni: None, subnets, pending_delete: false }));
            }
            Step::CreateSecret(spec) => self.secrets.push(Arc::new(Secret { id: SecretId(id), meta, spec })),
            Step::CreateConfig(spec) => self.configs.push(Arc::new(Config { id: ConfigId(id), meta, spec })),
            Step::CreateService(spec) => self.put_service(ServiceId(id), meta, spec),
            Step::UpdateService(id, _, spec) => self.put_service(id, meta, spec),
            Step::RestoreService { present, spec, has_completed } => {
                let id = present.map_or(ServiceId(id), |(id, _)| id);
                self.put_service(id, meta, spec);
                let release = skep_proto::model::release::Release { is_cleared: true, pre_deploy: None, has_completed };
                let restored = self.services.values_mut().filter(|service| service.id == id);
                restored.for_each(|service| Arc::make_mut(service).release = Some(release));
            }
            Step::RemoveDocument(id, _) => self.documents.retain(|_, found| found.id != id),
            Step::RemoveService(id) => self.services.retain(|_, found| found.id != id),
            Step::HandOverPorts { .. } => unreachable!("no apply has this step"),
            Step::RemoveNetwork(id) => self.networks.retain(|found| found.id != id),
            Step::RemoveSecret(id) => self.secrets.retain(|found| found.id != id),
            Step::RemoveConfig(id) => self.configs.retain(|found| found.id != id),
        }
        Ok(())
    }

    fn put_service(&mut self, id: ServiceId, meta: Meta, spec: ServiceSpec) {
        let service = Service {
            id,
            meta,
            spec,
            spec_version: self.index,
            previous: None,
            endpoint: Endpoint::default(),
            update_status: None,
            pending_delete: false,
            runs: None,
            canary: None,
            decision: None,
            release: None,
        };
        self.services.insert(service.spec.annotations.name.clone(), Arc::new(service));
    }
}

impl ClusterState for Fake {
    fn index(&self) -> u64 {
        self.index
    }
    fn now(&self) -> Timestamp {
        self.now
    }
    fn cluster(&self) -> Option<Arc<Cluster>> {
        None
    }
    fn nodes(&self) -> Vec<Arc<Node>> {
        self.nodes.iter().cloned().map(Arc::new).collect()
    }
    fn node(&self, id: NodeId) -> Option<Arc<Node>> {
        self.nodes().into_iter().find(|node| node.id == id)
    }
    fn volumes(&self) -> Vec<Arc<ClusterVolume>> {
        self.volumes.clone()
    }
    /// The last node that is allowed. The manager's tests cover the real choice.
    fn fit(&self, groups: &[ServiceGroup]) -> Vec<GroupFit> {
        let choose = |group: &ServiceGroup| {
            let allowed = self.nodes.iter().filter(|node| group.nodes.is_empty() || group.nodes.contains(&node.id));
            let suits = |node: &Node| group.services.iter().all(|spec| spec.task.placement.allows(node));
            allowed.max_by_key(|node| (suits(node), Some(node.id) == group.preferred)).map(|node| node.id)
        };
        groups.iter().filter_map(choose).map(GroupFit::Node).collect()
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
    fn rollout(&self, service: &Service, _: Timestamp) -> Rollout {
        self.rollouts.get(&*service.spec.task.containers[0].image).copied().unwrap_or_default()
    }

    fn tasks(&self) -> Vec<Task> {
        Vec::new()
    }
    fn tasks_of(&self, service: ServiceId) -> Vec<Task> {
        self.tasks.iter().filter(|task| task.service == Some(service)).cloned().collect()
    }
    fn tasks_on(&self, _: NodeId) -> Vec<Task> {
        Vec::new()
    }
    fn task(&self, _: TaskId) -> Option<Task> {
        None
    }
    fn task_ids_with_prefix(&self, _: &str) -> Vec<TaskId> {
        Vec::new()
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
    fn document(&self, path: &str) -> Option<Arc<Document>> {
        self.documents.get(path).cloned()
    }
    fn documents(&self, prefix: &str) -> Vec<Arc<Document>> {
        self.documents.values().filter(|document| document.path.starts_with(prefix)).cloned().collect()
    }
}
