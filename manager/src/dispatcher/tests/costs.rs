//! What one change costs the dispatcher, in counts: ten times the nodes must not change them.

use prost::Message;
use skep_core::store::reads;
use skep_proto::model::node::ManagerMembership;
use skep_proto::model::view::FULL_MESH;
use skep_wire::convert::into_messages;

use super::model::{LeaderModel, SessionModel};
use super::*;
use crate::dispatcher::nodes::liveness::shortest_heartbeat;

/// Nodes that share a network and a service.
const GROUP: u32 = 10;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Cost {
    messages: usize,
    bytes: usize,
    objects_read: usize,
}

/// Node 1 is the manager, and each node has one task.
struct Cluster {
    log: Arc<Log>,
    leader: LeaderModel,
    sessions: Vec<SessionModel>,
}

impl Cluster {
    fn new(nodes: u32) -> Self {
        let log = Log::new();
        let manager = Some(ManagerMembership { raft_id: 1, address: LEADER.parse().unwrap() });
        for group in (1..=nodes / GROUP).map(u128::from) {
            log.put_network(network(group));
            log.put_service(service(group, &[group], None));
        }
        for number in 1..=nodes {
            let id = u128::from(number);
            let group = u128::from(number.div_ceil(GROUP));
            log.put_node(Node { manager: if id == 1 { manager } else { None }, ..node(id) });
            log.add_task(NewTask { state: TaskState::Running, ..task(number, group, id, &[group]) });
        }
        let mut leader = LeaderModel::new(&log, FULL_MESH);
        let sessions = (1..=nodes).map(|id| leader.connect(id.into(), AgentState::default())).collect();
        let mut cluster = Self { log, leader, sessions };
        cluster.cost_of(|_| ());
        cluster
    }

    fn cost_of(&mut self, change: impl FnOnce(&Log)) -> Cost {
        change(&self.log);
        let mut sets = Vec::new();
        let objects_read = reads::count(|| {
            self.leader.route(false);
            sets.extend(self.sessions.iter_mut().filter_map(|session| self.leader.step(session)));
        });
        let parts = sets.iter().flat_map(|set| into_messages(&ManagerMessage::Assignments(set.clone())));
        let bytes = parts.map(|part| part.encoded_len()).sum();
        Cost { messages: sets.len(), bytes, objects_read }
    }

    /// Of a task, a service and a node.
    fn costs(nodes: u32) -> [Cost; 3] {
        let mut cluster = Self::new(nodes);
        // Beyond 1,000 nodes this one changes the period of heartbeats.
        cluster.cost_of(|log| log.put_node(node(1999)));
        // The same number of digits in both clusters.
        cluster.log.skip_to(100_000);
        [
            cluster.cost_of(|log| log.add_task(NewTask { state: TaskState::Running, ..task(2000, 2, 15, &[2]) })),
            cluster.cost_of(|log| log.put_service(service(2000, &[2], None))),
            cluster.cost_of(|log| log.put_node(node(2000))),
        ]
    }
}

#[test]
fn a_task_a_service_and_a_node_cost_the_same_among_100_and_1000_nodes() {
    let [task, service, node] = Cluster::costs(100);
    let large = Cluster::costs(1000);
    assert_eq!([task, service], large[..2]);
    assert_eq!([task.messages, service.messages], [GROUP as usize; 2]);
    assert!(task.objects_read > 0, "reads are counted only with debug assertions");
    // In a full mesh each node gets the new peer, and beyond that size only the manager.
    assert_eq!([node.messages, large[2].messages], [100, 1]);
    assert!(large[2].bytes < node.bytes && large[2].objects_read < 20, "{:?}", large[2]);
}

#[test]
fn all_nodes_together_send_1000_heartbeats_a_second_at_most() {
    let periods = [1000, 1001, 2000, 2001, 10_000].map(|nodes| shortest_heartbeat(nodes).as_secs());
    assert_eq!(periods, [0, 2, 2, 3, 10]);
}

#[test]
fn all_sessions_learn_of_a_longer_heartbeat_period() {
    let mut cluster = Cluster::new(1000);
    let mut marked_by = |id| {
        cluster.log.put_node(node(id));
        cluster.leader.route(false);
        let marked = cluster.sessions.iter().filter(|session| session.is_marked()).count();
        cluster.cost_of(|_| ());
        marked
    };
    assert_eq!([1001, 1002].map(&mut marked_by), [1000, 1]);
}
