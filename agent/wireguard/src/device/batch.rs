//! Packets for one peer in their wire format: `[header | data with padding | tag]`, one after another.

use crate::{
    noise::{
        message::{TRANSPORT_HEADER, TRANSPORT_OVERHEAD, padded},
        session::Session,
    },
    sys::send::Datagrams,
};

/// Bytes of a batch: one segmented send, and one more message that does not fit into it.
const CAPACITY: usize = 128 << 10;
/// Limits of one `UDP_SEGMENT` send: the largest IPv4 datagram in bytes, and 64 segments (the limit before Linux 6.9;
/// see udp(7)).
const MAX_GROUP_BYTES: usize = 65_507;
const MAX_GROUP_PACKETS: usize = 64;

/// Packets for one peer. See the module documentation.
pub struct Batch {
    buffer: Vec<u8>,
    end: usize,
    messages: Vec<Message>,
    mtu: usize,
}

struct Message {
    start: usize,
    /// Bytes on the wire.
    len: usize,
    /// Bytes of data without padding.
    plain: usize,
}

impl Batch {
    pub fn new(mtu: usize) -> Batch {
        Batch { buffer: vec![0; CAPACITY], end: 0, messages: Vec::with_capacity(256), mtu }
    }

    pub fn len(&self) -> usize {
        self.messages.len()
    }

    /// Whether the batch fills one segmented send. Each send traverses the network stacks of both kernels once, and
    /// that cost hardly depends on its length, so packets of several reads are collected. The number of packets is
    /// limited, so that the first one does not wait too long.
    pub fn is_full(&self) -> bool {
        let next = self.messages.last().map_or(0, |message| message.len);
        self.end + next > MAX_GROUP_BYTES || self.messages.len() >= MAX_GROUP_PACKETS
    }

    /// Bytes on the wire.
    pub fn bytes(&self) -> usize {
        self.end
    }

    /// Appends a packet and returns the buffer for its data. None if the batch has no space left: send it first.
    pub fn push(&mut self, plain: usize) -> Option<&mut [u8]> {
        let size = padded(plain, self.mtu);
        let start = self.end;
        let len = size + TRANSPORT_OVERHEAD;
        let data = self.buffer.get_mut(start..start + len)?;
        let data = &mut data[TRANSPORT_HEADER..TRANSPORT_HEADER + size];
        // The buffer is reused, and padding must be zero (paper, section 5.4.6).
        data[plain..].fill(0);
        self.end += len;
        self.messages.push(Message { start, len, plain });
        Some(&mut data[..plain])
    }

    /// The packets, before they are encrypted.
    pub fn packets(&self) -> impl Iterator<Item = &[u8]> {
        self.messages.iter().map(|message| {
            let start = message.start + TRANSPORT_HEADER;
            &self.buffer[start..start + message.plain]
        })
    }

    /// Encrypts all packets with consecutive counters from `first` on.
    pub fn seal(&mut self, session: &Session, first: u64) {
        for (message, counter) in self.messages.iter().zip(first..) {
            session.seal(counter, &mut self.buffer[message.start..message.start + message.len]);
        }
    }

    /// The messages in wire format, and how to send them: grouped for `UDP_SEGMENT`, or one by one.
    pub fn wire(&self, grouped: bool) -> (&[u8], Vec<Datagrams>) {
        let mut groups: Vec<Datagrams> = Vec::with_capacity(self.messages.len());
        for message in &self.messages {
            if let Some(group) = groups.last_mut()
                && grouped
                && group.len % group.segment == 0
                && group.len / group.segment < MAX_GROUP_PACKETS
                && message.len <= group.segment
                && group.len + message.len <= MAX_GROUP_BYTES
            {
                group.len += message.len;
            } else {
                groups.push(Datagrams { start: message.start, len: message.len, segment: message.len });
            }
        }
        (&self.buffer[..self.end], groups)
    }

    pub fn clear(&mut self) {
        self.end = 0;
        self.messages.clear();
    }
}

/// Splits a group into single datagrams.
pub fn split(group: &Datagrams) -> Vec<Datagrams> {
    let end = group.start + group.len;
    let starts = (group.start..end).step_by(group.segment);
    starts
        .map(|start| {
            let len = group.segment.min(end - start);
            Datagrams { start, len, segment: len }
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn equal_messages_form_one_group_that_ends_with_a_shorter_one() {
        let mut batch = Batch::new(1420);
        for plain in [1420, 1420, 100, 1420, 1424] {
            batch.push(plain).unwrap();
        }
        let (bytes, groups) = batch.wire(true);
        let lens: Vec<_> = groups.iter().map(|group| (group.len, group.segment)).collect();
        assert_eq!(lens, [(1452 * 2 + 144, 1452), (1452, 1452), (1456, 1456)]);
        assert_eq!(bytes.len(), groups.iter().map(|group| group.len).sum::<usize>());
        assert_eq!(split(&groups[0]).iter().map(|group| group.len).collect::<Vec<_>>(), [1452, 1452, 144]);
    }

    #[test]
    fn a_batch_of_equal_packets_is_full_when_it_fills_one_segmented_send() {
        for (mtu, plain, packets) in [(1420, 1420, 45), (1420, 100, 64), (65_455, 65_400, 1)] {
            let mut batch = Batch::new(mtu);
            while !batch.is_full() {
                batch.push(plain).unwrap();
            }
            assert_eq!((batch.len(), batch.wire(true).1.len()), (packets, 1), "{plain}");
        }
    }

    proptest! {
        #[test]
        fn groups_cover_all_messages_in_order(sizes in proptest::collection::vec(0usize..3000, 0..200)) {
            let mut batch = Batch::new(1420);
            let mut pushed = vec![];
            for size in sizes {
                if batch.push(size).is_some() {
                    pushed.push(padded(size, 1420) + TRANSPORT_OVERHEAD);
                }
            }
            let (_, groups) = batch.wire(true);
            prop_assert!(groups.iter().all(|group| group.len <= MAX_GROUP_BYTES.max(group.segment)));
            let single: Vec<usize> = groups.iter().flat_map(split).map(|group| group.len).collect();
            prop_assert_eq!(single, pushed);
        }
    }
}
