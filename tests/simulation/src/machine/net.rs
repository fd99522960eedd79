//! A machine's TCP, over turmoil.
//!
//! The connections belong to a host of turmoil, which stands for the kernel, and the daemon gets pipes to them. So they
//! stay open and buffer while the daemon is paused, and are closed when it is killed.

use std::collections::BTreeMap;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};

use async_trait::async_trait;
use futures_util::future::select_all;
use skep_identity::{Dialer, Stream};
use skep_manager::rpc::Listener;
use tokio::io::DuplexStream;
use tokio::sync::mpsc::error::TrySendError;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::task::JoinSet;
use turmoil::net::{TcpListener, TcpStream};

/// The kernel accepts connections to it, with or without a daemon, and closes them.
pub const HOST_PORT: u16 = 9;
/// Of a socket, in each direction.
const BUFFER: usize = 256 << 10;
/// Calls or connections that wait.
const BACKLOG: usize = 4096;

type Accepted = (DuplexStream, SocketAddr);
type Bound = (TcpListener, mpsc::Sender<Accepted>);

pub enum Call {
    Dial(SocketAddr, oneshot::Sender<io::Result<DuplexStream>>),
    Listen(u16, mpsc::Sender<Accepted>),
    Reset,
    ClosePort(Option<u16>),
}

/// The daemon's side of the kernel.
#[derive(Clone)]
pub struct Tcp(mpsc::Sender<Call>);

pub struct Port(mpsc::Receiver<Accepted>);

impl Tcp {
    /// With the calls for [`serve`].
    pub fn new() -> (Self, mpsc::Receiver<Call>) {
        let (sender, calls) = mpsc::channel(BACKLOG);
        (Self(sender), calls)
    }

    pub fn listen(&self, port: u16) -> Port {
        let (sender, accepted) = mpsc::channel(BACKLOG);
        self.call(Call::Listen(port, sender));
        Port(accepted)
    }

    /// Closes all connections, with what they have not delivered.
    pub fn reset(&self) {
        self.call(Call::Reset);
    }

    /// Drops the packets to that port of all other machines, or no longer any.
    pub fn close_port(&self, port: Option<u16>) {
        self.call(Call::ClosePort(port));
    }

    /// A machine without power answers none.
    fn call(&self, call: Call) {
        assert!(!matches!(self.0.try_send(call), Err(TrySendError::Full(_))), "the daemon floods its kernel");
    }
}

#[async_trait]
impl Dialer for Tcp {
    async fn dial(&self, to: SocketAddr) -> io::Result<Box<dyn Stream>> {
        let (reply, dialled) = oneshot::channel();
        self.call(Call::Dial(to, reply));
        Ok(Box::new(dialled.await.map_err(|_| io::ErrorKind::ConnectionReset)??))
    }
}

#[async_trait]
impl Listener for Port {
    async fn accept(&mut self) -> io::Result<(Box<dyn Stream>, SocketAddr)> {
        let (stream, from) = self.0.recv().await.ok_or(io::ErrorKind::NotConnected)?;
        Ok((Box::new(stream), from))
    }
}

/// The kernel's side.
pub async fn serve(mut calls: mpsc::Receiver<Call>) -> turmoil::Result {
    let mut connections = JoinSet::new();
    let mut ports = BTreeMap::new();
    let own = TcpListener::bind((Ipv4Addr::UNSPECIFIED, HOST_PORT)).await?;
    let closed = watch::Sender::new(None);
    loop {
        tokio::select! {
            Some(call) = calls.recv() => match call {
                Call::Dial(to, reply) => drop(connections.spawn(while_open(to.port(), closed.subscribe(), dial(to, reply)))),
                Call::ClosePort(port) => _ = closed.send_replace(port),
                Call::Listen(number, daemon) => {
                    drop(ports.remove(&number));
                    ports.insert(number, (TcpListener::bind((Ipv4Addr::UNSPECIFIED, number)).await?, daemon));
                }
                Call::Reset => connections.abort_all(),
            },
            (number, accepted) = accept_any(&ports) => match accepted {
                Some((stream, pipe)) => drop(connections.spawn(carry(stream, pipe))),
                None => drop(ports.remove(&number)),
            },
            Ok(_) = own.accept() => {}
            Some(_) = connections.join_next() => {}
        }
    }
}

async fn accept_any(ports: &BTreeMap<u16, Bound>) -> (u16, Option<(TcpStream, DuplexStream)>) {
    if ports.is_empty() {
        return std::future::pending().await;
    }
    select_all(ports.iter().map(|(number, port)| Box::pin(async move { (*number, accept(port).await) }))).await.0
}

/// `None` when the daemon has closed the port.
async fn accept((listener, daemon): &Bound) -> Option<(TcpStream, DuplexStream)> {
    let (stream, from) = tokio::select! {
        () = daemon.closed() => None,
        accepted = listener.accept() => accepted.ok(),
    }?;
    let (ours, theirs) = tokio::io::duplex(BUFFER);
    // Beyond the backlog a connection is closed.
    drop(daemon.try_send((theirs, from)));
    Some((stream, ours))
}

/// Stalls a connection while its port is closed.
async fn while_open(port: u16, mut closed: watch::Receiver<Option<u16>>, connection: impl Future<Output = ()>) {
    let mut connection = std::pin::pin!(connection);
    while closed.wait_for(|closed| *closed != Some(port)).await.is_ok() {
        tokio::select! {
            biased;
            _ = closed.changed() => {}
            () = &mut connection => return,
        }
    }
}

async fn dial(to: SocketAddr, reply: oneshot::Sender<io::Result<DuplexStream>>) {
    match TcpStream::connect(to).await {
        Ok(stream) => {
            let (ours, theirs) = tokio::io::duplex(BUFFER);
            drop(reply.send(Ok(theirs)));
            carry(stream, ours).await;
        }
        Err(error) => drop(reply.send(Err(error))),
    }
}

/// An error closes both sides.
async fn carry(mut stream: TcpStream, mut pipe: DuplexStream) {
    let _ = tokio::io::copy_bidirectional(&mut stream, &mut pipe).await;
}
