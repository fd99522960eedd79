//! The state that the threads of a device share.

use std::{
    collections::{BTreeMap, HashMap},
    net::SocketAddr,
    os::fd::{AsFd as _, BorrowedFd, OwnedFd},
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
        mpsc::{Receiver, SyncSender},
    },
    time::{Duration, Instant, SystemTime},
};

use arc_swap::ArcSwap;
use parking_lot::Mutex;
use rand::TryRng as _;
use rustix::event::{PollFd, PollFlags, Timespec, poll};

use super::{
    handshakes::HandshakeMessage, pipeline::Pipeline, rx::IncomingBatch, timer_wakeup::TimerWakeup, tx::OutgoingBatch,
};
use crate::{
    Config, Counters, PublicKey, TapOffload, Timers, Tuning,
    allowed::Allowed,
    noise::handshake::Identity,
    peer::{Core, Entropy, Env},
};

/// Properties, descriptors and tables of the device.
pub struct Shared {
    pub name: String,
    pub mac: [u8; 6],
    pub mtu: u32,
    pub listen: SocketAddr,
    pub tap: OwnedFd,
    pub udp: OwnedFd,
    /// An eventfd that becomes readable when the threads have to stop. It wakes waiting threads …
    pub stop_event: OwnedFd,
    /// … and this flag is for threads that never wait.
    pub is_stopping: AtomicBool,
    pub timer_wakeup: TimerWakeup,
    pub tap_offload: TapOffload,
    /// Cleared if the path does not support segmentation.
    pub udp_segment: AtomicBool,
    pub udp_gro: bool,
    pub tuning: Tuning,
    pub timers: Arc<Timers>,
    pub table: ArcSwap<Table>,
    /// The last applied configuration. Locked while a new one is applied.
    pub config: Mutex<Option<Config>>,
    pub counters: AtomicCounters,
    /// The queue of handshake messages.
    pub handshake_sender: SyncSender<HandshakeMessage>,
    pub handshake_receiver: Mutex<Receiver<HandshakeMessage>>,
    /// From the interface to the socket, and back.
    pub outgoing: Pipeline<OutgoingBatch>,
    pub incoming: Pipeline<IncomingBatch>,
    pub started: Instant,
}

/// The identity of the device and its peers. Replaced as a whole.
#[derive(Default)]
pub struct Table {
    pub identity: Option<Arc<Identity>>,
    pub by_slot: HashMap<u32, Arc<RemotePeer>>,
    pub by_key: BTreeMap<PublicKey, Arc<RemotePeer>>,
    pub routes: Allowed<Arc<RemotePeer>>,
}

/// A peer with its endpoint and counters.
pub struct RemotePeer {
    pub public_key: PublicKey,
    pub endpoint: Mutex<Option<SocketAddr>>,
    pub core: Mutex<Core>,
    /// Bytes of authentic messages.
    pub received: AtomicU64,
    pub sent: AtomicU64,
}

/// [`Counters`] that several threads update.
#[derive(Default)]
pub struct AtomicCounters {
    pub packets_sent: AtomicU64,
    pub packets_received: AtomicU64,
    pub no_route: AtomicU64,
    pub malformed_inside: AtomicU64,
    pub queue_dropped: AtomicU64,
    pub send_failed: AtomicU64,
    pub unknown: AtomicU64,
    pub forged: AtomicU64,
    pub replayed: AtomicU64,
    pub wrong_source: AtomicU64,
    pub malformed_peer: AtomicU64,
    pub write_failed: AtomicU64,
    pub handshakes_wrong_mac1: AtomicU64,
    pub handshakes_tried: AtomicU64,
    pub handshakes_refused: AtomicU64,
    pub handshakes_limited: AtomicU64,
    pub cookies_sent: AtomicU64,
}

/// Adds to a counter.
pub fn count(counter: &AtomicU64, by: u64) {
    counter.fetch_add(by, Ordering::Relaxed);
}

impl AtomicCounters {
    pub fn read(&self) -> Counters {
        let get = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        Counters {
            packets_sent: get(&self.packets_sent),
            packets_received: get(&self.packets_received),
            no_route: get(&self.no_route),
            malformed_inside: get(&self.malformed_inside),
            queue_dropped: get(&self.queue_dropped),
            send_failed: get(&self.send_failed),
            unknown: get(&self.unknown),
            forged: get(&self.forged),
            replayed: get(&self.replayed),
            wrong_source: get(&self.wrong_source),
            malformed_peer: get(&self.malformed_peer),
            write_failed: get(&self.write_failed),
            handshakes_wrong_mac1: get(&self.handshakes_wrong_mac1),
            handshakes_tried: get(&self.handshakes_tried),
            handshakes_refused: get(&self.handshakes_refused),
            handshakes_limited: get(&self.handshakes_limited),
            cookies_sent: get(&self.cookies_sent),
        }
    }
}

/// Random numbers from the operating system.
pub struct OsEntropy;

impl Entropy for OsEntropy {
    fn fill(&mut self, bytes: &mut [u8]) {
        // Each call reads from the kernel, so there is no generator state in memory that has to be erased.
        rand::rngs::SysRng.try_fill_bytes(bytes).expect("the operating system gives random numbers");
    }
}

impl Shared {
    /// The time of the protocol: since the creation of the device.
    pub fn now(&self) -> Duration {
        self.started.elapsed()
    }

    /// Calls the protocol with the current time.
    pub fn with_env<T>(&self, step: impl FnOnce(&mut Env<'_>) -> T) -> T {
        let wall = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
        step(&mut Env { now: self.now(), wall, entropy: &mut OsEntropy })
    }

    /// Calls the protocol of a peer with the current time, and schedules its next event.
    pub fn step<T>(&self, remote: &RemotePeer, step: impl FnOnce(&mut Core, &mut Env<'_>) -> T) -> T {
        let (result, due) = {
            let mut core = remote.core.lock();
            (self.with_env(|env| step(&mut core, env)), core.next_due())
        };
        self.timer_wakeup.announce(due);
        result
    }

    /// Waits until `fd` is readable, but not longer than `limit`. False if the threads have to stop.
    pub fn wait(&self, fd: Option<BorrowedFd<'_>>, limit: Option<Duration>) -> bool {
        let limit =
            limit.map(|limit| Timespec { tv_sec: limit.as_secs() as i64, tv_nsec: limit.subsec_nanos().into() });
        let mut fds = vec![PollFd::from_borrowed_fd(self.stop_event.as_fd(), PollFlags::IN)];
        fds.extend(fd.map(|fd| PollFd::from_borrowed_fd(fd, PollFlags::IN)));
        // If a signal interrupts the wait, it just ends earlier.
        let _ = poll(&mut fds, limit.as_ref());
        fds[0].revents().is_empty()
    }
}
