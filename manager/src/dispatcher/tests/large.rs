//! A cluster that is too large for every node to be a peer of every other.

use skep_proto::model::node::{ManagerMembership, WireGuard};

use super::model::{LeaderModel, SessionModel};
use super::*;

const FULL_MESH: usize = 4;

fn with_key(id: u128, next: Option<[u8; 32]>) -> Node {
    let wireguard = Some(WireGuard { port: 51820, key: [u8::try_from(id).unwrap(); 32], next });
    Node { description: NodeDescription { wireguard, ..description(id) }, ..node(id) }
}

/// Node 1 is the manager. Service 5 runs on the nodes 2 and 3, and service 6 on 4 and 5, each on a network of its own.
struct Cluster {
    log: Arc<Log>,
    leader: LeaderModel,
    sessions: Vec<SessionModel>,
}

impl Cluster {
    fn new() -> Self {
        let log = Log::new();
        let manager = Some(ManagerMembership { raft_id: 1, address: LEADER.parse().unwrap() });
        log.put_node(Node { manager, ..with_key(1, None) });
        (2..=6).for_each(|id| log.put_node(with_key(id, None)));
        for (slot, id) in [(2, 5), (3, 5), (4, 6), (5, 6)] {
            log.put_network(network(id));
            log.put_service(service(id, &[id], None));
            log.add_task(NewTask { state: TaskState::Running, ..task(slot, id, slot.into(), &[id]) });
        }
        let mut leader = LeaderModel::new(&log, FULL_MESH);
        let sessions = (1..=6).map(|id| leader.connect(id, AgentState::default())).collect();
        let mut cluster = Self { log, leader, sessions };
        cluster.settle();
        cluster
    }

    /// Returns the nodes whose sessions had work.
    fn settle(&mut self) -> Vec<u128> {
        self.leader.route(false);
        let marked = (1..).zip(&self.sessions).filter(|(_, session)| session.is_marked()).map(|(id, _)| id).collect();
        self.sessions.iter_mut().for_each(|session| drop(self.leader.step(session)));
        marked
    }

    fn peers(&self, node: usize) -> Vec<u128> {
        self.sessions[node - 1].peers()
    }
}

#[test]
fn a_node_has_the_managers_and_the_nodes_on_its_networks_as_peers() {
    let mut cluster = Cluster::new();
    assert_eq!(
        [1, 2, 4, 6].map(|id| cluster.peers(id)),
        [vec![1, 2, 3, 4, 5, 6], vec![1, 2, 3], vec![1, 4, 5], vec![1, 6]]
    );
    cluster.log.remove_task(task_id(3));
    cluster.settle();
    assert_eq!([2, 3].map(|id| cluster.peers(id)), [[1, 2], [1, 3]]);
    [5, 6].into_iter().for_each(|id| cluster.log.remove_node(NodeId(id)));
    cluster.settle();
    assert_eq!(cluster.peers(2), [1, 2, 3, 4], "the cluster is small again");
}

#[test]
fn a_node_with_a_task_in_the_routing_mesh_is_a_peer_of_all() {
    let mut cluster = Cluster::new();
    cluster.log.put_service(service(7, &[], Some(8080)));
    cluster.log.add_task(task(6, 7, 6, &[]));
    cluster.settle();
    assert_eq!(cluster.peers(6), [1, 2, 3, 4, 5, 6], "before the first connection can arrive");
    cluster.log.set_state(task_id(6), TaskState::Running);
    cluster.log.set_mesh(task_id(6), address(66));
    cluster.settle();
    assert_eq!(cluster.peers(2), [1, 2, 3, 6]);
}

#[test]
fn every_node_knows_one_node_of_each_ip_version() {
    let mut cluster = Cluster::new();
    for id in [7, 8] {
        let data_path = vec![format!("fd00::{id}").parse().unwrap()];
        cluster.log.put_node(Node { description: NodeDescription { data_path, ..description(id) }, ..node(id) });
    }
    cluster.settle();
    assert_eq!(cluster.peers(6), [1, 6, 7]);
}

#[test]
fn a_change_costs_only_the_sessions_that_it_concerns() {
    let mut cluster = Cluster::new();
    cluster.log.put_node(node(7));
    assert_eq!(cluster.settle(), [1]);
    cluster.log.put_network(network(9));
    cluster.log.put_service(service(9, &[9], None));
    assert_eq!(cluster.settle(), []);
    cluster.log.put_service(service(8, &[5], None));
    assert_eq!(cluster.settle(), [2, 3]);
    cluster.log.set_desired(task_id(4), TaskState::Shutdown);
    assert_eq!(cluster.settle(), [4, 5]);
}

#[test]
fn a_stop_and_a_key_wait_only_for_the_nodes_that_have_them() {
    let mut cluster = Cluster::new();
    let next = [9; 32];
    cluster.log.set_desired(task_id(2), TaskState::Shutdown);
    cluster.log.put_node(with_key(2, Some(next)));
    cluster.leader.route(false);
    let mut after = |node: usize| {
        cluster.leader.step(&mut cluster.sessions[node - 1]);
        let router = &mut cluster.leader.router;
        let view = cluster.log.view();
        let is_known = router.keys.is_known(NodeId(2), &next, &view, Timestamp(0), Duration::from_secs(9));
        (router.routing.wait(TaskId(1002), NodeId(2), 2), is_known)
    };
    assert_eq!([2, 3, 1].map(&mut after), [(true, false), (false, false), (false, true)]);
}

#[test]
fn a_node_cannot_announce_a_key_of_another() {
    let directory = Cluster::new().leader.router.directory();
    let is_taken =
        |key, next| directory.peers.is_taken(N1, &WireGuard { port: 51820, key: [key; 32], next: Some([next; 32]) });
    assert_eq!([is_taken(1, 9), is_taken(2, 9), is_taken(1, 3)], [false, true, true]);
}

#[test]
fn a_new_leader_sends_only_the_endpoints_that_have_changed() {
    let mut cluster = Cluster::new();
    cluster.log.set_desired(task_id(5), TaskState::Shutdown);
    let mut leader = LeaderModel::new(&cluster.log, FULL_MESH);
    let sent = [2, 4].map(|id: usize| {
        let node = u128::try_from(id).unwrap();
        let mut session = leader.connect(node, std::mem::take(&mut cluster.sessions[id - 1].state));
        let set = leader.step(&mut session).unwrap();
        assert_eq!(session.state.view, LeaderModel::fresh(&cluster.log, FULL_MESH, node).view);
        set.changes.iter().filter(|change| matches!(change, AssignmentChange::PutEndpoint(_))).count()
    });
    assert_eq!(sent, [0, 2]);
}
