//! After any changes, an agent has the same state as one with a new session.

use std::collections::BTreeSet;

use proptest::prelude::*;
use skep_proto::model::view::EndpointView;

use super::model::LeaderModel;
use super::*;
use crate::dispatcher::session::derive;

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
        is_down: bool,
        ipv4_only: bool,
    },
    RemoveNode(u128),
    /// The leader publishes the changes.
    Route {
        is_behind: bool,
    },
    /// The published changes are sent to the node.
    Send,
    /// The node resumes its session, with the same leader or a new one.
    Resume {
        has_new_leader: bool,
    },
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
        6 => (0u32..6, 0u128..3, prop_oneof![Just(1), 2u128..6], networks(), states, desired).prop_map(
            |(handle, service, on, networks, state, desired)| Step::PutTask { handle, service, on, networks, state, desired }
        ),
        1 => (0u32..6, 1u128..3, 0u128..3).prop_map(|(handle, on, network)| Step::PlainContainer { handle, on, network }),
        2 => (0u32..6).prop_map(Step::RemoveTask),
        2 => (0u128..3, networks(), any::<bool>()).prop_map(|(id, networks, published)| Step::PutService { id, networks, published }),
        1 => (0u128..3).prop_map(Step::GoingService),
        1 => (0u128..3).prop_map(Step::RemoveService),
        1 => (0u128..3, any::<bool>()).prop_map(|(id, allocated)| Step::PutNetwork { id, allocated }),
        2 => (1u128..6, any::<[bool; 3]>()).prop_map(|(id, [known, is_down, ipv4_only])| Step::PutNode { id, known, is_down, ipv4_only }),
        1 => (2u128..6).prop_map(Step::RemoveNode),
        4 => Just(Step::Send),
        4 => proptest::bool::weighted(0.1).prop_map(|is_behind| Step::Route { is_behind }),
        1 => any::<bool>().prop_map(|has_new_leader| Step::Resume { has_new_leader }),
    ];
    proptest::collection::vec(step, 1..60)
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
            facts.state = state;
            facts.desired = desired;
            facts.mesh = (state == TaskState::Running).then(|| address(handle.into()));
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
            let vni = if allocated { network(id).vni } else { None };
            store.put_network(Network { vni, ..network(id) });
        }
        Step::PutNode { id, known, is_down, ipv4_only } => {
            let description = NodeDescription { ipv4_only, ..if known { description(id) } else { Default::default() } };
            let state = if is_down { NodeState::Down } else { NodeState::Ready };
            store.put_node(Node { description, state, ..node(id) });
        }
        Step::RemoveNode(id) => store.remove_node(NodeId(id)),
        Step::Route { .. } | Step::Send | Step::Resume { .. } => {}
    }
}

/// The endpoints that node 1 needs, by the rules alone: without a directory or a session.
fn expected_endpoints(view: &FakeView) -> BTreeMap<TaskId, EndpointView> {
    let own = view.tasks.values().filter(|task| derive::is_placed(task, N1));
    let networks: BTreeSet<NetworkId> = own.flat_map(|task| &task.attachments).map(|own| own.network).collect();
    let expected = |task: &TaskFacts| {
        let service = task.service.map(|id| &view.services[&id]);
        let mut endpoint = derive::endpoint(view, task, service.is_some_and(|service| derive::is_in_mesh(service)))?;
        let serves = |other: &TaskFacts| {
            let is_in_mesh = service.is_some_and(|service| derive::is_in_mesh(service));
            let is_peer = other.service == task.service && !derive::is_stranded(view, other);
            is_peer && derive::endpoint(view, other, is_in_mesh).is_some_and(|endpoint| endpoint.serving)
        };
        endpoint.serving &= !(derive::is_stranded(view, task) && view.tasks.values().any(serves));
        endpoint.addresses.retain(|own| networks.contains(&own.network));
        let is_visible = service.is_none_or(|service| derive::is_visible(service, &networks));
        (is_visible && (endpoint.mesh.is_some() || !endpoint.addresses.is_empty())).then_some((task.id, endpoint))
    };
    view.tasks.values().filter_map(expected).collect()
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 1024, ..ProptestConfig::default() })]

    #[test]
    fn the_sum_of_all_differences_equals_the_state_of_a_new_session(steps in steps(), full_mesh in 0usize..7) {
        let store = FakeStore::new();
        // Node 0 is the anchor.
        (0..6).for_each(|id| store.put_node(node(id)));
        (0..3).for_each(|id| store.put_service(service(id, &[id], None)));
        let mut leader = LeaderModel::new(&store, full_mesh);
        let mut session = leader.connect(1, AgentState::default());
        for step in &steps {
            apply(&store, step);
            match *step {
                Step::Route { is_behind } => leader.route(is_behind),
                Step::Send => drop(leader.step(&mut session)),
                Step::Resume { has_new_leader } => {
                    if has_new_leader {
                        leader = LeaderModel::new(&store, full_mesh);
                    }
                    session = leader.connect(1, session.state);
                }
                _ => {}
            }
        }
        leader.route(false);
        leader.step(&mut session);
        let state = &session.state;
let fresh = LeaderModel::fresh(&store, full_mesh, 1);
        prop_assert_eq!((&state.tasks, &state.view, &state.files), (&fresh.tasks, &fresh.view, &fresh.files));
        prop_assert_eq!(state.view.endpoints.clone().into_iter().collect::<BTreeMap<_, _>>(), expected_endpoints(&store.read()));
        for node in state.view.endpoints.values().filter_map(|endpoint| store.read().node(endpoint.node)) {
            prop_assert_eq!(state.view.peers.get(&node.id).cloned(), derive::peer(&node));
        }
        // After the reader was too far behind, every key is checked and nothing is sent twice.
        store.change_cluster(|_| ());
        leader.route(true);
        prop_assert_eq!(leader.step(&mut session), None);
    }
}
