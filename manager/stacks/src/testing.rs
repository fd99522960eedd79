//! The managers' real core in memory, for tests of single steps. What a user can see is tested in `tests/scenarios`.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use futures_util::StreamExt;
use parking_lot::Mutex;
use skep_control::Documents;
use skep_control::state::Followed;
use skep_core::apply::{History, Remarks, Takeover};
use skep_core::stacks::{Action, Draft, StackPlanner, Step};
use skep_core::view::View;
use skep_core::world::World;
use skep_io::thread::Workers;
use skep_manifest::reader::Isolated;
use skep_manifest::{Input, Options};
use skep_proto::ControlError;
use skep_proto::model::secret::SecretData;
use skep_proto::model::stack::plan::{How, Prune};
use skep_proto::model::{Document, DocumentId, Service, TaskState, Version};

use crate::apply::decide::{Decision, plan};
use crate::release::StoredRelease;
use crate::transactions::Transactions;
use crate::{Answer, Releases, Request, Rollback, StackError, Stacks};

pub const STACK: &str = "demo";

/// Its tasks run at once. Those of the image `crashes` then fail.
pub struct Cluster {
    pub world: World,
    /// For the next apply.
    pub takeover: Takeover,
    /// The one that requests are for.
    pub stack: &'static str,
}

impl Cluster {
    pub fn new() -> Self {
        Self::of(World::new().nodes(1).with_manager())
    }

    pub fn of(mut world: World) -> Self {
        world.stack_planners = vec![Arc::new(Releases)];
        Self { world, takeover: Takeover::default(), stack: STACK }
    }

    pub fn under_new_leader(&self) -> Self {
        Self::of(self.world.under_new_leader())
    }

    pub fn state(&self) -> Arc<View> {
        self.world.cluster_state()
    }

    /// By name.
    pub fn services(&self) -> Vec<Arc<Service>> {
        let mut services = self.state().services();
        services.sort_by(|a, b| a.spec.annotations.name.cmp(&b.spec.annotations.name));
        services
    }

    #[track_caller]
    pub fn service(&self, name: &str) -> Arc<Service> {
        self.state().service_named(name).unwrap()
    }

    pub fn change_service(&mut self, name: &str, change: impl FnOnce(&mut Service)) {
        self.world.update_service(self.service(name).id, change);
    }

    pub fn remove_service(&mut self, name: &str) {
        self.execute(Step::RemoveService(self.service(name).id).into()).unwrap();
    }

    pub fn remove_services(&mut self) {
        self.services().iter().for_each(|service| self.remove_service(&service.spec.annotations.name));
    }

    pub fn put(&mut self, path: &str, content: SecretData) {
        let draft = Draft::new(self.state().document(path).as_deref(), path.into(), content);
        self.execute(Step::Put(draft).into()).unwrap();
    }

    pub fn request(&self, text: &str) -> Request {
        self.request_of("compose.yml", text)
    }

    pub fn request_of(&self, file: &str, text: &str) -> Request {
        let input = Input { name: file.into(), text: text.into(), directory: "/".into() };
        let options = Options {
            stack: Some(self.stack.into()),
            directory: "/".into(),
            env_files: Some(Vec::new()),
            environment: [("KEY".into(), "sesame".into())].into(),
            ..Options::default()
        };
        let stack = skep_manifest::read(&[input], &options, &Isolated).unwrap_or_else(|problems| panic!("{problems}"));
        let request = Request::of(&stack, "test".into(), self.history().last());
        Request { how: How { force: false, prune: Prune::Owned }, ..request }
    }

    pub fn history(&self) -> History {
        crate::revisions::history(&self.state(), self.stack).unwrap()
    }

    pub fn decide(&mut self, request: &Request) -> Decision {
        let state = self.state();
        let takeover = std::mem::take(&mut self.takeover);
        plan(request, Remarks { takeover, ..Remarks::default() }, &Default::default(), &state).unwrap()
    }

    /// An apply that is decided, and not written yet.
    pub fn prepare(&mut self, text: &str) -> Transactions {
        Transactions::of(self.decide(&self.request(text)).apply.unwrap(), &self.state())
    }

    /// Writes the next transaction, with at most `limit` changes. Returns whether it was the last one.
    pub fn write(&mut self, apply: &mut Transactions, limit: usize) -> Result<bool, StackError> {
        let next = apply.next(&self.state(), limit)?;
        self.execute(Step::Together(next.steps.clone()).into())?;
        apply.note(&next);
        Ok(next.pending == 0)
    }

    /// Writes an apply, before the leader has seen any of it.
    pub fn store(&mut self, request: &Request) -> Answer {
        let Decision { answer, apply } = self.decide(request);
        let Some(mut apply) = apply.map(|apply| Transactions::of(apply, &self.state())) else { return answer };
        while !self.write(&mut apply, usize::MAX).unwrap() {}
        for change in apply.unneeded {
            change.step(&self.state()).unwrap().into_iter().for_each(|step| self.execute(step.into()).unwrap());
        }
        answer
    }

    pub fn apply(&mut self, text: &str) -> Answer {
        self.run(self.request(text))
    }

    /// An apply in several transactions, whose manager dies once it has written the service `last`.
    pub fn apply_until(&mut self, last: &str, text: &str) {
        let mut apply = self.prepare(text);
        let spec = |own: &Self| own.state().service_named(last).map(|one| one.spec.clone());
        let before = spec(self);
        while spec(self) == before {
            assert!(!self.write(&mut apply, 1).unwrap());
        }
        self.pass(60);
    }

    pub fn run(&mut self, request: Request) -> Answer {
        let answer = self.store(&request);
        self.settle();
        answer
    }

    /// Does what `skep stack rollback` does.
    pub fn roll_back(&mut self, number: Option<u64>) -> Answer {
        let rollback = Rollback { revision: number, keep_secrets: false };
        let request = crate::rollback::request(&self.state(), self.stack, rollback).unwrap();
        self.run(Request { how: How { force: false, prune: Prune::Owned }, ..request })
    }

    /// Of the last apply.
    pub fn failures(&self) -> Vec<String> {
        crate::release::progress(&self.state(), STACK, None).unwrap().failures
    }

    pub fn plan(&self) -> Vec<Action> {
        Releases.plan(&self.state(), STACK, self.world.now).actions
    }

    pub fn execute(&mut self, action: Action) -> Result<(), ControlError> {
        self.world.execute(action)
    }

    /// Lets time pass until all releases have a verdict, for half a minute at most.
    pub fn settle(&mut self) {
        self.pass(0);
        for _ in 0..5 {
            if StoredRelease::all(&self.state(), self.stack).iter().any(|one| one.release.state.is_open()) {
                self.pass(6);
            }
        }
    }

    pub fn pass(&mut self, seconds: u64) {
        self.world.now = self.world.now.after(Duration::from_secs(seconds));
        self.world.settle();
        for task in self.state().tasks() {
            if task.spec.containers[0].image == "crashes" && task.status.state == TaskState::Running {
                self.world.end(&task, TaskState::Failed, "exit 1");
                self.world.settle();
            }
        }
    }
}

/// A [`Cluster`] as the store of asynchronous calls.
pub struct SharedCluster {
    pub cluster: Mutex<Cluster>,
    /// The number of writes so far, with the failed one.
    pub writes: Mutex<usize>,
    failover: Option<Failover>,
}

/// The leader dies during a write, which ends with a timeout.
#[derive(Debug, Clone, Copy)]
pub struct Failover {
    /// The first write has the number 1.
    pub write: usize,
    pub takes_effect: bool,
}

impl SharedCluster {
    pub fn of(cluster: Cluster) -> Arc<Self> {
        Self::with_failover(cluster, None)
    }

    pub fn with_failover(cluster: Cluster, failover: Option<Failover>) -> Arc<Self> {
        Arc::new(Self { cluster: Mutex::new(cluster), writes: Mutex::new(0), failover })
    }

    pub fn stacks(self: &Arc<Self>) -> Stacks {
        Stacks::on(self.clone(), None, Workers::INLINE)
    }

    pub fn write(&self, step: Step) -> Result<(), ControlError> {
        let mut writes = self.writes.lock();
        *writes += 1;
        let failover = self.failover.filter(|failover| failover.write == *writes);
        if failover.is_none_or(|failover| failover.takes_effect) {
            self.cluster.lock().execute(step.into())?;
        }
        if failover.is_some() { Err(ControlError::Timeout) } else { Ok(()) }
    }
}

#[async_trait]
impl Documents for SharedCluster {
    fn state(&self) -> Arc<View> {
        self.cluster.lock().state()
    }

    async fn current_state(&self) -> Result<Arc<View>, ControlError> {
        Ok(self.state())
    }

    fn follow(&self) -> Followed {
        Followed { state: self.state(), changes: futures_util::stream::empty().boxed() }
    }

    async fn put_document(&self, document: Document) -> Result<Arc<Document>, ControlError> {
        let Document { path, content, .. } = document;
        let stored = self.state().document(&path);
        self.write(Step::Put(Draft::new(stored.as_deref(), path.clone(), content)))?;
        Ok(self.state().document(&path).unwrap())
    }

    async fn remove_document(&self, id: DocumentId, at: Version) -> Result<(), ControlError> {
        self.write(Step::RemoveDocument(id, at))
    }

    async fn transact(&self, steps: Vec<Step>) -> Result<(), ControlError> {
        self.write(Step::Together(steps))
    }
}
