//! Configuration of the daemon: flags override the environment, which overrides the file. The merged settings are
//! checked into a typed [`Config`].
//!
//! All problems are reported at once, and the process ends with `EX_USAGE`.

use std::fmt;
use std::net::{IpAddr, Ipv6Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::str::FromStr;
use std::time::Duration;

use anyhow::Context;
use clap::Args;
use ipnet::IpNet;
use serde::{Deserialize, Serialize};
use skep_engine::images::Mirror;
use skep_engine::log_drivers;
use skep_engine::runtime::budget::Reserve;
use skep_network::config::{ENCRYPTED_PORT, WIREGUARD_PORT};
use skep_proto::model::container::Driver;
use skep_proto::model::node::CLUSTER_PORT;
use skep_proto::units::parse_size;

use super::api::ApiConfig;
use super::resources::GenericResources;
use super::shutdown::MAX_STOP_TIMEOUT;

mod api;
mod containers;
mod daemon_json;
mod history;
#[cfg(test)]
mod tests;

pub use containers::NodeDefaults;

/// Port of Kubernetes' API servers.
const KUBERNETES_PORT: u16 = 6443;
const DEFAULT_FILE: &str = "/etc/skep/daemon.yml";

/// An invalid command line or configuration, with all problems.
#[derive(Debug, thiserror::Error)]
#[error("{}", .0.join("\n      "))]
pub struct UsageError(pub Vec<String>);

/// Settings from flags and the environment. Missing ones are taken from the file.
#[derive(Debug, Default, Args)]
pub struct Flags {
    /// File with settings in YAML: the same names as the flags [default: /etc/skep/daemon.yml, if it exists]
    #[arg(long, env = "SKEP_CONFIG")]
    config: Option<PathBuf>,
    /// A daemon.json of dockerd; its settings override those of --config
    #[arg(long, env = "SKEP_CONFIG_FILE")]
    config_file: Option<PathBuf>,
    /// Check the settings and the files that they name, and exit
    #[arg(long)]
    pub validate: bool,
    /// Stop all containers of this host, remove their network with its firewall rules, and exit; files stay
    #[arg(long)]
    pub remove: bool,
    /// Move the volumes to XFS in a file of this size, which restarts all containers, or grow that file; then exit
    #[arg(long, value_name = "SIZE", conflicts_with_all = ["remove", "validate"])]
    #[arg(value_parser = |text: &str| parse_size(text).ok_or("expected a size, such as 40G"))]
    pub volumes_on_xfs: Option<u64>,
    #[command(flatten)]
    settings: Settings,
}

/// One layer of settings.
#[derive(Debug, Default, Clone, Args, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case", default)]
pub struct Settings {
    /// Directory of the node's state [default: /var/lib/skep]
    #[arg(long, env = "SKEP_ROOT")]
    root: Option<PathBuf>,
    /// Directory of sockets and other files that need not survive a reboot [default: /run/skep]
    #[arg(long, env = "SKEP_RUN_DIR")]
    run_dir: Option<PathBuf>,
    /// Name of the node [default: the host name]
    #[arg(long, env = "SKEP_NODE_NAME")]
    node_name: Option<String>,
    /// Where the Docker Engine API is served, unix:///PATH, tcp://ADDRESS[:PORT] or fd://; may be repeated [default:
    /// unix:///run/skep/docker.sock]. unix:///PATH,role=viewer is a read-only socket beside it
    #[arg(short = 'H', long, env = "SKEP_HOST", value_delimiter = ',')]
    host: Vec<String>,
    /// Use TLS for tcp:// and accept clients with a certificate of --tlscacert only
    #[arg(long, env = "SKEP_TLSVERIFY", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    tlsverify: Option<bool>,
    /// Use TLS for tcp:// but accept any client, who is root on this host; implied by --tlsverify
    #[arg(long, env = "SKEP_TLS", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    tls: Option<bool>,
    /// Certificates of the authorities that sign clients' certificates [default: ~/.docker/ca.pem]
    #[arg(long, env = "SKEP_TLSCACERT")]
    tlscacert: Option<PathBuf>,
    /// Certificate of the API [default: ~/.docker/cert.pem]
    #[arg(long, env = "SKEP_TLSCERT")]
    tlscert: Option<PathBuf>,
    /// Key of the API's certificate [default: ~/.docker/key.pem]
    #[arg(long, env = "SKEP_TLSKEY")]
    tlskey: Option<PathBuf>,
    /// Serve tcp:// without TLS: whoever can connect is root on this host
    #[arg(long, env = "SKEP_ALLOW_PLAIN_TCP", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    allow_plain_tcp: Option<bool>,
    /// Group whose members may use the Unix sockets [default: skep, if it exists]
    #[arg(short = 'G', long, env = "SKEP_GROUP")]
    group: Option<String>,
    /// Where a manager serves the dashboard with TLS, ADDRESS:PORT [default: nowhere; `skep dashboard` needs none]
    #[arg(long, env = "SKEP_DASHBOARD")]
    dashboard: Option<String>,
    /// Another host name or address by which browsers reach the dashboard, for its certificate; may be repeated
    #[arg(long, env = "SKEP_DASHBOARD_NAME", value_delimiter = ',')]
    dashboard_name: Vec<String>,
    /// Certificate of the dashboard, followed by its intermediate certificates [default: one that the cluster issues]
    #[arg(long, env = "SKEP_DASHBOARD_CERT")]
    dashboard_cert: Option<PathBuf>,
    /// Key of the dashboard's certificate
    #[arg(long, env = "SKEP_DASHBOARD_KEY")]
    dashboard_key: Option<PathBuf>,
    /// Address and port on which a manager listens for nodes, when `swarm init|join` names none [default: 0.0.0.0:2377]
    #[arg(long, env = "SKEP_LISTEN_ADDR")]
    listen_addr: Option<String>,
    /// Address at which other nodes reach this one, when `swarm init|join` names none
    #[arg(long, env = "SKEP_ADVERTISE_ADDR")]
    advertise_addr: Option<String>,
    /// Address for traffic between containers, when `swarm init|join` names none
    #[arg(long, env = "SKEP_DATA_PATH_ADDR")]
    data_path_addr: Option<String>,
    /// Address and port of the Kubernetes API on managers; it opens with `skep kubeconfig` [default: 127.0.0.1:6443]
    #[arg(long, env = "SKEP_KUBERNETES_ADDR")]
    kubernetes_addr: Option<String>,
    /// Parent cgroup of the node's containers [default: /skep]
    #[arg(long, env = "SKEP_CGROUP_PARENT")]
    cgroup_parent: Option<String>,
    /// Resources that tasks may reserve, when not all of the machine: cpus=4,memory=8GiB
    #[arg(long, env = "SKEP_CAPACITY")]
    capacity: Option<String>,
    /// Memory to keep free of containers for the host and skep, like 2GiB; 0 for none [default: what the host and skep use]
    #[arg(long, env = "SKEP_RESERVED_MEMORY", value_name = "SIZE")]
    reserved_memory: Option<String>,
    /// Registry that may be used without TLS, HOST:PORT, or a subnet of such registries; may be repeated. Loopback
    /// addresses always may
    #[arg(long, env = "SKEP_INSECURE_REGISTRY", value_delimiter = ',')]
    insecure_registry: Vec<String>,
    /// Mirror of Docker Hub, http[s]://HOST[:PORT], from which its images are pulled first; may be repeated
    #[arg(long, env = "SKEP_REGISTRY_MIRROR", value_delimiter = ',')]
    registry_mirror: Vec<String>,
    /// Limit on what this node sends of its images to other nodes, in bytes a second, like 50MiB [default: none]
    #[arg(long, env = "SKEP_IMAGE_RATE")]
    image_rate: Option<String>,
    /// Label of the node's engine, KEY=VALUE, for constraints on engine.labels; may be repeated
    #[arg(long, env = "SKEP_LABEL", value_delimiter = ',')]
    label: Vec<String>,
    /// Generic resource that tasks may reserve, KIND=AMOUNT or KIND=NAME; may be repeated
    #[arg(long, env = "SKEP_NODE_GENERIC_RESOURCE", value_delimiter = ',')]
    node_generic_resource: Vec<String>,
    /// Log driver of containers that ask for none [default: json-file]
    #[arg(long, env = "SKEP_LOG_DRIVER")]
    log_driver: Option<String>,
    /// Option of the default log driver, NAME=VALUE; may be repeated
    #[arg(long, env = "SKEP_LOG_OPT")]
    log_opt: Vec<String>,
    /// How long the logs, failures and load of tasks are kept, like 30d; 0s keeps none [default: 7d]
    #[arg(long, env = "SKEP_KEEP_LOGS")]
    keep_logs: Option<String>,
    /// Limit on the compressed logs of all tasks of this node [default: 1GiB]
    #[arg(long, env = "SKEP_KEEP_LOGS_SIZE")]
    keep_logs_size: Option<String>,
    /// OCI runtime that containers may choose with --runtime, NAME=/PATH/OF/PROGRAM, followed by its arguments; may be
    /// repeated
    #[arg(long, env = "SKEP_ADD_RUNTIME", value_delimiter = ',')]
    add_runtime: Vec<String>,
    /// OCI runtime of containers that choose none [default: runc, which is built in]
    #[arg(long, env = "SKEP_DEFAULT_RUNTIME")]
    default_runtime: Option<String>,
    /// The shim's executable [default: skep-shim beside skep]
    #[arg(long, env = "SKEP_SHIM")]
    shim: Option<PathBuf>,
    /// Subnet of the default bridge [default: the first free one of Docker's, from 172.17.0.0/16]
    #[arg(long, env = "SKEP_BRIDGE_SUBNET")]
    bridge_subnet: Option<String>,
    /// Address range for the routing mesh and the links of tasks [default: the cluster's; a new cluster takes 100.64.0.0/10 if that is free]
    #[arg(long, env = "SKEP_INFRA_SUBNET")]
    infra_subnet: Option<String>,
    /// UDP port of WireGuard, which encrypts the traffic between nodes [default: 51820]
    #[arg(long, env = "SKEP_WIREGUARD_PORT")]
    wireguard_port: Option<u16>,
    /// Subnets of this node's networks, base=SUBNET,size=LENGTH; may be repeated [default: 172.18.0.0/16 and on]
    #[arg(long, env = "SKEP_DEFAULT_ADDRESS_POOL")]
    default_address_pool: Vec<String>,
    /// Part of --bridge-subnet from which containers get their addresses; without that flag, the whole subnet
    #[arg(long, env = "SKEP_FIXED_CIDR")]
    fixed_cidr: Option<String>,
    /// IPv6 subnet of the default bridge, for --ipv6 [default: one of unique local addresses]
    #[arg(long, env = "SKEP_FIXED_CIDR_V6")]
    fixed_cidr_v6: Option<String>,
    /// Give the default bridge an IPv6 subnet
    #[arg(long, env = "SKEP_IPV6", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    ipv6: Option<bool>,
    /// Name the links of bridges docker0 and br-ID, as Docker does
    #[arg(long, env = "SKEP_DOCKER_LINK_NAMES", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    docker_link_names: Option<bool>,
    /// Cgroup namespace of containers, host or private [default: private on cgroup version 2, else host]
    #[arg(long, env = "SKEP_DEFAULT_CGROUPNS_MODE")]
    default_cgroupns_mode: Option<String>,
    /// MTU of the default bridge in bytes [default: the MTU of the interface with the node's data path address, or 1500]
    #[arg(long, env = "SKEP_MTU")]
    mtu: Option<u32>,
    /// Whether containers on the default bridge reach each other [default: true]
    #[arg(long, env = "SKEP_ICC", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    icc: Option<bool>,
    /// Whether packets of the default bridge leave with the host's address [default: true]
    #[arg(long, env = "SKEP_IP_MASQ", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    ip_masq: Option<bool>,
    /// Name server for containers; may be repeated [default: the host's]
    #[arg(long, env = "SKEP_DNS", value_delimiter = ',')]
    dns: Vec<String>,
    /// Option of resolv.conf for containers; may be repeated [default: the host's]
    #[arg(long, env = "SKEP_DNS_OPT", value_delimiter = ',')]
    dns_opt: Vec<String>,
    /// Search domain for containers; may be repeated [default: the host's]
    #[arg(long, env = "SKEP_DNS_SEARCH", value_delimiter = ',')]
    dns_search: Vec<String>,
    /// Limit of containers that set none, NAME=SOFT[:HARD]; may be repeated
    #[arg(long, env = "SKEP_DEFAULT_ULIMIT", value_delimiter = ',')]
    default_ulimit: Vec<String>,
    /// Size of /dev/shm in containers that set none [default: 64MiB]
    #[arg(long, env = "SKEP_DEFAULT_SHM_SIZE")]
    default_shm_size: Option<String>,
    /// Start containers with the option no-new-privileges
    #[arg(long, env = "SKEP_NO_NEW_PRIVILEGES", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    no_new_privileges: Option<bool>,
    /// Run an init program in containers
    #[arg(long, env = "SKEP_INIT", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    init: Option<bool>,
    /// Seconds that containers have to stop when the machine shuts down [default: 60]
    #[arg(long, env = "SKEP_SHUTDOWN_TIMEOUT")]
    shutdown_timeout: Option<u64>,
    /// Log level, error, warn, info, debug or trace, or a filter like skep_network=debug,info [default: info,
    /// openraft=warn]
    #[arg(long, env = "SKEP_LOG")]
    log: Option<String>,
}

impl Settings {
    /// Takes each setting from `below` that is missing here.
    fn over(self, below: Self) -> Self {
        let pick = |above: Vec<String>, below: Vec<String>| if above.is_empty() { below } else { above };
        Self {
            root: self.root.or(below.root),
            run_dir: self.run_dir.or(below.run_dir),
            node_name: self.node_name.or(below.node_name),
            host: pick(self.host, below.host),
            tlsverify: self.tlsverify.or(below.tlsverify),
            tls: self.tls.or(below.tls),
            tlscacert: self.tlscacert.or(below.tlscacert),
            tlscert: self.tlscert.or(below.tlscert),
            tlskey: self.tlskey.or(below.tlskey),
            allow_plain_tcp: self.allow_plain_tcp.or(below.allow_plain_tcp),
            group: self.group.or(below.group),
            dashboard: self.dashboard.or(below.dashboard),
            dashboard_name: pick(self.dashboard_name, below.dashboard_name),
            dashboard_cert: self.dashboard_cert.or(below.dashboard_cert),
            dashboard_key: self.dashboard_key.or(below.dashboard_key),
            listen_addr: self.listen_addr.or(below.listen_addr),
            advertise_addr: self.advertise_addr.or(below.advertise_addr),
            data_path_addr: self.data_path_addr.or(below.data_path_addr),
            kubernetes_addr: self.kubernetes_addr.or(below.kubernetes_addr),
            cgroup_parent: self.cgroup_parent.or(below.cgroup_parent),
            capacity: self.capacity.or(below.capacity),
            reserved_memory: self.reserved_memory.or(below.reserved_memory),
            insecure_registry: pick(self.insecure_registry, below.insecure_registry),
            registry_mirror: pick(self.registry_mirror, below.registry_mirror),
            image_rate: self.image_rate.or(below.image_rate),
            label: pick(self.label, below.label),
            node_generic_resource: pick(self.node_generic_resource, below.node_generic_resource),
            log_driver: self.log_driver.or(below.log_driver),
            log_opt: pick(self.log_opt, below.log_opt),
            keep_logs: self.keep_logs.or(below.keep_logs),
            keep_logs_size: self.keep_logs_size.or(below.keep_logs_size),
            add_runtime: pick(self.add_runtime, below.add_runtime),
            default_runtime: self.default_runtime.or(below.default_runtime),
            shim: self.shim.or(below.shim),
            bridge_subnet: self.bridge_subnet.or(below.bridge_subnet),
            infra_subnet: self.infra_subnet.or(below.infra_subnet),
            wireguard_port: self.wireguard_port.or(below.wireguard_port),
            default_address_pool: pick(self.default_address_pool, below.default_address_pool),
            fixed_cidr: self.fixed_cidr.or(below.fixed_cidr),
            fixed_cidr_v6: self.fixed_cidr_v6.or(below.fixed_cidr_v6),
            ipv6: self.ipv6.or(below.ipv6),
            docker_link_names: self.docker_link_names.or(below.docker_link_names),
            default_cgroupns_mode: self.default_cgroupns_mode.or(below.default_cgroupns_mode),
            mtu: self.mtu.or(below.mtu),
            icc: self.icc.or(below.icc),
            ip_masq: self.ip_masq.or(below.ip_masq),
            dns: pick(self.dns, below.dns),
            dns_opt: pick(self.dns_opt, below.dns_opt),
            dns_search: pick(self.dns_search, below.dns_search),
            default_ulimit: pick(self.default_ulimit, below.default_ulimit),
            default_shm_size: self.default_shm_size.or(below.default_shm_size),
            no_new_privileges: self.no_new_privileges.or(below.no_new_privileges),
            init: self.init.or(below.init),
            shutdown_timeout: self.shutdown_timeout.or(below.shutdown_timeout),
            log: self.log.or(below.log),
        }
    }
}

/// The checked configuration.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Config {
    /// State that survives a reboot.
    pub root: PathBuf,
    /// Sockets and other state that need not survive a reboot.
    pub run_dir: PathBuf,
    pub node_name: String,
    pub api: ApiConfig,
    /// Where a manager listens for nodes.
    pub listen: SocketAddr,
    /// Address at which other nodes reach this one.
    pub advertise: Option<IpAddr>,
    /// Address for traffic between containers.
    pub data_path: Option<IpAddr>,
    /// Where a manager serves the Kubernetes API, once it is on.
    pub kubernetes: SocketAddr,
    /// Absolute path below the root of each cgroup hierarchy.
    pub cgroup_parent: String,
    pub capacity: Capacity,
    pub reserve: Reserve,
    /// `HOST:PORT` or subnets of registries without TLS.
    pub insecure_registries: Vec<String>,
    /// Mirrors of Docker Hub, in the order of their use.
    pub registry_mirrors: Vec<Mirror>,
    /// Limit on what this node sends of its images to other nodes, in bytes a second.
    pub image_rate: Option<u64>,
    pub labels: Vec<(String, String)>,
    pub generic: GenericResources,
    /// Log driver of containers that ask for none; `None` for json-file without options.
    pub log_driver: Option<Driver>,
    pub history: skep_engine::history::Limits,
    pub shim: PathBuf,
    /// `None` for the first free subnet of Docker's defaults.
    pub bridge_subnet: Option<IpNet>,
    pub defaults: NodeDefaults,
    /// How long containers may take to stop when the machine shuts down.
    pub shutdown_timeout: Duration,
    /// Range of skep's own addresses; `None` for the cluster's.
    pub infra_subnet: Option<IpNet>,
    pub wireguard_port: u16,
    /// In the syntax of `tracing_subscriber::EnvFilter`.
    pub log: String,
    /// What the operator should know about a `daemon.json`.
    pub notes: Vec<String>,
}

/// Resources that tasks may reserve; zero means all of the machine.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Capacity {
    pub nano_cpus: i64,
    pub memory: i64,
}

impl FromStr for Capacity {
    type Err = String;
    fn from_str(text: &str) -> Result<Self, String> {
        let mut capacity = Self::default();
        for part in text.split(',').filter(|p| !p.is_empty()) {
            match part.split_once('=') {
                Some(("cpus", value)) => capacity.nano_cpus = parse_cpus(value)?,
                Some(("memory", value)) => capacity.memory = parse_bytes(value)?,
                _ => return Err(format!("invalid capacity {part:?}: write cpus=4,memory=8GiB")),
            }
        }
        Ok(capacity)
    }
}

fn parse_cpus(text: &str) -> Result<i64, String> {
    let wrong = || format!("{text:?} is not a number of CPUs: write 4 or 0.5");
    let (whole, fraction) = text.split_once('.').unwrap_or((text, ""));
    let digits = |t: &str| t.chars().all(|c| c.is_ascii_digit());
    if whole.is_empty() || fraction.len() > 9 || !digits(whole) || !digits(fraction) {
        return Err(wrong());
    }
    let nano: i64 = format!("{fraction:0<9}").parse().map_err(|_| wrong())?;
    whole
        .parse::<i64>()
        .ok()
        .and_then(|w| w.checked_mul(1_000_000_000)?.checked_add(nano))
        .filter(|n| *n > 0)
        .ok_or_else(wrong)
}

/// Reads a size in Docker's notation: units are powers of 1024, whether `G`, `GB` or `GiB`.
fn parse_bytes(text: &str) -> Result<i64, String> {
    let bytes = parse_size(text).and_then(|bytes| i64::try_from(bytes).ok()).filter(|bytes| *bytes > 0);
    bytes.ok_or_else(|| format!("{text:?} is not a size: write 512MiB or 8GiB"))
}

/// Collects problems, so that all are reported at once.
#[derive(Default)]
struct Problems(Vec<String>);

impl Problems {
    fn parse<T>(&mut self, name: &str, text: Option<&str>) -> Option<T>
    where
        T: FromStr,
        T::Err: fmt::Display,
    {
        let text = text?;
        match text.parse() {
            Ok(value) => Some(value),
            Err(error) => {
                self.0.push(format!("{name} {text}: {error}"));
                None
            }
        }
    }
}

impl Config {
    /// Reads the file, merges it with flags and environment, and checks the result.
    ///
    /// # Errors
    /// [`UsageError`] with all problems; also when the file cannot be read or parsed.
    pub fn load(flags: Flags) -> anyhow::Result<Self> {
        let file = match &flags.config {
            Some(path) => read_file(path)?,
            None if Path::new(DEFAULT_FILE).exists() => read_file(Path::new(DEFAULT_FILE))?,
            None => Settings::default(),
        };
        let docker = flags.config_file.as_deref().map(|path| daemon_json::read(path, &flags.settings));
        let docker = docker.transpose()?.unwrap_or_default();
        let settings = flags.settings.over(docker.settings).over(file);
        Ok(Self { notes: docker.notes, ..Self::validate(settings).map_err(UsageError)? })
    }

    fn validate(settings: Settings) -> Result<Self, Vec<String>> {
        let mut problems = Problems::default();
        let absolute = |path: PathBuf| std::path::absolute(&path).unwrap_or(path);
        let run_dir = absolute(settings.run_dir.clone().unwrap_or_else(|| "/run/skep".into()));
        let api = api::read(&settings, &run_dir, &mut problems);
        let listen = settings
            .listen_addr
            .as_deref()
            .map(|t| if has_port(t) { t.to_owned() } else { with_port(t, CLUSTER_PORT) });
        let default_listen = SocketAddr::from(([0, 0, 0, 0], CLUSTER_PORT));
        let listen = problems.parse("--listen-addr", listen.as_deref()).unwrap_or(default_listen);
        let advertise = problems.parse("--advertise-addr", settings.advertise_addr.as_deref());
        let data_path = problems.parse("--data-path-addr", settings.data_path_addr.as_deref());
        let kubernetes = settings.kubernetes_addr.as_deref();
        let kubernetes =
            kubernetes.map(|text| if has_port(text) { text.to_owned() } else { with_port(text, KUBERNETES_PORT) });
        let default_kubernetes = SocketAddr::from(([127, 0, 0, 1], KUBERNETES_PORT));
        let kubernetes = problems.parse("--kubernetes-addr", kubernetes.as_deref()).unwrap_or(default_kubernetes);
        let cgroup_parent = containers::cgroup_parent(&settings, &mut problems);
        let reserve = containers::reserve(&settings, &mut problems);
        let capacity = problems.parse("--capacity", settings.capacity.as_deref()).unwrap_or_default();
        let bridge_subnet = containers::bridge_subnet(&settings, &mut problems);
        let defaults = containers::read(&settings, bridge_subnet, &mut problems);
        let history = history::read(&settings, &mut problems);
        let infra_subnet = problems.parse("--infra-subnet", settings.infra_subnet.as_deref());
        let wireguard_port = settings.wireguard_port.unwrap_or(WIREGUARD_PORT);
        if matches!(wireguard_port, 0 | 4789 | ENCRYPTED_PORT) {
            problems
                .0
                .push(format!("--wireguard-port {wireguard_port}: 0 is not a port, and VXLAN uses 4789 and 4790"));
        }
        let node_name = settings.node_name.unwrap_or_else(host_name);
        if node_name.is_empty()
            || node_name.len() > 63
            || !node_name.chars().all(|c| c.is_ascii_alphanumeric() || "-_.".contains(c))
        {
            problems.0.push(format!("--node-name {node_name:?}: must consist of 1 to 63 letters, digits, and -_."));
        }
        let labels = settings
            .label
            .iter()
            .filter_map(|label| match label.split_once('=') {
                Some((key, value)) if !key.is_empty() => Some((key.to_owned(), value.to_owned())),
                _ => {
                    problems.0.push(format!("--label {label}: write KEY=VALUE"));
                    None
                }
            })
            .collect();
        let image_rate = settings.image_rate.as_deref().map(parse_bytes).transpose().unwrap_or_else(|error| {
            problems.0.push(format!("--image-rate: {error}"));
            None
        });
        let image_rate = image_rate.and_then(|rate| u64::try_from(rate).ok());
        let mirrors = settings.registry_mirror.iter();
        let registry_mirrors = mirrors.filter_map(|m| problems.parse("--registry-mirror", Some(m))).collect();
        let generic = GenericResources::parse(&settings.node_generic_resource);
        let generic = generic.unwrap_or_else(|error| {
            problems.0.push(format!("--node-generic-resource: {error}"));
            GenericResources::default()
        });
        let log_driver = log_driver(settings.log_driver, &settings.log_opt).unwrap_or_else(|error| {
            problems.0.push(error);
            None
        });
        let shim = settings.shim.unwrap_or_else(|| {
            std::env::current_exe()
                .map_or_else(|_| "/usr/bin/skep-shim".into(), |path| path.with_file_name("skep-shim"))
        });
        if !problems.0.is_empty() {
            return Err(problems.0);
        }
        Ok(Self {
            root: absolute(settings.root.unwrap_or_else(|| "/var/lib/skep".into())),
            run_dir,
            node_name,
            api,
            listen,
            advertise,
            data_path,
            kubernetes,
            cgroup_parent,
            capacity,
            reserve,
            insecure_registries: settings.insecure_registry,
            image_rate,
            registry_mirrors,
            labels,
            generic,
            log_driver,
            history,
            shim,
            bridge_subnet,
            defaults,
            shutdown_timeout: settings.shutdown_timeout.map_or(MAX_STOP_TIMEOUT, Duration::from_secs),
            infra_subnet,
            wireguard_port,
            log: settings.log.unwrap_or_else(|| "info,openraft=warn".into()),
            notes: Vec::new(),
        })
    }
}

fn log_driver(name: Option<String>, options: &[String]) -> Result<Option<Driver>, String> {
    if name.is_none() && options.is_empty() {
        return Ok(None);
    }
    let pair = |option: &String| {
        let pair = option.split_once('=').filter(|(name, _)| !name.is_empty());
        pair.map(|(name, value)| (name.to_owned(), value.to_owned()))
            .ok_or_else(|| format!("--log-opt {option}: write NAME=VALUE"))
    };
    let options = options.iter().map(pair).collect::<Result<_, _>>()?;
    let driver = Driver { name: name.unwrap_or_else(|| "json-file".to_owned()), options };
    log_drivers::Settings::read(Some(&driver)).map_err(|error| format!("--log-driver {}: {error}", driver.name))?;
    Ok(Some(driver))
}

fn has_port(text: &str) -> bool {
    text.parse::<SocketAddr>().is_ok()
}

/// Adds a port; an IPv6 address may stand in brackets.
fn with_port(text: &str, port: u16) -> String {
    if text.parse::<Ipv6Addr>().is_ok() { format!("[{text}]:{port}") } else { format!("{text}:{port}") }
}

fn host_name() -> String {
    rustix::system::uname().nodename().to_string_lossy().into_owned()
}

fn read_file(path: &Path) -> anyhow::Result<Settings> {
    let text = std::fs::read_to_string(path).with_context(|| format!("reading {}", path.display()))?;
    serde_saphyr::from_str(&text).map_err(|error| UsageError(vec![format!("{}: {error}", path.display())]).into())
}
