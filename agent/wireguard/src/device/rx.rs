//! From the socket to the interface: receive, decrypt in place, check, coalesce, write. Handshake messages are passed
//! to their own thread.
//!
//! `wg-rx` receives. If nothing more is pending, it also does all other steps. If there is more to receive, it
//! continues to receive while workers do the other steps. Packets are written, and peers are updated, in the order in
//! which the messages were received.

use std::{
    io::IoSlice,
    net::{IpAddr, SocketAddr},
    ops::Range,
    os::fd::AsFd as _,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use arc_swap::Guard;

use super::{
    RETRY_DELAY,
    handshakes::HandshakeMessage,
    pipeline::Stages,
    send::send_messages,
    shared::{RemotePeer, Shared, Table, count},
};
use crate::{
    gso::{
        coalesce::{Coalescer, FRAME_HEADER},
        packet::source,
    },
    noise::{
        message::Message,
        session::{Refused, Session},
    },
    peer::Outbox,
    sys::receive::{Inbox, Received},
};

/// The messages of one receive call.
pub struct IncomingBatch {
    inbox: Inbox,
    coalescer: Coalescer,
    /// The updates for the peers.
    activity: Vec<SessionActivity>,
}

/// A sequence of authentic messages of one session from one address.
struct SessionActivity {
    remote: Arc<RemotePeer>,
    index: u32,
    from: SocketAddr,
    bytes: u64,
    /// Messages with data.
    packets: u64,
}

/// The pipeline stages of received batches.
struct IncomingStages<'a> {
    shared: &'a Shared,
}

impl Stages<IncomingBatch> for IncomingStages<'_> {
    fn process(&self, batch: &mut IncomingBatch) {
        let (buffer, received) = batch.inbox.parts();
        let mut reader = Reader {
            shared: self.shared,
            table: self.shared.table.load(),
            coalescer: &mut batch.coalescer,
            activity: &mut batch.activity,
            current: None,
        };
        for message in received {
            reader.datagrams(buffer, message);
        }
        batch.coalescer.finish(buffer);
    }

    fn finish(&self, batch: &mut IncomingBatch) {
        let (buffer, _) = batch.inbox.parts();
        let refused =
            batch.coalescer.frames().filter(|(header, parts)| !write(self.shared, header, buffer, parts)).count();
        count(&self.shared.counters.write_failed, refused as u64);
        batch.coalescer.clear();
        for activity in batch.activity.drain(..) {
            update_peer(self.shared, &activity);
        }
    }
}

/// A worker thread; runs until the device is stopped.
pub fn run_worker(shared: &Shared) {
    shared.incoming.run_worker(&IncomingStages { shared });
}

/// The thread that receives; runs until the device is stopped.
pub fn run(shared: &Shared) {
    let stages = IncomingStages { shared };
    let pipeline = &shared.incoming;
    // Jobs that remain after a panic.
    pipeline.drain(&stages);
    let mut batch = empty_batch(shared, &stages);
    while !shared.is_stopping.load(Ordering::Relaxed) {
        match batch.inbox.receive(shared.udp.as_fd()) {
            Ok(()) => {
                // There was more to receive, so the previous batch is left to the workers.
                pipeline.wake_worker();
                pipeline.push(batch);
                batch = empty_batch(shared, &stages);
            }
            Err(error) if error.kind() == std::io::ErrorKind::WouldBlock => {
                if !pipeline.drain(&stages) && !shared.wait(Some(shared.udp.as_fd()), None) {
                    break;
                }
            }
            // The socket reports errors of earlier sends here. They say nothing about receiving.
            Err(_) => {
                pipeline.drain(&stages);
                if !shared.wait(None, Some(RETRY_DELAY)) {
                    break;
                }
            }
        }
    }
    pipeline.drain(&stages);
}

/// Returns an empty batch.
fn empty_batch(shared: &Shared, stages: &IncomingStages<'_>) -> IncomingBatch {
    shared.incoming.empty_job(stages, || IncomingBatch {
        inbox: Inbox::new(),
        coalescer: Coalescer::new(shared.tap_offload, &shared.tuning.vxlan_ports, shared.mac),
        activity: vec![],
    })
}

/// Decrypts and checks messages.
struct Reader<'a> {
    shared: &'a Shared,
    table: Guard<Arc<Table>>,
    coalescer: &'a mut Coalescer,
    activity: &'a mut Vec<SessionActivity>,
    current: Option<CurrentSession>,
}

/// The session of the previous message, and what it received in this batch.
struct CurrentSession {
    index: u32,
    remote: Arc<RemotePeer>,
    session: Arc<Session>,
    /// Bytes of authentic messages.
    bytes: u64,
    /// Messages with data, and how many of those packets were accepted.
    packets: u64,
    accepted: u64,
    /// The last inner source address that was found to belong to the peer.
    source: Option<IpAddr>,
}

impl Reader<'_> {
    /// Handles datagrams of one sender.
    fn datagrams(&mut self, buffer: &mut [u8], received: &Received) {
        let now = self.shared.now();
        let end = received.start + received.len;
        for start in (received.start..end).step_by(received.segment) {
            let range = start..(start + received.segment).min(end);
            match Message::parse(&buffer[range.clone()]) {
                Some(Message::Transport { receiver, counter }) => {
                    self.transport(buffer, range, receiver, counter, received.from, now);
                }
                Some(_) => {
                    let message = HandshakeMessage::new(&buffer[range], received.from);
                    if message.is_none_or(|message| self.shared.handshake_sender.try_send(message).is_err()) {
                        count(&self.shared.counters.handshakes_limited, 1);
                    }
                }
                None => count(&self.shared.counters.unknown, 1),
            }
        }
        self.finish_session(received.from);
    }

    fn transport(
        &mut self,
        buffer: &mut [u8],
        range: Range<usize>,
        index: u32,
        counter: u64,
        from: SocketAddr,
        now: Duration,
    ) {
        let counters = &self.shared.counters;
        if self.current.as_ref().is_none_or(|current| current.index != index) {
            self.finish_session(from);
            self.current = self.table.by_slot.get(&(index >> 8)).and_then(|remote| {
                let session = remote.core.lock().session(index, now)?;
                Some(CurrentSession {
                    index,
                    remote: remote.clone(),
                    session,
                    bytes: 0,
                    packets: 0,
                    accepted: 0,
                    source: None,
                })
            });
        }
        let Some(current) = &mut self.current else { return count(&counters.unknown, 1) };
        let message = &mut buffer[range.clone()];
        let limit = self.shared.timers.reject_after_messages;
        let data = match current.session.open(message, counter, limit) {
            Ok(data) => range.start + data.start..range.start + data.end,
            Err(Refused::Forged) => return count(&counters.forged, 1),
            Err(Refused::Replayed) => return count(&counters.replayed, 1),
        };
        current.bytes += range.len() as u64;
        if data.is_empty() {
            return;
        }
        current.packets += 1;
        let Some((len, source)) = source(&buffer[data.clone()]) else { return count(&counters.malformed_peer, 1) };
        if current.source != Some(source) {
            if !self.table.routes.find(source).is_some_and(|owner| Arc::ptr_eq(owner, &current.remote)) {
                return count(&counters.wrong_source, 1);
            }
            current.source = Some(source);
        }
        current.accepted += 1;
        self.coalescer.add(buffer, data.start..data.start + len);
    }

    fn finish_session(&mut self, from: SocketAddr) {
        let Some(current) = self.current.take().filter(|current| current.bytes > 0) else { return };
        count(&self.shared.counters.packets_received, current.accepted);
        let CurrentSession { remote, index, bytes, packets, .. } = current;
        self.activity.push(SessionActivity { remote, index, from, bytes, packets });
    }
}

/// Updates the timers, the counters and the endpoint of the peer.
fn update_peer(shared: &Shared, activity: &SessionActivity) {
    let remote = &activity.remote;
    count(&remote.received, activity.bytes);
    *remote.endpoint.lock() = Some(activity.from);
    let mut out = Outbox::new();
    shared.step(remote, |core, env| core.received(activity.index, activity.packets > 0, env, &mut out));
    send_messages(shared, remote, &out);
}

/// Writes one frame. False if the interface refuses it.
fn write(shared: &Shared, header: &[u8; FRAME_HEADER], buffer: &[u8], parts: &[Range<usize>]) -> bool {
    let mut slices = Vec::with_capacity(parts.len() + 1);
    slices.push(IoSlice::new(header));
    slices.extend(parts.iter().map(|part| IoSlice::new(&buffer[part.clone()])));
    rustix::io::writev(&shared.tap, &slices).is_ok()
}
