//! The transport keys of one handshake, shared by all threads. Counters for encryption are reserved without a lock.
//! Decryption locks only the replay window, for a moment before and after it.

use std::{
    ops::Range,
    sync::atomic::{AtomicU64, Ordering},
    time::Duration,
};

use parking_lot::{Mutex, MutexGuard};
use ring::aead::{Aad, LessSafeKey};

use super::{
    crypto::{TAG, aead_key, nonce},
    message::{TRANSPORT_HEADER, TRANSPORT_OVERHEAD, put_transport_header},
    replay::Replay,
};
use crate::sys::wipe::Wiped;

/// The two transport keys of a session, and its indices.
pub struct Session {
    /// The index that this device has chosen. The peer puts it into its messages.
    pub local_index: u32,
    /// The index that the peer has chosen.
    pub remote_index: u32,
    /// Whether this device started the handshake. Only the initiator replaces a session because of its age.
    pub is_initiator: bool,
    /// When the keys were created.
    pub made_at: Duration,
    sealing: Wiped<LessSafeKey>,
    opening: Wiped<LessSafeKey>,
    next: AtomicU64,
    replay: Mutex<Replay>,
}

/// Why a message was refused.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Refused {
    /// The counter was accepted before, is too old, or exceeds the limit.
    Replayed,
    /// The message was not encrypted by the peer, or was modified.
    Forged,
}

impl Session {
    /// A session with the keys of a handshake.
    pub fn new(
        local_index: u32,
        remote_index: u32,
        is_initiator: bool,
        made_at: Duration,
        sealing: &[u8; 32],
        opening: &[u8; 32],
    ) -> Session {
        Session {
            local_index,
            remote_index,
            is_initiator,
            made_at,
            sealing: Wiped::new(aead_key(sealing)),
            opening: Wiped::new(aead_key(opening)),
            next: AtomicU64::new(0),
            replay: Mutex::default(),
        }
    }

    /// Reserves `count` counters and returns the first one. None if that would exceed `limit`; then none of them is
    /// reserved.
    pub fn reserve(&self, count: u64, limit: u64) -> Option<u64> {
        let first = self.next.try_update(Ordering::Relaxed, Ordering::Relaxed, |next| {
            next.checked_add(count).filter(|end| *end <= limit)
        });
        first.ok()
    }

    /// The number of reserved counters.
    pub fn sent(&self) -> u64 {
        self.next.load(Ordering::Relaxed)
    }

    /// Encrypts in place. `message` consists of the header, the padded data and space for the tag.
    pub fn seal(&self, counter: u64, message: &mut [u8]) {
        put_transport_header(message, self.remote_index, counter);
        let end = message.len() - TAG;
        let (head, tag) = message.split_at_mut(end);
        let made = self
            .sealing
            .seal_in_place_separate_tag(nonce(counter), Aad::empty(), &mut head[TRANSPORT_HEADER..])
            .expect("a packet is far below the cipher's limit");
        tag.copy_from_slice(made.as_ref());
    }

    /// Encrypts one packet into a new message. None if all counters are used.
    pub fn seal_one(&self, data: &[u8], padded: usize, limit: u64) -> Option<Vec<u8>> {
        let counter = self.reserve(1, limit)?;
        let mut message = vec![0; padded.max(data.len()) + TRANSPORT_OVERHEAD];
        message[TRANSPORT_HEADER..TRANSPORT_HEADER + data.len()].copy_from_slice(data);
        self.seal(counter, &mut message);
        Some(message)
    }

    /// Decrypts a transport message in place and returns the range of the data. Counters from `limit` on are refused.
    /// Several threads can decrypt at the same time: the replay window is locked only before and after the decryption.
    pub fn open(&self, message: &mut [u8], counter: u64, limit: u64) -> Result<Range<usize>, Refused> {
        if counter >= limit || !self.replay().is_new(counter) {
            return Err(Refused::Replayed);
        }
        let sealed = message.get_mut(TRANSPORT_HEADER..).ok_or(Refused::Forged)?;
        let len = self.opening.open_in_place(nonce(counter), Aad::empty(), sealed).map_err(|_| Refused::Forged)?.len();
        // Two threads may decrypt copies of the same message at the same time. Only one of them can mark the counter.
        if !self.replay().mark(counter) {
            return Err(Refused::Replayed);
        }
        Ok(TRANSPORT_HEADER..TRANSPORT_HEADER + len)
    }

    fn replay(&self) -> MutexGuard<'_, Replay> {
        self.replay.lock()
    }
}

impl std::fmt::Debug for Session {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Session")
            .field("local_index", &self.local_index)
            .field("remote_index", &self.remote_index)
            .field("is_initiator", &self.is_initiator)
            .field("made_at", &self.made_at)
            .finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn pair() -> (Session, Session) {
        let a = Session::new(1, 2, true, Duration::ZERO, &[1; 32], &[2; 32]);
        let b = Session::new(2, 1, false, Duration::ZERO, &[2; 32], &[1; 32]);
        (a, b)
    }

    #[test]
    fn a_message_is_decrypted_by_the_other_side_only_once() {
        let (a, b) = pair();
        let sealed = a.seal_one(b"hello", 16, 10).unwrap();
        assert_eq!(sealed[..8], [4, 0, 0, 0, 2, 0, 0, 0]);
        let mut message = sealed.clone();
        let range = b.open(&mut message, 0, 10).unwrap();
        assert_eq!(message[range], *b"hello\0\0\0\0\0\0\0\0\0\0\0");
        assert_eq!(b.open(&mut sealed.clone(), 0, 10), Err(Refused::Replayed));
        // The sender cannot decrypt its own message, because each direction has its own key.
        assert_eq!(a.open(&mut sealed.clone(), 0, 10), Err(Refused::Forged));
        // The counter is authenticated too, because it is the nonce.
        assert_eq!(b.open(&mut sealed.clone(), 1, 10), Err(Refused::Forged));
    }

    #[test]
    fn counters_end_at_the_limit() {
        let (a, b) = pair();
        assert_eq!(
            (a.reserve(3, 4), a.reserve(2, 4), a.reserve(1, 4), a.reserve(1, 4)),
            (Some(0), None, Some(3), None)
        );
        assert_eq!(b.open(&mut [0; 32], 4, 4), Err(Refused::Replayed));
    }

    proptest! {
        #[test]
        fn a_modified_byte_is_detected(
            data in proptest::collection::vec(any::<u8>(), 0..100),
            at in 0usize..200,
            bit in 0u8..8,
        ) {
            let (a, b) = pair();
            let mut message = a.seal_one(&data, data.len(), 9).unwrap();
            // Type and receiver index select the key. All other bytes are authenticated, the counter as part of the
            // nonce.
            let at = 16 + at % (message.len() - 16);
            message[at] ^= 1 << bit;
            prop_assert_eq!(b.open(&mut message, 0, 9), Err(Refused::Forged));
        }

        #[test]
        fn truncated_messages_are_refused(len in 0usize..60) {
            let (a, b) = pair();
            let mut message = a.seal_one(&[7; 48], 48, 9).unwrap();
            message.truncate(len);
            prop_assert_eq!(b.open(&mut message, 0, 9), Err(Refused::Forged));
        }
    }
}
