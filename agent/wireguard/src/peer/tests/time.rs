//! Timers: what happens at which time.

use proptest::prelude::*;

use super::*;

fn secs(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

#[test]
fn the_first_packets_wait_for_the_handshake_and_arrive_in_order() {
    let mut connection = Connection::new();
    connection.lossy[1] = true;
    connection.send(0, &[1; 16]);
    connection.send(0, &[2; 16]);
    assert_eq!(connection.count(0, 1), 1, "one initiation for any number of packets");
    connection.lossy[1] = false;
    connection.pass(secs(6));
    assert_eq!(connection.sides[1].got, [vec![1; 16], vec![2; 16]]);
    connection.send(1, &[3; 5]);
    assert_eq!(connection.sides[0].got, [vec![3, 3, 3, 3, 3, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0]]);
}

#[test]
fn different_preshared_keys_prevent_a_session() {
    let one = PresharedKey::from_bytes([5; 32]);
    let other = PresharedKey::from_bytes([6; 32]);
    let mut connection = Connection::with(Some(&one), Some(&one));
    connection.send(0, &[1; 16]);
    assert_eq!(connection.sides[1].got.len(), 1);
    let mut connection = Connection::with(Some(&one), Some(&other));
    connection.send(0, &[1; 16]);
    connection.pass(secs(20));
    assert!(connection.sides[1].got.is_empty());
}

#[test]
fn both_sides_can_start_a_handshake_at_the_same_time() {
    let mut connection = Connection::new();
    for side in [0, 1] {
        connection.step(side, |core, env, out| core.ensure_handshake(env, out));
    }
    connection.settle();
    for round in 0..4 {
        connection.send(0, &[round; 16]);
        connection.send(1, &[round; 16]);
    }
    assert_eq!((connection.sides[0].got.len(), connection.sides[1].got.len()), (4, 4));
}

#[test]
fn the_initiator_replaces_the_session_after_two_minutes_without_loss() {
    let mut connection = Connection::new();
    for second in 0..600u64 {
        connection.send(0, &second.to_le_bytes().repeat(2));
        connection.send(1, &second.to_le_bytes().repeat(2));
        connection.pass(secs(1));
    }
    assert_eq!((connection.sides[0].got.len(), connection.sides[1].got.len()), (600, 600));
    assert_eq!((connection.count(0, 1), connection.count(1, 1)), (5, 0), "one handshake per 120 s, by the initiator");
}

#[test]
fn an_initiator_that_only_receives_replaces_the_session_in_time() {
    let mut connection = Connection::new();
    connection.send(0, &[1; 16]);
    for second in 0..300u64 {
        connection.send(1, &second.to_le_bytes().repeat(2));
        connection.pass(secs(1));
    }
    assert_eq!(connection.sides[0].got.len(), 300);
    assert_eq!(connection.count(1, 1), 0);
}

#[test]
fn received_data_is_confirmed_by_one_empty_packet() {
    let mut connection = Connection::new();
    connection.send(0, &[1; 16]);
    let before = connection.count(1, 4);
    connection.pass(secs(9));
    assert_eq!(connection.count(1, 4), before);
    connection.pass(secs(2));
    assert_eq!(connection.count(1, 4), before + 1);
    connection.pass(secs(60));
    assert_eq!(
        (connection.count(1, 4), connection.count(0, 1)),
        (before + 1, 1),
        "an empty packet is not answered by another one"
    );
}

#[test]
fn without_an_answer_handshakes_start_after_15_s_and_end_after_90_s() {
    let mut connection = Connection::new();
    connection.send(0, &[1; 16]);
    connection.pass(secs(30));
    connection.lossy[1] = true;
    connection.send(0, &[2; 16]);
    connection.pass(secs(14));
    assert_eq!(connection.count(0, 1), 1);
    connection.pass(secs(200));
    let attempts = connection.count(0, 1) - 1;
    assert!((16..=19).contains(&attempts), "{attempts} attempts in 90 s, 5 s and some jitter apart");
    connection.lossy[1] = false;
    connection.send(0, &[3; 16]);
    assert_eq!(connection.sides[1].got.last(), Some(&vec![3; 16]));
}

#[test]
fn packets_for_an_unreachable_peer_are_dropped_and_counted() {
    let mut connection = Connection::new();
    connection.lossy = [true; 2];
    connection.send(0, &[1; 16]);
    connection.pass(secs(100));
    assert_eq!(connection.sides[0].core.take_dropped(), 1);
    assert!(connection.sides[0].core.queue.is_empty());
}

#[test]
fn sessions_expire_after_three_minutes_and_their_keys_are_erased() {
    let mut connection = Connection::new();
    connection.send(0, &[1; 16]);
    let old = connection.last(0, 4);
    connection.lossy = [true; 2];
    connection.pass(secs(181));
    let index = u32::from_le_bytes(old[4..8].try_into().unwrap());
    assert!(connection.sides[1].core.session(index, connection.now).is_none());
    assert!(connection.sides.iter().all(|side| side.core.current.is_none() && side.core.previous.is_empty()));
    connection.lossy = [false; 2];
    connection.send(0, &[2; 16]);
    assert_eq!(connection.sides[1].got.last(), Some(&vec![2; 16]));
}

#[test]
fn a_session_is_replaced_before_its_counters_run_out() {
    let mut connection = Connection::new();
    let timers = Timers { rekey_after_messages: 20, reject_after_messages: 30, ..Timers::default() };
    for side in &mut connection.sides {
        side.core.settings.timers = Arc::new(timers.clone());
    }
    for i in 0..100u8 {
        connection.send(0, &[i; 16]);
        connection.pass(secs(1));
    }
    assert_eq!(connection.sides[1].got.len(), 100);
    assert!(connection.count(0, 1) >= 4);
    assert!(connection.seen.iter().filter(|(_, message)| message[0] == 4).all(|(_, message)| message[8] < 30));
}

#[test]
fn a_persistent_keepalive_starts_the_handshake_and_is_repeated() {
    let mut connection = Connection::new();
    let now = connection.now;
    connection.step(0, |core, _, _| core.set_persistent(Some(secs(25)), now));
    connection.pass(secs(101));
    assert_eq!(connection.count(0, 1), 1);
    assert!((4..=6).contains(&connection.count(0, 4)), "{}", connection.count(0, 4));
}

#[test]
fn persistent_keepalives_leave_a_side_that_only_receives_and_outlast_its_sessions() {
    let mut connection = Connection::new();
    let now = connection.now;
    connection.step(0, |core, _, _| core.set_persistent(Some(secs(25)), now));
    connection.step(1, |core, _, _| core.set_persistent(Some(secs(5)), now));
    for _ in 0..20 {
        connection.seen.clear();
        connection.pass(secs(26));
        assert!(connection.seen.iter().any(|(side, _)| *side == 0));
    }
}

#[test]
fn a_new_process_gets_a_session_quickly_although_a_response_is_lost() {
    let mut connection = Connection::new();
    connection.send(0, &[1; 16]);
    connection.pass(secs(1));
    // The new process has the same keys and the timestamps of the handover, but no sessions.
    let times = connection.sides[0].core.times();
    (connection.sides[0].core, connection.sides[0].identity) = core(&key(1), &key(2), None, times);
    connection.sides[0].core.slot = 0x77;
    connection.lossy[1] = true;
    connection.step(0, |core, env, out| core.start_handshake_now(env, out));
    connection.settle();
    connection.pass(Duration::from_millis(300));
    connection.lossy[1] = false;
    connection.pass(Duration::from_millis(300));
    connection.send(1, &[9; 16]);
    assert_eq!(connection.sides[0].got.last(), Some(&vec![9; 16]));
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(40))]

    /// After any sequence of losses and delays, data arrives in both directions once the connection works again.
    #[test]
    fn it_recovers_from_any_loss(
        steps in proptest::collection::vec((any::<bool>(), any::<bool>(), 0u64..200, any::<bool>()), 1..25),
    ) {
        let mut connection = Connection::new();
        for (lossy_a, lossy_b, seconds, sender) in steps {
            connection.lossy = [lossy_a, lossy_b];
            connection.send(usize::from(sender), &[7; 16]);
            connection.pass(secs(seconds));
        }
        connection.lossy = [false; 2];
        // If a handshake was given up, the next packet starts a new one. If one is in progress, its next attempt
        // follows.
        connection.send(0, &[8; 16]);
        connection.send(1, &[8; 16]);
        connection.pass(secs(25));
        for side in [0, 1] {
            let before = connection.sides[1 - side].got.len();
            connection.send(side, &[9; 16]);
            connection.pass(secs(6));
            prop_assert!(connection.sides[1 - side].got[before..].contains(&vec![9; 16]));
        }
    }
}
