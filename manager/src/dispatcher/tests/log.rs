//! The real store, behind a log that applies each entry at once.

use std::sync::atomic::AtomicBool;

use async_trait::async_trait;
use parking_lot::Mutex;
use skep_proto::model::backup::restored_path;
use skep_proto::model::secret::SecretData;

use super::*;
use crate::raft::machine::Machine;
use crate::store::codec::Encode;
use crate::store::{
    Attached, Change, Entry, Group, Kind, Object, Outcome, ProposeError, Replica, State, Table, TaskRef, TaskRow,
};

/// The time of entries, until a test lets time pass.
pub const START: Timestamp = Timestamp(7);

/// A test changes the store by its methods, which panic when the store refuses. The dispatcher proposes to it.
pub struct Log {
    pub store: Arc<Store>,
    writer: Mutex<Writer>,
    /// The statuses of each proposal.
    pub statuses: Mutex<Vec<Vec<(TaskId, TaskState)>>>,
    /// The proposed records of nodes, also those that the store refused.
    pub node_records: Mutex<Vec<Node>>,
    /// Proposals find no leader.
    pub refuses: AtomicBool,
    /// Recording a node as unknown takes three seconds.
    pub delays_doubts: AtomicBool,
}

struct Writer {
    replica: Replica,
    index: u64,
    now: Timestamp,
}

impl Log {
    /// A cluster without nodes.
    pub fn new() -> Arc<Self> {
        let (replica, store) = Replica::new();
        let log = Arc::new(Self {
            store,
            writer: Mutex::new(Writer { replica, index: 0, now: START }),
            statuses: Mutex::default(),
            node_records: Mutex::default(),
            refuses: AtomicBool::new(false),
            delays_doubts: AtomicBool::new(false),
        });
        log.commit(Change::create(&cluster()));
        log
    }

    pub fn view(&self) -> Arc<State> {
        self.store.view()
    }

    pub fn node(&self, id: NodeId) -> Arc<Node> {
        Arc::clone(self.view().nodes().get(id).unwrap())
    }

    pub fn task(&self, id: TaskId) -> TaskFacts {
        TaskFacts::find(&self.view(), id).unwrap()
    }

    /// Lets time pass before the next entry.
    pub fn pass(&self, time: Duration) {
        let mut writer = self.writer.lock();
        writer.now = writer.now.after(time);
    }

    /// The next entry follows this index.
    pub fn skip_to(&self, index: u64) {
        let mut writer = self.writer.lock();
        assert!(writer.index <= index);
        writer.index = index;
    }

    #[track_caller]
    pub fn commit(&self, change: Change) {
        let outcome = self.append(Group::of(change.clone()));
        assert!(matches!(outcome, Outcome::Applied { .. }), "{change:?}: {outcome:?}");
    }

    fn append(&self, group: Group) -> Outcome {
        let Writer { replica, index, now } = &mut *self.writer.lock();
        *index += 1;
        let entry = Entry { at_ms: now.0, proposer: NodeId(9), groups: vec![group] };
        let reply = replica.apply(*index, &entry.encode()).unwrap();
        replica.publish();
        let outcomes: Vec<Outcome> = postcard::from_bytes(&reply).unwrap();
        outcomes.into_iter().next().unwrap()
    }

    /// Creates the object, or replaces the one in `table`.
    fn put<T: Object>(&self, table: &Table<T>, mut object: T) {
        match table.get(object.id()) {
            Some(old) => {
                *object.meta_mut() = *old.meta();
                self.commit(Change::update(&object));
            }
            None => self.commit(Change::create(&object)),
        }
    }

    pub fn change_cluster(&self, change: impl FnOnce(&mut Cluster)) {
        let mut cluster = Cluster::clone(self.view().cluster().unwrap());
        change(&mut cluster);
        self.commit(Change::update(&cluster));
    }

    /// The nodes that exist now count as those of a backup.
    pub fn mark_as_restored(&self) {
        self.pass(Duration::from_millis(1));
        let content = SecretData("{}".into());
        self.commit(Change::create(&Document {
            id: DocumentId(1),
            meta: Meta::default(),
            path: restored_path(),
            content,
        }));
    }

    pub fn put_node(&self, node: Node) {
        self.put(self.view().nodes(), node);
    }

    pub fn remove_node(&self, id: NodeId) {
        self.commit(Change::delete(&*self.node(id)));
    }

    pub fn put_network(&self, network: Network) {
        self.put(self.view().networks(), network);
    }

    pub fn remove_network(&self, id: NetworkId) {
        self.commit(Change::delete(&**self.view().networks().get(id).unwrap()));
    }

    pub fn put_service(&self, service: Service) {
        self.put(self.view().services(), service);
    }

    /// Removes its tasks first.
    pub fn remove_service(&self, id: ServiceId) {
        let view = self.view();
        for task in TaskFacts::of_service(&view, id) {
            self.remove_task(task.id);
        }
        self.commit(Change::delete(&**view.services().get(id).unwrap()));
    }

    /// Takes the task through the entries of the orchestrator, the allocator, the scheduler and its node.
    pub fn add_task(&self, new: NewTask) {
        let view = self.view();
        let service = view.services().reference(new.service).unwrap();
        let present_version = view.services().get(new.service).unwrap().spec_version;
        self.commit(Change::CreateTask {
            id: new.id,
            service,
            spec_version: new.spec_version.unwrap_or(present_version),
            slot: new.slot,
            node: None,
            desired: new.desired.min(TaskState::Running),
            start_ms: 0,
            restarts: Vec::new(),
            after: view.newest_in_slot(service, new.slot),
        });
        self.allocate(new.id, new.slot, &new.networks);
        if new.state >= TaskState::Assigned {
            self.assign(new.id, new.node);
        }
        if let Some(mesh) = new.mesh {
            self.set_mesh(new.id, mesh);
        }
        if new.state > TaskState::Assigned {
            self.set_state(new.id, new.state);
        }
        if new.desired > TaskState::Running {
            self.set_desired(new.id, new.desired);
        }
    }

    /// Attaches a plain container to a network. It gets the address of a task in that slot.
    pub fn attach_container(&self, id: TaskId, slot: u32, on: NodeId, network: u128) {
        let view = self.view();
        let attached = Attached {
            network: view.networks().reference(NetworkId(network)).unwrap(),
            container: ContainerId([u8::try_from(slot).unwrap(); 32]),
            name: "box".into(),
            aliases: Vec::new(),
            address: None,
        };
        self.commit(Change::Attach { id, node: view.nodes().reference(on).unwrap(), attached });
        self.allocate(id, slot, &[network]);
    }

    fn allocate(&self, id: TaskId, slot: u32, networks: &[u128]) {
        let view = self.view();
        let on_network = |network: &u128| {
            let reference = view.networks().reference(NetworkId(*network)).unwrap();
            (reference, vec![task_address(*network, slot)])
        };
        let addresses = networks.iter().map(on_network).collect();
        self.commit(Change::Allocate { task: self.reference(id), if_version: self.row(id).version, addresses });
    }

    pub fn assign(&self, id: TaskId, on: NodeId) {
        let node = self.view().nodes().reference(on).unwrap();
        self.commit(Change::Assign { task: self.reference(id), if_version: self.row(id).version, node });
    }

    pub fn set_desired(&self, id: TaskId, to: TaskState) {
        self.commit(Change::Desire { task: self.reference(id), if_version: self.row(id).version, to });
        assert_eq!(self.row(id).desired, to, "a desired state only moves forward");
    }

    pub fn set_state(&self, id: TaskId, state: TaskState) {
        self.commit(Change::Status { task: self.reference(id), state, at_ms: START.0, exit: None });
        assert_eq!(self.row(id).state, state, "a state only moves forward");
    }

    pub fn set_mesh(&self, id: TaskId, address: IpAddr) {
        self.commit(Change::Mesh { task: self.reference(id), address: Some(address) });
    }

    /// Ends the task first, unless it is dead.
    pub fn remove_task(&self, id: TaskId) {
        if !self.row(id).is_dead() {
            self.set_desired(id, TaskState::Remove);
        }
        if !self.row(id).is_dead() {
            self.set_state(id, TaskState::Shutdown);
        }
        self.commit(Change::DeleteTask { task: self.reference(id), if_version: self.row(id).version });
    }

    fn reference(&self, id: TaskId) -> TaskRef {
        self.view().reference(id).unwrap()
    }

    fn row(&self, id: TaskId) -> TaskRow {
        *self.view().row(self.reference(id)).unwrap()
    }
}

#[async_trait]
impl Propose for Log {
    async fn propose(&self, group: Group) -> Result<Outcome, ProposeError> {
        if self.refuses.load(Ordering::SeqCst) {
            return Err(ProposeError::NoLeader);
        }
        let mut statuses = Vec::new();
        for change in &group.changes {
            match change {
                Change::Status { task, state, .. }
                | Change::Report { task, state, .. }
                | Change::CodedReport { task, state, .. } => {
                    statuses.push((self.view().row(*task).unwrap().id, *state))
                }
                Change::Put { kind: Kind::Node, bytes, .. } => {
                    let node = Node::decode(bytes).unwrap();
                    let is_doubt = node.state == NodeState::Unknown;
                    self.node_records.lock().push(node);
                    if is_doubt && self.delays_doubts.load(Ordering::SeqCst) {
                        tokio::time::sleep(Duration::from_secs(3)).await;
                    }
                }
                Change::Mesh { .. } => {}
                other => panic!("the dispatcher proposed {other:?}"),
            }
        }
        if !statuses.is_empty() {
            self.statuses.lock().push(statuses);
        }
        Ok(self.append(group))
    }
}
