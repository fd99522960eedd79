//! Whether nodes are ready or down, and their records.

use super::*;

#[tokio::test(start_paused = true)]
async fn a_node_is_down_after_three_missed_heartbeats_and_heartbeats_need_no_proposal() {
    let w = World::new().await;
    let mut agent = w.agent(1).await;
    agent.set().await;
    for _ in 0..50 {
        tokio::time::sleep(Duration::from_secs(2)).await;
        agent.send(AgentMessage::Heartbeat { at: Timestamp(0) }).await;
    }
    // Node 2 did not connect within the grace period.
    assert_eq!(w.node_states(), [(NodeId(2), NodeState::Unknown), (NodeId(2), NodeState::Down)]);
    let silent = Instant::now();
    while agent.next().await.is_some() {}
    assert_eq!(silent.elapsed().as_secs(), 6);
    eventually(|| w.node_states().contains(&(N1, NodeState::Down))).await;
    assert_eq!(w.log.node_records.lock().last().unwrap().message, "heartbeat failure");
    // It connects again.
    let mut agent = w.agent(1).await;
    agent.set().await;
    eventually(|| w.node_states().last() == Some(&(N1, NodeState::Ready))).await;
}

#[tokio::test(start_paused = true)]
async fn a_changed_heartbeat_period_is_sent_and_determines_the_deadline() {
    let log = Log::new();
    log.put_node(node(1));
    let w = World::with(log).await;
    let mut agent = w.agent(1).await;
    agent.set().await;
    let period = Duration::from_secs(10);
    w.log.change_cluster(|cluster| cluster.spec.heartbeat_period = period);
    let sent = agent.next().await;
    assert!(matches!(&sent, Some(ManagerMessage::Welcome(welcome)) if welcome.heartbeat == period), "{sent:?}");
    let silent = Instant::now();
    while agent.next().await.is_some() {}
    assert_eq!(silent.elapsed().as_secs(), 30);
}

#[tokio::test(start_paused = true)]
async fn a_disconnected_node_is_not_down_at_once() {
    let w = World::new().await;
    let mut agent = w.agent(1).await;
    agent.set().await;
    drop(agent);
    tokio::time::sleep(Duration::from_secs(3)).await;
    let mut again = w.agent(1).await;
    again.set().await;
    tokio::time::sleep(Duration::from_secs(4)).await;
    assert!(w.node_states().iter().all(|(node, _)| *node != N1));
}

#[tokio::test(start_paused = true)]
async fn a_new_leader_adds_a_grace_period_before_nodes_are_down() {
    let begun = Instant::now();
    let log = Log::new();
    log.put_node(node(1));
    let w = World::with(log).await;
    eventually(|| w.node_states() == [(N1, NodeState::Down)]).await;
    // The grace period and three heartbeats.
    assert_eq!(begun.elapsed().as_secs(), 11);
}

#[tokio::test(start_paused = true)]
async fn a_new_leader_waits_longer_while_nodes_return() {
    let begun = Instant::now();
    let w = World::new().await;
    tokio::time::sleep(Duration::from_secs(10)).await;
    let mut agent = w.agent(1).await;
    agent.set().await;
    tokio::time::sleep(Duration::from_secs(3)).await;
    agent.send(AgentMessage::Heartbeat { at: Timestamp(0) }).await;
    eventually(|| w.node_states() == [(NodeId(2), NodeState::Down)]).await;
    assert_eq!(begun.elapsed().as_secs(), 15);
}

#[tokio::test(start_paused = true)]
async fn a_node_that_leaves_is_down_at_once() {
    let w = World::new().await;
    let mut agent = w.agent(1).await;
    agent.set().await;
    agent.send(AgentMessage::Leaving).await;
    let begun = Instant::now();
    eventually(|| w.node_states() == [(N1, NodeState::Down)]).await;
    assert!(begun.elapsed() < Duration::from_secs(1));
}

#[tokio::test(start_paused = true)]
async fn a_changed_description_of_a_node_is_recorded() {
    let w = World::new().await;
    let mut agent = w.agent(1).await;
    agent.set().await;
    assert_eq!(w.node_states(), [], "the record was correct already");
    let bigger = NodeDescription { memory: 1 << 30, ..description(1) };
    agent.send(AgentMessage::Describe(bigger.clone())).await;
    eventually(|| w.log.node(N1).description == bigger).await;
    // Its record becomes down although it has a session: the session marks it ready again.
    w.log.put_node(Node { state: NodeState::Down, description: bigger, ..node(1) });
    eventually(|| w.log.node(N1).state == NodeState::Ready).await;
}
