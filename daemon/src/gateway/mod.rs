//! The gateway on this machine: its process, and the daemon's end of it.

pub(crate) mod floating;
pub mod process;

use std::fs::{self, File};
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::fs::MetadataExt;
use std::os::unix::net::UnixListener;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;

use async_trait::async_trait;
use skep_agent::gateway::Gateway;
use skep_backend::gateway::ProcessError;
use skep_engine::history::{History, LoadKey};
use skep_engine::runtime::detached_cgroup;
use skep_gateway::client::Client;
use skep_proto::labels::STACK_LABEL;
use skep_proto::model::gateway::GatewayOrders;
use skep_proto::model::traffic::RouteUsage;
use skep_proto::model::view::NetworkView;
use skep_proto::model::{NodeId, TaskId};

use crate::config::Config;
use crate::network::ClusterNetwork;

const ACCESS_LOG: &str = "access.log";
/// Bytes at which it becomes `access.log.1`.
const MAX_LOG: u64 = 64 << 20;

pub(crate) struct NodeGateway {
    client: Client,
    network: Arc<ClusterNetwork>,
    dir: PathBuf,
    /// Those that are open in the host's firewalls.
    ports: Vec<u16>,
    logs: bool,
    rotation: Option<tokio::task::JoinHandle<io::Result<()>>>,
    /// Where the answers are counted, for this node.
    history: Option<(Arc<History>, NodeId)>,
    orders: GatewayOrders,
}

impl NodeGateway {
    pub fn new(config: &Config, network: Arc<ClusterNetwork>) -> Self {
        let dir = config.root.join("gateway");
        let cgroup_parent = config.cgroup_parent.clone();
        // Any other file is another build, whose fixes of HTTP and TLS must take effect.
        let program = fs::metadata("/proc/self/exe").map(|file| format!("{:x}.{:x}", file.ino(), file.mtime()));
        let logs = dir.clone();
        let spawn =
            move |socket| spawn(&logs, detached_cgroup::create(&cgroup_parent).map_err(io::Error::other)?, socket);
        let client = Client::new(dir.clone(), program.unwrap_or_default(), Box::new(spawn));
        Self {
            client,
            network,
            dir,
            ports: Vec::new(),
            logs: false,
            rotation: None,
            history: None,
            orders: GatewayOrders::default(),
        }
    }

    pub fn counting_in(self, history: Option<Arc<History>>, node: NodeId) -> Self {
        Self { history: history.map(|history| (history, node)), ..self }
    }

    fn count(&self, usage: &RouteUsage) {
        if let Some(((history, node), service)) = self.history.as_ref().zip(self.orders.services.get(&usage.service)) {
            let stack = service.labels.get(STACK_LABEL).cloned().unwrap_or_default();
            let key = LoadKey { node_id: node.to_string(), stack, service: service.name.clone() };
            history.record_requests(key, &usage.counts);
        }
    }
}

#[async_trait]
impl Gateway for NodeGateway {
    async fn apply(&mut self, orders: &GatewayOrders, view: &NetworkView) -> Result<(), ProcessError> {
        let applied = self.client.apply(orders, view).await;
        // A port that another program has is not opened for it.
        let ports: Vec<_> =
            orders.settings.iter().flat_map(|settings| [settings.http_port, settings.https_port]).collect();
        if applied.is_ok() && ports != self.ports {
            self.ports.clone_from(&ports);
            self.network.layer().open_ports(ports).await;
        }
        self.logs = orders.settings.as_ref().is_some_and(|settings| settings.access_log);
        self.orders.clone_from(orders);
        applied
    }

    fn busy(&self) -> Vec<TaskId> {
        self.client.busy()
    }

    async fn next(&mut self) -> Option<Vec<RouteUsage>> {
        let news = self.client.next().await;
        news.iter().flatten().for_each(|usage| self.count(usage));
        let log = self.dir.join(ACCESS_LOG);
        if self.logs
            && self.rotation.as_ref().is_none_or(|last| last.is_finished())
            && fs::metadata(&log).is_ok_and(|file| file.len() > MAX_LOG)
        {
            let rotate =
                move || rotate(&log).inspect_err(|error| tracing::warn!(%error, "cannot rotate the access log"));
            self.rotation = Some(skep_io::task::spawn_blocking(rotate));
        }
        news
    }
}

fn spawn(dir: &Path, cgroup: Option<PathBuf>, socket: UnixListener) -> io::Result<()> {
    let append = |name| File::options().create(true).append(true).open(dir.join(name));
    // This build, also if its file has been replaced.
    let mut command = Command::new("/proc/self/exe");
    std::os::unix::process::CommandExt::arg0(&mut command, "skep");
    command.args(["gateway", "serve", "--dir"]).arg(std::path::absolute(dir)?).env_clear().current_dir("/");
    command.args(cgroup.iter().flat_map(|dir| [Path::new("--cgroup"), dir]));
    command.stdin(OwnedFd::from(socket)).stdout(append(ACCESS_LOG)?).stderr(append("gateway.log")?);
    skep_network::detach::spawn(&mut command)
}

/// The process cannot open another file.
fn rotate(log: &Path) -> io::Result<()> {
    fs::copy(log, log.with_extension("log.1"))?;
    File::options().write(true).open(log)?.set_len(0)
}
