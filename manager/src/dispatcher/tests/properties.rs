//! After any changes, an agent has the same state as one with a new session.

use std::collections::BTreeSet;

use proptest::prelude::*;
use skep_proto::model::view::EndpointView;

use super::model::LeaderModel;
use super::*;
use crate::dispatcher::session::derive;
use crate::store::State;

#[derive(Debug, Clone)]
enum Step {
    PutTask {
        slot: u32,
        service: u128,
        on: u128,
        networks: Vec<u128>,
        state: TaskState,
        desired: TaskState,
    },
    PlainContainer {
        slot: u32,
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
        6 => (1u32..7, 0u128..3, prop_oneof![Just(1), 2u128..6], networks(), states, desired).prop_map(
            |(slot, service, on, networks, state, desired)| Step::PutTask { slot, service, on, networks, state, desired }
        ),
        1 => (1u32..7, 1u128..3, 0u128..3).prop_map(|(slot, on, network)| Step::PlainContainer { slot, on, network }),
        2 => (1u32..7).prop_map(Step::RemoveTask),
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

/// Makes the changes of the steps, as far as the store allows them.
struct Cluster {
    log: Arc<Log>,
    /// The task in each slot. It may have been removed with its service.
    tasks: BTreeMap<u32, TaskId>,
}

impl Cluster {
    fn new() -> Self {
        let log = Log::new();
        // Node 0 is the anchor.
        (0..6).for_each(|id| log.put_node(node(id)));
        for id in 0..3 {
            log.put_network(Network { vni: None, ..network(id) });
            log.put_service(service(id, &[id], None));
        }
        Self { log, tasks: BTreeMap::new() }
    }

    fn apply(&mut self, step: &Step) {
        let view = self.log.view();
        match step.clone() {
            Step::PutTask { slot, service, on, networks, state, desired } => {
                let mesh = (state == TaskState::Running).then(|| address(slot.into()));
                self.put_task(NewTask {
                    id: self.next_id(),
                    state,
                    desired,
                    mesh,
                    ..task(slot, service, on, &networks)
                });
            }
            Step::PlainContainer { slot, on, network } => {
                if self.task_in(slot).is_none() && view.nodes().get(NodeId(on)).is_some() {
                    let id = self.next_id();
                    self.log.attach_container(id, slot, NodeId(on), network);
                    self.tasks.insert(slot, id);
                }
            }
            Step::RemoveTask(slot) => {
                if let Some(task) = self.task_in(slot) {
                    self.log.remove_task(task.id);
                }
            }
            Step::PutService { id, networks, published } => {
                let port = 8080 + u16::try_from(id).unwrap();
                self.log.put_service(service(id, &networks, published.then_some(port)));
            }
            Step::GoingService(id) => {
                if let Some(service) = view.services().get(ServiceId(id)) {
                    self.log.put_service(Service { pending_delete: true, ..(**service).clone() });
                }
            }
            Step::RemoveService(id) => {
                if view.services().get(ServiceId(id)).is_some() {
                    self.log.remove_service(ServiceId(id));
                }
            }
            Step::PutNetwork { id, allocated } => {
                let vni = if allocated { network(id).vni } else { None };
                self.log.put_network(Network { vni, ..network(id) });
            }
            Step::PutNode { id, known, is_down, ipv4_only } => {
                let description =
                    NodeDescription { ipv4_only, ..if known { description(id) } else { Default::default() } };
                let state = if is_down { NodeState::Down } else { NodeState::Ready };
                self.log.put_node(Node { description, state, ..node(id) });
            }
            Step::RemoveNode(id) => {
                if view.nodes().get(NodeId(id)).is_some() {
                    self.log.remove_node(NodeId(id));
                    // The store refuses the id until the node's certificate has expired.
                    self.log.pass(2 * ClusterSpec::default().cert_expiry);
                }
            }
            Step::Route { .. } | Step::Send | Step::Resume { .. } => {}
        }
    }

    /// Advances the task in the slot to the states of `new`. States only move forward, so `new` may replace it instead.
    fn put_task(&mut self, new: NewTask) {
        let view = self.log.view();
        let is_node_ready = view.nodes().get(new.node).is_some_and(|node| node.state == NodeState::Ready);
        let known = self.task_in(new.slot);
        if let Some(known) = &known {
            if known.service.is_none() {
                return;
            }
            if !known.state.is_terminal() && known.state <= new.state && known.desired <= new.desired {
                let awaits_node = known.node.is_none() && known.desired <= TaskState::Running;
                if awaits_node && new.state >= TaskState::Assigned && is_node_ready {
                    self.log.assign(known.id, new.node);
                }
                self.advance(known.id, &new);
                return;
            }
        }
        let takes_tasks = view.services().get(new.service).is_some_and(|service| !service.pending_delete);
        if !takes_tasks || !is_node_ready {
            return;
        }
        if let Some(known) = known {
            self.log.remove_task(known.id);
        }
        self.tasks.insert(new.slot, new.id);
        self.log.add_task(new);
    }

    fn advance(&self, id: TaskId, to: &NewTask) {
        if self.log.task(id).node.is_some() {
            if let Some(mesh) = to.mesh {
                self.log.set_mesh(id, mesh);
            }
            self.log.set_state(id, to.state);
        }
        if to.desired >= TaskState::Running {
            self.log.set_desired(id, to.desired);
        }
    }

    fn task_in(&self, slot: u32) -> Option<TaskFacts> {
        TaskFacts::find(&self.log.view(), *self.tasks.get(&slot)?)
    }

    fn next_id(&self) -> TaskId {
        TaskId(self.log.view().index().into())
    }
}

/// The endpoints that node 1 needs, by the rules alone: without a directory or a session.
fn expected_endpoints(view: &State) -> BTreeMap<TaskId, EndpointView> {
    let tasks: Vec<_> = view.rows().filter_map(|(handle, _)| TaskFacts::at(view, handle)).collect();
    let own = tasks.iter().filter(|task| derive::is_placed(task, N1));
    let networks: BTreeSet<NetworkId> = own.flat_map(|task| &task.attachments).map(|own| own.network).collect();
    let expected = |task: &TaskFacts| {
        let service = task.service.map(|id| view.services().get(id).unwrap());
        let mut endpoint = derive::endpoint(view, task, service.is_some_and(|service| derive::is_in_mesh(service)))?;
        let serves = |other: &TaskFacts| {
            let is_in_mesh = service.is_some_and(|service| derive::is_in_mesh(service));
            let is_peer = other.service == task.service && !derive::is_stranded(view, other);
            is_peer && derive::endpoint(view, other, is_in_mesh).is_some_and(|endpoint| endpoint.serving)
        };
        endpoint.serving &= !(derive::is_stranded(view, task) && tasks.iter().any(serves));
        endpoint.addresses.retain(|own| networks.contains(&own.network));
        let is_visible = service.is_none_or(|service| derive::is_visible(service, &networks));
        (is_visible && (endpoint.mesh.is_some() || !endpoint.addresses.is_empty())).then_some((task.id, endpoint))
    };
    tasks.iter().filter_map(expected).collect()
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 1024, ..ProptestConfig::default() })]

    #[test]
    fn the_sum_of_all_differences_equals_the_state_of_a_new_session(steps in steps(), full_mesh in 0usize..7) {
        let mut cluster = Cluster::new();
        let log = Arc::clone(&cluster.log);
        let mut leader = LeaderModel::new(&log, full_mesh);
        let mut session = leader.connect(1, AgentState::default());
        for step in &steps {
            cluster.apply(step);
            match *step {
                Step::Route { is_behind } => leader.route(is_behind),
                Step::Send => drop(leader.step(&mut session)),
                Step::Resume { has_new_leader } => {
                    if has_new_leader {
                        leader = LeaderModel::new(&log, full_mesh);
                    }
                    session = leader.connect(1, session.state);
                }
                _ => {}
            }
        }
        leader.route(false);
        leader.step(&mut session);
        let state = &session.state;
        let fresh = LeaderModel::fresh(&log, full_mesh, 1);
        prop_assert_eq!((&state.tasks, &state.view, &state.files), (&fresh.tasks, &fresh.view, &fresh.files));
        prop_assert_eq!(state.view.endpoints.clone().into_iter().collect::<BTreeMap<_, _>>(), expected_endpoints(&log.view()));
        for node in state.view.endpoints.values().filter_map(|endpoint| log.view().nodes().get(endpoint.node).cloned()) {
            prop_assert_eq!(state.view.peers.get(&node.id).cloned(), derive::peer(&node));
        }
        // After the reader was too far behind, every key is checked and nothing is sent twice.
        log.change_cluster(|_| ());
        leader.route(true);
        prop_assert_eq!(leader.step(&mut session), None);
    }
}
