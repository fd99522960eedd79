//! Beginning and end of sessions, and messages that concern the whole session.

use super::*;
use crate::dispatcher::nodes::troubles::Refusal;

#[tokio::test(start_paused = true)]
async fn a_node_renews_its_certificate_once_for_each_root() {
    use crate::ca::{begin_rotation, root::create_root, trust};
    let w = World::new().await;
    let mut agent = w.agent(1).await;
    agent.set().await;
    let old = create_root(ClusterId(1), Timestamp(0)).unwrap();
    let rotation = begin_rotation(ClusterId(1), &old, Timestamp(0), &mut rand::rng()).unwrap();
    w.log.change_cluster(|cluster| {
        cluster.root_ca = old;
        cluster.rotation = Some(rotation);
    });
    let renew = Some(ManagerMessage::RenewCertificate { role: NodeRole::Worker });
    assert_eq!(agent.next().await, renew);
    let cluster = w.log.view().cluster().cloned().unwrap();
    let followed = NodeDescription { trust: trust::wanted(&cluster), ..description(1) };
    agent.send(AgentMessage::Describe(followed)).await;
    eventually(|| w.log.node(N1).description.trust.is_some()).await;
    // The old root is removed, so the node must trust only the new one.
    w.log.change_cluster(|cluster| cluster.root_ca = cluster.rotation.take().unwrap().root);
    loop {
        match agent.next().await {
            Some(ManagerMessage::Assignments(_)) => {}
            sent => break assert_eq!(sent, renew),
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_newer_session_of_a_node_ends_the_older_one() {
    let w = World::new().await;
    let mut older = w.agent(1).await;
    older.set().await;
    let mut newer = w.agent(1).await;
    newer.set().await;
    while older.next().await.is_some() {}
    w.log.put_service(service(5, &[], None));
    w.log.add_task(task(1, 5, 1, &[]));
    assert!(!newer.set().await.changes.is_empty());
    assert_eq!(w.dispatcher.connected(), [N1]);
}

#[tokio::test(start_paused = true)]
async fn a_manager_that_does_not_lead_redirects_agents_to_the_leader() {
    let w = World::new().await;
    let mut agent = w.agent(1).await;
    agent.set().await;
    let leader = Some(LEADER.parse().unwrap());
    w.leadership.send_replace(Leadership::Following { leader });
    // Both the open session and a new one are redirected.
    let mut last = None;
    while let Some(message) = agent.next().await {
        last = Some(message);
    }
    assert_eq!(last, Some(ManagerMessage::Redirect { to: leader }));
    let mut agent = w.agent(1).await;
    assert_eq!(agent.next().await, Some(ManagerMessage::Redirect { to: leader }));
    assert_eq!(agent.next().await, None);
    // The manager leads again, in another term.
    w.leadership.send_replace(Leadership::Leading { term: 3 });
    eventually(|| w.dispatcher.is_leading()).await;
    w.agent(1).await.set().await;
}

#[tokio::test(start_paused = true)]
async fn an_agent_with_a_newer_state_than_the_leaders_is_told_what_to_do() {
    let w = World::new().await;
    let mut agent = w.connect(1, NodeRole::Worker);
    let last_index = w.log.view().index() + 1;
    agent.send(AgentMessage::Hello(Hello { description: description(1), last_index, ..Hello::default() })).await;
    assert_eq!(agent.next().await, Some(ManagerMessage::Dismissed { reason: Refusal::Ahead.to_string() }));
    assert_eq!(agent.next().await, None);
}

#[tokio::test(start_paused = true)]
async fn a_node_before_release_0_6_is_told_to_upgrade() {
    let w = World::new().await;
    let hello = |cluster_version| {
        let description = NodeDescription { cluster_version, ..description(1) };
        AgentMessage::Hello(Hello { description, ..Hello::default() })
    };
    let mut agent = w.connect(1, NodeRole::Worker);
    agent.send(hello(16)).await;
    let Some(ManagerMessage::Dismissed { reason }) = agent.next().await else { panic!("it has a session") };
    assert!(reason.contains("skep cluster upgrade"), "{reason}");
    assert_eq!(agent.next().await, None);

    let mut agent = w.connect(1, NodeRole::Worker);
    agent.send(hello(17)).await;
    assert!(matches!(agent.next().await, Some(ManagerMessage::Welcome(_))));
}

#[tokio::test(start_paused = true)]
async fn a_removed_node_loses_its_session_and_gets_no_other() {
    let w = World::new().await;
    let mut agent = w.agent(1).await;
    agent.set().await;
    w.log.remove_node(N1);
    while agent.next().await.is_some() {}
    let mut agent = w.agent(1).await;
    assert_eq!(agent.next().await, Some(ManagerMessage::Dismissed { reason: Refusal::Unknown.to_string() }));
    assert_eq!(w.dispatcher.connected(), []);
}

#[tokio::test(start_paused = true)]
async fn a_session_waits_for_the_record_of_a_node_that_has_just_joined() {
    let w = World::new().await;
    let mut agent = w.agent(5).await;
    tokio::time::sleep(Duration::from_secs(1)).await;
    w.log.put_node(Node { state: NodeState::Unknown, ..node(5) });
    agent.set().await;
    eventually(|| w.node_states().contains(&(NodeId(5), NodeState::Ready))).await;
}

#[tokio::test(start_paused = true)]
async fn a_promotion_renews_the_certificate_at_once_and_a_demotion_after_leaving_raft() {
    let w = World::new().await;
    // The last manager cannot be demoted.
    w.log.put_node(Node { spec: NodeSpec { role: NodeRole::Manager, ..node(2).spec }, ..node(2) });
    let mut agent = w.agent(1).await;
    agent.set().await;
    let promoted = |manager| {
        let spec = NodeSpec { role: NodeRole::Manager, ..node(1).spec };
        Node { spec, manager, ..node(1) }
    };
    w.log.put_node(promoted(None));
    assert_eq!(agent.next().await, Some(ManagerMessage::RenewCertificate { role: NodeRole::Manager }));
    let manager = Some(node::ManagerMembership { raft_id: 4, address: "10.0.0.1:2377".parse().unwrap() });
    w.log.put_node(promoted(manager));
    assert!(matches!(agent.next().await, Some(ManagerMessage::Managers(_))));
    // A manager is a peer that serves the API.
    assert!(matches!(agent.next().await, Some(ManagerMessage::Assignments(_))));
    w.log.put_node(Node { manager, ..node(1) });
    assert!(timeout(Duration::from_secs(1), agent.next()).await.is_err(), "still in the Raft group");
    w.log.put_node(node(1));
    let renewal = ManagerMessage::RenewCertificate { role: NodeRole::Worker };
    let sent = [agent.next().await, agent.next().await, agent.next().await];
    assert!(matches!(sent[0], Some(ManagerMessage::Managers(_))) && sent.contains(&Some(renewal)), "{sent:?}");
}

#[tokio::test(start_paused = true)]
async fn an_agent_that_sends_no_hello_or_receives_nothing_is_disconnected() {
    let w = World::new().await;
    let mut silent = w.connect(1, NodeRole::Worker);
    let begun = Instant::now();
    assert_eq!(silent.next().await, None);
    assert_eq!(begun.elapsed().as_secs(), 5);
    // The channel to this agent holds one message. The agent reads none, but continues to send heartbeats.
    let stuck = w.agent(2).await;
    w.log.put_service(service(5, &[], None));
    eventually(|| w.dispatcher.connected() == [NodeId(2)]).await;
    for n in 1..=10 {
        w.log.add_task(task(n, 5, 2, &[]));
        advance(Duration::from_secs(2)).await;
        if stuck.to_manager.as_ref().unwrap().send(AgentMessage::Heartbeat { at: Timestamp(0) }).await.is_err() {
            break;
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    eventually(|| w.dispatcher.connected().is_empty()).await;
}

#[tokio::test(start_paused = true)]
async fn a_node_receives_requests_for_streams_on_its_session() {
    let w = World::new().await;
    let open = OpenStream { manager: LEADER.parse().unwrap(), nonce: [7; 16] };
    assert_eq!(w.dispatcher.request_stream(N1, open.clone()), Err(NoSession::NotConnected(N1)));
    let mut agent = w.agent(1).await;
    agent.set().await;
    w.dispatcher.request_stream(N1, open.clone()).unwrap();
    assert_eq!(agent.next().await, Some(ManagerMessage::OpenStream(open)));
}

#[tokio::test(start_paused = true)]
async fn a_copy_of_a_node_is_refused_and_reported_while_the_original_sends() {
    let w = World::new().await;
    let mut original = w.agent(1).await;
    original.set().await;
    let copy = async || {
        let agent = w.connect(1, NodeRole::Worker);
        let description = NodeDescription { data_path: vec![address(9)], ..description(1) };
        agent.send(AgentMessage::Hello(Hello { description, instance: 9, ..Hello::default() })).await;
        tokio::time::sleep(Duration::from_secs(1)).await;
        agent
    };
    let heartbeat = AgentMessage::Heartbeat { at: Timestamp(0) };
    let mut refused = copy().await;
    original.send(heartbeat.clone()).await;
    assert!(matches!(refused.next().await, Some(ManagerMessage::Refused { reason }) if reason.contains("10.0.0.1")));
    original.send(heartbeat).await;
    eventually(|| w.log.node(N1).description.problems().iter().any(|p| p.check == "identity")).await;
    assert_eq!(w.log.node(N1).description.data_path, description(1).data_path);
    // The original is silent, as after a move of its disk to another host.
    assert!(copy().await.set().await.complete);
}
