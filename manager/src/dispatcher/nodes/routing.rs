//! Which nodes route new connections to which tasks, as far as the leader knows. Pure.
//!
//! A task that is to stop first disappears from names, virtual addresses and published ports on all nodes. The stop
//! is sent when the last node that routed to it has reported that it applied the removal. A node counts as routing to a
//! task from the moment that the task is sent to it as serving, whether it has applied that or not. It still counts
//! after its session has ended, because its rules stay in force.

use std::collections::{BTreeMap, HashMap, HashSet};

use skep_proto::model::session::{AssignmentChange, Assignments};
use skep_proto::model::{NodeId, TaskId};

/// Which nodes route to which tasks.
#[derive(Debug, Default)]
pub struct Routing {
    nodes: HashMap<NodeId, NodeRoutes>,
    /// Number of nodes that route to a task; absent for none.
    count: HashMap<TaskId, u32>,
    /// Tasks whose stop is held back, with their node and position.
    waiting: HashMap<TaskId, (NodeId, u32)>,
}

/// What one node was sent in its session.
#[derive(Debug, Default)]
struct NodeRoutes {
    session: u64,
    /// Sets that were sent.
    sets: u64,
    /// Tasks that it routes to.
    tasks: HashSet<TaskId>,
    /// Tasks that it no longer routes to after it has applied the set with that number.
    withdrawn: BTreeMap<u64, Vec<TaskId>>,
    /// Withdrawn tasks on which its gateway still has requests. It counts as routing to them.
    busy: Vec<TaskId>,
    /// The index of each set that it has not applied yet, and of the last one that it has.
    indexes: BTreeMap<u64, u64>,
    applied_index: u64,
}

/// A task whose stop may now be sent: its node and its position.
pub type Released = (NodeId, u32);

impl Routing {
    /// A session begins. The node's former routes stay in force until it has applied the first set, which is complete.
    pub fn begin(&mut self, node: NodeId, session: u64) {
        let routes = self.nodes.entry(node).or_default();
        let before: Vec<TaskId> = routes
            .withdrawn
            .split_off(&0)
            .into_values()
            .flatten()
            .chain(routes.tasks.drain())
            .chain(routes.busy.drain(..))
            .collect();
        *routes = NodeRoutes { session, ..NodeRoutes::default() };
        if !before.is_empty() {
            routes.withdrawn.insert(1, before);
        }
    }

    /// The node is lost or was removed: no task waits for it any longer.
    pub fn forget(&mut self, node: NodeId) -> Vec<Released> {
        let Some(routes) = self.nodes.remove(&node) else { return Vec::new() };
        let all: Vec<TaskId> =
            routes.tasks.into_iter().chain(routes.withdrawn.into_values().flatten()).chain(routes.busy).collect();
        self.release(all)
    }

    /// Records a set that is about to be sent.
    pub fn record_sent(&mut self, node: NodeId, session: u64, set: &Assignments) {
        let Some(routes) = self.nodes.get_mut(&node).filter(|routes| routes.session == session) else { return };
        routes.sets += 1;
        routes.indexes.insert(routes.sets, set.index);
        let mut withdrawn = Vec::new();
        for change in &set.changes {
            match change {
                AssignmentChange::PutEndpoint(endpoint) => {
                    let is_known = routes.tasks.contains(&endpoint.task);
                    let is_routed = endpoint.serving || endpoint.is_canary;
                    // An earlier leader may have sent the task as serving: the first set, which is complete, withdraws
                    // it.
                    if !is_known && (is_routed || set.complete) {
                        *self.count.entry(endpoint.task).or_default() += 1;
                        routes.tasks.insert(endpoint.task);
                    }
                    if !is_routed {
                        withdrawn.extend(routes.tasks.take(&endpoint.task));
                    }
                }
                AssignmentChange::RemoveEndpoint(task) => withdrawn.extend(routes.tasks.take(task)),
                _ => {}
            }
        }
        if !withdrawn.is_empty() {
            routes.withdrawn.entry(routes.sets).or_default().extend(withdrawn);
        }
    }

    /// The node has applied the first `sets` sets.
    pub fn applied(&mut self, node: NodeId, session: u64, sets: u64, busy: &[TaskId]) -> Vec<Released> {
        let Some(routes) = self.nodes.get_mut(&node).filter(|routes| routes.session == session) else {
            return Vec::new();
        };
        let later = routes.withdrawn.split_off(&sets.saturating_add(1));
        let done = std::mem::replace(&mut routes.withdrawn, later);
        let applied = routes.indexes.extract_if(..=sets, |_, _| true).map(|(_, index)| index);
        routes.applied_index = applied.fold(routes.applied_index, u64::max);
        let (all, busy) =
            (done.into_values().flatten().chain(routes.busy.drain(..)), HashSet::<&TaskId>::from_iter(busy));
        let (held, idle) = all.partition(|task| busy.contains(task));
        routes.busy = held;
        self.release(idle)
    }

    pub fn applied_index(&self, node: NodeId) -> u64 {
        self.nodes.get(&node).map_or(0, |routes| routes.applied_index)
    }

    /// Whether a gateway has reported requests on the task.
    pub fn is_busy(&self, task: TaskId) -> bool {
        self.nodes.values().any(|routes| routes.busy.contains(&task))
    }

    /// Whether a node routes to the task. If so, the position is returned as released when the last one has stopped.
    pub fn wait(&mut self, task: TaskId, node: NodeId, handle: u32) -> bool {
        let is_routed = self.count.contains_key(&task);
        if is_routed {
            self.waiting.insert(task, (node, handle));
        }
        is_routed
    }

    fn release(&mut self, tasks: Vec<TaskId>) -> Vec<Released> {
        let mut released = Vec::new();
        for task in tasks {
            let Some(count) = self.count.get_mut(&task) else { continue };
            *count -= 1;
            if *count == 0 {
                self.count.remove(&task);
                released.extend(self.waiting.remove(&task));
            }
        }
        released
    }
}

#[cfg(test)]
mod tests {
    use skep_proto::model::view::EndpointView;

    use super::*;

    const T: TaskId = TaskId(7);
    const A: NodeId = NodeId(1);
    const B: NodeId = NodeId(2);

    fn put(serving: bool) -> Assignments {
        let endpoint = EndpointView {
            task: T,
            service: None,
            node: A,
            name: "web.1".into(),
            addresses: Vec::new(),
            mesh: None,
            serving,
            is_canary: false,
        };
        Assignments {
            index: 1,
            complete: false,
            changes: vec![AssignmentChange::PutEndpoint(endpoint)],
            prune_specs: false,
        }
    }

    fn routed_by_two_nodes() -> Routing {
        let mut routing = Routing::default();
        for node in [A, B] {
            routing.begin(node, 1);
            routing.record_sent(node, 1, &put(true));
            routing.applied(node, 1, 1, &[]);
        }
        routing
    }

    #[test]
    fn a_task_is_released_when_the_last_node_has_applied_its_withdrawal() {
        let mut routing = routed_by_two_nodes();
        assert!(routing.wait(T, A, 3));
        routing.record_sent(A, 1, &put(false));
        assert_eq!(routing.applied(A, 1, 2, &[]), []);
        // The second node has not been sent the withdrawal; an acknowledgement of an earlier set does not count.
        assert!(routing.wait(T, A, 3));
        routing.record_sent(B, 1, &put(false));
        assert_eq!(routing.applied(B, 1, 1, &[]), []);
        assert_eq!(routing.applied(B, 1, 2, &[]), [(A, 3)]);
        assert!(!routing.wait(T, A, 3));
    }

    #[test]
    fn a_node_whose_session_ended_is_waited_for_until_it_is_back_or_lost() {
        let mut routing = routed_by_two_nodes();
        routing.record_sent(A, 1, &put(false));
        routing.applied(A, 1, 2, &[]);
        assert!(routing.wait(T, A, 3));
        routing.begin(B, 2);
        assert_eq!(routing.applied(B, 1, 9, &[]), [], "an older session does not count");
        routing.record_sent(B, 2, &put(false));
        assert_eq!(routing.applied(B, 2, 1, &[]), [(A, 3)]);

        let mut routing = routed_by_two_nodes();
        routing.record_sent(A, 1, &put(false));
        routing.applied(A, 1, 2, &[]);
        assert!(routing.wait(T, A, 3));
        assert_eq!(routing.forget(B), [(A, 3)]);
        assert_eq!(routing.forget(B), []);
    }

    #[test]
    fn routes_from_an_earlier_leader_hold_until_the_first_set_is_applied() {
        let mut routing = Routing::default();
        routing.begin(A, 1);
        routing.record_sent(A, 1, &Assignments { complete: true, ..put(false) });
        assert!(routing.wait(T, A, 3));
        assert_eq!(routing.applied(A, 1, 1, &[]), [(A, 3)]);
    }

    #[test]
    fn a_task_that_no_node_routes_to_does_not_wait() {
        let mut routing = Routing::default();
        routing.begin(A, 1);
        routing.record_sent(A, 1, &put(false));
        assert!(!routing.wait(T, A, 3));
    }

    #[test]
    fn a_task_sent_again_in_a_new_session_counts_once() {
        let mut routing = routed_by_two_nodes();
        routing.begin(A, 2);
        routing.record_sent(A, 2, &put(true));
        assert_eq!(routing.applied(A, 2, 1, &[]), []);
        routing.record_sent(A, 2, &put(false));
        routing.applied(A, 2, 2, &[]);
        routing.record_sent(B, 1, &put(false));
        assert!(routing.wait(T, A, 3));
        assert_eq!(routing.applied(B, 1, 2, &[]), [(A, 3)]);
    }
}
