//! Sending to a peer: batches with `UDP_SEGMENT`, and single protocol messages.

use std::{
    io,
    os::fd::AsFd as _,
    sync::{Arc, atomic::Ordering},
};

use super::{
    batch::{Batch, split},
    shared::{RemotePeer, Shared, count},
};
use crate::{
    noise::session::Session,
    peer::Outbox,
    sys::send::{Datagrams, send},
};

/// The session for a batch and its first counter. None if there is no session: then the packets are queued for the
/// peer.
pub fn reserve(shared: &Shared, remote: &RemotePeer, batch: &Batch) -> Option<(Arc<Session>, u64)> {
    let packets = batch.len() as u64;
    let mut out = Outbox::new();
    let reserved = shared.step(remote, |core, env| {
        let reserved = core.prepare_send(packets, env, &mut out);
        if reserved.is_none() {
            for packet in batch.packets() {
                core.queue(packet);
            }
            count(&shared.counters.queue_dropped, core.take_dropped());
        }
        reserved
    });
    count(&shared.counters.packets_sent, packets);
    send_messages(shared, remote, &out);
    reserved
}

/// Sends the messages that the protocol has produced.
pub fn send_messages(shared: &Shared, remote: &RemotePeer, out: &Outbox) {
    if out.is_empty() {
        return;
    }
    let Some(to) = *remote.endpoint.lock() else {
        count(&shared.counters.send_failed, out.len() as u64);
        return;
    };
    for message in out {
        count(&remote.sent, message.len() as u64);
        send_to(shared, to, message);
    }
}

/// Sends one datagram without waiting. The datagram is dropped if the buffer of the socket is full.
pub fn send_to(shared: &Shared, to: std::net::SocketAddr, message: &[u8]) {
    let group = Datagrams { start: 0, len: message.len(), segment: message.len() };
    if send(shared.udp.as_fd(), shared.listen.is_ipv6(), to, message, &[group], false).is_err() {
        count(&shared.counters.send_failed, 1);
    }
}

/// Sends an encrypted batch to the current endpoint of the peer.
pub fn send_batch(shared: &Shared, remote: &RemotePeer, batch: &Batch) {
    let Some(to) = *remote.endpoint.lock() else {
        count(&shared.counters.send_failed, batch.len() as u64);
        return;
    };
    count(&remote.sent, batch.bytes() as u64);
    let (bytes, groups) = batch.wire(shared.udp_segment.load(Ordering::Relaxed));
    let mut left = groups.as_slice();
    while let Some(group) = left.first() {
        // Waits while the socket buffer is full. Meanwhile the queue of the interface fills up, which slows down the
        // senders.
        match send(shared.udp.as_fd(), shared.listen.is_ipv6(), to, bytes, left, true) {
            Ok(sent) => left = &left[sent.max(1).min(left.len())..],
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => {
                if group.needs_segmentation() && is_segmentation_error(shared, &error) {
                    send_one_by_one(shared, to, bytes, group);
                } else {
                    count(&shared.counters.send_failed, group.len.div_ceil(group.segment) as u64);
                }
                left = &left[1..];
            }
        }
    }
}

/// Whether the error concerns segmentation, so that the datagrams can be sent one by one. Turns segmentation off if the
/// path does not support it at all.
fn is_segmentation_error(shared: &Shared, error: &io::Error) -> bool {
    match error.raw_os_error() {
        // The link has no checksum offload, or the kernel has no UDP segmentation (udp(7)).
        Some(libc::EIO | libc::EOPNOTSUPP | libc::ENOPROTOOPT) => {
            if shared.udp_segment.swap(false, Ordering::Relaxed) {
                tracing::warn!(interface = %shared.name, "UDP segmentation is not available, sending datagrams one by \
                                                          one: {error}");
            }
            true
        }
        // A datagram exceeds the MTU of the path. Sent alone, it is fragmented by IP.
        Some(libc::EINVAL | libc::EMSGSIZE) => true,
        _ => false,
    }
}

fn send_one_by_one(shared: &Shared, to: std::net::SocketAddr, bytes: &[u8], group: &Datagrams) {
    let single = split(group);
    let mut left = single.as_slice();
    while !left.is_empty() {
        match send(shared.udp.as_fd(), shared.listen.is_ipv6(), to, bytes, left, true) {
            Ok(sent) => left = &left[sent.max(1).min(left.len())..],
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(_) => {
                count(&shared.counters.send_failed, 1);
                left = &left[1..];
            }
        }
    }
}
