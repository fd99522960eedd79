//! The records of `skep net` on disk: zones with the journal of their changes, sandboxes, and the WireGuard link.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use crate::dns::server::BoundSockets;
use crate::error::NetworkError;
use crate::netd::journal::{self, Journal};
use crate::netd::protocol::Served;
use crate::netd::tunnel_owner::TunnelOwner;
use crate::netd::zone_snapshot::ZoneSnapshot;
use crate::record;
use crate::spec::SandboxId;
use crate::tunnel::Tunnel;

/// The state with which a process starts.
#[derive(Default)]
pub struct InitialState {
    pub zones: ZoneSnapshot,
    pub sandboxes: Vec<Served>,
    /// Open sockets from a predecessor.
    pub sockets: BTreeMap<SandboxId, BoundSockets>,
    /// The WireGuard link of a predecessor, if any.
    pub tunnel: TunnelOwner,
}

#[derive(Debug, Clone)]
pub struct Records {
    dir: PathBuf,
}

impl Records {
    /// The records in `dir`.
    pub fn new(dir: PathBuf) -> Self {
        Self { dir }
    }

    fn zones(&self) -> PathBuf {
        self.dir.join("zones")
    }

    fn journal(&self) -> PathBuf {
        self.dir.join("zones.journal")
    }

    fn sandboxes(&self) -> PathBuf {
        self.dir.join("sandboxes")
    }

    /// The last written state. A damaged record is skipped, because the daemon sends everything again.
    pub fn load(&self) -> InitialState {
        InitialState {
            zones: self.load_zones(),
            sandboxes: record::read(&self.sandboxes()).unwrap_or_default(),
            sockets: BTreeMap::new(),
            tunnel: TunnelOwner::default(),
        }
    }

    fn tunnel(&self) -> PathBuf {
        self.dir.join("tunnel")
    }

    /// The recorded WireGuard link. After a reboot it is ignored: the daemon must load its rules before the link
    /// exists.
    pub fn load_tunnel(&self) -> Option<Tunnel> {
        let kept: Option<TunnelRecord> = record::read(&self.tunnel()).flatten();
        kept.filter(|kept| kept.boot == boot()).map(|kept| kept.tunnel)
    }

    /// Writes the WireGuard link; `None` deletes the record.
    pub fn write_tunnel(&self, tunnel: Option<Tunnel>) -> Result<(), NetworkError> {
        match tunnel {
            Some(tunnel) => record::write(&self.tunnel(), &Some(TunnelRecord { boot: boot(), tunnel })),
            None => record::delete(&self.tunnel()),
        }
    }

    fn load_zones(&self) -> ZoneSnapshot {
        let mut snapshot = record::read_as(&self.zones(), ZoneSnapshot::parse).unwrap_or_default();
        match journal::replay(&self.journal(), &mut snapshot) {
            Ok((taken, false)) => tracing::debug!(taken, "read zone updates from the journal"),
            Ok((taken, true)) => {
                tracing::warn!(taken, "the last zone update in the journal is incomplete and was skipped")
            }
            Err(error) => tracing::error!(%error, path = %self.journal().display(),
                "cannot read the zone journal: names may be outdated until the daemon sends them"),
        }
        snapshot
    }

    /// Writes all zones, and starts a journal for later changes.
    pub fn write_zones(&self, zones: &ZoneSnapshot) -> Result<Journal, NetworkError> {
        let path = self.journal();
        let failed =
            |path: &Path, source| NetworkError::Record { step: "write", path: path.display().to_string(), source };
        let trailer = zones.trailer().map_err(|error| failed(&self.zones(), io::Error::other(error)))?;
        let size = record::write_with(&self.zones(), zones, &trailer)?;
        Journal::begin(&path, size).map_err(|source| failed(&path, source))
    }

    pub fn write_sandboxes(&self, sandboxes: &[Served]) -> Result<(), NetworkError> {
        record::write_by_exchange(&self.sandboxes(), &sandboxes)
    }
}

/// The WireGuard link on disk, without its private key.
#[derive(Debug, Serialize, Deserialize)]
struct TunnelRecord {
    boot: String,
    tunnel: Tunnel,
}

/// Identifies the current boot of the host (proc_sys_kernel(5), `random`).
fn boot() -> String {
    fs::read_to_string("/proc/sys/kernel/random/boot_id").unwrap_or_default()
}
