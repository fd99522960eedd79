//! An entry point for fuzzers: the parsing and the cryptography of a received datagram, without a device.

use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use x25519_dalek::StaticSecret;

use super::cookie::{CookieIssuer, has_mac1, open_reply};
use super::handshake::Identity;
use super::message::Message;
use super::tai64n::Tai64n;
use crate::PrivateKey;

/// Handles a datagram as a device with fixed keys and one peer would, also if its mac1 is wrong. Returns whether it is
/// a valid handshake message or cookie.
pub fn exercise_message(bytes: &[u8]) -> bool {
    handle(bytes).is_some()
}

fn identity(number: u8) -> Identity {
    Identity::new(&PrivateKey::from_bytes([number; 32]))
}

fn handle(bytes: &[u8]) -> Option<()> {
    let message = Message::parse(bytes)?;
    let own = identity(1);
    let ephemeral = StaticSecret::from([3; 32]);
    let pair = own.pair(identity(2).public(), None)?;
    let public = own.public().to_bytes();
    if matches!(message, Message::Initiation(_) | Message::Response(_)) {
        let cookies = CookieIssuer::new(&public, [4; 32], Duration::ZERO);
        let from = SocketAddr::from((Ipv4Addr::LOCALHOST, 1));
        if has_mac1(bytes, &own.mac1_key) && !cookies.has_mac2(bytes, from) {
            cookies.reply(bytes, from, [5; 24]);
        }
    }
    match message {
        Message::Initiation(message) => own.claim(message)?.open(&pair)?.respond(&pair, &ephemeral, 1).map(drop),
        Message::Response(message) => {
            let (_, initiated) = own.initiate(&pair, ephemeral, 1, Tai64n::new(Duration::ZERO))?;
            own.finish(&pair, &initiated, message).map(drop)
        }
        Message::Cookie(message) => open_reply(&public, &[0; 16], message).map(drop),
        Message::Transport { .. } => None,
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(32))]

        #[test]
        fn an_initiation_with_a_changed_key_or_time_is_refused(at in 8usize..116, bit in 0u8..8) {
            let peer = identity(2);
            let pair = peer.pair(identity(1).public(), None).unwrap();
            let (mut message, _) = peer.initiate(&pair, StaticSecret::from([6; 32]), 7, Tai64n::new(Duration::ZERO)).unwrap();
            prop_assert!(exercise_message(&message));
            message[at] ^= 1 << bit;
            prop_assert!(!exercise_message(&message));
        }

        #[test]
        fn arbitrary_messages_are_refused(kind in 0usize..4, mut bytes in proptest::collection::vec(any::<u8>(), 148)) {
            bytes[..4].copy_from_slice(&[[1, 2, 3, 4][kind], 0, 0, 0]);
            prop_assert!(!exercise_message(&bytes[..[148, 92, 64, 32][kind]]));
        }
    }
}
