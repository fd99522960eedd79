//! One task behind a route: its connections, and its requests in flight.

use std::net::IpAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering::{Relaxed, SeqCst};
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicUsize};
use std::time::{Duration, Instant};

use futures_util::future::Either;
use hyper::body::Incoming;
use hyper::client::conn::{TrySendError, http1, http2};
use hyper::{Request, Response};
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use parking_lot::Mutex;
use skep_proto::model::TaskId;
use skep_proto::model::route::TaskProtocol;
use tokio::net::TcpStream;
use tokio::sync::Notify;

use super::logins::Logins;
use super::socket::Socket;
use crate::connection::{KEEPALIVE, MAX_HEAD, tls};
use crate::request::body::Upload;

/// Longer than the first retransmission of a SYN, after 1 s (RFC 6298).
const CONNECT_TIMEOUT: Duration = Duration::from_millis(1500);
/// A task that refuses is about to listen; one that is silent may have lost its node.
pub const AVOID_REFUSING: Duration = Duration::from_millis(10);
const AVOID_SILENT: Duration = Duration::from_secs(5);
/// A request that cannot be repeated must not meet the server's closing of an idle connection.
const FRESH: Duration = Duration::from_secs(1);
const IDLE: Duration = Duration::from_secs(30);
const MAX_IDLE: usize = 512;
/// Some servers close each connection after its answer, and do not announce it. One that is still open after this time
/// shows that its server does not.
const KEPT_OPEN: Duration = Duration::from_millis(250);
/// Until that is known, the oldest idle connections stay, so that one of them reaches that age.
const MAX_IDLE_UNPROVEN: usize = 64;
/// Requests on one connection of HTTP/2, unless the task allows fewer. Its window holds those of all its streams, so a
/// client that does not read stalls no other.
const MAX_STREAMS: usize = 100;
const STREAM_WINDOW: u32 = 2 << 20;
/// A pod without a readiness probe is offered before it listens.
const STARTING: Duration = Duration::from_secs(10);

/// A port of a task, and what it speaks.
pub type Port = (u16, TaskProtocol);

pub struct Task {
    pub id: TaskId,
    pub address: IpAddr,
    offered_at: Instant,
    in_flight: AtomicU32,
    withdrawn: AtomicBool,
    pool: Mutex<Pool>,
    urgent: Arc<Notify>,
}

#[derive(Default)]
struct Pool {
    /// The newest is last. One of HTTP/2 stays here while it is used.
    idle: Vec<IdleConnection>,
    avoid_until: Option<Instant>,
    /// The ports whose server has kept a connection open after an answer.
    keeping: Vec<Port>,
}

struct IdleConnection {
    port: Port,
    since: Instant,
    sender: Sender,
}

pub(super) struct Sender {
    http: Http,
    /// Set by its [`Socket`].
    is_silent: Arc<AtomicBool>,
    answers: u8,
}

enum Http {
    V1(http1::SendRequest<Upload>),
    V2(http2::SendRequest<Upload>, Streams),
}

/// The streams of one connection.
#[derive(Clone)]
struct Streams {
    allowed: Arc<AtomicUsize>,
    /// The pool and each open request hold a copy.
    holders: Arc<()>,
}

/// The right to send one request. The task is busy until this is dropped.
pub struct Lease {
    pub task: Arc<Task>,
    port: Port,
    sender: Option<Sender>,
    is_counted: bool,
    /// Where the connection returns to instead of the task's pool, once it has carried a login.
    logins: Option<Arc<Logins>>,
}

impl Task {
    pub fn new(id: TaskId, address: IpAddr, urgent: Arc<Notify>) -> Arc<Self> {
        Arc::new(Self {
            id,
            address,
            offered_at: Instant::now(),
            in_flight: Default::default(),
            withdrawn: Default::default(),
            pool: Default::default(),
            urgent,
        })
    }

    /// `None` if the task was withdrawn or accepts no connection. Nothing was sent then. If it refuses `port`, it may
    /// be an old task that listens on `earlier`. A connection in `logins` comes first.
    pub async fn lease(
        self: Arc<Self>,
        port: Port,
        earlier: Option<u16>,
        is_repeatable: bool,
        logins: Option<&Arc<Logins>>,
        now: Instant,
    ) -> Option<Lease> {
        // Count, then check. The control thread withdraws, then reads the count: one of the two sees the other.
        self.in_flight.fetch_add(1, SeqCst);
        let mut lease = Lease { task: self, port, sender: None, is_counted: true, logins: None };
        if lease.task.is_withdrawn() {
            return None;
        }
        if let Some(mut own) = logins.and_then(|logins| logins.take(lease.task.id, port))
            && own.becomes_ready().await
        {
            lease.sender = Some(own);
            lease.logins = logins.cloned();
            return Some(lease);
        }
        lease.sender = lease.task.take_idle(port, is_repeatable, now);
        if lease.sender.is_none() {
            lease.sender = Some(Box::pin(lease.task.connect_or_avoid(port, earlier)).await?);
        }
        Some(lease)
    }

    pub fn set_withdrawn(&self, is_withdrawn: bool) {
        self.withdrawn.store(is_withdrawn, SeqCst);
        if is_withdrawn {
            self.pool.lock().idle.clear();
        }
    }

    pub fn is_withdrawn(&self) -> bool {
        self.withdrawn.load(SeqCst)
    }

    pub fn is_usable(&self) -> bool {
        let mut pool = self.pool.lock();
        pool.avoid_until.take_if(|until| *until <= Instant::now());
        pool.avoid_until.is_none()
    }

    /// Its host has stopped answering, so its idle connections are probably dead too.
    pub fn avoid_silent(&self) {
        let mut pool = self.pool.lock();
        pool.idle.clear();
        pool.avoid_until = Some(Instant::now() + AVOID_SILENT);
    }

    /// Whether a refused connection says something about its health.
    pub fn should_listen(&self) -> bool {
        !self.is_withdrawn() && self.offered_at.elapsed() > STARTING
    }

    pub fn in_flight(&self) -> u32 {
        self.in_flight.load(SeqCst)
    }

    /// Its name in a cookie.
    pub fn mark(&self) -> u64 {
        Self::mark_of(self.id)
    }

    pub fn mark_of(id: TaskId) -> u64 {
        id.0 as u64
    }

    pub fn close_idle(&self) {
        self.pool.lock().idle.retain(|idle| idle.since.elapsed() < IDLE && !idle.sender.is_closed());
    }

    fn take_idle(&self, port: Port, is_repeatable: bool, now: Instant) -> Option<Sender> {
        let Pool { idle, keeping, .. } = &mut *self.pool.lock();
        let has_stayed_open =
            |idle: &IdleConnection| idle.port == port && now - idle.since > KEPT_OPEN && !idle.sender.is_closed();
        if !keeping.contains(&port) && idle.iter().any(has_stayed_open) {
            keeping.push(port);
        }
        let is_kept = keeping.contains(&port);
        let at = idle.iter().rposition(|IdleConnection { port: of, since, sender }| {
            *of == port
                && match &sender.http {
                    Http::V1(sender) => sender.is_ready() && (is_repeatable || (is_kept && now - *since < FRESH)),
                    Http::V2(sender, streams) => !sender.is_closed() && streams.has_room(),
                }
        })?;
        if let IdleConnection { since, sender: Sender { http: Http::V2(shared, streams), is_silent, .. }, .. } =
            &mut idle[at]
        {
            *since = now;
            return Some(Sender::new(Http::V2(shared.clone(), streams.clone()), is_silent));
        }
        Some(idle.remove(at).sender)
    }

    fn put_idle(&self, port: Port, sender: Sender) {
        let Pool { idle, keeping, .. } = &mut *self.pool.lock();
        if self.is_withdrawn() || sender.is_closed() {
            return;
        }
        if !keeping.contains(&port) {
            idle.retain(|other| !other.sender.is_closed());
            if sender.answers > 1 || matches!(sender.http, Http::V2(..)) {
                keeping.push(port);
            } else if idle.iter().filter(|other| other.port == port).count() >= MAX_IDLE_UNPROVEN {
                return;
            }
        }
        if idle.len() == MAX_IDLE {
            idle.remove(0);
        }
        idle.push(IdleConnection { port, since: Instant::now(), sender });
    }

    async fn connect_or_avoid(self: &Arc<Self>, port: Port, earlier: Option<u16>) -> Option<Sender> {
        let avoid = match tokio::time::timeout(CONNECT_TIMEOUT, self.connect(port, earlier)).await {
            Ok(Ok(sender)) => return Some(sender),
            Ok(Err(_)) => AVOID_REFUSING,
            Err(_) => AVOID_SILENT,
        };
        let mut pool = self.pool.lock();
        pool.idle.retain(|other| other.port != port);
        pool.avoid_until = Some(Instant::now() + avoid);
        None
    }

    async fn connect(
        self: &Arc<Self>,
        (number, protocol): Port,
        earlier: Option<u16>,
    ) -> Result<Sender, Box<dyn std::error::Error + Send + Sync>> {
        let stream = match (TcpStream::connect((self.address, number)).await, earlier) {
            (Err(_), Some(earlier)) => TcpStream::connect((self.address, earlier)).await?,
            (stream, _) => stream?,
        };
        let is_silent = Arc::new(AtomicBool::new(false));
        let stream = Socket::new(stream, Arc::downgrade(self), Arc::clone(&is_silent))?;
        let mut http1 = http1::Builder::new();
        http1.max_buf_size(2 * MAX_HEAD).max_headers(200).title_case_headers(true);
        // A proxy repairs both (RFC 9112 sections 5.1 and 5.2).
        http1.allow_spaces_after_header_name_in_responses(true).allow_obsolete_multiline_headers_in_responses(true);
        let http = match protocol {
            TaskProtocol::Http => {
                let (sender, connection) = http1.handshake(TokioIo::new(stream)).await?;
                skep_io::task::spawn(connection.with_upgrades());
                Http::V1(sender)
            }
            TaskProtocol::Https => {
                let (sender, connection) =
                    http1.handshake(TokioIo::new(tls::connect(self.address, stream).await?)).await?;
                skep_io::task::spawn(connection.with_upgrades());
                Http::V1(sender)
            }
            TaskProtocol::H2c => {
                let mut http2 = http2::Builder::new(TokioExecutor::new());
                // gRPC servers end a connection that pings more often than every five minutes.
                http2.timer(TokioTimer::new()).keep_alive_interval(10 * KEEPALIVE);
                http2.initial_stream_window_size(STREAM_WINDOW).max_header_list_size(2 * MAX_HEAD as u32);
                http2.initial_connection_window_size(MAX_STREAMS as u32 * STREAM_WINDOW);
                let (sender, mut connection) = http2.handshake(TokioIo::new(stream)).await?;
                let allowed = Arc::new(AtomicUsize::new(MAX_STREAMS));
                let streams = Streams { allowed: Arc::clone(&allowed), holders: Arc::default() };
                skep_io::task::spawn(std::future::poll_fn(move |cx| {
                    allowed.store(connection.current_max_send_streams().min(MAX_STREAMS), Relaxed);
                    Pin::new(&mut connection).poll(cx)
                }));
                self.put_idle((number, protocol), Sender::new(Http::V2(sender.clone(), streams.clone()), &is_silent));
                Http::V2(sender, streams)
            }
        };
        Ok(Sender::new(http, &is_silent))
    }
}

impl Sender {
    fn new(http: Http, is_silent: &Arc<AtomicBool>) -> Self {
        Self { http, is_silent: Arc::clone(is_silent), answers: 0 }
    }

    async fn becomes_ready(&mut self) -> bool {
        let Http::V1(sender) = &mut self.http else { return false };
        matches!(tokio::time::timeout(CONNECT_TIMEOUT, sender.ready()).await, Ok(Ok(())))
    }

    pub(super) fn is_closed(&self) -> bool {
        match &self.http {
            Http::V1(sender) => sender.is_closed(),
            Http::V2(sender, _) => sender.is_closed(),
        }
    }
}

impl Streams {
    fn has_room(&self) -> bool {
        Arc::strong_count(&self.holders) <= self.allowed.load(Relaxed)
    }
}

impl Lease {
    /// The task is no longer busy with this request, which keeps its connection.
    pub fn release_task(&mut self) {
        if std::mem::take(&mut self.is_counted)
            && self.task.in_flight.fetch_sub(1, SeqCst) == 1
            && self.task.is_withdrawn()
        {
            self.task.urgent.notify_one();
        }
    }

    #[expect(clippy::result_large_err, reason = "hyper returns the request that it could not send")]
    pub fn send(
        &mut self,
        request: Request<Upload>,
    ) -> impl Future<Output = Result<Response<Incoming>, TrySendError<Request<Upload>>>> + use<> {
        match &mut self.sender.as_mut().expect("a lease has a connection until it is dropped").http {
            Http::V1(sender) => Either::Left(sender.try_send_request(request)),
            Http::V2(sender, _) => Either::Right(sender.try_send_request(request)),
        }
    }

    /// No other client gets the connection afterwards.
    pub fn reserve_for(&mut self, logins: &Arc<Logins>) {
        self.logins = Some(Arc::clone(logins));
    }

    pub fn count_answer(&mut self) {
        if let Some(sender) = &mut self.sender {
            sender.answers = sender.answers.saturating_add(1);
        }
    }

    /// Whether the task's host has stopped answering on this connection.
    pub fn is_silent(&self) -> bool {
        self.sender.as_ref().is_some_and(|sender| sender.is_silent.load(Relaxed))
    }
}

impl Drop for Lease {
    fn drop(&mut self) {
        // It may become ready a moment later, or close because its response was not read.
        if !self.is_silent()
            && let Some(sender @ Sender { http: Http::V1(_), .. }) = self.sender.take()
        {
            match &self.logins {
                Some(logins) => logins.put(self.task.id, self.port, sender),
                None => self.task.put_idle(self.port, sender),
            }
        }
        self.release_task();
    }
}
