//! The parts that a node runs in a cluster or alone: images, containers, volumes, its network, and the engine.

mod announce;
mod boot;
mod flushes;
mod host;

use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;

use anyhow::Context;
use skep_agent::executor::Executor;
use skep_agent::executor::files::Files;
use skep_agent::executor::node::{ExecutorParts, NodeExecutor};
use skep_agent::managers::Managers;
use skep_agent::session::streams::{Http, StreamService};
use skep_containers::{EngineParts, NodeEngine, NodeFacts};
use skep_docker as docker;
use skep_engine::containers::{self, Containers};
use skep_engine::history::History;
use skep_engine::images::{Images, ImagesConfig};
use skep_engine::log_drivers;
use skep_engine::runtime::rootfs::OverlayApi;
use skep_engine::runtime::{apparmor, detached_cgroup};
use skep_engine::volumes::{ANONYMOUS, Volumes};
pub use skep_identity::clock::now;
use skep_io::task::boxed;
use skep_network::netd;
use skep_proto::labels::IPV6_LABEL;
use skep_proto::labels::{PINNED_LABEL, SCRATCH_LABEL};
use skep_proto::model::engine::Volume;
use skep_proto::model::protection;
use skep_proto::model::task::Platform;
use skep_proto::model::version::CLUSTER_VERSION;
use skep_proto::model::volume::MAX_REPORTED;
use skep_proto::model::volume::VolumeLabels;
use skep_proto::model::{Labels, NodeDescription, NodeId};
use skep_proto::settings;
use skep_runner::{Runner, RunnerParts};
use skep_volumes::node::copies::NodeCopies;
use skep_volumes::node::store::NodeVolumes;

use super::config::Config;
use super::network::ClusterNetwork;
use super::peers::Peers;

/// Containers created or started at a time: the kernel serialises most of the work.
const PARALLEL_STARTS: usize = 8;

pub struct NodeServices {
    config: Config,
    has_docker_socket: bool,
    images: Images,
    containers: Containers,
    volumes: Volumes,
    runner: Runner,
    pub network: Arc<ClusterNetwork>,
    pub managers: Arc<Managers>,
    pub engine: Arc<NodeEngine>,
    pub copies: NodeCopies,
    pub image_pins: Arc<crate::stacks::ImagePins>,
    pub duties: Arc<crate::duties::StackDuties>,
    /// Distinguishes this run of the daemon from that of a copy of the node.
    pub instance: u64,
}

impl NodeServices {
    /// Opens everything, and adopts the containers that an earlier daemon left running.
    ///
    /// # Errors
    /// When a part cannot be opened.
    #[boxed]
    pub async fn start(config: &Config, data_path: IpAddr) -> anyhow::Result<Self> {
        let program = std::env::current_exe().context("finding the path of skep")?;
        let mut settings = ImagesConfig::new(config.root.clone());
        settings.insecure_registries.clone_from(&config.insecure_registries);
        settings.mirrors.clone_from(&config.registry_mirrors);
        settings.whoami = Some(config.shim.clone());
        settings.sharing_rate = config.image_rate;
        let images = Images::open(settings, Arc::new(now)).await.context("opening the images")?;
        let volumes = Volumes::open(config.root.join("volumes"), Arc::new(now)).await.context("opening the volumes")?;
        let containers = open_containers(config).await?;
        containers.keep_history(History::new(&config.root.join("history"), config.history));
        if let Err(error) = containers.keep_budget(config.reserve).await {
            tracing::warn!(%error, "cannot limit the memory and the processes of all containers");
        }
        let netd = Arc::new(start_netd(config, program.clone()).await?);
        let network = Arc::new(ClusterNetwork::start(config, data_path, netd, program)?);
        let managers = Arc::new(Managers::default());
        let runner = Runner::new(RunnerParts {
            images: images.clone(),
            containers: containers.clone(),
            volumes: volumes.clone(),
            network: network.clone(),
        })
        .with_defaults(config.defaults.containers.clone());
        let engine = NodeEngine::open(EngineParts {
            runner: runner.clone(),
            cluster: managers.clone(),
            peers: managers.clone(),
            facts: facts(config),
            clock: Arc::new(now),
        });
        let engine = Arc::new(engine.await.context("opening the engine")?);
        engine.recover().await;
        let peers = Arc::new(Peers { managers: Arc::clone(&managers), network: Arc::clone(&network) });
        let pending_hooks = config.root.join("state").join("after-backup");
        let copies = NodeCopies::new(NodeVolumes::new(runner.clone(), peers), engine.clone(), pending_hooks);
        let recovering = copies.clone();
        skep_io::task::spawn(async move { recovering.finish_interrupted_backups().await });
        Ok(Self {
            config: config.clone(),
            has_docker_socket: crate::api::tasks::has_docker_socket(config),
            images,
            containers,
            volumes,
            copies,
            runner,
            network,
            managers,
            engine,
            image_pins: Arc::default(),
            duties: Arc::default(),
            instance: rand::random(),
        })
    }

    /// The operator's labels, and those that say whether the node has IPv6 and Docker's socket, for placement.
    fn engine_labels(&self, ipv4_only: bool) -> Labels {
        let own = (IPV6_LABEL.to_owned(), (!ipv4_only).to_string());
        let socket = (skep_proto::labels::DOCKER_SOCKET_LABEL.to_owned(), self.has_docker_socket.to_string());
        std::iter::once(own).chain(self.config.labels.iter().cloned()).chain([socket]).collect()
    }

    /// Updates what the description says of IPv6; true if that changed.
    pub fn update_ipv6(&self, description: &mut NodeDescription) -> bool {
        let ipv4_only = !self.network.speaks_ipv6();
        if description.ipv4_only == ipv4_only {
            return false;
        }
        description.ipv4_only = ipv4_only;
        description.engine_labels = self.engine_labels(ipv4_only);
        true
    }

    /// Drivers that tasks may ask for, as (kind, name).
    pub fn plugins(&self) -> Vec<(String, String)> {
        let networks = ["bridge", "host", "null", "overlay"].map(|name| ("Network", name.to_owned()));
        let volumes = std::iter::once("local".to_owned()).chain(self.volumes.plugins());
        let logs = log_drivers::DRIVERS.iter().map(|name| ("Log", (*name).to_owned()));
        let all = logs.chain(networks).chain(volumes.map(|name| ("Volume", name)));
        all.map(|(kind, name)| (kind.to_owned(), name)).collect()
    }

    /// The node as managers see it.
    pub fn description(&self, data_path: Vec<IpAddr>) -> NodeDescription {
        let machine = machine();
        let ipv4_only = !self.network.speaks_ipv6();
        let capacity = self.config.capacity;
        let pick = |configured: i64, whole: i64| if configured > 0 { configured } else { whole };
        let uname = rustix::system::uname();
        let volumes = self.pinned_volumes();
        let local_volumes = self.local_volumes();
        NodeDescription {
            hostname: self.config.node_name.clone(),
            platform: Platform { architecture: uname.machine().to_string_lossy().into_owned(), os: "linux".into() },
            nano_cpus: pick(capacity.nano_cpus, machine.cpus.saturating_mul(1_000_000_000)),
            memory: pick(capacity.memory, machine.memory),
            generic: self.config.generic.counts.clone(),
            engine_version: env!("CARGO_PKG_VERSION").into(),
            engine_labels: self.engine_labels(ipv4_only),
            plugins: self.plugins(),
            data_path,
            named_generic: self.config.generic.named.clone(),
            trust: None,
            wireguard: None,
            ipv4_only,
            empty_volumes: self.empty_volumes([&volumes[..], &local_volumes].concat()),
            volumes,
            local_volumes,
            cluster_version: CLUSTER_VERSION,
            health: None,
            transfers: Vec::new(),
            volume_epochs: Default::default(),
            volume_labels: self.volume_labels(),
            gateway_error: String::new(),
            departure: None,
            boot: boot::number(&self.config.run_dir),
            listeners: Vec::new(),
            networks: self.network.layer().host_networks().unwrap_or_default(),
        }
    }

    pub fn containers(&self) -> &Containers {
        &self.containers
    }

    pub fn images(&self) -> &Images {
        &self.images
    }

    /// One on a failed disk is not reported, so that its standby takes over.
    fn usable_volumes(&self) -> impl Iterator<Item = Volume> {
        self.volumes.list().into_iter().filter(|volume| !self.volumes.has_failed(&volume.name))
    }

    /// Volumes that pin their tasks to this node.
    pub fn pinned_volumes(&self) -> Vec<String> {
        let all = self.usable_volumes().filter(|volume| volume.labels.contains_key(PINNED_LABEL));
        all.map(|volume| volume.name).take(MAX_REPORTED).collect()
    }

    /// Named volumes whose content only this node has. One with mount options may be reachable from other nodes, so it
    /// does not count.
    pub fn local_volumes(&self) -> Vec<String> {
        let is_local = |volume: &Volume| {
            volume.driver == "local"
                && volume.options.is_empty()
                && ![ANONYMOUS, PINNED_LABEL, SCRATCH_LABEL].iter().any(|l| volume.labels.contains_key(*l))
        };
        self.usable_volumes().filter(is_local).map(|volume| volume.name).take(MAX_REPORTED).collect()
    }

    /// The labels with which volumes ask for backups and standbys.
    pub fn volume_labels(&self) -> Vec<VolumeLabels> {
        let own = |Volume { name, mut labels, .. }| {
            labels.retain(|key, value| protection::is_own_label(key) && value.len() <= 256);
            settings::normalise(&mut labels, settings::Object::Volume);
            (!labels.is_empty()).then_some(VolumeLabels { name, labels })
        };
        self.volumes.list().into_iter().filter_map(own).take(MAX_REPORTED).collect()
    }

    /// Those of these volumes that contain nothing, sorted. Blocks.
    pub fn empty_volumes(&self, mut names: Vec<String>) -> Vec<String> {
        // The mount point of other volumes is empty while they are not mounted.
        let is_empty = |volume: Volume| {
            (volume.driver == "local" && volume.options.is_empty())
                && std::fs::read_dir(volume.mountpoint).is_ok_and(|mut entries| entries.next().is_none())
        };
        names.retain(|name| self.volumes.get(name).is_ok_and(is_empty));
        names.sort_unstable();
        names
    }

    /// The executor for the cluster's tasks.
    pub fn executor(&self, node: NodeId, description: NodeDescription, files: Files) -> Arc<dyn Executor> {
        Arc::new(NodeExecutor::new(ExecutorParts {
            runner: self.runner.clone(),
            peers: self.managers.clone(),
            node,
            description,
            files,
            root: self.config.root.clone(),
            api_socket: crate::api::tasks::socket(&self.config),
            cluster_socket: crate::api::tasks::cluster_socket(&self.config),
            serves_docker_socket: crate::api::tasks::serves_docker_socket(&self.config),
            parallel_starts: PARALLEL_STARTS,
            named_resources: self.config.generic.named.clone(),
        }))
    }

    /// Serves requests of managers for this node's containers.
    pub fn streams(&self) -> Arc<dyn StreamService> {
        let own_routes = skep_api::local_router(self.engine.clone());
        let router = docker::local_router(self.engine.clone(), env!("CARGO_PKG_VERSION"), Arc::new(now), own_routes);
        Arc::new(Http(router))
    }
}

/// Opens the node's containers.
pub async fn open_containers(config: &Config) -> anyhow::Result<Containers> {
    let containers = Containers::open(containers::Config {
        root: config.root.join("containers"),
        shim: config.shim.clone(),
        cgroup_parent: config.cgroup_parent.clone(),
        overlay: OverlayApi::Newest,
        log: config.log_driver.clone(),
        runtimes: config.defaults.runtimes.clone(),
        // JSON is a part of YAML.
        parse_cdi: |text| serde_saphyr::from_str(text).map_err(|error| error.to_string()),
        clock: now,
    });
    containers.await.context("opening the containers")
}

/// Connects to the name server, and starts it outside of the daemon's unit if it does not run.
pub async fn start_netd(config: &Config, program: PathBuf) -> anyhow::Result<netd::Client> {
    let mut settings = netd::ClientConfig::new(config.root.join("network").join("netd"), program);
    let outside = detached_cgroup::create(&config.cgroup_parent).context("creating a cgroup beside the daemon's")?;
    if let Some(dir) = outside {
        settings.args = vec!["--cgroup".into(), dir.into()];
    }
    let client = netd::Client::start(settings).await.context("starting the name server (skep net)")?;
    if let Err(error) = client.replace_if_outdated().await {
        tracing::warn!(error = %skep_proto::chain(&error), "cannot replace the name server, which continues to serve");
    }
    Ok(client)
}

pub struct Machine {
    cpus: i64,
    pub memory: i64,
}

pub fn machine() -> Machine {
    let cpus = std::thread::available_parallelism().map_or(1, |n| i64::try_from(n.get()).unwrap_or(1));
    let info = rustix::system::sysinfo();
    let bytes = u128::from(info.totalram) * u128::from(info.mem_unit);
    Machine { cpus, memory: i64::try_from(bytes).unwrap_or(i64::MAX) }
}

/// Warnings about protections that this node lacks.
fn warnings() -> Vec<String> {
    let unconfined = if apparmor::is_enabled() { apparmor::load().err() } else { None };
    let text = |error| {
        format!(
            "WARNING: containers cannot start without their AppArmor profile: {error}; install apparmor_parser (package apparmor)"
        )
    };
    unconfined.map(text).into_iter().collect()
}

/// The node as `docker info` shows it.
fn facts(config: &Config) -> NodeFacts {
    let machine = machine();
    NodeFacts {
        name: config.node_name.clone(),
        root: config.root.clone(),
        labels: config.labels.iter().cloned().collect(),
        insecure_registries: config.insecure_registries.clone(),
        registry_mirrors: config.registry_mirrors.iter().map(ToString::to_string).collect(),
        logging_driver: config.log_driver.as_ref().map(|driver| driver.name.clone()).unwrap_or_default(),
        runtimes: config.defaults.runtimes.iter().map(|(name, program)| (name.clone(), program[0].clone())).collect(),
        default_runtime: config.defaults.containers.runtime.clone(),
        cpus: u64::try_from(machine.cpus).unwrap_or(1),
        memory: u64::try_from(machine.memory).unwrap_or(0),
        allow_privileged: true,
        docker_link_names: config.defaults.bridge.options.link.is_some(),
        warnings: warnings().into_iter().chain(config.api.warnings()).collect(),
    }
}
