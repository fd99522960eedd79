//! Attacks: replay, injection, truncation, reflection, impersonation, and the protection by cookies.

use proptest::prelude::*;

use super::*;

fn established() -> Connection {
    let mut connection = Connection::new();
    connection.send(0, &[1; 16]);
    connection.send(1, &[1; 16]);
    connection
}

#[test]
fn replayed_messages_are_refused() {
    let mut connection = established();
    connection.pass(Duration::from_secs(1));
    let got = connection.sides[1].got.len();
    let sessions = connection.sides[1].core.current.as_ref().unwrap().local_index;
    let seen = connection.seen.clone();
    for (from, message) in &seen {
        for to in [0, 1] {
            let refused = connection.deliver(to, &mut message.clone());
            assert!(refused.is_err() || message[0] == 3, "type {} from {from} to {to}", message[0]);
            connection.now += Duration::from_millis(50);
        }
    }
    assert_eq!(connection.sides[1].got.len(), got);
    assert_eq!(connection.sides[1].core.current.as_ref().unwrap().local_index, sessions);
    assert!(connection.sides.iter().all(|side| side.out.is_empty()), "nothing is answered");
}

#[test]
fn a_process_that_took_over_refuses_recorded_initiations() {
    let mut connection = established();
    let initiation = connection.last(0, 1);
    let times = connection.sides[1].core.times();
    (connection.sides[1].core, connection.sides[1].identity) = core(&key(2), &key(1), None, times);
    assert_eq!(connection.deliver(1, &mut initiation.clone()), Err(Refused::Replayed));
}

#[test]
fn an_initiation_with_another_key_is_refused() {
    let mut connection = established();
    // The attacker knows the public key of the device and wants to impersonate the peer. It cannot compute the shared
    // secret of the two static keys.
    let attacker = Identity::new(&key(66));
    let pair = attacker.pair((&key(2)).into(), None).unwrap();
    let ephemeral = x25519_dalek::StaticSecret::from([9; 32]);
    let (mut message, _) = attacker.initiate(&pair, ephemeral, 5, Tai64n::new(Duration::from_secs(1 << 33))).unwrap();
    crate::noise::handshake::put_macs(&mut message, &pair.mac1_key, None);
    let claimed = connection.sides[1].identity.claim(&message).unwrap();
    assert_eq!(claimed.remote, (Identity::new(&key(66))).public().to_bytes(), "an attacker can only claim its own key");
    let identity = connection.sides[1].identity.clone();
    let claimed = identity.claim(&message).unwrap();
    connection.now += Duration::from_secs(1);
    let refused = connection.step(1, |core, env, out| core.on_initiation(claimed, env, out));
    assert_eq!(refused, Err(Refused::Invalid));
}

#[test]
fn the_rate_of_initiations_of_a_peer_is_limited() {
    let mut connection = established();
    connection.pass(Duration::from_secs(10));
    let mut results = vec![];
    for _ in 0..3 {
        connection.step(0, |core, env, out| core.send_initiation(env, out));
        let mut message = connection.sides[0].out.pop().unwrap();
        results.push(connection.deliver(1, &mut message));
        connection.now += Duration::from_millis(15);
    }
    assert_eq!(results, [Ok(()), Err(Refused::TooFast), Ok(())]);
}

#[test]
fn a_cookie_is_bound_to_one_message_and_one_address() {
    let mut connection = Connection::new();
    let from = "10.0.0.1:5".parse().unwrap();
    let now = connection.now;
    let mut cookies = CookieIssuer::new(&connection.sides[1].identity.public().to_bytes(), [3; 32], now);
    connection.step(0, |core, env, out| core.ensure_handshake(env, out));
    let first = connection.sides[0].out.pop().unwrap();
    assert!(!cookies.has_mac2(&first, from));
    let reply = cookies.reply(&first, from, [4; 24]);

    // A forged reply, and one for another message, are refused.
    let forged =
        CookieIssuer::new(&connection.sides[0].identity.public().to_bytes(), [3; 32], now).reply(&first, from, [4; 24]);
    assert_eq!(connection.deliver(0, &mut forged.clone()), Err(Refused::Invalid));
    let mut elsewhere = reply;
    elsewhere[4] ^= 1;
    assert_eq!(connection.deliver(0, &mut elsewhere), Err(Refused::Invalid));
    assert_eq!(connection.deliver(0, &mut reply.clone()), Ok(()));

    connection.now += Duration::from_secs(6);
    connection.step(0, |core, env, out| core.tick(env, out));
    let second = connection.sides[0].out.pop().unwrap();
    assert!(cookies.has_mac2(&second, from));
    assert!(!cookies.has_mac2(&second, "10.0.0.1:6".parse().unwrap()));
    assert!(!cookies.has_mac2(&second, "10.0.0.2:5".parse().unwrap()));
    // When the secret is replaced, the cookie becomes invalid.
    cookies.renew(connection.now + Duration::from_secs(121), || [8; 32]);
    assert!(!cookies.has_mac2(&second, from));
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(100))]

    /// A modified handshake message is refused or changes nothing. The device checks mac1 before.
    #[test]
    fn modified_handshake_messages_create_no_usable_session(
        response in any::<bool>(),
        at in 0usize..200,
        bit in 0u8..8,
    ) {
        let mut connection = Connection::new();
        connection.step(0, |core, env, out| core.ensure_handshake(env, out));
        let mut message = connection.sides[0].out.pop().unwrap();
        if response {
            connection.deliver(1, &mut message).unwrap();
            message = connection.sides[1].out.pop().unwrap();
        }
        let at = 4 + at % (message.len() - 32 - 4);
        message[at] ^= 1 << bit;
        let (mac1_key, to) = match response {
            true => (connection.sides[0].identity.mac1_key, 0),
            false => (connection.sides[1].identity.mac1_key, 1),
        };
        prop_assert!(!has_mac1(&message, &mac1_key));
        // The attacker can compute a valid mac1, because the public key is not secret.
        crate::noise::handshake::put_macs(&mut message, &mac1_key, None);
        let result = connection.deliver(to, &mut message);
        let sender_only = !response && (4..8).contains(&at);
        let receiver_only = response && (4..8).contains(&at);
        // The handshake hash does not cover the sender index (paper, 5.4.2). A wrong index only makes the session
        // useless, and an attacker who can modify messages can disrupt the session anyway.
        prop_assert!(result.is_err() || sender_only || receiver_only);
        prop_assert!(connection.sides[to].got.is_empty());
    }

    #[test]
    fn arbitrary_messages_are_refused_without_panic(
        kind in 1u8..5,
        tail in proptest::collection::vec(any::<u8>(), 0..200),
        size in 0usize..5,
    ) {
        let mut connection = established();
        let len = [148, 92, 64, 32, 4 + tail.len()][size];
        let mut message = [&[kind, 0, 0, 0], tail.as_slice()].concat();
        message.resize(len, 0x5a);
        let identity = connection.sides[1].identity.clone();
        if message.len() >= 92 && kind <= 2 {
            crate::noise::handshake::put_macs(&mut message, &identity.mac1_key, None);
        }
        if let Some(Message::Initiation(initiation)) = Message::parse(&message) {
            prop_assert!(identity.claim(initiation).is_none());
        } else {
            prop_assert!(connection.deliver(1, &mut message).is_err());
        }
        prop_assert!(connection.sides[1].out.is_empty());
    }
}
