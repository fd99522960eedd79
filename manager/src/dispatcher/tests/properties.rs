//! After any changes, an agent has the same state as one with a new session.

use proptest::prelude::*;
use skep_proto::model::session::Assignments;

use super::*;
use crate::dispatcher::session::assignments::AssignmentSet;
use crate::dispatcher::session::dirty::{ChangeRouter, DirtyCell, DirtyKeys};
use crate::dispatcher::store_api::{Changes, ClusterWatch};

#[derive(Debug, Clone)]
enum Step {
    PutTask {
        handle: u32,
        service: u128,
        on: u128,
        networks: Vec<u128>,
        state: TaskState,
        desired: TaskState,
    },
    PlainContainer {
        handle: u32,
        on: u128,
        network: u128,
    },
    RemoveTask(u32),
    PutService {
        id: u128,
        networks: Vec<u128>,
        published: bool,
    },
    GoingService(u128),
    RemoveService(u128),
    PutNetwork {
        id: u128,
        allocated: bool,
    },
    PutNode {
        id: u128,
        known: bool,
    },
    RemoveNode(u128),
    /// Changes are sent to the node.
    Send,
    /// Changes are sent to the node, while three more changes occur between the two halves.
    Lag,
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let states = proptest::sample::select(vec![
        TaskState::Pending,
        TaskState::Assigned,
        TaskState::Running,
        TaskState::Shutdown,
        TaskState::Failed,
    ]);
    let desired = proptest::sample::select(vec![TaskState::Ready, TaskState::Running, TaskState::Shutdown]);
    let networks =
        || proptest::collection::btree_set(0u128..3, 0..3).prop_map(|set| set.into_iter().collect::<Vec<_>>());
    let step = prop_oneof![
        6 => (0u32..6, 0u128..3, 1u128..3, networks(), states, desired).prop_map(
            |(handle, service, on, networks, state, desired)| Step::PutTask { handle, service, on, networks, state, desired }
        ),
        1 => (0u32..6, 1u128..3, 0u128..3).prop_map(|(handle, on, network)| Step::PlainContainer { handle, on, network }),
        2 => (0u32..6).prop_map(Step::RemoveTask),
        2 => (0u128..3, networks(), any::<bool>()).prop_map(|(id, networks, published)| Step::PutService { id, networks, published }),
        1 => (0u128..3).prop_map(Step::GoingService),
        1 => (0u128..3).prop_map(Step::RemoveService),
        1 => (0u128..3, any::<bool>()).prop_map(|(id, allocated)| Step::PutNetwork { id, allocated }),
        1 => (1u128..4, any::<bool>()).prop_map(|(id, known)| Step::PutNode { id, known }),
        1 => (2u128..4).prop_map(Step::RemoveNode),
        4 => Just(Step::Send),
        1 => Just(Step::Lag),
    ];
    proptest::collection::vec(step, 1..40)
}

fn apply(store: &FakeStore, step: &Step) {
    match step.clone() {
        Step::PutTask { handle, service, on, networks, state, desired } => {
            // The task at a position keeps its id until it is removed; its service and addresses do not change.
            let known = store.read().tasks.get(&handle).cloned();
            if known.as_ref().is_some_and(|task| task.service.is_none()) {
                return;
            }
            let mut facts = known.unwrap_or_else(|| TaskFacts {
                id: TaskId(1000 + u128::from(handle) + 100 * u128::from(store.read().index)),
                ..task(handle, service, on, &networks)
            });
            facts.node = (state >= TaskState::Assigned).then_some(NodeId(on));
            (facts.state, facts.desired) = (state, desired);
            if !store.read().services.contains_key(&facts.service.unwrap()) {
                return; // Tasks are deleted before their service.
            }
            store.put_task(facts);
        }
        Step::PlainContainer { handle, on, network } => {
            let id = TaskId(1000 + u128::from(handle) + 100 * u128::from(store.read().index));
            let plain = TaskFacts { id, service: None, name: Some("box".into()), ..task(handle, 0, on, &[network]) };
            if !store.read().tasks.contains_key(&handle) {
                store.put_task(TaskFacts { state: TaskState::Running, ..plain });
            }
        }
        Step::RemoveTask(handle) => store.remove_task(handle),
        Step::PutService { id, networks, published } => {
            store.put_service(service(id, &networks, published.then_some(8080)));
        }
        Step::GoingService(id) => {
            if let Some(service) = store.read().services.get(&ServiceId(id)) {
                store.put_service(Service { pending_delete: true, ..(**service).clone() });
            }
        }
        Step::RemoveService(id) => {
            let handles: Vec<u32> = store.read().tasks_of_service(ServiceId(id)).iter().map(|t| t.handle).collect();
            handles.into_iter().for_each(|handle| store.remove_task(handle));
            store.remove_service(ServiceId(id));
        }
        Step::PutNetwork { id, allocated } => {
            let vni = network(id).vni.filter(|_| allocated);
            store.put_network(Network { vni, ..network(id) });
        }
        Step::PutNode { id, known } => {
            let description = if known { description(id) } else { NodeDescription::default() };
            store.put_node(Node { description, ..node(id) });
        }
        Step::RemoveNode(id) => store.remove_node(NodeId(id)),
        Step::Send | Step::Lag => {}
    }
}

/// The session of node 1, without tasks and timers.
struct SessionModel {
    store: Arc<FakeStore>,
    router: ChangeRouter,
    watch: Box<dyn ClusterWatch>,
    cell: Arc<DirtyCell>,
    assignments: AssignmentSet,
    state: AgentState,
}

impl SessionModel {
    fn new(store: &Arc<FakeStore>) -> Self {
        let (cell, watch) = (Arc::new(DirtyCell::default()), store.watch());
        cell.mark(|dirty| dirty.all = true);
        let mut router = ChangeRouter::default();
        router.insert(N1, cell.clone());
        Self {
            store: store.clone(),
            router,
            watch,
            cell,
            assignments: AssignmentSet::new(N1),
            state: AgentState::default(),
        }
    }

    fn route(&mut self) {
        if let Some(changes) = futures_util::FutureExt::now_or_never(self.watch.next()) {
            self.router.route(&changes.expect("the store is there"));
        }
    }

    fn send(&mut self, between: impl FnOnce()) -> Option<Assignments> {
        let dirty = self.cell.take();
        let subscriptions = self.assignments.update_subscriptions(&self.store.read(), &dirty);
        between();
        self.router.subscribe(N1, &subscriptions.added, &subscriptions.removed);
        let set = self.assignments.diff(&self.store.read(), &dirty, &subscriptions, &mut |_, _| false);
        set.iter().for_each(|set| self.state.apply(set));
        set
    }
}

fn fresh(store: &FakeStore) -> AgentState {
    let mut assignments = AssignmentSet::new(N1);
    let dirty = DirtyKeys { all: true, ..DirtyKeys::default() };
    let view = store.read();
    let subscriptions = assignments.update_subscriptions(&view, &dirty);
    let mut state = AgentState::default();
    state.apply(
        &assignments.diff(&view, &dirty, &subscriptions, &mut |_, _| false).expect("the first set is always sent"),
    );
    state
}

#[test]
fn a_task_deleted_while_its_service_is_unsubscribed_is_removed() {
    let store = FakeStore::new();
    store.put_service(service(1, &[], Some(8080)));
    let mesh = Some("100.64.2.5".parse().unwrap());
    store.put_task(TaskFacts { mesh, state: TaskState::Running, ..task(1, 1, 2, &[]) });
    let mut session = SessionModel::new(&store);
    session.send(|| {});
    assert_eq!(session.state.view.endpoints.len(), 1);
    store.put_service(service(1, &[], None));
    session.route();
    session.send(|| store.remove_task(1));
    session.route();
    session.send(|| {});
    assert_eq!(session.state.view, fresh(&store).view);
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 512, ..ProptestConfig::default() })]

    #[test]
    fn the_sum_of_all_differences_equals_the_state_of_a_new_session(steps in steps()) {
        let store = FakeStore::new();
        store.put_node(node(1));
        let mut session = SessionModel::new(&store);
        let mut steps = steps.iter();
        while let Some(step) = steps.next() {
            apply(&store, step);
            match step {
                Step::Send => { session.route(); session.send(|| {}); }
                // The store changes between the two views of a step.
                Step::Lag => { session.route(); session.send(|| steps.by_ref().take(3).for_each(|step| apply(&store, step))); }
                _ => {}
            }
        }
        for _ in 0..4 {
            session.route();
            session.send(|| {});
        }
        let mut expected = fresh(&store);
        expected.specs = session.state.specs.clone(); // Unused specs are kept until they are pruned.
        prop_assert_eq!(&session.state, &expected);
        // Nothing is left to send.
        session.route();
        prop_assert_eq!(session.send(|| {}), None);
        // After the reader was too far behind, every key is checked and nothing is sent twice.
        session.router.route(&Changes::All);
        prop_assert_eq!(session.send(|| {}), None);
    }
}
