//! The device: interface, socket, peer table, and the threads that carry packets between them.
//!
//! ```text
//! interface --read--> tx: segment |pipeline: encrypt, in order --sendmmsg--> socket
//! interface <-writev-- in order, decrypt, check, coalesce :pipeline| rx <--recvmmsg-- socket
//!                      handshakes: answers handshake messages <--bounded queue-- rx
//!                      timers: events of each peer --sendmmsg--> socket
//! ```

mod batch;
mod configure;
mod handover;
mod handshakes;
mod pipeline;
mod rx;
mod send;
mod shared;
mod timer_wakeup;
mod timers;
mod tx;

use std::{
    fmt,
    net::SocketAddr,
    os::fd::{AsFd as _, OwnedFd},
    panic::{AssertUnwindSafe, catch_unwind},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    thread::JoinHandle,
    time::{Duration, Instant, SystemTime},
};

use rustix::event::{EventfdFlags, eventfd};
use zeroize::Zeroizing;

use self::{
    configure::{PeerTimes, configure},
    handover::{restore, save},
    handshakes::HandshakeMessage,
    pipeline::Pipeline,
    send::send_messages,
    shared::Shared,
    timer_wakeup::TimerWakeup,
};
use crate::{
    Config, Error, Offloads, Options, PeerStatus, Status, TapOffload, Tuning,
    peer::Outbox,
    sys::{socket, tap},
};

/// Delay after an error of the interface or the socket, which may be temporary.
const RETRY_DELAY: Duration = Duration::from_millis(50);

/// Everything that another process needs to continue a device: duplicated descriptors, and the state without session
/// keys.
///
/// The state contains the private key. Pass it only to a trusted process, and never write it to a disk.
pub struct Handover {
    /// The interface and the socket, in this order.
    pub fds: Vec<OwnedFd>,
    /// Opaque, with a format version.
    pub state: Vec<u8>,
}

impl fmt::Debug for Handover {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Handover").field("fds", &self.fds).finish_non_exhaustive()
    }
}

/// A WireGuard device. Dropping it stops its threads. The interface is removed when the last copy of its descriptor is
/// closed.
pub struct Device {
    shared: Arc<Shared>,
    threads: Vec<JoinHandle<()>>,
}

/// The components of a device, newly created or taken over.
struct Parts {
    name: String,
    listen: SocketAddr,
    mtu: u32,
    tap: OwnedFd,
    udp: OwnedFd,
    offloads: Offloads,
    tuning: Tuning,
}

/// Restarts the loop of a thread after a panic. No input is known to cause one, but a single message must never be able
/// to stop all traffic of a node.
fn run_guarded(name: &'static str, shared: &Shared, run: fn(&Shared)) {
    while catch_unwind(AssertUnwindSafe(|| run(shared))).is_err() {
        tracing::error!(interface = %shared.name, thread = name, "a thread of the device panicked and was restarted");
        if !shared.wait(None, Some(RETRY_DELAY)) {
            return;
        }
    }
}

/// The name of a thread and its function.
type Thread = (&'static str, fn(&Shared));

impl Device {
    /// Creates the interface in the network namespace of the calling thread, opens the socket and starts the threads.
    /// The caller adds addresses and sets the interface up. Until [`Device::configure`] is called, there are no peers.
    ///
    /// # Errors
    /// If an option is out of range, or the kernel refuses an operation.
    pub fn open(options: &Options) -> Result<Device, Error> {
        Device::open_with(options, Tuning::default())
    }

    /// Like [`Device::open`], with other constants for tests and measurements.
    ///
    /// # Errors
    /// See [`Device::open`].
    pub fn open_with(options: &Options, tuning: Tuning) -> Result<Device, Error> {
        check(options)?;
        let socket = socket::open(options.listen, tuning.offload.udp).map_err(|(step, source)| Error::Socket {
            listen: options.listen,
            step,
            source,
        })?;
        let (tap, offload) = tap::open(&options.name, options.mtu, tuning.offload.tap)
            .map_err(|(step, source)| Error::Interface { name: options.name.clone(), step, source })?;
        let offloads = Offloads { tap: offload, udp_segment: socket.udp_segment, udp_gro: socket.udp_gro };
        let name = options.name.clone();
        let listen = socket.listen;
        let mtu = options.mtu;
        let mut device = Device::new(Parts { name, listen, mtu, tap, udp: socket.fd, offloads, tuning })?;
        device.start()?;
        Ok(device)
    }

    /// Continues the device of another process. Handshakes with all peers whose endpoint is known start at once,
    /// because sessions are not handed over: a counter that is used twice with the same key would break the encryption.
    ///
    /// # Errors
    /// If the state has an unknown version, or the descriptors are not a TAP and a UDP socket.
    pub fn adopt(handover: Handover) -> Result<Device, Error> {
        Device::adopt_with(handover, Tuning::default())
    }

    /// Like [`Device::adopt`], with other constants for tests and measurements.
    ///
    /// # Errors
    /// See [`Device::adopt`].
    pub fn adopt_with(handover: Handover, tuning: Tuning) -> Result<Device, Error> {
        let refused = |reason| Error::Handover { reason };
        let state = Zeroizing::new(handover.state);
        let restored = restore(&state)?;
        let [tap, udp]: [OwnedFd; 2] = handover.fds.try_into().map_err(|_| refused("two descriptors are expected"))?;
        let (name, _) = tap::identity(tap.as_fd()).map_err(|_| refused("the first descriptor is not a TAP"))?;
        let listen = socket::address(udp.as_fd()).map_err(|_| refused("the second descriptor is not a UDP socket"))?;
        let saved = &restored.saved;
        let steps = [TapOffload::None, TapOffload::Tso, TapOffload::Uso, TapOffload::Tunnel];
        let offloads = Offloads {
            tap: *steps.get(usize::from(saved.tap)).ok_or(refused("the offload is unknown to this version"))?,
            udp_segment: saved.udp_segment,
            udp_gro: saved.udp_gro,
        };
        let mut device = Device::new(Parts { name, listen, mtu: saved.mtu, tap, udp, offloads, tuning })?;
        if let Some((config, endpoints)) = restored.config {
            let keys: Vec<_> = config.peers.iter().map(|peer| peer.public_key).collect();
            configure(&device.shared, config, &restored.times)?;
            device.start_handshakes(&keys, &endpoints);
        }
        device.start()?;
        Ok(device)
    }

    fn new(parts: Parts) -> Result<Device, Error> {
        let (_, mac) = tap::identity(parts.tap.as_fd()).map_err(|source| Error::Interface {
            name: parts.name.clone(),
            step: "reading its MAC address",
            source,
        })?;
        let stop_event = eventfd(0, EventfdFlags::CLOEXEC | EventfdFlags::NONBLOCK)
            .map_err(|error| Error::Thread { name: "wake-up", source: error.into() })?;
        let timer_wakeup =
            TimerWakeup::new().map_err(|error| Error::Thread { name: "timer wake-up", source: error.into() })?;
        let (handshake_sender, handshake_receiver) = handshakes::queue();
        // One job for the reader, one for each worker, and some that wait or are done: on a busy machine the kernel may
        // suspend the thread that has the next job in order.
        let max_jobs = 4 * parts.tuning.workers() + 1;
        let shared = Shared {
            name: parts.name,
            mac,
            mtu: parts.mtu,
            listen: parts.listen,
            tap: parts.tap,
            udp: parts.udp,
            stop_event,
            timer_wakeup,
            is_stopping: AtomicBool::new(false),
            tap_offload: parts.offloads.tap,
            udp_segment: AtomicBool::new(parts.offloads.udp_segment),
            udp_gro: parts.offloads.udp_gro,
            timers: Arc::new(parts.tuning.timers.clone()),
            tuning: parts.tuning,
            table: Default::default(),
            config: Default::default(),
            counters: Default::default(),
            handshake_sender,
            handshake_receiver: handshake_receiver.into(),
            outgoing: Pipeline::new(max_jobs),
            incoming: Pipeline::new(max_jobs),
            started: Instant::now(),
        };
        Ok(Device { shared: Arc::new(shared), threads: vec![] })
    }

    /// Starts the threads. They end when the device is dropped, even if only some of them could be started.
    fn start(&mut self) -> Result<(), Error> {
        let mut threads: Vec<Thread> = vec![
            ("wg-tx", tx::run),
            ("wg-rx", rx::run),
            ("wg-handshakes", handshakes::run),
            ("wg-timers", timers::run),
        ];
        for _ in 0..self.shared.tuning.workers() {
            threads.extend::<[Thread; 2]>([("wg-tx-worker", tx::run_worker), ("wg-rx-worker", rx::run_worker)]);
        }
        for (name, run) in threads {
            let shared = self.shared.clone();
            let thread = std::thread::Builder::new().name(name.into()).spawn(move || run_guarded(name, &shared, run));
            self.threads.push(thread.map_err(|source| Error::Thread { name, source })?);
        }
        Ok(())
    }

    /// Starts handshakes with all peers whose endpoint is known.
    fn start_handshakes(&self, keys: &[crate::PublicKey], endpoints: &[Option<SocketAddr>]) {
        let table = self.shared.table.load();
        for (key, endpoint) in keys.iter().zip(endpoints) {
            let (Some(remote), Some(endpoint)) = (table.by_key.get(key), endpoint) else { continue };
            *remote.endpoint.lock() = Some(*endpoint);
            let mut out = Outbox::new();
            self.shared.step(remote, |core, env| core.start_handshake_now(env, &mut out));
            send_messages(&self.shared, remote, &out);
        }
    }

    /// Duplicates the descriptors and saves the state for [`Device::adopt`]. This device keeps running until
    /// [`Device::stop`].
    ///
    /// # Errors
    /// If the process has reached its limit of descriptors.
    pub fn handover(&self) -> Result<Handover, Error> {
        let copy = |fd: &OwnedFd| fd.try_clone().map_err(|source| Error::Duplicate { source });
        Ok(Handover { fds: vec![copy(&self.shared.tap)?, copy(&self.shared.udp)?], state: save(&self.shared) })
    }

    /// Applies a complete configuration. Sessions of peers whose keys do not change continue.
    ///
    /// # Errors
    /// If the configuration is inconsistent. Nothing is changed in that case.
    pub fn configure(&self, config: Config) -> Result<(), Error> {
        configure(&self.shared, config, &PeerTimes::new())
    }

    /// The current state and all counters.
    pub fn status(&self) -> Status {
        let shared = &*self.shared;
        let now = shared.now();
        let wall = SystemTime::now();
        let peers = shared.table.load();
        let peers = peers.by_key.values().map(|remote| {
            let handshake_age = remote.core.lock().latest_handshake().map(|at| now.saturating_sub(at));
            PeerStatus {
                public_key: remote.public_key,
                endpoint: *remote.endpoint.lock(),
                latest_handshake: handshake_age.and_then(|age| wall.checked_sub(age)),
                handshake_age,
                received_bytes: remote.received.load(Ordering::Relaxed),
                sent_bytes: remote.sent.load(Ordering::Relaxed),
            }
        });
        Status {
            name: shared.name.clone(),
            listen: shared.listen,
            offloads: Offloads {
                tap: shared.tap_offload,
                udp_segment: shared.udp_segment.load(Ordering::Relaxed),
                udp_gro: shared.udp_gro,
            },
            counters: shared.counters.read(),
            peers: peers.collect(),
        }
    }

    /// Stops the threads. The interface remains if its descriptor was handed over.
    pub fn stop(self) {
        drop(self);
    }
}

impl Drop for Device {
    fn drop(&mut self) {
        self.shared.is_stopping.store(true, Ordering::Relaxed);
        // The write cannot fail, because nothing else adds to the counter of the eventfd.
        let _ = rustix::io::write(&self.shared.stop_event, &1u64.to_ne_bytes());
        self.shared.outgoing.close();
        self.shared.incoming.close();
        // If the queue is full, the thread is awake anyway.
        if let Some(message) = HandshakeMessage::new(&[], self.shared.listen) {
            let _ = self.shared.handshake_sender.try_send(message);
        }
        for thread in self.threads.drain(..) {
            if thread.join().is_err() {
                tracing::error!(interface = %self.shared.name, "a thread of the device ended with a panic");
            }
        }
    }
}

impl fmt::Debug for Device {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Device")
            .field("name", &self.shared.name)
            .field("listen", &self.shared.listen)
            .finish_non_exhaustive()
    }
}

fn check(options: &Options) -> Result<(), Error> {
    let name = &options.name;
    let bad = |c: char| c == '/' || c == ':' || c == '%' || c.is_whitespace() || c.is_control();
    if name.is_empty() || name.len() > 15 || name == "." || name == ".." || name.contains(bad) {
        return Err(Error::Name { name: name.clone() });
    }
    if !(1280..=65455).contains(&options.mtu) {
        return Err(Error::Mtu { mtu: options.mtu });
    }
    Ok(())
}
