//! The server behind the control socket. It owns everything that `skep net` serves, and executes requests one at a
//! time.
//!
//! The submodules implement them: `sandboxes` opens and closes sockets, `zones` stores the DNS data, `tunnel` manages
//! the WireGuard link, and `handover` passes all of this to the next process.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use skep_proto::chain;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::{MissedTickBehavior, interval, sleep};
use tokio_util::task::TaskTracker;

pub use self::handover::Frozen;
use self::sandboxes::Entry;
use crate::dns::forward::Forwarder;
use crate::dns::zone::Zones;
use crate::error::NetworkError;
use crate::netd::NetdError;
use crate::netd::journal::Journal;
use crate::netd::protocol::{Reply, Request, Served};
use crate::netd::records::{InitialState, Records};
use crate::netd::tunnel_owner::{KEY_CHECK_INTERVAL, TunnelHandover, TunnelOwner};
use crate::netd::zone_snapshot::Revision;
use crate::spec::SandboxId;
use crate::sys::changes::LinkMonitor;
use crate::tunnel::Tunnel;

mod handover;
mod relay;
mod sandboxes;
mod tunnel;
mod zones;

/// Interval for retrying what failed: opening sockets, writing zones. Also the shortest time between two checks of the
/// WireGuard link, however much changes on the host.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// Interval for removing sandboxes whose namespace no longer exists.
const SWEEP_INTERVAL: Duration = Duration::from_secs(60);

/// A command; the reply is sent through the channel in it.
pub enum Command {
    /// A request from a client.
    Ask(Request, oneshot::Sender<Reply>),
    /// Returns the complete state for a successor. Further changes are refused.
    Freeze {
        /// Receives `None` when another successor is taking over.
        answer: oneshot::Sender<Option<Frozen>>,
    },
    /// The successor failed: changes are accepted again.
    Thaw,
    /// The successor serves; this server ends.
    Finish(oneshot::Sender<Reply>),
}

pub struct NetdServer {
    records: Records,
    zones: watch::Sender<Arc<Zones>>,
    /// Revision of the zones, assigned by the daemon.
    revision: Option<Revision>,
    /// Receives zone changes; `None` after a write error.
    journal: Option<Journal>,
    sandboxes: BTreeMap<SandboxId, Entry>,
    forwarder: Arc<Forwarder>,
    tasks: TaskTracker,
    frozen: bool,
    tunnel: TunnelOwner,
    /// The link during a handover. Only one of the two processes reads from it.
    handed_over: Option<TunnelHandover>,
    /// The desired state of a link that could not be created yet.
    missing: Option<Tunnel>,
}

impl NetdServer {
    /// Starts serving `initial`. Sandboxes whose namespace no longer exists are skipped.
    ///
    /// # Errors
    /// When the records cannot be written.
    pub async fn start(
        records: Records,
        initial: InitialState,
        forwarder: Arc<Forwarder>,
        tasks: TaskTracker,
    ) -> Result<Self, NetdError> {
        let zones = watch::Sender::new(Arc::new(initial.zones.zones));
        let mut server = Self {
            records,
            zones,
            revision: initial.zones.revision,
            journal: None,
            sandboxes: BTreeMap::new(),
            forwarder,
            tasks,
            frozen: false,
            tunnel: initial.tunnel,
            handed_over: None,
            missing: None,
        };
        if server.tunnel.wanted().is_none() {
            server.missing = server.records.load_tunnel();
            server.repair_tunnel();
        }
        let mut sockets = initial.sockets;
        for Served { dns, ports } in initial.sandboxes {
            let inherited = sockets.remove(&dns.id);
            let opened = match inherited {
                Some(pair) => server.adopt(&dns, pair),
                None => server.open(&dns, Some(ports)).await,
            };
            let open = match opened {
                Ok(open) => Some(open),
                Err(error) if error.kind() == io::ErrorKind::NotFound => {
                    tracing::info!(sandbox.id = %dns.id, "the sandbox is gone");
                    continue;
                }
                Err(error) => {
                    tracing::warn!(sandbox.id = %dns.id, %error, "cannot open the name server's ports yet; trying \
                             again");
                    None
                }
            };
            server.sandboxes.insert(dns.id.clone(), Entry { dns, ports, open });
        }
        server.write_zones().await?;
        server.write_sandboxes().await?;
        Ok(server)
    }

    /// Executes commands until one of them ends the server, or all senders are closed.
    pub async fn run(mut self, mut commands: mpsc::Receiver<Command>) {
        let mut retry = interval(RETRY_INTERVAL);
        retry.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut sweep = interval(SWEEP_INTERVAL);
        sweep.set_missed_tick_behavior(MissedTickBehavior::Delay);
        sweep.reset();
        let links = LinkMonitor::open();
        // Whether the WireGuard link may have been changed and needs a check.
        let mut is_touched = true;
        loop {
            let has_tunnel = self.tunnel.wanted().is_some();
            tokio::select! {
                command = commands.recv() => match command {
                    Some(Command::Ask(Request::Stop, answer)) => {
                        let _ = answer.send(Reply::Done);
                        break;
                    }
                    Some(Command::Finish(answer)) if self.frozen => {
                        let _ = answer.send(Reply::Done);
                        break;
                    }
                    Some(command) => self.execute(command).await,
                    None => break,
                },
                () = sleep(KEY_CHECK_INTERVAL), if self.tunnel.has_key_changes() && !self.frozen => {
                    if let Err(error) = self.tunnel.update_peer_keys() {
                        tracing::warn!(%error, "cannot switch to a node's next key");
                    }
                }
                // During a handover the successor is responsible.
                _ = retry.tick(), if !self.frozen && (is_touched || self.has_pending_work()) => {
                    is_touched = false;
                    self.repair_tunnel();
                    self.sweep(false).await;
                    if self.journal.is_none() {
                        self.flush().await;
                    }
                }
                () = links.changed(), if has_tunnel && !is_touched => is_touched = true,
                _ = sweep.tick(), if !self.frozen => {
                    is_touched = true;
                    self.sweep(true).await;
                }
            }
        }
        for open in std::mem::take(&mut self.sandboxes).into_values().filter_map(|entry| entry.open) {
            open.drain();
        }
    }

    /// Whether something failed and must be retried.
    fn has_pending_work(&self) -> bool {
        self.missing.is_some() || self.journal.is_none() || self.sandboxes.values().any(|entry| entry.open.is_none())
    }

    async fn execute(&mut self, command: Command) {
        // A closed channel means that nobody waits for the reply.
        match command {
            Command::Ask(request, answer) => {
                let reply = self.ask(request).await;
                let _ = answer.send(reply);
            }
            Command::Freeze { answer } => {
                let frozen = (!self.frozen).then(|| self.freeze()).and_then(|frozen| {
                    frozen.inspect_err(|error| tracing::warn!(%error, "cannot hand the WireGuard link over")).ok()
                });
                let is_frozen = frozen.is_some();
                self.frozen |= answer.send(frozen).is_ok() && is_frozen;
            }
            Command::Thaw => self.thaw().await,
            Command::Finish(answer) => {
                let _ = answer.send(refused("there was no handover"));
            }
        }
    }

    async fn ask(&mut self, request: Request) -> Reply {
        if self.frozen && !matches!(request, Request::Sandboxes) {
            return Reply::Refused { retry: true, reason: "a successor is taking over".into() };
        }
        let done = |result: Result<(), NetdError>| match result {
            Ok(()) => Reply::Done,
            Err(error) => refused(chain(&error)),
        };
        match request {
            Request::PutSandbox(dns) => match self.put(dns).await {
                Ok(ports) => Reply::Ports(ports),
                Err(error) => refused(chain(&error)),
            },
            Request::RemoveSandbox(id) => match self.sandboxes.remove(&id) {
                Some(_) => done(self.write_sandboxes().await),
                None => Reply::Done,
            },
            Request::PutZones(zones) => {
                self.put_zones(zones).await;
                Reply::Done
            }
            Request::PatchZones(update) => self.patch_zones(update).await,
            Request::Sandboxes => Reply::Sandboxes(self.served()),
            Request::PutTunnel(tunnel) | Request::PutTunnelWithKeepalive(tunnel) => self.put_tunnel(tunnel).await,
            Request::RemoveTunnel => {
                self.tunnel.remove();
                self.missing = None;
                match self.write_tunnel(None).await {
                    Ok(()) => Reply::Tunnel(None),
                    Err(error) => refused(chain(&error)),
                }
            }
            Request::Tunnel => match self.tunnel.status() {
                Ok(status) => Reply::Tunnel(status),
                Err(error) => refused(chain(&error)),
            },
            Request::Watch | Request::Handover | Request::HandoverAll | Request::Finish | Request::Stop => {
                refused("not a request for the server")
            }
        }
    }
}

/// Writes on a thread that may block, because replacing a file can wait for the disk.
async fn write<T: Send + 'static>(
    act: impl FnOnce() -> Result<T, NetworkError> + Send + 'static,
) -> Result<T, NetdError> {
    let failed =
        |error| NetworkError::Record { step: "write", path: "a record".into(), source: io::Error::other(error) };
    let written = skep_io::task::spawn_blocking(act).await.map_err(failed).flatten();
    written.map_err(|source| NetdError::Record { source })
}

fn refused(reason: impl Into<String>) -> Reply {
    Reply::Refused { retry: false, reason: reason.into() }
}

#[cfg(test)]
mod tests;
