//! Networks of this node: the three predefined ones, and the bridges that operators create.
//!
//! The network layer keeps the bridges. The record here adds what only clients see of them: ids, labels, times.

pub mod attachments;
mod bridge_options;
mod connect;
mod endpoint_options;
mod joined;
pub(super) mod plan;
mod references;
mod sharing_options;

use std::collections::BTreeMap;
use std::io;
use std::net::IpAddr;
use std::path::{Path, PathBuf};

use ipnet::IpNet;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use skep_backend::EngineError;
use skep_io::file;
use skep_proto::model::engine::LocalNetwork;
use skep_proto::model::network::Subnet;
use skep_proto::model::{Labels, Timestamp};

use super::{NodeEngine, errors};
use skep_runner::network::{Bridge, BridgeOptions, BridgeRequest, SandboxError};

/// The record, below the daemon's root.
pub(super) const RECORD: &str = "network/local.json";
/// Format of the record. It is raised when an older daemon cannot read the new form.
const FORMAT: u32 = 1;

/// The record of networks: one file that is replaced as a whole.
pub(super) struct Networks {
    path: PathBuf,
    record: Mutex<Record>,
    /// Held while a bridge is created or removed, so that the record and the network layer change together.
    changing: tokio::sync::Mutex<()>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
struct Record {
    format: u32,
    networks: Vec<StoredNetwork>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
struct StoredNetwork {
    id: String,
    name: String,
    driver: String,
    subnets: Vec<StoredSubnet>,
    internal: bool,
    labels: Labels,
    options: Labels,
    created_at: Timestamp,
    /// Missing in the files of older daemons.
    #[serde(default)]
    ipv6: bool,
    /// Likewise.
    #[serde(default)]
    attachable: bool,
    /// Likewise.
    #[serde(default)]
    reserved: BTreeMap<String, IpAddr>,
    /// Likewise.
    #[serde(default)]
    chosen: Vec<IpNet>,
    /// Likewise.
    #[serde(default)]
    implied_gateways: Vec<IpAddr>,
    /// Likewise.
    #[serde(default)]
    ipam_options: Option<Labels>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
struct StoredSubnet {
    subnet: IpNet,
    range: Option<IpNet>,
    gateway: IpAddr,
}

impl From<&Subnet> for StoredSubnet {
    fn from(s: &Subnet) -> Self {
        Self { subnet: s.subnet, range: s.range, gateway: s.gateway }
    }
}

impl From<&StoredSubnet> for Subnet {
    fn from(s: &StoredSubnet) -> Self {
        Self { subnet: s.subnet, range: s.range, gateway: s.gateway }
    }
}

impl Networks {
    /// Reads the record at `path`. A node without one, or with a damaged one, gets the predefined networks.
    ///
    /// # Errors
    /// When it cannot be opened or written, or is that of a later release: clients know the ids, so that they must not
    /// change.
    pub fn open(path: PathBuf, now: Timestamp) -> io::Result<Self> {
        let record = match read(&path)? {
            Some(record) => record,
            None => {
                let record = Record { format: FORMAT, networks: predefined(now) };
                save(&path, &record)?;
                record
            }
        };
        if record.format != FORMAT {
            let text = format!("{} has format {}, this daemon knows {FORMAT}", path.display(), record.format);
            return Err(io::Error::new(io::ErrorKind::InvalidData, text));
        }
        Ok(Self { path, record: Mutex::new(record), changing: tokio::sync::Mutex::default() })
    }

    /// All networks. The subnets are those of `bridges`, where the network layer has the bridge.
    pub fn list(&self, bridges: &[Bridge]) -> Vec<LocalNetwork> {
        let record = self.record.lock();
        record
            .networks
            .iter()
            .map(|stored| {
                let bridge = bridges.iter().find(|bridge| bridge.name == stored.name);
                let known = || stored.subnets.iter().map(Subnet::from).collect();
                let subnets: Vec<Subnet> = bridge.map_or_else(known, |bridge| bridge.subnets.clone());
                let subnets_have_ipv6 = subnets.iter().any(|subnet| subnet.gateway.is_ipv6());
                let mut options = stored.options.clone();
                if let Some(bridge) = bridge
                    && stored.name == plan::BRIDGE
                {
                    // Scripts read the link's name here.
                    options.insert("com.docker.network.bridge.default_bridge".to_owned(), "true".to_owned());
                    options.insert("com.docker.network.bridge.name".to_owned(), bridge.link.clone());
                }
                LocalNetwork {
                    id: stored.id.clone(),
                    name: stored.name.clone(),
                    driver: stored.driver.clone(),
                    ipv6: stored.ipv6 || subnets_have_ipv6,
                    subnets,
                    chosen: stored.chosen.clone(),
                    implied_gateways: stored.implied_gateways.clone(),
                    ipam_options: stored.ipam_options.clone(),
                    reserved: stored.reserved.clone(),
                    internal: stored.internal,
                    attachable: stored.attachable,
                    labels: stored.labels.clone(),
                    options,
                    created_at: stored.created_at,
                }
            })
            .collect()
    }

    fn update(&self, change: impl FnOnce(&mut Vec<StoredNetwork>)) -> io::Result<()> {
        let mut record = self.record.lock();
        let mut changed = record.clone();
        change(&mut changed.networks);
        save(&self.path, &changed)?;
        *record = changed;
        Ok(())
    }
}

fn predefined(now: Timestamp) -> Vec<StoredNetwork> {
    [(plan::BRIDGE, "bridge"), (plan::HOST, "host"), (plan::NONE, "null")]
        .map(|(name, driver)| StoredNetwork {
            id: draw_id(),
            name: name.to_owned(),
            driver: driver.to_owned(),
            subnets: Vec::new(),
            internal: false,
            labels: Labels::default(),
            options: Labels::default(),
            created_at: now,
            ipv6: false,
            attachable: false,
            reserved: BTreeMap::new(),
            chosen: Vec::new(),
            implied_gateways: Vec::new(),
            ipam_options: None,
        })
        .into()
}

fn draw_id() -> String {
    rand::random::<[u8; 32]>().iter().map(|byte| format!("{byte:02x}")).collect()
}

/// `None` if there is no record. A damaged one is set aside.
fn read(path: &Path) -> io::Result<Option<Record>> {
    let text = match std::fs::read(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        text => text?,
    };
    match serde_json::from_slice(&text) {
        // Valid JSON with other fields may be that of a later release.
        Err(error) if !error.is_data() => {
            tracing::error!(path = %path.display(), %error, "the record of networks is damaged, and is set aside");
            file::set_aside(path)?;
            Ok(None)
        }
        record => Ok(Some(record?)),
    }
}

fn save(path: &Path, record: &Record) -> io::Result<()> {
    if let Some(folder) = path.parent() {
        std::fs::create_dir_all(folder)?;
    }
    file::replace(path, &serde_json::to_vec(record)?, file::Kind::Durable)
}

/// What the network layer is asked for.
fn request(network: &LocalNetwork, options: BridgeOptions) -> Result<BridgeRequest, EngineError> {
    let sharing = match network.driver.as_str() {
        "" | "bridge" => None,
        driver => Some(sharing_options::read(driver, &network.options)?),
    };
    Ok(BridgeRequest {
        name: network.name.clone(),
        subnets: network.subnets.clone(),
        internal: network.internal,
        ipv6: network.ipv6,
        options,
        reserved: network.reserved.values().copied().collect(),
        sharing,
    })
}

impl NodeEngine {
    pub(super) fn networks(&self) -> Vec<LocalNetwork> {
        self.inner.networks.list(&self.runner.network.bridges())
    }

    /// Adds Docker's name for the bridge of the network `id`, if the operator wants that and the network has none.
    fn with_link_name(&self, options: BridgeOptions, id: &str) -> BridgeOptions {
        let dockers = || self.inner.facts.docker_link_names.then(|| format!("br-{id:.12}"));
        BridgeOptions { link: options.link.clone().or_else(dockers), ..options }
    }

    pub(super) async fn create_network(&self, network: LocalNetwork) -> Result<LocalNetwork, EngineError> {
        let _changing = self.inner.networks.changing.lock().await;
        if self.inner.networks.list(&[]).iter().any(|n| n.name == network.name) {
            return Err(EngineError::Conflict(format!("network with name {} already exists", network.name)));
        }
        let id = self.unreferenced_id();
        let request = request(&network, self.with_link_name(bridge_options::read(&network.options)?, &id))?;
        let bridge = self.runner.network.create_bridge(request).await.map_err(|error| match error {
            SandboxError::Taken(text) => EngineError::Forbidden(text),
            other => errors::sandbox(other),
        })?;
        let is_chosen = |made: &IpNet| network.subnets.iter().all(|asked| asked.subnet != *made);
        let stored = StoredNetwork {
            id: id.clone(),
            chosen: bridge.subnets.iter().map(|made| made.subnet).filter(is_chosen).collect(),
            implied_gateways: network.implied_gateways,
            name: network.name,
            driver: if network.driver.is_empty() { "bridge".to_owned() } else { network.driver },
            subnets: bridge.subnets.iter().map(StoredSubnet::from).collect(),
            internal: network.internal,
            labels: network.labels,
            options: network.options,
            created_at: (self.inner.clock)(),
            ipv6: network.ipv6,
            attachable: network.attachable,
            reserved: network.reserved,
            ipam_options: network.ipam_options,
        };
        if let Err(error) = self.inner.networks.update(|all| all.push(stored)) {
            if let Err(error) = self.runner.network.remove_bridge(&bridge.name).await {
                tracing::warn!(network = %bridge.name, %error, "cannot remove a bridge that could not be recorded");
            }
            return Err(errors::internal("recording the network", error));
        }
        let found = self.networks().into_iter().find(|n| n.id == id);
        if let Some(network) = &found {
            self.publish_network("create", network);
        }
        found.ok_or(EngineError::NoSuchNetwork(id))
    }

    pub(super) async fn remove_network(&self, reference: &str) -> Result<(), EngineError> {
        let _changing = self.inner.networks.changing.lock().await;
        let all = self.inner.networks.list(&[]);
        let network = plan::find(&all, reference).ok_or_else(|| EngineError::NoSuchNetwork(reference.to_owned()))?;
        if [plan::BRIDGE, plan::HOST, plan::NONE].contains(&network.name.as_str()) {
            let text = format!("{} is a pre-defined network and cannot be removed", network.name);
            return Err(EngineError::Invalid(text));
        }
        self.runner.network.remove_bridge(&network.name).await.map_err(|error| match error {
            SandboxError::InUse(_) => EngineError::Forbidden(format!(
                "error while removing network: network {} id {} has active endpoints",
                network.name, network.id
            )),
            other => errors::sandbox(other),
        })?;
        self.inner
            .networks
            .update(|networks| networks.retain(|n| n.id != network.id))
            .map_err(|error| errors::internal("recording the removal of a network", error))?;
        self.publish_network("destroy", network);
        Ok(())
    }

    /// Makes the bridges of the network layer those of the record. The creation of a network may have been interrupted
    /// between the two, and either may have lost its file.
    pub(super) async fn recover_networks(&self) {
        let recorded = self.inner.networks.list(&[]);
        for bridge in self.runner.network.bridges() {
            let is_recorded = recorded.iter().any(|network| network.name == bridge.name);
            if !is_recorded && let Err(error) = self.runner.network.remove_bridge(&bridge.name).await {
                tracing::warn!(network = %bridge.name, %error, "cannot remove a bridge that has no record");
            }
        }
        for network in recorded {
            if [plan::BRIDGE, plan::HOST, plan::NONE].contains(&network.name.as_str()) {
                continue;
            }
            let created = match request(
                &network,
                self.with_link_name(bridge_options::read_stored(&network.options), &network.id),
            ) {
                Ok(request) => self.runner.network.create_bridge(request).await.map_err(errors::sandbox),
                Err(error) => Err(error),
            };
            if let Err(error) = created {
                tracing::error!(network = %network.name, error = %skep_proto::chain(&error), "cannot create a bridge again");
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_damaged_record_is_set_aside() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("local.json");
        for damaged in [&b""[..], br#"{"format":1,"netw"#, &[0; 64]] {
            std::fs::write(&path, damaged).unwrap();
            assert_eq!(Networks::open(path.clone(), Timestamp(1)).unwrap().list(&[]).len(), 3);
            assert_eq!(std::fs::read(file::damaged_path(&path)).unwrap(), damaged);
        }
    }

    #[test]
    fn ids_of_predefined_networks_outlive_a_restart() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("network/local.json");
        let first = Networks::open(path.clone(), Timestamp(1)).unwrap().list(&[]);
        assert_eq!(Networks::open(path, Timestamp(2)).unwrap().list(&[]), first);
        let shown: Vec<_> = first.iter().map(|n| (n.name.as_str(), n.driver.as_str(), n.id.len())).collect();
        assert_eq!(shown, [("bridge", "bridge", 64), ("host", "host", 64), ("none", "null", 64)]);
    }

    #[test]
    fn a_record_of_a_release_without_ipv6_is_readable() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("local.json");
        let old = r#"{"format":1,"networks":[{"id":"ab","name":"back","driver":"bridge","internal":false,
            "subnets":[{"subnet":"172.18.0.0/16","range":null,"gateway":"172.18.0.1"}],"labels":{},"options":{},"created_at":7}]}"#;
        std::fs::write(&path, old).unwrap();
        let read = Networks::open(path, Timestamp(1)).unwrap().list(&[]);
        assert_eq!(read.iter().map(|n| (n.name.as_str(), n.ipv6)).collect::<Vec<_>>(), [("back", false)]);
    }

    #[test]
    fn a_record_of_a_later_release_is_refused() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("local.json");
        std::fs::write(&path, r#"{"format":2,"networks":[]}"#).unwrap();
        assert!(Networks::open(path, Timestamp(1)).is_err());
    }
}
