//! The managers of a scenario: the core's [`World`] on the virtual clock.

use std::sync::Arc;

use async_trait::async_trait;
use futures_util::{StreamExt, stream};
use parking_lot::Mutex;
use skep_control::Documents;
use skep_control::state::{Changed, Followed, StateChange};
use skep_core::stacks::{Draft, Step};
use skep_core::store::State;
use skep_core::view::View;
use skep_core::world::World;
use skep_proto::ControlError;
use skep_proto::model::{Document, DocumentId, Timestamp, Version};
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep};

use crate::journal::Journal;
use crate::target::MemoryTarget;

/// The first of January 2027, at midnight.
const EPOCH: Timestamp = Timestamp(1_798_761_600_000);

pub struct Cluster {
    world: Mutex<World>,
    began: Instant,
    has_changed: Notify,
    /// Each version in which the leader has nothing left to do.
    pub settled: watch::Sender<Arc<State>>,
    pub journal: Mutex<Journal>,
    pub target: MemoryTarget,
}

impl Cluster {
    pub fn new() -> Self {
        let mut world = World::new();
        world.stack_planners.push(Arc::new(skep_stack::Releases));
        Self {
            settled: watch::Sender::new(world.view()),
            world: Mutex::new(world),
            began: Instant::now(),
            has_changed: Notify::new(),
            journal: Mutex::default(),
            target: MemoryTarget::default(),
        }
    }

    pub fn now(&self) -> Timestamp {
        EPOCH.after(self.began.elapsed())
    }

    pub fn change<T>(&self, change: impl FnOnce(&mut World) -> T) -> T {
        let mut world = self.world.lock();
        world.now = self.now();
        self.has_changed.notify_one();
        change(&mut world)
    }

    /// The leader's loop. It never ends.
    pub async fn lead(&self) {
        loop {
            let (next, state) = {
                let mut world = self.world.lock();
                world.now = self.now();
                (world.react(), world.view())
            };
            if state.index() != self.settled.borrow().index() {
                self.settled.send_replace(state);
            }
            tokio::select! {
                biased;
                () = self.has_changed.notified() => {}
                () = sleep(next.since(self.now())) => {}
            }
        }
    }
}

#[async_trait]
impl Documents for Cluster {
    fn state(&self) -> Arc<View> {
        let mut world = self.world.lock();
        world.now = self.now();
        world.cluster_state()
    }

    async fn current_state(&self) -> Result<Arc<View>, ControlError> {
        Ok(self.state())
    }

    fn follow(&self) -> Followed {
        let changes = stream::unfold(self.settled.subscribe(), async |mut settled| {
            settled.changed().await.ok()?;
            let state = Arc::new(View::new(Arc::clone(&settled.borrow_and_update())));
            Some((StateChange { state, changed: Changed::All }, settled))
        });
        Followed { state: self.state(), changes: changes.boxed() }
    }

    async fn put_document(&self, document: Document) -> Result<Arc<Document>, ControlError> {
        let Document { id, meta, path, content } = document;
        // A new document gets an id of the world, which is the same in each run.
        let draft = Draft { replaces: (meta.version.0 != 0).then_some((id, meta)), path: path.clone(), content };
        self.change(|world| world.execute(Step::Put(draft).into()))?;
        Ok(self.state().document(&path).expect("it was just stored"))
    }

    async fn remove_document(&self, id: DocumentId, at: Version) -> Result<(), ControlError> {
        self.change(|world| world.execute(Step::RemoveDocument(id, at).into()))
    }

    async fn transact(&self, steps: Vec<Step>) -> Result<(), ControlError> {
        self.change(|world| world.execute(Step::Together(steps).into()))
    }
}
