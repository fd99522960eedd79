//! The managers' real core in memory, with the real applies.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use futures_util::{StreamExt, stream};
use parking_lot::{Mutex, MutexGuard};
use skep_control::Documents;
use skep_control::state::Followed;
use skep_core::apply::History;
use skep_core::release::StoredRelease;
use skep_core::stacks::{Draft, Step};
use skep_core::view::View;
use skep_core::world::World;
use skep_io::thread::Workers;
use skep_manifest::reader::Isolated;
use skep_manifest::{Input, Options};
use skep_proto::ControlError;
use skep_proto::model::secret::SecretData;
use skep_proto::model::stack::plan::{How, Prune};
use skep_proto::model::{Document, DocumentId, TaskState, Version};
use skep_stack::{Answer, Releases, Request, Revision, Stacks};

pub const STACK: &str = "demo";

/// Its tasks run at once. Those of the image `crashes` then fail.
#[derive(Clone)]
pub struct Cluster(Arc<Mutex<World>>);

impl Cluster {
    pub fn new() -> Self {
        let mut world = World::new().nodes(1).with_manager();
        world.stack_planners = vec![Arc::new(Releases)];
        Self(Arc::new(Mutex::new(world)))
    }

    /// An independent copy.
    pub fn fork(&self) -> Self {
        Self(Arc::new(Mutex::new(self.world().under_new_leader())))
    }

    pub fn execute(&self, step: Step) {
        self.world().execute(step.into()).unwrap();
    }

    pub fn put(&self, path: String, content: SecretData) {
        let stored = self.state().document(&path);
        self.execute(Step::Put(Draft::new(stored.as_deref(), path, content)));
    }

    pub fn history(&self) -> History {
        skep_stack::revisions::history(&self.state(), STACK).unwrap()
    }

    pub fn releases(&self) -> Vec<StoredRelease> {
        StoredRelease::each(&self.state(), STACK).flatten().collect()
    }

    /// `SERVICE IMAGE` for each service of the stack.
    pub fn images(&self) -> Vec<String> {
        let mut images = Vec::new();
        for service in self.state().services().iter().filter(|service| service.spec.annotations.is_of(STACK)) {
            images.push(format!("{} {}", service.spec.annotations.name, service.spec.task.containers[0].image));
        }
        images.sort();
        images
    }

    /// Writes an apply, before the leader has seen any of it.
    pub async fn store(&self, text: &str) -> Answer {
        let input = Input { name: "compose.yml".into(), text: text.into(), directory: "/".into() };
        let options = Options { stack: Some(STACK.into()), env_files: Some(Vec::new()), ..Options::default() };
        let stack = skep_manifest::read(&[input], &options, &Isolated).unwrap_or_else(|problems| panic!("{problems}"));
        self.submit(Request::of(&stack, "compose.yml".into(), self.history().last())).await
    }

    /// Does what `skep stack rollback` does.
    pub async fn roll_back(&self, number: Option<u64>) {
        let all = self.history().revisions;
        let found = match number {
            Some(number) => all.iter().find(|one| one.number == number),
            None => Revision::previous(&all),
        };
        self.submit(Request::of_rollback(found.unwrap(), all.last().unwrap())).await;
        self.settle();
    }

    /// Lets time pass until all releases have a verdict.
    pub fn settle(&self) {
        for _ in 0..10 {
            self.pass();
            if self.releases().iter().all(|one| !one.release.state.is_open()) {
                return;
            }
        }
        panic!("a release gets no verdict");
    }

    /// Takes the leader's steps for the stack, up to the one after which `is_done`.
    pub fn plan_until(&self, is_done: impl Fn(&Self) -> bool) {
        let planners = std::mem::take(&mut self.world().stack_planners);
        for _ in 0..100 {
            if is_done(self) {
                self.world().stack_planners = planners;
                return;
            }
            let state = self.state();
            match planners[0].plan(&state, STACK, state.now()).actions.pop() {
                Some(action) => self.execute(action.step),
                None => self.pass(),
            }
        }
        panic!("the leader does not get there");
    }

    fn pass(&self) {
        let mut world = self.world();
        world.now = world.now.after(Duration::from_secs(6));
        world.settle();
        for task in world.cluster_state().tasks() {
            if task.spec.containers[0].image == "crashes" && task.status.state == TaskState::Running {
                world.end(&task, TaskState::Failed, "exit 1");
                world.settle();
            }
        }
    }

    async fn submit(&self, request: Request) -> Answer {
        let request = Request { how: How { force: false, prune: Prune::Owned }, ..request };
        let answer = Stacks::on(Arc::new(self.clone()), None, Workers::INLINE).apply(request).await.unwrap();
        assert_eq!(answer.refusals, []);
        answer
    }

    fn world(&self) -> MutexGuard<'_, World> {
        self.0.lock()
    }
}

#[async_trait]
impl Documents for Cluster {
    fn state(&self) -> Arc<View> {
        self.world().cluster_state()
    }

    async fn current_state(&self) -> Result<Arc<View>, ControlError> {
        Ok(self.state())
    }

    fn follow(&self) -> Followed {
        Followed { state: self.state(), changes: stream::empty().boxed() }
    }

    async fn put_document(&self, _: Document) -> Result<Arc<Document>, ControlError> {
        unreachable!("an apply writes only transactions")
    }

    async fn remove_document(&self, _: DocumentId, _: Version) -> Result<(), ControlError> {
        unreachable!("an apply writes only transactions")
    }

    async fn transact(&self, steps: Vec<Step>) -> Result<(), ControlError> {
        self.world().execute(Step::Together(steps).into())
    }
}
