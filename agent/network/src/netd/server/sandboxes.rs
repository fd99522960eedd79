//! The served sandboxes: their sockets, and their ports, which stay the same.

use std::io;

use skep_proto::chain;

use super::relay::Relay;
use super::{NetdServer, write};
use crate::dns::server::{BoundSockets, Server, Settings, Sockets, open};
use crate::netd::NetdError;
use crate::netd::SandboxDns;
use crate::netd::protocol::Served;
use crate::spec::DnsPorts;
use crate::spec::SandboxId;
use crate::sys::netns::Netns;

pub(super) struct Entry {
    pub dns: SandboxDns,
    pub ports: DnsPorts,
    /// `None` while they cannot be opened.
    pub open: Option<Open>,
}

/// Open sockets of a sandbox.
pub(super) struct Open {
    pub server: Server,
    /// `None` on a kernel without IPv6.
    relay: Option<Relay>,
    /// Identity of the namespace that contains them.
    netns: NetnsIdentity,
}

impl Open {
    pub fn drain(self) {
        self.server.drain();
        if let Some(relay) = self.relay {
            relay.drain();
        }
    }
}

impl NetdServer {
    pub(super) async fn put(&mut self, dns: SandboxDns) -> Result<DnsPorts, NetdError> {
        let id = dns.id.clone();
        let failed = |source| NetdError::Io { step: "open sockets in", path: dns.netns.display().to_string(), source };
        let here = Netns::open(&dns.netns).and_then(|netns| identity(&netns)).map_err(failed)?;
        let ports = match self.sandboxes.get_mut(&id) {
            Some(Entry { dns: known, ports, open: Some(open) }) if open.netns == here => {
                if *known == dns {
                    return Ok(*ports);
                }
                open.server.set(settings(&dns));
                *known = dns;
                *ports
            }
            _ => {
                let open = self.open(&dns, None).await.map_err(failed)?;
                let ports = open.server.ports();
                self.sandboxes.insert(id, Entry { dns, ports, open: Some(open) });
                ports
            }
        };
        // Before the reply: the caller redirects port 53 to these ports, so they must be the same after a crash.
        self.write_sandboxes().await?;
        Ok(ports)
    }

    pub(super) async fn open(&self, dns: &SandboxDns, ports: Option<DnsPorts>) -> io::Result<Open> {
        let path = dns.netns.clone();
        let opened = skep_io::task::spawn_blocking(move || {
            let netns = Netns::open(&path)?;
            let sockets = netns.enter(|| open(ports))??;
            Ok::<_, io::Error>((identity(&netns)?, sockets))
        });
        let (netns, sockets) = opened.await.map_err(io::Error::other)??;
        self.serve(dns, netns, sockets)
    }

    pub(super) fn adopt(&self, dns: &SandboxDns, sockets: BoundSockets) -> io::Result<Open> {
        self.serve(dns, identity(&Netns::open(&dns.netns)?)?, sockets)
    }

    fn serve(&self, dns: &SandboxDns, netns: NetnsIdentity, sockets: BoundSockets) -> io::Result<Open> {
        let sockets = Sockets::new(sockets)?;
        let server =
            Server::start(sockets, settings(dns), self.zones.subscribe(), self.forwarder.clone(), &self.tasks)?;
        // It shares the number of the name server's port, which the daemon knows, and which stays the same.
        let relay = Netns::open(&dns.netns).and_then(|inside| Relay::start(inside, server.ports().tcp, &self.tasks));
        let relay = relay.inspect_err(|error| tracing::debug!(sandbox.id = %dns.id, %error, "there is no relay"));
        Ok(Open { server, relay: relay.ok(), netns })
    }

    /// Tries again to open sockets that could not be opened. With `all`, also removes sandboxes whose namespace no
    /// longer exists.
    pub(super) async fn sweep(&mut self, all: bool) {
        let known: Vec<SandboxId> = self.sandboxes.keys().cloned().collect();
        let count = known.len();
        for id in known {
            let Some(entry) = self.sandboxes.get(&id) else { continue };
            let gone = |error: &io::Error| error.kind() == io::ErrorKind::NotFound;
            let result = match entry.open {
                Some(_) if !all => continue,
                Some(_) => Netns::open(&entry.dns.netns).map(|_| None),
                None => self.open(&entry.dns, Some(entry.ports)).await.map(Some),
            };
            match result {
                Ok(None) => (),
                Ok(Some(open)) => {
                    if let Some(entry) = self.sandboxes.get_mut(&id) {
                        entry.open = Some(open);
                    }
                }
                Err(error) if gone(&error) => {
                    self.sandboxes.remove(&id);
                }
                Err(error) => tracing::debug!(sandbox.id = %id, %error, "the sandbox is not served yet"),
            }
        }
        if self.sandboxes.len() != count
            && let Err(error) = self.write_sandboxes().await
        {
            tracing::warn!(error = chain(&error), "cannot write the sandboxes; trying again with the next change");
        }
    }

    pub(super) fn served(&self) -> Vec<Served> {
        self.sandboxes.values().map(|entry| Served { dns: entry.dns.clone(), ports: entry.ports }).collect()
    }

    pub(super) async fn write_sandboxes(&self) -> Result<(), NetdError> {
        let records = self.records.clone();
        let served = self.served();
        write(move || records.write_sandboxes(&served)).await
    }
}

/// Equal for the same namespace. The numbers are not reused while our sockets are in it.
#[derive(Clone, Copy, PartialEq, Eq)]
struct NetnsIdentity {
    device: u64,
    inode: u64,
}

fn identity(netns: &Netns) -> io::Result<NetnsIdentity> {
    let stat = rustix::fs::fstat(netns)?;
    Ok(NetnsIdentity { device: stat.st_dev, inode: stat.st_ino })
}

fn settings(dns: &SandboxDns) -> Settings {
    Settings { zones: dns.zones.clone(), servers: dns.servers.clone(), netns: Some(dns.netns.clone()) }
}
