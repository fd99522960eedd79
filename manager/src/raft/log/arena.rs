//! Memory for the payloads of small entries.
//!
//! Entries stay in memory until a snapshot replaces them. With an allocation of its own, each would pin a page of the
//! heap between the short-lived data of a burst, and on a follower the whole buffer in which it arrived.

use bytes::{Bytes, BytesMut};

/// Bytes of one chunk, which is freed with its last payload.
const CHUNK: usize = 64 << 10;
/// Larger payloads fill pages of their own.
const MAX_PAYLOAD: usize = 4 << 10;

/// The unused rest of the latest chunk.
#[derive(Debug, Clone, Default, PartialEq)]
pub(super) struct Arena(BytesMut);

impl Arena {
    /// Moves a small payload behind the one before it.
    pub(super) fn adopt(&mut self, payload: &mut Bytes) {
        if payload.len() > MAX_PAYLOAD {
            return;
        }
        if self.0.capacity() < payload.len() {
            self.0 = BytesMut::with_capacity(CHUNK);
        }
        self.0.extend_from_slice(payload);
        *payload = self.0.split().freeze();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn small_payloads_keep_their_content_and_share_chunks() {
        let mut arena = Arena::default();
        let given: Vec<Bytes> = (0..100).map(|byte| vec![byte; 1000].into()).collect();
        let mut adopted = given.clone();
        adopted.iter_mut().for_each(|payload| arena.adopt(payload));
        assert_eq!(adopted, given);
        assert_eq!(adopted.chunk_by(|a, b| a.as_ptr_range().end == b.as_ptr()).count(), 2);
    }
}
