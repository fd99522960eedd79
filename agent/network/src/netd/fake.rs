//! A fake of [`NetdClient`] for tests.

use std::collections::BTreeMap;
use std::io;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};

use parking_lot::{Mutex, MutexGuard};
use tokio::sync::watch;

use super::{NetdClient, SandboxDns, TunnelOwner};
use crate::dns::patch::ZonesPatch;
use crate::dns::zone::Zones;
use crate::spec::{DnsPorts, SandboxId};
use crate::sys::netns::Netns;
use crate::tunnel::{Tunnel, TunnelStatus, Tunnels};

/// A fake for tests of [`NodeNetwork`](crate::NodeNetwork): it records calls and serves no DNS. WireGuard links are
/// real, because encrypted traffic needs them.
#[derive(Default)]
pub struct FakeNetd {
    tunnels: Mutex<(Option<Netns>, TunnelOwner)>,
    sandboxes: Mutex<BTreeMap<SandboxId, SandboxDns>>,
    zones: Mutex<Option<Zones>>,
    /// How often all zones were replaced, and how often patched.
    zone_calls: (AtomicU32, AtomicU32),
    refusing: AtomicBool,
    /// Whether new sandboxes wait, and how many do.
    holding: watch::Sender<(bool, u32)>,
}

impl FakeNetd {
    /// Has new sandboxes wait, as with a server that does not answer.
    pub fn hold(&self, hold: bool) {
        self.holding.send_modify(|(held, _)| *held = hold);
    }

    /// Number of sandboxes that wait.
    pub fn held(&self) -> u32 {
        self.holding.borrow().1
    }

    /// Has it refuse new sandboxes.
    pub fn refuse(&self, refuse: bool) {
        self.refusing.store(refuse, Ordering::Relaxed);
    }

    /// A fake that creates WireGuard links in the calling thread's namespace.
    pub fn with_tunnels() -> io::Result<Self> {
        let fake = Self::default();
        fake.locked_tunnels().0 = Some(Netns::current()?);
        Ok(fake)
    }

    /// Runs `act` on the owner of the link, in its namespace; `None` if the fake has no links.
    pub fn in_tunnels<T>(&self, act: impl FnOnce(&mut TunnelOwner) -> T) -> io::Result<Option<T>> {
        let mut tunnels = self.locked_tunnels();
        let (netns, owner) = &mut *tunnels;
        netns.as_ref().map(|netns| netns.enter(|| act(owner))).transpose()
    }

    fn locked_tunnels(&self) -> MutexGuard<'_, (Option<Netns>, TunnelOwner)> {
        self.tunnels.lock()
    }

    /// The last zones that it received.
    pub fn zones(&self) -> Zones {
        self.locked_zones().clone().unwrap_or_default()
    }

    /// Forgets the zones, like a server that lost its records.
    pub fn forget_zones(&self) {
        *self.locked_zones() = None;
    }

    /// How often all zones were replaced, and how often patched.
    pub fn zone_calls(&self) -> (u32, u32) {
        (self.zone_calls.0.load(Ordering::Relaxed), self.zone_calls.1.load(Ordering::Relaxed))
    }

    fn locked_zones(&self) -> MutexGuard<'_, Option<Zones>> {
        self.zones.lock()
    }

    fn served(&self) -> MutexGuard<'_, BTreeMap<SandboxId, SandboxDns>> {
        self.sandboxes.lock()
    }
}

#[async_trait::async_trait]
impl NetdClient for FakeNetd {
    async fn put_sandbox(&self, sandbox: SandboxDns) -> io::Result<DnsPorts> {
        if self.refusing.load(Ordering::Relaxed) {
            return Err(io::ErrorKind::ConnectionRefused.into());
        }
        self.holding.send_modify(|(_, waiting)| *waiting += 1);
        let _ = self.holding.subscribe().wait_for(|(held, _)| !held).await;
        self.holding.send_modify(|(_, waiting)| *waiting -= 1);
        self.served().insert(sandbox.id.clone(), sandbox);
        Ok(DnsPorts { udp: 5353, tcp: 5354 })
    }

    async fn remove_sandbox(&self, id: &SandboxId) -> io::Result<()> {
        self.served().remove(id);
        Ok(())
    }

    async fn put_zones(&self, zones: Zones) -> io::Result<()> {
        *self.locked_zones() = Some(zones);
        self.zone_calls.0.fetch_add(1, Ordering::Relaxed);
        Ok(())
    }

    async fn patch_zones(&self, patch: ZonesPatch) -> io::Result<bool> {
        let mut zones = self.locked_zones();
        let Some(zones) = zones.as_mut() else { return Ok(false) };
        patch.apply(zones);
        self.zone_calls.1.fetch_add(1, Ordering::Relaxed);
        Ok(true)
    }

    async fn sandboxes(&self) -> io::Result<Vec<SandboxId>> {
        Ok(self.served().keys().cloned().collect())
    }
}

#[async_trait::async_trait]
impl Tunnels for FakeNetd {
    async fn put_tunnel(&self, tunnel: Tunnel) -> io::Result<TunnelStatus> {
        let none = TunnelStatus { path: crate::tunnel::TunnelPath::Userspace, key: tunnel.key, peers: Vec::new() };
        self.in_tunnels(|owner| owner.put(tunnel))?.unwrap_or(Ok(none))
    }

    async fn remove_tunnel(&self) -> io::Result<()> {
        self.in_tunnels(TunnelOwner::remove).map(drop)
    }

    async fn tunnel(&self) -> io::Result<Option<TunnelStatus>> {
        Ok(self.in_tunnels(|owner| owner.status())?.transpose()?.flatten())
    }
}
