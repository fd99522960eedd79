//! Silence that is not the node's death, and what outlives a leader.

use std::sync::atomic::Ordering;

use futures_util::future::join_all;
use tokio::time::sleep;

use super::managers::FakeNet;
use super::*;
use crate::rpc::tunnel::Reach;

const HEARTBEAT: AgentMessage = AgentMessage::Heartbeat { at: Timestamp(0) };

/// A leader with that many nodes, which have WireGuard keys.
async fn cluster(nodes: u128) -> (World, Arc<FakeNet>) {
    let log = Log::new();
    let net = Arc::<FakeNet>::default();
    (1..=nodes).for_each(|id| log.put_node(Node { description: described(id), ..node(id) }));
    let managers = Arc::new(FakeManagers(NodeId(100), net.clone()));
    let w = World::start(log, Leadership::Leading { term: 1 }, managers, Timing::default());
    eventually(|| w.dispatcher.is_leading()).await;
    (w, net)
}

fn described(id: u128) -> NodeDescription {
    let wireguard = Some(node::WireGuard { port: 51820, key: [u8::try_from(id).unwrap(); 32], next: None });
    NodeDescription { wireguard, ..description(id) }
}

impl World {
    async fn keyed_agent(&self, id: u128) -> FakeAgent {
        let mut agent = self.connect(id, NodeRole::Worker);
        agent.send(AgentMessage::Hello(Hello { description: described(id), ..Hello::default() })).await;
        agent.set().await;
        agent
    }

    fn state(&self, id: u128) -> NodeState {
        self.log.node(NodeId(id)).state
    }

    async fn next_term(&self) {
        self.leadership.send_replace(Leadership::Following { leader: None });
        eventually(|| !self.dispatcher.is_leading()).await;
        self.leadership.send_replace(Leadership::Leading { term: 2 });
        eventually(|| self.dispatcher.is_leading()).await;
    }

    /// The tasks to which a new session of the node routes.
    async fn serving(&self, id: u128) -> Vec<u128> {
        let mut agent = self.connect(id, NodeRole::Worker);
        let mut state = AgentState::default();
        agent.send(AgentMessage::Hello(Hello { description: described(id), ..Hello::default() })).await;
        state.apply(&agent.set().await);
        state.view.endpoints.values().filter(|endpoint| endpoint.serving).map(|endpoint| endpoint.task.0).collect()
    }

    /// A task of a service with a published port.
    fn run(&self, slot: u32, on: u128) {
        self.log.put_service(service(5, &[], Some(80)));
        let mesh = Some(address(60 + u128::from(slot)));
        self.log.add_task(NewTask { state: TaskState::Running, mesh, ..task(slot, 5, on, &[]) });
    }
}

async fn beat(agent: &FakeAgent, seconds: u64) {
    for _ in 0..seconds {
        agent.send(HEARTBEAT).await;
        sleep(Duration::from_secs(1)).await;
    }
}

#[tokio::test(start_paused = true)]
async fn nodes_that_fall_silent_together_keep_their_tasks_and_the_last_one_gets_time_to_return() {
    let (w, _) = cluster(3).await;
    drop([w.keyed_agent(1).await, w.keyed_agent(2).await, w.keyed_agent(3).await]);
    sleep(Duration::from_secs(120)).await;
    assert_eq!([1, 2, 3].map(|id| w.state(id)), [NodeState::Unknown; 3]);
    let back = [w.keyed_agent(1).await, w.keyed_agent(2).await];
    tokio::join!(beat(&back[0], 4), beat(&back[1], 4));
    assert_eq!([1, 2, 3].map(|id| w.state(id)), [NodeState::Ready, NodeState::Ready, NodeState::Unknown]);
    tokio::join!(beat(&back[0], 12), beat(&back[1], 12));
    assert_eq!(w.state(3), NodeState::Down);
}

#[tokio::test(start_paused = true)]
async fn after_an_outage_of_all_the_first_node_to_return_waits_for_the_others() {
    let (w, _) = cluster(2).await;
    sleep(Duration::from_secs(330)).await;
    let first = w.keyed_agent(1).await;
    beat(&first, 3).await;
    assert_eq!([w.state(1), w.state(2)], [NodeState::Down; 2]);
    let _second = w.keyed_agent(2).await;
    sleep(Duration::from_millis(100)).await;
    assert_eq!([w.state(1), w.state(2)], [NodeState::Ready; 2]);
}

#[tokio::test(start_paused = true)]
async fn a_node_that_fell_silent_just_after_a_lost_one_is_not_ready_for_its_tasks() {
    let (w, _) = cluster(4).await;
    let agents = [w.keyed_agent(1).await, w.keyed_agent(2).await, w.keyed_agent(3).await, w.keyed_agent(4).await];
    let watch = async {
        while w.state(1) != NodeState::Down {
            sleep(Duration::from_millis(10)).await;
        }
        assert_eq!([2, 3, 4].map(|id| w.state(id)), [NodeState::Unknown, NodeState::Ready, NodeState::Ready]);
    };
    tokio::join!(beat(&agents[0], 20), beat(&agents[1], 21), beat(&agents[2], 40), beat(&agents[3], 40), watch);
    assert_eq!(w.state(2), NodeState::Down);
}

#[tokio::test(start_paused = true)]
async fn nodes_that_fail_together_are_doubted_once_and_end_as_down_although_the_doubts_are_written_late() {
    let (w, _) = cluster(7).await;
    let agents = join_all((1..=7).map(|id| w.keyed_agent(id))).await;
    w.log.delays_doubts.store(true, Ordering::SeqCst);
    let beats = agents.iter().zip(0..).map(async |(agent, i)| {
        sleep(Duration::from_millis(400 * i)).await;
        beat(agent, if i < 3 { 20 } else { 60 }).await;
    });
    join_all(beats).await;
    assert_eq!([1, 2, 3].map(|id| w.state(id)), [NodeState::Down; 3]);
    let doubts = w.node_states().into_iter().filter(|(_, state)| *state == NodeState::Unknown);
    assert_eq!(doubts.map(|(node, _)| node.0).collect::<Vec<_>>(), [2, 3]);
}

#[tokio::test(start_paused = true)]
async fn short_terms_do_not_hide_a_dead_node() {
    let (w, _) = cluster(2).await;
    beat(&w.keyed_agent(1).await, 7).await;
    assert_eq!(w.state(2), NodeState::Unknown);
    w.next_term().await;
    beat(&w.keyed_agent(1).await, 4).await;
    assert_eq!([w.state(1), w.state(2)], [NodeState::Ready, NodeState::Down]);
}

#[tokio::test(start_paused = true)]
async fn restored_managers_wait_a_minute_for_a_silent_node() {
    let (w, _) = cluster(2).await;
    beat(&w.keyed_agent(1).await, 7).await;
    w.log.mark_as_restored();
    w.next_term().await;
    let agent = w.keyed_agent(1).await;
    beat(&agent, 55).await;
    assert_eq!(w.state(2), NodeState::Unknown);
    beat(&agent, 10).await;
    assert_eq!(w.state(2), NodeState::Down);
}

#[tokio::test(start_paused = true)]
async fn a_new_leader_waits_a_minute_for_a_node_of_an_outdated_release() {
    let (w, _) = cluster(2).await;
    let description = NodeDescription { engine_version: "0.5.0".into(), ..described(2) };
    w.log.put_node(Node { description, ..node(2) });
    w.next_term().await;
    let agent = w.keyed_agent(1).await;
    beat(&agent, 55).await;
    assert_eq!(w.state(2), NodeState::Ready);
    beat(&agent, 10).await;
    assert_eq!(w.state(2), NodeState::Down);
}

#[tokio::test(start_paused = true)]
async fn a_task_on_a_lost_node_keeps_its_traffic_while_its_host_answers_or_no_other_serves() {
    let (w, net) = cluster(2).await;
    net.reaches.lock().insert(2, Reach::Host);
    w.run(1, 1);
    w.run(2, 2);
    beat(&w.keyed_agent(1).await, 15).await;
    assert_eq!((w.state(2), w.serving(1).await), (NodeState::Down, vec![1001, 1002]));
    net.reaches.lock().clear();
    beat(&w.keyed_agent(1).await, 5).await;
    assert_eq!(w.serving(1).await, [1001]);
    w.log.set_state(task_id(1), TaskState::Failed);
    assert_eq!(w.serving(1).await, [1002]);
}

#[tokio::test(start_paused = true)]
async fn an_unready_task_stays_withdrawn_under_the_next_leader_until_its_node_reports() {
    let (w, _) = cluster(2).await;
    w.run(2, 2);
    let report = |unready| AgentMessage::Statuses(vec![StatusReport { unready, ..status(2, TaskState::Running) }]);
    let agent = w.keyed_agent(2).await;
    agent.send(report(true)).await;
    beat(&agent, 1).await;
    w.next_term().await;
    assert_eq!(w.serving(1).await, []);
    let agent = w.keyed_agent(2).await;
    beat(&agent, 1).await;
    assert_eq!(w.serving(1).await, []);
    agent.send(report(false)).await;
    beat(&agent, 1).await;
    assert_eq!(w.serving(1).await, [1002]);
}

#[tokio::test(start_paused = true)]
async fn an_unknown_node_learns_why_it_is_refused_and_so_does_the_operator() {
    let (w, _) = cluster(1).await;
    w.log.put_node(Node { description: described(100), ..node(100) });
    let answer = w.agent(7).await.next().await;
    assert!(
        matches!(&answer, Some(ManagerMessage::Dismissed { reason }) if reason.contains("swarm leave")),
        "{answer:?}"
    );
    beat(&w.keyed_agent(100).await, 1).await;
    let problems = w.log.node(NodeId(100)).description.problems().to_vec();
    assert!(problems.len() == 1 && problems[0].seen.contains(&address(7).to_string()), "{problems:?}");
}
