//! From the interface to the socket: read, segment, encrypt, send.
//!
//! `wg-tx` reads and segments. If nothing more is pending, it also encrypts and sends, so that a packet on an idle link
//! wakes only one thread. If there is more to read, it continues to read while workers encrypt and send. Batches are
//! sent in the order in which they were read, which preserves the order within each flow.

use std::{
    os::fd::AsFd as _,
    sync::{Arc, atomic::Ordering},
};

use rustix::io::Errno;

use super::{
    RETRY_DELAY,
    batch::Batch,
    pipeline::Stages,
    send::{reserve, send_batch},
    shared::{RemotePeer, Shared, count},
};
use crate::{
    gso::{coalesce::FRAME_HEADER, packet::destination, segment::Segmenter, virtio::Offload},
    noise::session::Session,
    sys::tap::VNET_HEADER,
};

/// Frames per batch. Without the limit the first packet would wait as long as small ones keep coming.
const MAX_READS: usize = 64;

/// A batch for one peer.
pub struct OutgoingBatch {
    batch: Batch,
    to: Option<Recipient>,
}

struct Recipient {
    remote: Arc<RemotePeer>,
    /// Encrypts the batch.
    session: Arc<Session>,
    first_counter: u64,
}

/// The pipeline stages of batches to send.
struct OutgoingStages<'a> {
    shared: &'a Shared,
}

impl Stages<OutgoingBatch> for OutgoingStages<'_> {
    fn process(&self, outgoing: &mut OutgoingBatch) {
        if let Some(to) = &outgoing.to {
            outgoing.batch.seal(&to.session, to.first_counter);
        }
    }

    fn finish(&self, outgoing: &mut OutgoingBatch) {
        // Drops the reference to the session too, because its keys are erased when the last reference is dropped.
        if let Some(Recipient { remote, .. }) = outgoing.to.take() {
            send_batch(self.shared, &remote, &outgoing.batch);
        }
        outgoing.batch.clear();
    }
}

/// A worker thread; runs until the device is stopped.
pub fn run_worker(shared: &Shared) {
    shared.outgoing.run_worker(&OutgoingStages { shared });
}

/// The thread that reads; runs until the device is stopped.
pub fn run(shared: &Shared) {
    let mut sender = Sender::new(shared);
    let mut frame = vec![0; FRAME_HEADER + (1 << 16)];
    let mut has_failed = false;
    // Jobs that remain after a panic.
    sender.drain();
    while !shared.is_stopping.load(Ordering::Relaxed) {
        match rustix::io::read(&shared.tap, &mut frame) {
            Ok(len) => {
                sender.frame(&mut frame[..len]);
                has_failed = false;
            }
            Err(Errno::INTR) => {}
            Err(Errno::AGAIN) => {
                if !sender.drain() && !shared.wait(Some(shared.tap.as_fd()), None) {
                    break;
                }
            }
            Err(error) => {
                if !has_failed {
                    tracing::error!(interface = %shared.name, "reading the interface: {error}");
                }
                has_failed = true;
                sender.drain();
                if !shared.wait(None, Some(RETRY_DELAY)) {
                    break;
                }
            }
        }
    }
    sender.drain();
}

struct Sender<'a> {
    shared: &'a Shared,
    stages: OutgoingStages<'a>,
    outgoing: OutgoingBatch,
    to: Option<Arc<RemotePeer>>,
    reads: usize,
}

impl<'a> Sender<'a> {
    fn new(shared: &'a Shared) -> Sender<'a> {
        let stages = OutgoingStages { shared };
        let outgoing = empty_batch(shared, &stages);
        Sender { shared, stages, outgoing, to: None, reads: 0 }
    }

    fn frame(&mut self, frame: &mut [u8]) {
        // There was more to read, so the previous batch is left to the workers.
        self.shared.outgoing.wake_worker();
        let counters = &self.shared.counters;
        let Some((head, packet)) = frame.split_at_mut_checked(FRAME_HEADER) else {
            return count(&counters.malformed_inside, 1);
        };
        let Some(to) = destination(packet) else {
            return count(&counters.malformed_inside, 1);
        };
        let table = self.shared.table.load();
        let Some(remote) = table.routes.find(to) else {
            return count(&counters.no_route, 1);
        };
        if self.to.as_ref().is_some_and(|old| !Arc::ptr_eq(old, remote)) {
            self.flush();
        }
        if self.to.is_none() {
            self.to = Some(remote.clone());
        }
        let offload = head.first_chunk::<VNET_HEADER>().and_then(Offload::parse);
        let Some(mut segmenter) = offload.and_then(|offload| Segmenter::new(offload, packet)) else {
            return count(&counters.malformed_inside, 1);
        };
        while let Some(len) = segmenter.next_len() {
            if self.outgoing.batch.is_full() {
                self.submit(remote);
            } else if let Some(slot) = self.outgoing.batch.push(len) {
                segmenter.write(slot);
            } else if self.outgoing.batch.len() > 0 {
                self.submit(remote);
            } else {
                // The packet is larger than an empty batch, which no valid packet is.
                return count(&counters.malformed_inside, 1);
            }
        }
        self.reads += 1;
        if self.outgoing.batch.is_full() || self.reads >= MAX_READS {
            self.flush();
        }
    }

    fn flush(&mut self) {
        if let Some(remote) = self.to.take() {
            self.submit(&remote);
        }
        self.reads = 0;
    }

    /// Assigns counters to the batch and adds it to the pipeline. Without a session the packets are queued for the
    /// peer.
    fn submit(&mut self, remote: &Arc<RemotePeer>) {
        if self.outgoing.batch.len() == 0 {
            return;
        }
        match reserve(self.shared, remote, &self.outgoing.batch) {
            Some((session, first)) => {
                self.outgoing.to = Some(Recipient { remote: remote.clone(), session, first_counter: first });
                let next = empty_batch(self.shared, &self.stages);
                self.shared.outgoing.push(std::mem::replace(&mut self.outgoing, next));
            }
            None => self.outgoing.batch.clear(),
        }
    }

    /// Executes all steps that this thread can do. False if there were none.
    fn drain(&mut self) -> bool {
        self.flush();
        self.shared.outgoing.drain(&self.stages)
    }
}

/// Returns an empty batch.
fn empty_batch(shared: &Shared, stages: &OutgoingStages<'_>) -> OutgoingBatch {
    shared.outgoing.empty_job(stages, || OutgoingBatch { batch: Batch::new(shared.mtu as usize), to: None })
}
