use super::*;

const T: TaskId = TaskId(7);
const WEB: Owner = Some(ServiceId(5));
const TOPIC: [Topic; 1] = [Topic::Endpoints(WEB)];
const A: (NodeId, u64) = (NodeId(1), 1);
const B: (NodeId, u64) = (NodeId(2), 1);
const RELEASED: [Released; 1] = [(A.0, 3)];

impl Routing {
    fn send(&mut self, session: (NodeId, u64)) {
        assert_eq!(self.record_step(session, self.serial(), Some(1)), []);
    }

    fn acknowledge(&mut self, session: (NodeId, u64), sets: u64) -> Vec<Released> {
        self.applied(session, sets, Vec::new())
    }

    fn connect(&mut self, session: (NodeId, u64), topics: &[Topic]) {
        self.begin(session.0, session.1);
        self.subscribe(session, topics, &[], Vec::new());
        self.send(session);
    }

    fn must_wait(&mut self) -> bool {
        self.wait(T, A.0, 3)
    }
}

fn routed_by(sessions: &[(NodeId, u64)]) -> Routing {
    let mut routing = Routing::default();
    for session in sessions {
        routing.connect(*session, &TOPIC);
        routing.acknowledge(*session, 1);
    }
    routing
}

#[test]
fn a_task_is_released_when_the_last_subscriber_has_applied_its_withdrawal() {
    let mut routing = routed_by(&[A, B]);
    routing.connect((NodeId(3), 1), &[Topic::of_service(ServiceId(6))]);
    let earlier = routing.serial();
    routing.withdraw(WEB, vec![T]);
    assert!(routing.must_wait());
    routing.send(A);
    assert_eq!(routing.acknowledge(A, 2), []);
    // This step began before the withdrawal.
    routing.record_step(B, earlier, Some(1));
    assert_eq!(routing.acknowledge(B, 9), []);
    routing.send(B);
    assert_eq!(routing.acknowledge(B, 2), []);
    assert_eq!(routing.acknowledge(B, 3), RELEASED);
    assert!(!routing.must_wait());
}

#[test]
fn a_step_without_a_set_counts_once_the_earlier_sets_are_applied() {
    let mut routing = routed_by(&[A, B]);
    routing.send(B);
    routing.withdraw(WEB, vec![T]);
    assert!(routing.must_wait());
    for session in [A, B] {
        assert_eq!(routing.record_step(session, routing.serial(), None), []);
    }
    assert_eq!(routing.acknowledge(B, 2), RELEASED);
}

#[test]
fn a_node_whose_session_ended_is_waited_for_until_it_is_back_or_lost() {
    let mut routing = routed_by(&[B]);
    let again = (B.0, 2);
    routing.connect(again, &[]);
    // It has the former routes until it has applied the complete set.
    routing.withdraw(WEB, vec![T]);
    assert!(routing.must_wait());
    routing.record_step(again, routing.serial(), None);
    assert_eq!(routing.acknowledge(B, 9), [], "an older session does not count");
    assert_eq!(routing.acknowledge(again, 1), RELEASED);
    assert_eq!(routing.subscribers(TOPIC[0]).len(), 0);

    let mut routing = routed_by(&[B]);
    routing.withdraw(WEB, vec![T]);
    assert!(routing.must_wait());
    assert_eq!(routing.forget(B.0), RELEASED);
    assert_eq!(routing.forget(B.0), []);
}

#[test]
fn a_subscription_ends_when_the_node_has_applied_its_end() {
    let mut routing = routed_by(&[B]);
    routing.subscribe(B, &[], &TOPIC, Vec::new());
    routing.send(B);
    assert_eq!(routing.subscribers(TOPIC[0]).len(), 1);
    routing.acknowledge(B, 2);
    routing.withdraw(WEB, vec![T]);
    assert!(!routing.must_wait());
}

#[test]
fn routes_from_an_earlier_leader_hold_until_the_first_set_is_applied() {
    let mut routing = Routing::new([A.0, B.0].into());
    assert!(routing.must_wait());
    routing.begin(A.0, A.1);
    assert_eq!(routing.subscribe(A, &TOPIC, &[], vec![T]), []);
    routing.send(A);
    assert_eq!(routing.forget(B.0), []);
    assert_eq!(routing.acknowledge(A, 1), RELEASED);

    let mut routing = Routing::new([B.0].into());
    assert!(routing.must_wait());
    routing.begin(B.0, B.1);
    assert_eq!(routing.subscribe(B, &[], &[], Vec::new()), RELEASED, "it does not route to the task");
}

#[test]
fn a_task_waits_for_the_requests_of_a_gateway() {
    let mut routing = routed_by(&[B]);
    routing.withdraw(WEB, vec![T]);
    assert!(routing.must_wait());
    routing.send(B);
    assert_eq!(routing.applied(B, 2, vec![T]), []);
    assert!(routing.facts().is_busy(T));
    assert_eq!(routing.acknowledge(B, 2), RELEASED);
}
