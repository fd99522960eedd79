//! The name server of one sandbox: its sockets and the tasks that serve them.

use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddrV4, UdpSocket};
use std::os::fd::{AsFd, OwnedFd};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use hickory_proto::op::ResponseCode;
use rand::rngs::SmallRng;
use rustix::net::{AddressFamily, SocketFlags, SocketType, bind, listen, socket_with, sockopt};
use tokio::io::unix::AsyncFd;
use tokio::io::{AsyncReadExt, AsyncWriteExt, Interest};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Semaphore, watch};
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::dns::fast_path::Question;
use crate::dns::forward::{Forwarder, frame};
use crate::dns::message::{Parsed, Request, Transport, parse};
use crate::dns::resolve::{Decision, decide};
use crate::dns::zone::{ZoneKey, Zones};
use crate::spec::DnsPorts;
use crate::sys::datagrams::{self, Inbox, Outbox};

/// Address of the name server in every sandbox, as in Docker.
pub const ADDRESS: Ipv4Addr = Ipv4Addr::new(127, 0, 0, 11);
/// Open TCP streams per sandbox.
const MAX_STREAMS: usize = 64;
/// Time after which an idle stream is closed (RFC 7766 section 6.2.3 recommends seconds).
pub const IDLE_TIMEOUT: Duration = Duration::from_secs(10);
/// Forwarded queries of one sandbox at the same time: a quarter of the node's limit, so that no sandbox can use it up.
const MAX_FORWARDS: usize = 256;
/// Receive calls in a row before other tasks get their turn.
const MAX_BATCHES: usize = 8;
/// Longest accepted datagram in bytes. No stub resolver sends longer queries.
const MAX_QUESTION: usize = 4096;
/// Connections that wait to be accepted.
const BACKLOG: i32 = 128;

#[derive(Debug)]
pub struct Sockets {
    /// Registered for reads only: write readiness would wake the task after every reply.
    udp: AsyncFd<UdpSocket>,
    tcp: TcpListener,
}

/// The sockets of a name server, before a runtime watches them.
#[derive(Debug)]
pub struct BoundSockets {
    pub udp: OwnedFd,
    pub tcp: OwnedFd,
}

/// Opens the sockets in the calling thread's network namespace; with random ports if `ports` is `None`. The loopback
/// link may still be down.
///
/// # Errors
/// Errors of bind(2): the ports may be in use.
pub fn open(ports: Option<DnsPorts>) -> io::Result<BoundSockets> {
    let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
    let udp = socket_with(AddressFamily::INET, SocketType::DGRAM, flags, None)?;
    let tcp = socket_with(AddressFamily::INET, SocketType::STREAM, flags, None)?;
    // Closed streams of a predecessor must not block the port.
    sockopt::set_socket_reuseaddr(&tcp, true)?;
    for (socket, port) in [(&udp, ports.map(|p| p.udp)), (&tcp, ports.map(|p| p.tcp))] {
        sockopt::set_ip_freebind(socket, true)?;
        bind(socket, &SocketAddrV4::new(ADDRESS, port.unwrap_or(0)))?;
    }
    listen(&tcp, BACKLOG)?;
    Ok(BoundSockets { udp, tcp })
}

impl Sockets {
    /// Registers open sockets with the current runtime.
    pub fn new(BoundSockets { udp, tcp }: BoundSockets) -> io::Result<Self> {
        let udp = UdpSocket::from(udp);
        let tcp = std::net::TcpListener::from(tcp);
        udp.set_nonblocking(true)?;
        tcp.set_nonblocking(true)?;
        let udp = datagrams::watch(udp, Interest::READABLE)?;
        Ok(Self { udp, tcp: TcpListener::from_std(tcp)? })
    }

    pub fn ports(&self) -> io::Result<DnsPorts> {
        Ok(DnsPorts { udp: self.udp.get_ref().local_addr()?.port(), tcp: self.tcp.local_addr()?.port() })
    }
}

/// The settings of one sandbox.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Settings {
    /// Zones to search, in order.
    pub zones: Vec<ZoneKey>,
    /// Servers for other names; empty for the node's servers.
    pub servers: Vec<IpAddr>,
    /// The file that holds the sandbox's namespace, from which its own servers are queried.
    pub netns: Option<PathBuf>,
}

/// The running name server of one sandbox. Dropping it closes everything at once, so that it does not keep the
/// namespace alive.
#[derive(Debug)]
pub struct Server {
    shared: Arc<Shared>,
    settings: watch::Sender<Arc<Settings>>,
    ports: DnsPorts,
    /// Whether queries in progress may be completed after the drop.
    draining: bool,
}

#[derive(Debug)]
struct Shared {
    sockets: Sockets,
    settings: watch::Receiver<Arc<Settings>>,
    zones: watch::Receiver<Arc<Zones>>,
    forwarder: Arc<Forwarder>,
    forwards: Arc<Semaphore>,
    streams: Arc<Semaphore>,
    /// Accept no more queries.
    stop: CancellationToken,
    /// Abort queries in progress.
    close: CancellationToken,
    tasks: TaskTracker,
}

impl Server {
    /// Starts serving. All tasks are registered in `tasks`, so that the owner can wait for queries in progress.
    pub fn start(
        sockets: Sockets,
        settings: Settings,
        zones: watch::Receiver<Arc<Zones>>,
        forwarder: Arc<Forwarder>,
        tasks: &TaskTracker,
    ) -> io::Result<Self> {
        let ports = sockets.ports()?;
        let (sender, receiver) = watch::channel(Arc::new(settings));
        let shared = Arc::new(Shared {
            sockets,
            settings: receiver,
            zones,
            forwarder,
            forwards: Arc::new(Semaphore::new(MAX_FORWARDS)),
            streams: Arc::new(Semaphore::new(MAX_STREAMS)),
            stop: CancellationToken::new(),
            close: CancellationToken::new(),
            tasks: tasks.clone(),
        });
        tasks.spawn(until(shared.stop.clone(), serve_udp(shared.clone())));
        tasks.spawn(until(shared.stop.clone(), serve_tcp(shared.clone())));
        Ok(Self { shared, settings: sender, ports, draining: false })
    }

    pub fn ports(&self) -> DnsPorts {
        self.ports
    }

    /// Changes the settings for further queries.
    pub fn set(&self, settings: Settings) {
        self.settings.send_replace(Arc::new(settings));
    }

    /// Accepts no more queries, but answers those in progress, and serves open streams until they are idle.
    pub fn drain(mut self) {
        self.draining = true;
    }

    /// The sockets, to be passed to a successor.
    pub fn fds(&self) -> [OwnedFdRef; 2] {
        [OwnedFdRef(self.shared.clone(), Transport::Udp), OwnedFdRef(self.shared.clone(), Transport::Tcp)]
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.shared.stop.cancel();
        if !self.draining {
            self.shared.close.cancel();
        }
    }
}

/// A socket of a server, which stays open while this value exists.
#[derive(Debug, Clone)]
pub struct OwnedFdRef(Arc<Shared>, Transport);

impl AsFd for OwnedFdRef {
    fn as_fd(&self) -> std::os::fd::BorrowedFd<'_> {
        match self.1 {
            Transport::Udp => self.0.sockets.udp.as_fd(),
            Transport::Tcp => self.0.sockets.tcp.as_fd(),
        }
    }
}

async fn until(end: CancellationToken, serve: impl Future<Output = ()>) {
    tokio::select! {
        () = end.cancelled() => (),
        () = serve => (),
    }
}

/// What to do after a query. With `Send` the reply is in the buffer.
enum Next {
    Nothing,
    Send,
    Forward(Box<Request>),
}

/// Resources for answering queries, allocated only while there are any.
struct Scratch<'a> {
    rng: &'a mut SmallRng,
    addresses: Vec<IpAddr>,
}

impl Shared {
    /// Answers a packet. Appends the reply to `reply`.
    fn next(&self, packet: &[u8], transport: Transport, scratch: &mut Scratch<'_>, reply: &mut Vec<u8>) -> Next {
        let settings = self.settings.borrow();
        let zones = self.zones.borrow();
        if let Some(question) = Question::read(packet)
            && question.answer(&settings.zones, &zones, transport, scratch.rng, &mut scratch.addresses, reply)
        {
            return Next::Send;
        }
        let mut request = match parse(packet) {
            Parsed::Ignore => return Next::Nothing,
            Parsed::Reply(refusal) => {
                reply.extend(refusal);
                return Next::Send;
            }
            Parsed::Request(request) => request,
        };
        reply.extend(match decide(&request, &settings.zones, &zones, scratch.rng) {
            Decision::Addresses(addresses) => request.addresses(&addresses, transport),
            Decision::Pointer(name) => request.pointer(&name, transport),
            Decision::Nothing => request.status(ResponseCode::NoError),
            Decision::NoSuchName => request.status(ResponseCode::NXDomain),
            Decision::Servers(servers) => request.servers(&servers, transport),
            Decision::Alias(target, Some(addresses)) => request.alias(&target, &addresses, transport),
            Decision::Alias(target, None) => {
                request.alias_of = Some(target);
                return Next::Forward(request);
            }
            Decision::Forward => return Next::Forward(request),
        });
        Next::Send
    }

    async fn forward(&self, request: &Request, packet: &[u8], transport: Transport) -> Vec<u8> {
        let settings = self.settings.borrow().clone();
        let own = &settings.servers[..];
        let netns = settings.netns.as_deref();
        let Some(target) = &request.alias_of else {
            return self.forwarder.ask(request, packet, own, netns, transport).await;
        };
        let Some((other, packet)) = request.about(target) else { return request.status(ResponseCode::ServFail) };
        request.follow(&other, &self.forwarder.ask(&other, &packet, own, netns, transport).await, transport)
    }

    async fn send(&self, reply: &[u8], client: SocketAddrV4) {
        if reply.is_empty() {
            return;
        }
        let udp = self.sockets.udp.get_ref();
        let sent = match udp.send_to(reply, client) {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => send_later(udp, reply, client).await,
            sent => sent,
        };
        if let Err(error) = sent {
            tracing::debug!(%client, %error, "a reply could not be sent");
        }
    }
}

/// Waits until the socket accepts the reply.
async fn send_later(udp: &UdpSocket, reply: &[u8], client: SocketAddrV4) -> io::Result<usize> {
    let udp = datagrams::watch(udp.try_clone()?, Interest::WRITABLE)?;
    udp.async_io(Interest::WRITABLE, |udp| udp.send_to(reply, client)).await
}

/// There is no await between receiving datagrams and answering them or passing them to separate tasks. Cancelling this
/// loop therefore loses no query.
async fn serve_udp(shared: Arc<Shared>) {
    let mut rng = rand::make_rng::<SmallRng>();
    while shared.sockets.udp.readable().await.is_ok() {
        if answer_datagrams(&shared, &mut rng) {
            tokio::task::yield_now().await;
        }
    }
}

/// Answers the waiting datagrams, up to a limit; returns whether there may be more. All buffers are freed afterwards,
/// so that thousands of idle sandboxes use no memory for them.
fn answer_datagrams(shared: &Arc<Shared>, rng: &mut SmallRng) -> bool {
    let mut scratch = Scratch { rng, addresses: Vec::new() };
    let mut inbox = Inbox::new(MAX_QUESTION);
    let mut outbox = Outbox::default();
    let udp = &shared.sockets.udp;
    for _ in 0..MAX_BATCHES {
        let received = udp.try_io(Interest::READABLE, |udp| match inbox.receive(udp.as_fd())? {
            // The socket is empty, so the runtime need not poll it again before the next event.
            true => Err(io::ErrorKind::WouldBlock.into()),
            false => Ok(()),
        });
        for (packet, client) in inbox.iter() {
            match shared.next(packet, Transport::Udp, &mut scratch, &mut outbox.buffer) {
                Next::Nothing => (),
                Next::Send => outbox.push(client),
                Next::Forward(request) => match shared.forwards.clone().try_acquire_owned() {
                    Err(_) => {
                        outbox.buffer.extend(request.status(ResponseCode::ServFail));
                        outbox.push(client);
                    }
                    Ok(permit) => {
                        let task = shared.clone();
                        let packet = packet.to_vec();
                        let forward = async move {
                            let reply = task.forward(&request, &packet, Transport::Udp).await;
                            task.send(&reply, client).await;
                            drop(permit);
                        };
                        shared.tasks.spawn(until(shared.close.clone(), forward));
                    }
                },
            }
        }
        send_now(shared, &outbox);
        // Cleared in any case, so that nothing is answered twice.
        inbox.clear();
        outbox.clear();
        match received {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => return false,
            // Other errors concern a single datagram, for example an ICMP error for an earlier reply.
            Ok(()) | Err(_) => (),
        }
    }
    true
}

fn send_now(shared: &Arc<Shared>, outbox: &Outbox) {
    let mut next = 0;
    while next < outbox.len() {
        match outbox.send(shared.sockets.udp.as_fd(), next) {
            Ok(sent) => next += sent,
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                let own = |(reply, client): (&[u8], _)| (reply.to_vec(), client);
                let rest: Vec<_> = (next..outbox.len()).map(|at| own(outbox.get(at))).collect();
                let task = shared.clone();
                shared.tasks.spawn(async move {
                    for (reply, client) in rest {
                        task.send(&reply, client).await;
                    }
                });
                return;
            }
            // The client no longer exists.
            Err(_) => next += 1,
        }
    }
}

async fn serve_tcp(shared: Arc<Shared>) {
    loop {
        let Ok(permit) = shared.streams.clone().acquire_owned().await else { return };
        match shared.sockets.tcp.accept().await {
            Ok((stream, _)) => {
                let task = shared.clone();
                let serve = async move {
                    if let Err(error) = serve_stream(&task, stream).await {
                        tracing::debug!(%error, "a stream ended early");
                    }
                    drop(permit);
                };
                shared.tasks.spawn(until(shared.close.clone(), serve));
            }
            // For example, no file descriptor is left. Waiting is all that helps.
            Err(error) => {
                tracing::warn!(%error, "cannot accept a stream");
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
        }
    }
}

async fn serve_stream(shared: &Shared, mut stream: TcpStream) -> io::Result<()> {
    stream.set_nodelay(true)?;
    let mut rng = rand::make_rng::<SmallRng>();
    loop {
        let packet = async {
            let mut packet = vec![0; usize::from(stream.read_u16().await?)];
            stream.read_exact(&mut packet).await?;
            Ok::<_, io::Error>(packet)
        };
        let packet = match timeout(IDLE_TIMEOUT, packet).await {
            Ok(Ok(packet)) => packet,
            Ok(Err(error)) if error.kind() == io::ErrorKind::UnexpectedEof => return Ok(()),
            Ok(Err(error)) => return Err(error),
            Err(_) => return Ok(()),
        };
        let mut reply = Vec::new();
        let mut scratch = Scratch { rng: &mut rng, addresses: Vec::new() };
        let reply = match shared.next(&packet, Transport::Tcp, &mut scratch, &mut reply) {
            Next::Nothing => return Ok(()),
            Next::Send => reply,
            Next::Forward(request) => match shared.forwards.try_acquire() {
                Ok(_permit) => shared.forward(&request, &packet, Transport::Tcp).await,
                Err(_) => request.status(ResponseCode::ServFail),
            },
        };
        // A client that does not read its replies keeps the stream no longer than an idle one.
        timeout(IDLE_TIMEOUT, stream.write_all(&frame(&reply))).await??;
    }
}
