//! The daemon's client: it opens the listeners, starts a process, replaces one of another build, and sends them tables.

mod process;

use std::fs::{self, DirBuilder, File};
use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::fs::DirBuilderExt;
use std::os::unix::net::UnixListener;
use std::path::PathBuf;

use futures_util::future::select_all;
use rustix::net::{AddressFamily, SocketFlags, SocketType, sockopt};
use skep_backend::gateway::ProcessError;
use skep_proto::model::TaskId;
use skep_proto::model::gateway::{GatewayOrders, GatewayRequest};
use skep_proto::model::traffic::RouteUsage;
use skep_proto::model::view::NetworkView;
use tokio::net::UnixStream;

use self::process::Process;

const SUFFIX: &str = ".sock";
/// Ends the names of new processes. After a downgrade, a daemon of 0.6.0 would stop any other without a handover.
const NEW_SUFFIX: &str = ".15.sock";
/// The kernel lowers it to `net.core.somaxconn`.
const BACKLOG: i32 = 4096;

/// Starts a process that calls [`crate::serve`] with this socket.
pub type Spawn = Box<dyn Fn(UnixListener) -> io::Result<()> + Send + Sync>;

/// The processes continue when it is dropped.
pub struct Client {
    /// Has their control sockets.
    dir: PathBuf,
    /// Identifies the build that `spawn` starts.
    program: String,
    spawn: Spawn,
    /// `None` until those of an earlier daemon were looked for.
    processes: Option<Vec<Process>>,
    /// With them, connections wait while a process that has crashed is replaced.
    listeners: Vec<OwnedFd>,
    usage: Vec<RouteUsage>,
}

impl Client {
    pub fn new(dir: PathBuf, program: String, spawn: Spawn) -> Self {
        Self { dir, program, spawn, processes: None, listeners: Vec::new(), usage: Vec::new() }
    }

    /// On return no request begins on a task that `view` does not offer.
    ///
    /// # Errors
    /// [`ProcessError`]. Processes that run have the table nevertheless.
    pub async fn apply(&mut self, orders: &GatewayOrders, view: &NetworkView) -> Result<(), ProcessError> {
        let mut processes = match self.processes.take() {
            Some(processes) => processes,
            None => self.adopt().await.map_err(|error| ProcessError::Silent { error })?,
        };
        let result = match &orders.settings {
            Some(settings) => self.run(&mut processes, [settings.http_port, settings.https_port], orders, view).await,
            None => {
                self.listeners.clear();
                for process in processes.drain(..) {
                    self.stop(process).await;
                }
                Ok(())
            }
        };
        self.processes = Some(processes);
        result
    }

    /// Withdrawn tasks with requests in flight, also in processes that retire.
    pub fn busy(&self) -> Vec<TaskId> {
        self.processes.iter().flatten().flat_map(|process| &process.busy).copied().collect()
    }

    /// Waits for a report. `None` if a process has ended, so that [`Self::apply`] may have to start another.
    ///
    /// # Cancel safety
    /// Safe.
    pub async fn next(&mut self) -> Option<Vec<RouteUsage>> {
        if !self.usage.is_empty() {
            return Some(std::mem::take(&mut self.usage));
        }
        let Some(processes) = self.processes.as_mut().filter(|all| !all.is_empty()) else {
            return std::future::pending().await;
        };
        let (report, at, others) = select_all(processes.iter_mut().map(|process| Box::pin(process.next()))).await;
        drop(others);
        if report.is_err() {
            let ended = processes.remove(at);
            self.forget(&ended);
        }
        report.ok()
    }

    async fn run(
        &mut self,
        processes: &mut Vec<Process>,
        ports: [u16; 2],
        orders: &GatewayOrders,
        view: &NetworkView,
    ) -> Result<(), ProcessError> {
        let program = format!("{}-", self.program);
        let is_right = |process: &Process| process.name.starts_with(&program) && process.ports == ports;
        let mut result = Ok(());
        if !processes.iter().any(is_right) {
            result = self.start(ports).await.map(|process| processes.push(process));
        }
        let mut current = None;
        for mut process in std::mem::take(processes) {
            match process.apply(orders, view, &mut self.usage).await {
                Ok(()) => {
                    current = current.or(is_right(&process).then_some(processes.len()));
                    processes.push(process);
                }
                Err(error) => {
                    self.forget(&process);
                    if !process.ports.is_empty() {
                        result = Err(ProcessError::Failed { error, dir: self.dir.clone() });
                    }
                }
            }
        }
        let others = processes.iter_mut().enumerate().filter(|(at, _)| current.is_some_and(|current| current != *at));
        for (_, old) in others.filter(|(_, old)| !old.ports.is_empty()) {
            tracing::info!("the gateway is replaced");
            old.ports.clear();
            // It may end at once, which the next report shows.
            _ = old.call(GatewayRequest { retire: true, ..GatewayRequest::default() }, &mut self.usage).await;
        }
        result
    }

    async fn start(&mut self, ports: [u16; 2]) -> Result<Process, ProcessError> {
        let open = |port: &u16| {
            let known = self.listeners.iter().find(|listener| port_of(listener) == Some(*port));
            known
                .map_or_else(|| listen(*port), OwnedFd::try_clone)
                .map_err(|error| ProcessError::Listen { port: *port, error })
        };
        self.listeners = ports.iter().map(open).collect::<Result<_, _>>()?;
        let name = format!("{}-{:08x}{NEW_SUFFIX}", self.program, rand::random::<u32>());
        let started = async {
            DirBuilder::new().recursive(true).mode(0o700).create(&self.dir)?;
            let dir = File::open(&self.dir)?;
            (self.spawn)(UnixListener::bind(short_path(&dir, &name))?)?;
            Process::connect(name.clone(), UnixStream::connect(short_path(&dir, &name)).await?, &self.listeners).await
        };
        let started = started.await.inspect_err(|_| _ = fs::remove_file(self.dir.join(&name)));
        started.map(|(process, _)| process).map_err(|error| ProcessError::Start { error })
    }

    /// Connects to the processes that an earlier daemon has left, and takes their listeners.
    async fn adopt(&mut self) -> io::Result<Vec<Process>> {
        let Ok(dir) = File::open(&self.dir) else { return Ok(Vec::new()) };
        let mut processes = Vec::new();
        let names = fs::read_dir(&self.dir)?.filter_map(|entry| entry.ok()?.file_name().into_string().ok());
        for name in names.filter(|name| name.ends_with(SUFFIX)).collect::<Vec<_>>() {
            let connected = async {
                Process::connect(name.clone(), UnixStream::connect(short_path(&dir, &name)).await?, &[]).await
            };
            match connected.await {
                Ok((process, listeners)) => {
                    processes.push(process);
                    self.listeners.extend(listeners);
                }
                Err(error) if error.kind() == io::ErrorKind::TimedOut => return Err(error),
                Err(_) => drop(fs::remove_file(self.dir.join(name))),
            }
        }
        Ok(processes)
    }

    async fn stop(&self, mut process: Process) {
        // Its end is the answer.
        _ = process.call(GatewayRequest { stop: true, ..GatewayRequest::default() }, &mut Vec::new()).await;
        self.forget(&process);
    }

    fn forget(&self, process: &Process) {
        _ = fs::remove_file(self.dir.join(&process.name));
    }
}

/// The address of a Unix socket has at most 107 bytes.
fn short_path(dir: &File, name: &str) -> String {
    format!("/proc/self/fd/{}/{name}", dir.as_raw_fd())
}

/// On all addresses of both families, or of IPv4 where the kernel has no other.
fn listen(port: u16) -> io::Result<OwnedFd> {
    let open = |family| rustix::net::socket_with(family, SocketType::STREAM, SocketFlags::CLOEXEC, None);
    let (socket, address) = match open(AddressFamily::INET6) {
        Ok(socket) => (sockopt::set_ipv6_v6only(&socket, false).map(|()| socket)?, Ipv6Addr::UNSPECIFIED.into()),
        Err(_) => (open(AddressFamily::INET)?, Ipv4Addr::UNSPECIFIED.into()),
    };
    sockopt::set_socket_reuseaddr(&socket, true)?;
    rustix::net::bind(&socket, &SocketAddr::new(address, port))?;
    rustix::net::listen(&socket, BACKLOG)?;
    Ok(socket)
}

fn port_of(listener: &OwnedFd) -> Option<u16> {
    SocketAddr::try_from(rustix::net::getsockname(listener).ok()?).ok().map(|address| address.port())
}
