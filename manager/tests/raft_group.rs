//! Three managers over loopback: elections, writes, reads, failover, changes of the group, snapshots, restarts.

mod support;

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use skep_io::thread::Workers;
use skep_manager::raft::log::SegmentSizes;
use skep_manager::raft::types::Peer;
use skep_manager::raft::{ProposeError, RaftError, Ticks};
use support::{Group, WITHIN, eventually, eventually_some, leader_of, leads, propose, propose_bytes};

#[tokio::test(flavor = "multi_thread")]
async fn three_managers_elect_commit_and_fail_over() {
    let group = Group::new(|_| {});
    let mut nodes = group.form(3).await;
    propose(&nodes[0], "a", "1").await.unwrap();
    propose(&nodes[1], "b", "2").await.unwrap();
    for node in &nodes {
        node.raft.read_index(WITHIN).await.unwrap();
        assert_eq!(node.state().map.len(), 2, "member {}", node.raft.id());
    }

    let lost = nodes.remove(leader_of(&nodes).await);
    let killed = Instant::now();
    lost.kill().await;
    let index = eventually_some(|| nodes.iter().position(|n| n.raft.is_leader())).await;
    let elected = killed.elapsed();
    propose(&nodes[index], "c", "3").await.unwrap();
    println!("leader killed: next leader after {elected:?}, next write after {:?}", killed.elapsed());
    for node in &nodes {
        node.raft.read_index(WITHIN).await.unwrap();
        assert_eq!(node.state().map["c"], "3");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_is_elected_on_slow_disks() {
    static FLUSH_MS: AtomicU64 = AtomicU64::new(0);
    let group = Group::new(|config| {
        config.workers = Workers::Local { delay: || Duration::from_millis(FLUSH_MS.load(Ordering::Relaxed)) };
    });
    let mut nodes = group.form(3).await;
    FLUSH_MS.store(700, Ordering::Relaxed);
    nodes.remove(leader_of(&nodes).await).kill().await;
    propose(&nodes[leader_of(&nodes).await], "a", "1").await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn no_election_begins_before_the_election_ticks_have_passed() {
    let group = Group::new(|_| {});
    let mut nodes = group.form(3).await;
    nodes.iter().for_each(|node| node.raft.set_ticks(Ticks { heartbeat: 2, election: 40 }));
    let last_call = Instant::now();
    for node in &nodes {
        propose(node, "a", "1").await.unwrap();
    }
    nodes.remove(leader_of(&nodes).await).kill().await;
    leader_of(&nodes).await;
    assert!(last_call.elapsed() >= Duration::from_secs(4));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_caller_reads_its_own_write_on_its_own_manager() {
    let group = Group::new(|_| {});
    let nodes = group.form(3).await;
    for i in 0..100 {
        let node = &nodes[i % 3];
        let value = i.to_string();
        propose(node, "key", &value).await.unwrap();
        assert_eq!(node.state().map["key"], value, "through member {}", node.raft.id());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_without_a_majority_does_not_lead_and_confirms_nothing() {
    let group = Group::new(|_| {});
    let mut nodes = group.form(3).await;
    let leader = nodes.remove(leader_of(&nodes).await);
    for node in nodes {
        node.kill().await;
    }
    eventually(|| leader.raft.leader().borrow().is_none() && !leader.raft.is_leader()).await;
    let error = propose(&leader, "lost", "1").await.unwrap_err();
    assert!(matches!(error, ProposeError::NoLeader(_)), "{error}");
    assert_eq!(leader.raft.read_index(Duration::from_millis(300)).await, Err(RaftError::NoLeader));
    assert!(!leader.state().map.contains_key("lost"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_removal_that_would_lose_quorum_is_refused() {
    let group = Group::new(|_| {});
    let mut nodes = group.form(3).await;
    assert!(nodes[0].raft.is_leader());
    let third = nodes.pop().unwrap();
    third.kill().await;
    eventually(|| nodes[0].raft.members().iter().any(|m| m.reachable == Some(false))).await;

    let refused = nodes[0].raft.remove(2, WITHIN).await;
    assert!(matches!(refused, Err(RaftError::QuorumLoss(_))), "{refused:?}");
    nodes[0].raft.remove(3, WITHIN).await.unwrap();
    propose(&nodes[0], "a", "1").await.unwrap();
    assert_eq!(nodes[0].raft.members().len(), 2);
    // The last member cannot be removed.
    nodes[0].raft.remove(2, WITHIN).await.unwrap();
    assert!(matches!(nodes[0].raft.remove(1, WITHIN).await, Err(RaftError::QuorumLoss(_))));
    propose(&nodes[0], "b", "2").await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn leadership_is_transferred_and_no_write_is_lost() {
    let group = Group::new(|_| {});
    let nodes = group.form(3).await;
    let mut written = 0;
    for to in [2, 3, 1] {
        let from = leader_of(&nodes).await;
        nodes[from].raft.transfer_leadership(Some(to), WITHIN).await.unwrap();
        leads(&nodes[to as usize - 1]).await;
        for node in &nodes {
            propose(node, &written.to_string(), "x").await.unwrap();
            written += 1;
        }
    }
    nodes[0].raft.read_index(WITHIN).await.unwrap();
    assert_eq!(nodes[0].state().map.len(), written);
    let follower = &nodes[1];
    assert!(matches!(follower.raft.transfer_leadership(None, WITHIN).await, Err(RaftError::NotLeader(_))));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_group_whose_members_were_all_killed_restores_its_state() {
    let group = Group::new(|_| {});
    let nodes = group.form(3).await;
    for i in 0..50 {
        propose(&nodes[i % 3], &i.to_string(), "x").await.unwrap();
    }
    for node in nodes {
        node.kill().await;
    }
    let nodes = [group.start(1).await, group.start(2).await, group.start(3).await];
    leader_of(&nodes).await;
    for node in &nodes {
        node.raft.read_index(WITHIN).await.unwrap();
        assert_eq!(node.state().map.len(), 50);
        assert_eq!(node.raft.initialize(node.peer.clone()).await, Err(RaftError::AlreadyInitialized));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_far_behind_is_updated_by_a_snapshot_and_the_log_stays_small() {
    let group = Group::new(|config| {
        config.segments = SegmentSizes { first: 64 << 10, largest: 64 << 10 };
        config.snapshot_after_bytes = 256 << 10;
        config.keep_log_bytes = 32 << 10;
    });
    let mut nodes = group.form(3).await;
    let away = nodes.pop().unwrap();
    let id = away.raft.id();
    let address = away.peer.address.clone();
    away.kill().await;
    for i in 0..400u32 {
        // 4 KiB of incompressible data, more in total than the size of one snapshot.
        let noise: Vec<u8> =
            (0..4096u32).map(|j| (i.wrapping_mul(2_654_435_761).wrapping_add(j * j * 31) >> 7) as u8).collect();
        propose_bytes(&nodes[0], &i.to_string(), &noise).await.unwrap();
    }
    let purged = || {
        std::fs::read_dir(group.folder(1))
            .unwrap()
            .filter(|f| f.as_ref().unwrap().file_name().to_string_lossy().ends_with(".log"))
            .count()
    };
    // 26 segments were written. A snapshot is due when the log has grown by the size of the last one, which here
    // contains everything written until then. So up to half of the log stays, and the entries that `keep_log_bytes`
    // requires.
    eventually(|| purged() < 18).await;

    let back = group.start(id).await;
    assert_eq!(back.peer.address, address);
    back.raft.read_index(WITHIN).await.unwrap();
    assert_eq!(back.state().digest, nodes[0].state().digest);
    // It received a snapshot, because it did not apply the earlier entries one by one.
    assert!(!back.trace.lock().contains_key(&10), "member {id} replayed the log");

    // It also restarts from that snapshot.
    back.kill().await;
    let again = group.start(id).await;
    again.raft.read_index(WITHIN).await.unwrap();
    assert_eq!(again.state().digest, nodes[0].state().digest);
    let leftovers = std::fs::read_dir(group.folder(id))
        .unwrap()
        .filter(|f| f.as_ref().unwrap().file_name().to_string_lossy().ends_with(".partial"))
        .count();
    assert_eq!(leftovers, 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_with_another_address_is_reached_there() {
    let group = Group::new(|_| {});
    let mut nodes = group.form(3).await;
    let moved = nodes.pop().unwrap();
    moved.kill().await;
    group.forget_address(3);
    let moved = group.start(3).await;
    let leader = leader_of(&nodes).await;
    nodes[leader].raft.change_address(3, moved.peer.clone(), WITHIN).await.unwrap();
    propose(&nodes[leader], "a", "1").await.unwrap();
    moved.raft.read_index(WITHIN).await.unwrap();
    assert_eq!(moved.state().map["a"], "1");
    assert_eq!(nodes[0].raft.members()[2].peer, moved.peer);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_does_not_answer_calls_for_another_member() {
    let group = Group::new(|_| {});
    let nodes = group.form(1).await;
    let stranger = group.start(7).await;
    // The address recorded for member 2 is that of member 7.
    let added = nodes[0].raft.add_learner(2, stranger.peer.clone(), Duration::from_secs(2)).await;
    assert!(matches!(added, Err(RaftError::Timeout(_))), "{added:?}");
    assert!(!stranger.raft.is_initialized().await.unwrap());
    // The group of one continues.
    propose(&nodes[0], "a", "1").await.unwrap();
    let wrong = Peer { address: "127.0.0.1:1".into(), node_id: String::new() };
    assert!(nodes[0].raft.change_address(9, wrong, Duration::from_secs(1)).await.is_err());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_change_that_is_too_large_is_refused_with_the_limit() {
    let group = Group::new(|_| {});
    let nodes = group.form(1).await;
    let error = propose(&nodes[0], "big", &"x".repeat(3 << 20)).await.unwrap_err();
    assert!(matches!(&error, ProposeError::Refused(text) if text.contains("3145728")), "{error}");
    // A change just below the limit is accepted, and reaches followers, because messages are limited by bytes.
    let second = group.start(2).await;
    nodes[0].raft.add_learner(2, second.peer.clone(), WITHIN).await.unwrap();
    for i in 0..8 {
        propose(&nodes[0], &i.to_string(), &"x".repeat(3_100_000)).await.unwrap();
    }
    second.raft.read_index(WITHIN).await.unwrap();
    assert_eq!(second.state().map.len(), 8);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_follower_whose_disk_was_restored_from_earlier_catches_up() {
    let group = Group::new(|_| {});
    let mut nodes = group.form(3).await;
    let folder = group.folder(3);
    let earlier = group.folder(30);
    nodes.pop().unwrap().shutdown().await;
    std::fs::create_dir(&earlier).unwrap();
    for file in std::fs::read_dir(&folder).unwrap().map(Result::unwrap) {
        std::fs::copy(file.path(), earlier.join(file.file_name())).unwrap();
    }
    let follower = group.start(3).await;
    propose(&follower, "acknowledged", "1").await.unwrap();
    follower.shutdown().await;
    std::fs::remove_dir_all(&folder).unwrap();
    std::fs::rename(&earlier, &folder).unwrap();
    let restored = group.start(3).await;
    eventually(|| restored.state().map.contains_key("acknowledged")).await;
    assert!(nodes[leader_of(&nodes).await].raft.members().iter().all(|member| !member.lags));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_that_cannot_write_a_snapshot_reports_it() {
    let group = Group::new(|_| {});
    let nodes = group.form(1).await;
    propose(&nodes[0], "key", "1").await.unwrap();
    assert_eq!(nodes[0].raft.storage_failure(), None);
    // The log's file is open, and still takes writes.
    std::fs::remove_dir_all(group.folder(1)).unwrap();
    nodes[0].raft.snapshot().await.unwrap();
    eventually(|| nodes[0].raft.storage_failure().is_some()).await;
}
