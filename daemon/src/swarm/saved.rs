//! The file `state/swarm.json`: what a node stores about its cluster besides its certificate.

use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};

use anyhow::Context;
use serde::{Deserialize, Serialize};
use skep_io::file::{self, Kind};

use super::addresses::Local;
use super::host::Settings;

/// Format number of the file.
const FORMAT: u8 = 1;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SavedMembership {
    format: u8,
    /// Where the node listens as a manager.
    pub listen: SocketAddr,
    /// Where other nodes reach it as a manager.
    pub advertise: SocketAddr,
    /// Address for traffic between containers.
    pub data_path: IpAddr,
    /// The node's id in the Raft group; `None` on a worker.
    pub raft_id: Option<u64>,
    /// The managers known when the node joined.
    pub managers: Vec<SocketAddr>,
    /// Interface on which the advertised address was last seen.
    #[serde(default)]
    pub advertise_link: Option<String>,
    /// Interface on which the address of the data path was last seen.
    #[serde(default)]
    pub data_path_link: Option<String>,
    /// Addresses from the daemon's configuration that the host lost, and that were replaced by others.
    #[serde(default, rename = "left")]
    pub lost_addresses: Vec<IpAddr>,
    /// The manager that has reported this one as removed. The node then stays out of service until it leaves.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub removed_by: Option<SocketAddr>,
}

impl SavedMembership {
    pub fn new(
        listen: SocketAddr,
        advertise: SocketAddr,
        data_path: IpAddr,
        raft_id: Option<u64>,
        managers: Vec<SocketAddr>,
    ) -> Self {
        let advertise_link = None;
        let data_path_link = None;
        let lost_addresses = Vec::new();
        Self {
            format: FORMAT,
            listen,
            advertise,
            data_path,
            raft_id,
            managers,
            advertise_link,
            data_path_link,
            lost_addresses,
            removed_by: None,
        }
    }

    fn path(root: &Path) -> PathBuf {
        root.join("state").join("swarm.json")
    }

    /// `None` when this node is in no cluster.
    pub fn load(root: &Path) -> anyhow::Result<Option<Self>> {
        let path = Self::path(root);
        let bytes = match std::fs::read(&path) {
            Ok(bytes) => bytes,
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(None),
            Err(error) => return Err(error).with_context(|| format!("reading {}", path.display())),
        };
        let damaged = || {
            format!("{} is damaged: restore it from a backup, or remove it and join the cluster again", path.display())
        };
        let saved: Self = serde_json::from_slice(&bytes).with_context(damaged)?;
        anyhow::ensure!(
            saved.format == FORMAT,
            "{} has format {}, this release reads {FORMAT}",
            path.display(),
            saved.format
        );
        Ok(Some(saved))
    }

    /// Applies the configured advertise address, where it differs: the host was given a new one. Ports stay. A lost
    /// address is ignored, unless the host has it again according to `locals`.
    #[must_use]
    pub fn with_configured_address(mut self, config: &Settings, locals: &[Local]) -> Self {
        let is_current = |ip: &IpAddr| !self.lost_addresses.contains(ip) || locals.iter().any(|(_, have)| have == ip);
        let configured = config.advertise.filter(|ip| *ip != self.advertise.ip() && is_current(ip));
        let Some(new) = configured else { return self };
        tracing::info!(old = %self.advertise.ip(), %new, "this node has a new address");
        let listen = (!self.listen.ip().is_unspecified()).then_some(config.listen.ip());
        let data_path = match config.data_path {
            Some(data_path) => data_path,
            None if self.data_path == self.advertise.ip() => new,
            None => self.data_path,
        };
        self.set_addresses(new, data_path);
        if let Some(listen) = listen {
            self.listen.set_ip(listen);
        }
        self
    }

    /// Replaces the node's addresses. Ports stay.
    pub fn set_addresses(&mut self, advertise: IpAddr, data_path: IpAddr) {
        let old = self.advertise;
        if self.listen.ip() == old.ip() {
            self.listen.set_ip(advertise);
        }
        self.advertise.set_ip(advertise);
        self.data_path = data_path;
        for manager in self.managers.iter_mut().filter(|address| **address == old) {
            *manager = self.advertise;
        }
    }

    /// Writes the file atomically, and syncs it to disk.
    pub fn save(&self, root: &Path) -> anyhow::Result<()> {
        let path = Self::path(root);
        file::replace(&path, &serde_json::to_vec_pretty(self)?, Kind::Durable)
            .with_context(|| format!("writing {}", path.display()))
    }

    pub fn remove(root: &Path) -> anyhow::Result<()> {
        let path = Self::path(root);
        match std::fs::remove_file(&path) {
            Ok(()) => Ok(file::flush_name(&path)?),
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(()),
            Err(error) => Err(error.into()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_saved_file_is_read_back_and_a_damaged_one_is_reported() {
        let root = tempfile::tempdir().unwrap();
        std::fs::create_dir(root.path().join("state")).unwrap();
        let address: SocketAddr = "10.0.0.1:2377".parse().unwrap();
        let saved = SavedMembership::new(address, address, address.ip(), Some(1), vec![address]);
        assert_eq!(SavedMembership::load(root.path()).unwrap(), None);
        saved.save(root.path()).unwrap();
        assert_eq!(SavedMembership::load(root.path()).unwrap(), Some(saved));
        std::fs::write(SavedMembership::path(root.path()), b"{").unwrap();
        assert!(SavedMembership::load(root.path()).unwrap_err().to_string().contains("damaged"));
        SavedMembership::remove(root.path()).unwrap();
        SavedMembership::remove(root.path()).unwrap();
    }
}
