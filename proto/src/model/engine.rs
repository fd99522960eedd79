//! The model of a node's container engine: containers, exec sessions, images, volumes, node-local networks.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::PathBuf;

use ipnet::IpNet;
use serde::{Deserialize, Serialize};

pub use super::cgroup::CgroupSettings;
use super::container::{Driver, Healthcheck};
use super::isolation::Isolation;
use super::service::Protocol;
use super::stdio::{AttachedStreams, TerminalSize};
use super::task::Resources;
use super::{ContainerId, ContainerSpec, Health, Labels, NetworkId, NodeId, ServiceId, TaskId, Timestamp};

/// The configuration of a container. Stored unchanged, so that inspection shows the original request.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ContainerConfig {
    /// Chosen by the caller: random for plain containers, derived from the task for others.
    pub id: ContainerId,
    /// Unique on the node, without the leading slash.
    pub name: String,
    pub spec: ContainerSpec,
    pub resources: Resources,
    #[serde(default)]
    pub cgroup: CgroupSettings,
    pub network: NetworkMode,
    /// Links to containers on the default bridge. Links on other networks are in their [`NetworkEndpoint`].
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub links: Vec<ContainerLink>,
    /// Ports published on this node.
    pub ports: Vec<PortBinding>,
    /// Ports that the client declared, published or not.
    #[serde(default)]
    pub exposed: Vec<(Protocol, u16)>,
    /// Remove the container when it ends.
    pub auto_remove: bool,
    pub restart: ContainerRestart,
    /// All capabilities and devices. Refused unless the node allows it.
    pub privileged: bool,
    #[serde(default)]
    pub isolation: Isolation,
    /// Close standard input when the first client that attached to it disconnects.
    pub stdin_once: bool,
    /// Only for inspection.
    pub attach: AttachedStreams,
    /// `None` for the node's default. Once the container exists: for json-file without options.
    pub log: Option<Driver>,
    /// `None` for a plain container.
    pub task: Option<TaskOwner>,
    /// What the node's history says of a task's container.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub origin: Option<Box<super::history::Origin>>,
    /// Only the container of an applied service has one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub identity: Option<Box<super::identity::Identity>>,
    /// The size of the terminal at each start; zeros for none.
    #[serde(default)]
    pub console_size: TerminalSize,
    /// Driver of the volumes that are created for mounts which name none; empty for `local`.
    #[serde(default)]
    pub volume_driver: String,
    /// The client's `HostConfig` as JSON (Engine API). Inspection shows it, so that clients can create a copy of the
    /// container. Empty if no client created the container.
    #[serde(default)]
    pub posted: String,
}

/// A link to another container on the default bridge (`--link`).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ContainerLink {
    pub container: ContainerId,
    /// The container's name when the link was made. Inspection shows the current one.
    pub name: String,
    pub alias: String,
}

/// The task that owns a container.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct TaskOwner {
    pub task: TaskId,
    pub service: ServiceId,
    pub node: NodeId,
}

/// How a container is connected.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub enum NetworkMode {
    /// The node's default bridge.
    #[default]
    Bridge,
    /// The node's own network namespace.
    Host,
    /// Only a loopback interface.
    None,
    /// The network namespace of another container on this node.
    Container(ContainerId),
    /// The same for a container that did not exist at the creation, by the client's name for it. The first start
    /// replaces it with [`Self::Container`].
    ContainerNamed(String),
    /// An existing network namespace, such as that of the task.
    Sandbox(PathBuf),
    /// Named networks: node-local bridges or attachable overlays.
    Networks(Vec<NetworkEndpoint>),
}

/// A request to join a named network.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct NetworkEndpoint {
    /// Name or id.
    pub network: String,
    /// Additional DNS names on this network.
    pub aliases: Vec<String>,
    /// Requested addresses.
    pub addresses: Vec<IpAddr>,
    /// Requested Ethernet address.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub mac: Option<[u8; 6]>,
    /// Names that only this container has for others on the network.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub links: Vec<NetworkLink>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub driver_options: BTreeMap<String, String>,
    /// The network with the highest number has the default route.
    #[serde(skip_serializing_if = "is_zero")]
    pub gateway_priority: i64,
    /// Link-local addresses in addition to those of the network (`--link-local-ip`).
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub link_local: Vec<IpAddr>,
}

fn is_zero(number: &i64) -> bool {
    *number == 0
}

/// A name of one's own for another container on a network (`--link NAME:ALIAS`).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NetworkLink {
    /// A name that the network has for it.
    pub name: String,
    pub alias: String,
}

/// A port published on this node.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct PortBinding {
    pub protocol: Protocol,
    pub container_port: u16,
    /// Address on which the node listens; `None` for all.
    pub host_ip: Option<IpAddr>,
    /// Port on the node; `None` until one is chosen.
    pub host_port: Option<u16>,
    /// Last port of a range that starts with `host_port`, from which one is chosen.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub host_port_last: Option<u16>,
}

/// The restart policy of a plain container (Engine API, `RestartPolicy`). Tasks never restart.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub enum ContainerRestart {
    #[default]
    No,
    /// Also when the daemon starts.
    Always,
    /// Like `Always`, unless a user stopped the container.
    UnlessStopped,
    /// After a failure, up to this many times; 0 for no limit.
    OnFailure(u32),
}

/// A container as inspection shows it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Container {
    pub config: ContainerConfig,
    /// `CONTAINER/ALIAS` for each container with a link to this one.
    pub linked_as: Vec<String>,
    /// Its exec sessions that have not ended.
    pub execs: Vec<String>,
    pub created_at: Timestamp,
    /// Digest of the image's configuration (Docker's image id), `sha256:…`.
    pub image_id: String,
    pub process: ResolvedProcess,
    pub state: ContainerState,
    /// A volume that it writes to has no valid lease, so it is frozen if it runs.
    pub lacks_lease: bool,
    /// Health in the last run; `None` without a health check and before the first start.
    pub health: Option<Health>,
    /// Number of restarts by its policy.
    pub restart_count: u32,
    pub mounts: Vec<ResolvedMount>,
    pub networks: Vec<EndpointState>,
    /// Published ports with the chosen numbers.
    pub ports: Vec<PortBinding>,
    /// The file that keeps the container's own network namespace alive, if it has one.
    pub netns: Option<PathBuf>,
    /// Ports that the image or the client declared, published or not.
    pub exposed: Vec<(Protocol, u16)>,
    /// Empty if the log driver writes no file.
    pub log_path: PathBuf,
    pub etc: EtcFiles,
    pub overlay: OverlayDirs,
}

/// Directories on the node that make up a container's root file system.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct OverlayDirs {
    /// Layers of the image, lowest first.
    pub layers: Vec<PathBuf>,
    /// The writable layer.
    pub upper: PathBuf,
    pub work: PathBuf,
    /// The mount point, which is only mounted in the container's own namespace while it runs.
    pub merged: PathBuf,
}

/// Files on the node that are mounted into a container's `/etc`.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct EtcFiles {
    pub hostname: PathBuf,
    pub hosts: PathBuf,
    pub resolv_conf: PathBuf,
}

/// A process, as specified by container and image together.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ResolvedProcess {
    /// The program.
    pub path: String,
    /// Its arguments.
    pub args: Vec<String>,
    pub env: Vec<String>,
    /// Working directory.
    pub dir: String,
    /// Empty for root.
    pub user: String,
    pub hostname: String,
    pub entrypoint: Vec<String>,
    pub command: Vec<String>,
    /// Labels of image and container.
    pub labels: Labels,
    pub stop_signal: i32,
    pub healthcheck: Option<Healthcheck>,
    /// Shell for health checks in shell form; empty for `/bin/sh -c`.
    pub shell: Vec<String>,
}

/// A mount with its source on the node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ResolvedMount {
    /// `bind`, `volume` or `tmpfs`.
    pub kind: &'static str,
    /// Name of the volume; empty for other kinds.
    pub name: String,
    /// Path on the node; empty for a tmpfs.
    pub source: PathBuf,
    /// Path in the container.
    pub target: String,
    pub writable: bool,
    pub propagation: String,
}

/// A container's endpoint on one network.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct EndpointState {
    pub network: String,
    /// 64 hexadecimal digits for node-local networks, 25 characters for those of the cluster.
    pub network_id: String,
    /// Set for networks of the cluster.
    pub cluster_network: Option<NetworkId>,
    /// Addresses with the prefix length.
    pub addresses: Vec<IpNet>,
    /// One for each address family.
    pub gateways: Vec<IpAddr>,
    pub mac: [u8; 6],
    /// Additional DNS names.
    pub aliases: Vec<String>,
}

/// The state of a container (Engine API, `ContainerState`).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ContainerState {
    pub status: ContainerStatus,
    /// Pid of its init in the node's pid namespace; 0 if it does not run.
    pub pid: u32,
    /// Exit code of the last run; 128 + signal if a signal ended it.
    pub exit_code: i32,
    /// Error of the start or of the last run; empty for none.
    pub error: String,
    /// The kernel killed a process because memory ran out.
    pub oom_killed: bool,
    /// Start of the last run.
    pub started_at: Option<Timestamp>,
    /// End of the last run.
    pub finished_at: Option<Timestamp>,
}

/// The status of a container, as in Docker.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum ContainerStatus {
    /// Never started.
    Created,
    Running,
    Paused,
    /// Between two runs of its restart policy.
    Restarting,
    Removing,
    Exited,
    /// Its removal failed.
    Dead,
}

impl ContainerStatus {
    pub const ALL: [Self; 7] =
        [Self::Created, Self::Running, Self::Paused, Self::Restarting, Self::Removing, Self::Exited, Self::Dead];

    pub fn as_str(self) -> &'static str {
        match self {
            Self::Created => "created",
            Self::Running => "running",
            Self::Paused => "paused",
            Self::Restarting => "restarting",
            Self::Removing => "removing",
            Self::Exited => "exited",
            Self::Dead => "dead",
        }
    }
}

/// A process to run in a running container (Engine API, `ExecConfig`).
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ExecConfig {
    pub command: Vec<String>,
    /// Added to the container's environment.
    pub env: Vec<String>,
    /// Empty for the container's.
    pub user: String,
    /// Working directory; empty for the container's.
    pub dir: String,
    pub tty: bool,
    /// Run with all capabilities.
    pub privileged: bool,
    pub attach_stdin: bool,
    pub attach_stdout: bool,
    pub attach_stderr: bool,
    /// Key sequence that detaches the client, as the client sent it.
    pub detach_keys: String,
    /// Rows and columns of the terminal, unless the start has others.
    pub console_size: Option<TerminalSize>,
}

/// An exec session as inspection shows it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ExecState {
    /// 64 hexadecimal digits.
    pub id: String,
    pub container: ContainerId,
    pub config: ExecConfig,
    pub running: bool,
    /// Set when it has ended.
    pub exit_code: Option<i32>,
    /// Pid in the node's pid namespace; 0 before its start.
    pub pid: u32,
}

/// An image as lists and inspection show it.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Image {
    /// Digest of its configuration, `sha256:…`.
    pub id: String,
    /// `name:tag` in familiar form (`nginx:latest`).
    pub tags: Vec<String>,
    /// `name@sha256:…` of its manifests, in familiar form.
    pub digests: Vec<String>,
    /// RFC 3339, as in the configuration.
    pub created: String,
    /// Bytes of its unpacked layers.
    pub size: u64,
    /// `amd64`, `arm64`.
    pub architecture: String,
    /// `linux`.
    pub os: String,
    pub author: String,
    /// Digests of its unpacked layers, lowest first.
    pub layers: Vec<String>,
    pub config: ImageConfig,
    /// Ids of the images that it was committed or built from on this node, its parent first.
    pub ancestors: Vec<String>,
}

/// An image's defaults for containers (OCI image-spec, `config`).
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ImageConfig {
    pub user: String,
    pub env: Vec<String>,
    pub entrypoint: Vec<String>,
    pub command: Vec<String>,
    /// Working directory.
    pub dir: String,
    pub labels: Labels,
    /// Paths that get an anonymous volume.
    pub volumes: Vec<String>,
    /// Declared ports.
    pub exposed: Vec<(Protocol, u16)>,
    pub stop_signal: String,
    pub healthcheck: Option<Healthcheck>,
    /// Shell for commands in shell form; empty for `/bin/sh -c`.
    pub shell: Vec<String>,
    /// Dockerfile instructions for builds that begin with this image.
    pub on_build: Vec<String>,
}

/// A volume of the node.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Volume {
    /// 64 hexadecimal digits for an anonymous volume.
    pub name: String,
    /// `local`.
    pub driver: String,
    /// The directory of its content on the node.
    pub mountpoint: PathBuf,
    pub labels: Labels,
    pub options: BTreeMap<String, String>,
    pub created_at: Timestamp,
    /// Its plugin says that all nodes see the same one.
    pub is_global: bool,
}

/// A network that exists only on one node.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct LocalNetwork {
    /// 64 hexadecimal digits.
    pub id: String,
    /// `bridge`, `host`, `none`, or the user's name.
    pub name: String,
    /// `bridge`, `macvlan`, `ipvlan`, `host` or `null`.
    pub driver: String,
    /// Subnets, IPv4 first. A request lists only the requested ones; the others are chosen.
    pub subnets: Vec<super::network::Subnet>,
    /// The subnets that the node has chosen.
    pub chosen: Vec<IpNet>,
    /// The gateways of the subnets that were requested without one. Docker's inspection leaves them out.
    pub implied_gateways: Vec<IpAddr>,
    /// Options of the IPAM driver as the client gave them, only for inspection.
    pub ipam_options: Option<BTreeMap<String, String>>,
    /// Addresses that are not assigned, by name.
    pub reserved: BTreeMap<String, IpAddr>,
    /// Whether it has IPv6 besides IPv4.
    pub ipv6: bool,
    /// Whether it has no connection to the outside.
    pub internal: bool,
    /// Only for inspection: any container may join.
    pub attachable: bool,
    pub labels: Labels,
    pub options: BTreeMap<String, String>,
    pub created_at: Timestamp,
}

/// The stream of a piece of output.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OutputStream {
    /// Standard output, or the terminal.
    Stdout,
    Stderr,
}

/// A piece of output.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Output {
    pub stream: OutputStream,
    /// Not split into lines.
    pub bytes: bytes::Bytes,
}

/// One line of a log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LogLine {
    pub stream: OutputStream,
    /// Nanoseconds since the Unix epoch.
    pub at_nanos: u64,
    /// The line, including its line feed if it has one.
    pub bytes: bytes::Bytes,
    /// What the log's options add to each line: labels, environment variables and `tag`.
    pub attributes: BTreeMap<String, String>,
}

/// Selects lines of a log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LogQuery {
    pub stdout: bool,
    pub stderr: bool,
    /// Continue with new lines until the container ends or the client disconnects.
    pub follow: bool,
    /// Number of lines from the end; `None` for all.
    pub tail: Option<usize>,
    /// Earliest time, in nanoseconds since the Unix epoch.
    pub since_nanos: Option<u64>,
    /// Latest time, in nanoseconds since the Unix epoch.
    pub until_nanos: Option<u64>,
}

/// What the removal of an image's name removed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RemovedImages {
    /// Names, in their familiar form.
    pub untagged: Vec<String>,
    /// Ids of images.
    pub deleted: Vec<String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ByteProgress {
    pub done: u64,
    pub total: u64,
}

/// Progress of a pull or load.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PullProgress {
    /// Short id of the layer, or the tag; empty for messages about the whole image.
    pub id: String,
    /// Docker's text: `Pulling fs layer`, `Downloading`, `Pull complete`, `Digest: sha256:…`, `Status: …`.
    pub status: String,
    pub bytes: Option<ByteProgress>,
}
