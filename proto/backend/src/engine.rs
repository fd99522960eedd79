//! This node's containers, images, volumes and local networks, as APIs see them.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use futures_util::stream::BoxStream;
use ipnet::IpNet;
use skep_proto::model::cgroup::ContainerUpdate;
use skep_proto::model::container::RegistryAuth;
use skep_proto::model::doctor::{Question, Report};
use skep_proto::model::engine::{
    Container, ContainerConfig, ExecConfig, ExecState, Image, LocalNetwork, LogLine, LogQuery, NetworkEndpoint, Output,
    PullProgress, RemovedImages, Volume,
};
use skep_proto::model::files::{Commit, Extraction, FileChange, PathStat};
use skep_proto::model::history::{Failures, HistoryQuery, LoadHistory, LogBatch};
use skep_proto::model::image_transfer::{FetchImage, FoundRepository, PushProgress};
use skep_proto::model::load::{LoadQuery, LoadReport};
use skep_proto::model::recovery::{Snapshot, SnapshotCall};
use skep_proto::model::sent_files::{Listing, VolumeAnswer, VolumeQuestion};
use skep_proto::model::stack::files::{FileCall, FileEntry};
use skep_proto::model::stats::Measured;
pub use skep_proto::model::stdio::TerminalSize;
use skep_proto::model::storage::StorageReport;
use skep_proto::model::survey::{Survey, SurveyQuery};
use skep_proto::model::transfer::MoveProgress;
use skep_proto::model::{ContainerId, Labels, Network, Timestamp};
use skep_proto::platform::ImagePlatform;

use super::build::Builder;
use super::events::EventFeed;
use super::image_transfer::{Archive, RemoteArchive, SharedManifest};
use super::limits::LimitSupport;
use super::{BoxDuplex, Reference};

#[async_trait]
pub trait Engine: Send + Sync + 'static {
    /// Events of this node's containers, images, volumes and networks.
    fn events(&self) -> EventFeed;

    /// What `docker info` shows of this node.
    async fn info(&self) -> Result<EngineInfo, EngineError>;

    /// This node's report for `skep doctor`. Takes a few seconds.
    async fn doctor(&self, _question: Question) -> Result<Report, EngineError> {
        Err(EngineError::Unsupported("skep doctor is not supported by this engine".into()))
    }

    /// Images and volumes of this node with their sizes. Takes a few seconds.
    async fn storage(&self) -> Result<StorageReport, EngineError> {
        Err(EngineError::Unsupported("storage is not measured by this engine".into()))
    }

    /// What this node has of these paths and volumes.
    async fn survey(&self, _query: SurveyQuery) -> Result<Survey, EngineError> {
        Err(EngineError::Unsupported("this engine has no paths".into()))
    }

    /// The `VOLUME`s of an image in its registry.
    async fn declared_volumes(&self, _image: &str, _auth: Option<RegistryAuth>) -> Result<Vec<String>, EngineError> {
        Err(EngineError::Unsupported("this engine reads no registry".into()))
    }

    /// How far moves to this node, its backups and its restores are, by volume.
    fn incoming_volumes(&self) -> BTreeMap<String, MoveProgress> {
        BTreeMap::new()
    }

    /// How old this node's standby copies are, by volume.
    fn standby_ages(&self) -> BTreeMap<String, Duration> {
        BTreeMap::new()
    }

    /// Creates, lists or removes snapshots of this node's volumes.
    async fn snapshots(&self, _call: SnapshotCall) -> Result<Vec<Snapshot>, EngineError> {
        Err(EngineError::Unsupported("this engine has no snapshots".into()))
    }

    /// Compares the files of an apply with one of this node's volumes.
    async fn ask_volume(&self, _question: VolumeQuestion) -> Result<VolumeAnswer, EngineError> {
        Err(EngineError::Unsupported("sending files".into()))
    }

    /// Reads or changes files in a stack's storage on this node. Only a write reads the archive.
    async fn storage_files(&self, _call: FileCall, _: Archive) -> Result<FileAnswer, EngineError> {
        Err(EngineError::Unsupported("the files of a stack".into()))
    }

    /// Makes an image in `repository` of the files that a client uploads; returns its reference. The upload leaves out
    /// the content that the image `base` has.
    async fn receive_files(&self, _repository: &str, _base: Option<&str>, _: Archive) -> Result<String, EngineError> {
        Err(EngineError::Unsupported("sending files".into()))
    }

    /// The files in such an image.
    async fn sent_listing(&self, _image: &Reference) -> Result<Listing, EngineError> {
        Err(EngineError::Unsupported("sending files".into()))
    }

    /// What this node and its containers used in the last hour.
    async fn node_load(&self, _query: LoadQuery) -> Result<LoadReport, EngineError> {
        Err(EngineError::Unsupported("the load of a node is not measured by this engine".into()))
    }

    /// The lines of this node's present and past tasks, sorted by time. A batch comes at least every few seconds.
    async fn search_logs(&self, _query: HistoryQuery) -> Result<LogBatches, EngineError> {
        Err(EngineError::Unsupported("a history of logs in this engine".into()))
    }

    /// The failures of this node's present and past tasks.
    async fn failures(&self, _query: HistoryQuery) -> Result<Failures, EngineError> {
        Err(EngineError::Unsupported("a history of failures in this engine".into()))
    }

    /// What services used on this node in the last week.
    async fn load_history(&self, _query: HistoryQuery) -> Result<LoadHistory, EngineError> {
        Err(EngineError::Unsupported("a history of load in this engine".into()))
    }

    /// Containers, newest first; only running ones unless `all`.
    async fn containers(&self, all: bool) -> Result<Vec<Container>, EngineError>;
    /// Finds a container by id, unique prefix or name.
    async fn container(&self, reference: &Reference) -> Result<Container, EngineError>;
    /// Creates a container; its image must exist on this node.
    async fn create(&self, config: ContainerConfig) -> Result<Created, EngineError>;
    /// `Ok(false)`: it was running already.
    async fn start(&self, reference: &Reference) -> Result<bool, EngineError>;
    /// Sends the stop signal, then SIGKILL after `grace` seconds (`None`: the container's own setting). `Ok(false)`: it
    /// was not running.
    async fn stop(&self, reference: &Reference, signal: Option<i32>, grace: Option<u64>) -> Result<bool, EngineError>;
    /// Stops the container as [`Self::stop`] does, then starts it. An engine that removes containers when they exit
    /// must override this.
    async fn restart(&self, reference: &Reference, signal: Option<i32>, grace: Option<u64>) -> Result<(), EngineError> {
        self.stop(reference, signal, grace).await?;
        self.start(reference).await?;
        Ok(())
    }
    async fn kill(&self, reference: &Reference, signal: i32) -> Result<(), EngineError>;
    /// `false` resumes it.
    async fn pause(&self, reference: &Reference, paused: bool) -> Result<(), EngineError>;
    async fn rename(&self, reference: &Reference, name: &str) -> Result<(), EngineError>;
    /// `force`: also while it runs. `volumes`: with its anonymous volumes.
    async fn remove(&self, reference: &Reference, force: bool, volumes: bool) -> Result<(), EngineError>;
    /// Resolves with the exit code when `condition` holds. The subscription exists when the outer future returns, so a
    /// caller who then starts the container misses nothing.
    async fn wait(&self, reference: &Reference, condition: WaitCondition) -> Result<WaitHandle, EngineError>;
    /// Connects to the streams of the container's process.
    async fn attach(&self, reference: &Reference, request: AttachStreams) -> Result<Attached, EngineError>;
    async fn resize(&self, reference: &Reference, size: TerminalSize) -> Result<(), EngineError>;
    async fn logs(
        &self,
        reference: &Reference,
        query: LogQuery,
    ) -> Result<BoxStream<'static, std::io::Result<LogLine>>, EngineError>;
    /// Changes limits and the restart policy: everything, or nothing if one value is refused. Returns warnings.
    async fn update(&self, reference: &Reference, change: ContainerUpdate) -> Result<Vec<String>, EngineError>;
    /// Measures the container once a second until it is removed; `None` while it does not run. All callers share the
    /// measurements.
    async fn stats(&self, reference: &Reference) -> Result<BoxStream<'static, Option<Measured>>, EngineError>;
    /// Lists the container's processes as ps(1) shows them with these options: titles, then rows.
    async fn top(&self, reference: &Reference, options: &str) -> Result<(Vec<String>, Vec<Vec<String>>), EngineError>;

    /// What is at a path in a container. A link at its end is not followed.
    async fn path_stat(&self, reference: &Reference, path: &str) -> Result<PathStat, EngineError>;
    /// A file or directory of a container as a tar archive (`docker cp`).
    async fn read_files(
        &self,
        reference: &Reference,
        path: &str,
    ) -> Result<(PathStat, BoxStream<'static, std::io::Result<Bytes>>), EngineError>;
    /// Unpacks an archive, compressed or not, into a directory of a container.
    async fn write_files(
        &self,
        reference: &Reference,
        path: &str,
        archive: BoxStream<'static, std::io::Result<Bytes>>,
        options: Extraction,
    ) -> Result<(), EngineError>;
    /// The differences between a container's files and those of its image, parents first.
    async fn changes(&self, reference: &Reference) -> Result<Vec<FileChange>, EngineError>;
    /// The root file system of a container as a tar archive.
    async fn export(&self, reference: &Reference) -> Result<BoxStream<'static, std::io::Result<Bytes>>, EngineError>;
    /// Creates an image on this node from a container; returns its id.
    async fn commit(&self, reference: &Reference, commit: Commit) -> Result<String, EngineError>;

    /// Prepares a process in a container; returns its id, 64 hexadecimal digits.
    async fn exec_create(&self, reference: &Reference, config: ExecConfig) -> Result<String, EngineError>;
    /// Returns no streams with `detach`.
    async fn exec_start(
        &self,
        id: &str,
        detach: bool,
        tty: bool,
        size: Option<TerminalSize>,
    ) -> Result<Option<Attached>, EngineError>;
    async fn exec_resize(&self, id: &str, size: TerminalSize) -> Result<(), EngineError>;
    async fn exec(&self, id: &str) -> Result<ExecState, EngineError>;

    /// Connects to a TCP port of the container on its loopback address (`kubectl port-forward`).
    async fn dial(&self, _reference: &Reference, _port: u16) -> Result<BoxDuplex, EngineError> {
        Err(EngineError::Unsupported("a connection to a port of a container".into()))
    }

    async fn images(&self) -> Result<Vec<Image>, EngineError>;
    /// Finds an image by reference, id or unique prefix of an id.
    async fn image(&self, reference: &Reference) -> Result<Image, EngineError>;
    /// The image's configuration, unchanged.
    async fn image_document(&self, reference: &Reference) -> Result<ImageDocument, EngineError>;
    /// The directories of the image's unpacked layers, lowest first.
    async fn image_folders(&self, _reference: &Reference) -> Result<Vec<PathBuf>, EngineError> {
        Ok(Vec::new())
    }
    /// Pulls an image. An error before the first progress comes from the call, a later one from the stream.
    async fn pull(
        &self,
        reference: &Reference,
        platform: Option<String>,
        auth: Option<RegistryAuth>,
    ) -> Result<BoxStream<'static, Result<PullProgress, EngineError>>, EngineError>;
    /// All tags of a repository in its registry, sorted.
    async fn tags(&self, repository: &Reference, auth: Option<RegistryAuth>) -> Result<Vec<String>, EngineError>;
    /// Loads an archive of `docker save`; returns a line for each name of its images.
    async fn load(&self, archive: Archive, platform: Option<String>) -> Result<Vec<String>, EngineError>;
    /// Creates an image with one layer from the tar of a root file system (`docker import`); returns its id.
    async fn import(
        &self,
        archive: BoxStream<'static, std::io::Result<Bytes>>,
        reference: Option<String>,
        changes: Vec<String>,
        message: String,
        platform: Option<String>,
    ) -> Result<String, EngineError>;
    /// Begins to download an archive for [`Self::import`].
    async fn download(&self, _url: &str) -> Result<RemoteArchive, EngineError> {
        Err(EngineError::Unsupported("importing an image from a URL".into()))
    }
    /// Writes images to an archive of `docker save`; of a repository without a tag, all tags. `platform` refuses images
    /// of another one.
    async fn save(&self, _images: &[String], _platform: Option<String>) -> Result<Archive, EngineError> {
        Err(EngineError::Unsupported("saving images".into()))
    }
    /// Pushes a tag, or all tags of a repository. Only errors of the request come from the call.
    async fn push(
        &self,
        _reference: &Reference,
        _platform: Option<String>,
        _auth: Option<RegistryAuth>,
    ) -> Result<BoxStream<'static, Result<PushProgress, EngineError>>, EngineError> {
        Err(EngineError::Unsupported("pushing images".into()))
    }
    /// Repositories on Docker Hub, or in the registry that `term` begins with.
    async fn search(
        &self,
        _term: &str,
        _limit: usize,
        _auth: Option<RegistryAuth>,
    ) -> Result<Vec<FoundRepository>, EngineError> {
        Err(EngineError::Unsupported("searching a registry".into()))
    }
    /// The ids of this node's images that a prune must keep: services or revisions of stacks name them.
    async fn needed_images(&self) -> std::collections::BTreeSet<String> {
        std::collections::BTreeSet::new()
    }
    /// Records that a stack uses these images, so that they are removed once it has left them behind.
    async fn mark_stack_images(&self, _stack: &str, _references: Vec<String>) {}
    async fn tag(&self, reference: &Reference, name: &str) -> Result<(), EngineError>;
    /// Removes a name, and the image with its last name.
    async fn remove_image(&self, reference: &Reference, force: bool) -> Result<RemovedImages, EngineError>;
    /// Checks credentials with a registry; returns Docker's status line.
    async fn login(
        &self,
        server: &str,
        username: &str,
        password: &str,
        user_agent: &str,
    ) -> Result<String, EngineError>;
    /// What a registry knows about a reference.
    async fn distribution(
        &self,
        reference: &Reference,
        auth: Option<RegistryAuth>,
    ) -> Result<Distribution, EngineError>;

    /// The digest that a tag stands for in its registry. If that is one of `known`, the registry counts no pull.
    async fn tag_digest(
        &self,
        reference: &Reference,
        auth: Option<RegistryAuth>,
        _known: &[String],
    ) -> Result<String, EngineError> {
        Ok(self.distribution(reference, auth).await?.digest)
    }

    /// The documents of an image, for another node. Nodes with `ticket` may then read the image from this one.
    async fn image_manifest(
        &self,
        _reference: &Reference,
        _ticket: Option<&str>,
    ) -> Result<SharedManifest, EngineError> {
        Err(EngineError::Unsupported("giving images to other nodes".into()))
    }
    /// Whether this node is asking a registry for the image.
    fn is_pulling(&self, _reference: &Reference) -> bool {
        false
    }
    /// Where other nodes read images from this one; `None` while they cannot.
    fn images_address(&self) -> Option<SocketAddr> {
        None
    }
    /// Fetches an image from other nodes, which a manager offers.
    async fn fetch_image(&self, _request: FetchImage) -> Result<(), EngineError> {
        Err(EngineError::Unsupported("fetching images from other nodes".into()))
    }
    /// Installs an image from a folder that has its manifest and its other blobs under their digests.
    async fn import_blobs(
        &self,
        _reference: &str,
        _manifest: &str,
        _folder: &std::path::Path,
    ) -> Result<(), EngineError> {
        Err(EngineError::Unsupported("restoring images".into()))
    }
    /// Reads a blob of an image from `offset` on, for another node.
    async fn image_blob(&self, _digest: &str, _offset: u64) -> Result<Archive, EngineError> {
        Err(EngineError::Unsupported("giving images to other nodes".into()))
    }

    async fn volumes(&self) -> Result<Vec<Volume>, EngineError>;
    async fn volume(&self, name: &str) -> Result<Volume, EngineError>;
    /// Creates a volume, or returns the existing one of that name. An empty name is replaced by a random one.
    async fn create_volume(&self, volume: NewVolume) -> Result<Volume, EngineError>;
    /// Disk usage in bytes.
    async fn volume_size(&self, name: &str) -> Result<u64, EngineError>;
    /// Size of the container's writable layer, in bytes.
    async fn container_size(&self, reference: &Reference) -> Result<u64, EngineError>;
    /// Refused while a container uses the volume.
    async fn remove_volume(&self, name: &str, force: bool) -> Result<(), EngineError>;

    /// `None` where no images can be built.
    fn builder(&self) -> Option<Arc<dyn Builder>> {
        None
    }

    /// Networks that belong to this node.
    async fn networks(&self) -> Result<Vec<LocalNetwork>, EngineError>;
    /// Cluster networks that this node uses, as the managers sent them; for nodes that are not managers.
    async fn cluster_networks(&self) -> Result<Vec<Network>, EngineError> {
        Ok(Vec::new())
    }
    /// Whether the operator removed the ingress network, according to the managers' latest message; for nodes that are
    /// not managers.
    fn is_mesh_removed(&self) -> bool {
        false
    }
    /// Subnets of the routing mesh's links on this node.
    fn mesh_subnets(&self) -> Vec<IpNet> {
        Vec::new()
    }
    /// Creates a bridge network on this node.
    async fn create_network(&self, network: LocalNetwork) -> Result<LocalNetwork, EngineError>;
    /// Connects a container, running or not, to a network of this node or of the cluster.
    async fn connect_network(&self, container: &Reference, endpoint: NetworkEndpoint) -> Result<(), EngineError>;
    /// Removes a container's link to another one on the default bridge.
    async fn remove_link(&self, container: &Reference, alias: &str) -> Result<(), EngineError>;

    /// With `force`, a container that is not connected is no error.
    async fn disconnect_network(
        &self,
        container: &Reference,
        network: &Reference,
        force: bool,
    ) -> Result<(), EngineError>;
    /// Refused while a container uses the network.
    async fn remove_network(&self, reference: &Reference) -> Result<(), EngineError>;
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Created {
    pub id: ContainerId,
    pub warnings: Vec<String>,
}

pub enum FileAnswer {
    Entries(Vec<FileEntry>),
    /// Like [`Engine::read_files`]; a folder is named `.`. The flag is set if a running container can write to it.
    Archive(PathStat, Archive, bool),
    Done,
}

pub type LogBatches = BoxStream<'static, std::io::Result<LogBatch>>;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct ContainerCounts {
    pub running: u64,
    pub paused: u64,
    pub stopped: u64,
}

/// What `docker info` shows of a node.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct EngineInfo {
    /// Stable id of this engine.
    pub id: String,
    pub name: String,
    pub containers: ContainerCounts,
    pub images: u64,
    pub cpus: u64,
    /// In bytes.
    pub memory: u64,
    /// `uname -r`.
    pub kernel: String,
    /// `PRETTY_NAME` of os-release.
    pub operating_system: String,
    /// `VERSION_ID` of os-release.
    pub os_version: String,
    /// `uname -m`.
    pub architecture: String,
    /// The engine's data directory.
    pub root: PathBuf,
    /// `1` or `2`.
    pub cgroup_version: String,
    pub limits: LimitSupport,
    /// Such as `name=seccomp,profile=default`.
    pub security_options: Vec<String>,
    /// File system of the data directory.
    pub backing_filesystem: String,
    /// Registries that may be used without TLS.
    pub insecure_registries: Vec<String>,
    /// Addresses of the mirrors of Docker Hub.
    pub registry_mirrors: Vec<String>,
    /// Log driver of containers that ask for none; empty for `json-file`.
    pub logging_driver: String,
    /// OCI runtimes beside the built-in one: name and program.
    pub runtimes: Vec<(String, String)>,
    /// Runtime of containers that ask for none; empty for the built-in one.
    pub default_runtime: String,
    /// Volume plugins that are running.
    pub volume_plugins: Vec<String>,
    /// Missing protections and kernel features, for the operator.
    pub warnings: Vec<String>,
    pub labels: Labels,
    pub now: Timestamp,
    /// File descriptors of the daemon.
    pub open_files: u64,
    /// Threads of the daemon.
    pub threads: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum WaitCondition {
    #[default]
    NotRunning,
    NextExit,
    Removed,
}

/// A wait in progress. Resolves with the exit code and an error text, which is empty when there was no error.
pub type WaitHandle = futures_util::future::BoxFuture<'static, Result<(i32, String), EngineError>>;

#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct AttachStreams {
    pub stdin: bool,
    pub stdout: bool,
    pub stderr: bool,
    /// Send earlier output first.
    pub logs: bool,
    /// Continue with new output.
    pub stream: bool,
}

pub struct Attached {
    /// The process has a terminal: its output is one raw stream of bytes, without frames.
    pub tty: bool,
    /// Standard input, closed when dropped. `None` when the client did not ask for it.
    pub input: Option<Box<dyn tokio::io::AsyncWrite + Send + Unpin>>,
    /// Ends with the process.
    pub output: BoxStream<'static, std::io::Result<Output>>,
}

#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct NewVolume {
    /// Empty for a random name.
    pub name: String,
    /// Empty for `local`.
    pub driver: String,
    pub options: std::collections::BTreeMap<String, String>,
    pub labels: Labels,
}

/// An image's configuration as its registry or archive had it.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ImageDocument {
    /// In the format of the OCI image-spec's `config.md`, or Docker's older one.
    pub json: String,
    /// Unpacked size of each layer in bytes, lowest layer first.
    pub layer_sizes: Vec<u64>,
}

/// What a registry knows about a reference (Engine API, `DistributionInspect`).
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Distribution {
    /// Digest of the manifest or index.
    pub digest: String,
    pub media_type: String,
    /// In bytes.
    pub size: u64,
    pub platforms: Vec<ImagePlatform>,
}

/// Why the engine refuses or fails. Clients match some of these texts: those keep Docker's words.
#[derive(Debug, thiserror::Error)]
pub enum EngineError {
    #[error("No such container: {0}")]
    NoSuchContainer(String),
    #[error("No such image: {0}")]
    NoSuchImage(String),
    #[error("No such exec instance: {0}")]
    NoSuchExec(String),
    #[error("Could not find the file {path} in container {container}")]
    NoSuchFile { path: String, container: String },
    #[error("get {0}: no such volume")]
    NoSuchVolume(String),
    #[error("network {0} not found")]
    NoSuchNetwork(String),
    /// No plugin provides the requested driver.
    #[error("{0}")]
    NoSuchPlugin(String),
    /// A rule of the cluster forbids it, or the object is read-only.
    #[error("{0}")]
    Forbidden(String),
    /// A name is taken, or the object's state does not allow the operation.
    #[error("{0}")]
    Conflict(String),
    #[error("{0}")]
    Invalid(String),
    /// The container did not start; the text says why (`executable file not found in $PATH`, `permission denied`).
    #[error("{0}")]
    StartFailed(String),
    /// The container's network could not be set up, for example because a published port is taken.
    #[error("{0}")]
    NotConnected(String),
    /// The registry does not have the image, or does not show it to this client.
    #[error("{0}")]
    NotInRegistry(String),
    /// The registry cannot be reached, or refused for another reason.
    #[error("{0}")]
    Registry(String),
    #[error("{0}")]
    Unauthorized(String),
    /// Not implemented yet.
    #[error("{0} is not supported by skep yet")]
    Unsupported(String),
    /// An internal failure; the log has the chain of causes.
    #[error("{context}")]
    Internal {
        /// What failed.
        context: String,
        source: Box<dyn std::error::Error + Send + Sync>,
    },
}
