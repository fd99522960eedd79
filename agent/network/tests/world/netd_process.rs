//! A real name server process for a node in a test, like `skep net`.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustix::process::{Pid, Signal, kill_process};
use skep_network::dns::patch::ZonesPatch;
use skep_network::dns::zone::Zones;
use skep_network::netd::{Client, ClientConfig};
use skep_network::tunnel::{Tunnel, TunnelStatus, Tunnels};
use skep_network::{DnsPorts, FakeNetd, NetdClient, NodeIdentity, NodeNetwork, SandboxDns, SandboxId};

use super::{World, within};

/// The process, without the WireGuard link, which must be in the node's namespace. The process ends when the value is
/// dropped.
pub struct NetdProcess {
    client: Option<Client>,
    tunnels: Arc<FakeNetd>,
    dir: PathBuf,
}

impl Drop for NetdProcess {
    fn drop(&mut self) {
        // The client is dropped first, because it would start the process again.
        drop(self.client.take());
        for pid in self.processes() {
            let _ = kill_process(pid, Signal::KILL);
        }
    }
}

impl NetdProcess {
    pub fn client(&self) -> &Client {
        self.client.as_ref().unwrap()
    }

    /// Running processes of this folder.
    fn processes(&self) -> Vec<Pid> {
        let entries = std::fs::read_dir("/proc").unwrap().flatten();
        let pids = entries.filter_map(|entry| entry.file_name().to_str()?.parse::<i32>().ok());
        let serves = |pid: &i32| {
            let words = std::fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
            words.split(|byte| *byte == 0).any(|word| word == self.dir.as_os_str().as_encoded_bytes())
        };
        pids.filter(serves).filter_map(Pid::from_raw).collect()
    }

    /// Starts the program `exe` with the folder `dir` as the name server of a node.
    pub async fn start(world: &mut World, node: usize, dir: &Path, exe: &Path) -> Arc<Self> {
        let client = Client::start(ClientConfig::new(dir, exe)).await.unwrap();
        let at = &mut world.nodes[node];
        let served = Arc::new(Self { client: Some(client), tunnels: at.netd.clone(), dir: dir.to_owned() });
        let identity = NodeIdentity { node: Some(at.id), data_path: vec![at.address.into()] };
        let config = at.config.clone();
        let netd = served.clone();
        at.network = within(&at.netns, move || NodeNetwork::start(config, identity, netd)).join().unwrap().unwrap();
        served
    }
}

#[async_trait::async_trait]
impl NetdClient for NetdProcess {
    async fn put_sandbox(&self, sandbox: SandboxDns) -> io::Result<DnsPorts> {
        NetdClient::put_sandbox(self.client(), sandbox).await
    }

    async fn remove_sandbox(&self, id: &SandboxId) -> io::Result<()> {
        NetdClient::remove_sandbox(self.client(), id).await
    }

    async fn put_zones(&self, zones: Zones) -> io::Result<()> {
        NetdClient::put_zones(self.client(), zones).await
    }

    async fn patch_zones(&self, patch: ZonesPatch) -> io::Result<bool> {
        NetdClient::patch_zones(self.client(), patch).await
    }

    async fn sandboxes(&self) -> io::Result<Vec<SandboxId>> {
        self.client().sandboxes().await
    }
}

#[async_trait::async_trait]
impl Tunnels for NetdProcess {
    async fn put_tunnel(&self, tunnel: Tunnel) -> io::Result<TunnelStatus> {
        self.tunnels.put_tunnel(tunnel).await
    }

    async fn remove_tunnel(&self) -> io::Result<()> {
        self.tunnels.remove_tunnel().await
    }

    async fn tunnel(&self) -> io::Result<Option<TunnelStatus>> {
        self.tunnels.tunnel().await
    }
}
