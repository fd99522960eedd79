//! Building images from Dockerfiles.
//!
//! An API translates its protocol into a [`BuildRequest`]: what to build, and how to get the client's files and secrets.
//! The node's [`Builder`] does the work and reports it as [`BuildEvent`]s. What becomes of the result is the API's
//! decision: an image in the node's store, files, or an archive.

use std::any::Any;
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use futures_util::stream::BoxStream;
use skep_proto::model::container::RegistryAuth;
use skep_proto::model::image_transfer::{ImageFormat, PushProgress, PushTarget};
use skep_proto::model::{Labels, Timestamp};

use super::BoxDuplex;
use super::image_transfer::Archive;

/// Builds images on this node.
#[async_trait]
pub trait Builder: Send + Sync + 'static {
    /// Builds one platform. Dropping the future cancels the build and ends its running steps.
    async fn build(&self, request: BuildRequest, events: BuildEvents) -> Result<Built, BuildError>;
    /// Answers a question about a Dockerfile without building it.
    async fn describe(&self, request: BuildRequest, question: Question) -> Result<Description, BuildError>;

    /// Unpacks a client's archive, compressed or not, into a folder of this node, which is removed with the result.
    async fn receive_context(&self, _archive: Archive) -> Result<Arc<dyn ClientFiles>, BuildError> {
        Err(BuildError::new(
            BuildErrorKind::Unsupported,
            "a build context as an archive is not supported by this engine",
        ))
    }

    /// The same, and the node keeps the files for [`Self::kept_context`], in place of earlier ones of that place, if a
    /// build reads all of them.
    async fn keep_context(&self, archive: Archive, _key: &ContextKey) -> Result<Arc<dyn ClientFiles>, BuildError> {
        self.receive_context(archive).await
    }

    /// `None` if the node lacks these files, or another build uses them.
    async fn kept_context(&self, _key: &ContextKey) -> Result<Option<Arc<dyn ClientFiles>>, BuildError> {
        Ok(None)
    }

    /// Puts a result into the node's image store under complete names (`docker.io/library/web:latest`), or without one.
    async fn store_image(
        &self,
        built: &Built,
        names: &[String],
        format: &ImageFormat,
    ) -> Result<StoredImage, BuildError>;
    /// The files of a result as a tar archive (`--output type=local|tar`).
    async fn read_files(&self, built: &Built) -> Result<Archive, BuildError>;

    /// Results, one for each platform, as an archive of `docker save`, which also is an OCI image layout
    /// (`--output type=docker|oci`).
    async fn save_image(&self, built: &[Built], names: &[String], format: &ImageFormat) -> Result<Archive, BuildError>;
    /// Pushes results, one for each platform. The tag is written once, at the end.
    async fn push_image(
        &self,
        built: &[Built],
        target: PushTarget,
        format: &ImageFormat,
    ) -> Result<BoxStream<'static, Result<PushProgress, BuildError>>, BuildError>;
    /// The results of their steps as one image, for `--cache-from` on other machines. `every_stage`: not only those that
    /// the results consist of.
    fn cache_image(&self, built: &[Built], every_stage: bool) -> Result<Built, BuildError>;

    /// The platforms whose programs run on this node, its own first: `linux/amd64`.
    fn platforms(&self) -> Vec<String>;
    /// The address that `host-gateway` stands for in steps; `None` without a default bridge.
    async fn host_gateway(&self) -> Option<IpAddr>;

    /// What the build cache holds, the latest used first.
    async fn cache(&self) -> Result<Vec<CacheRecord>, BuildError>;
    /// Removes records of the cache that nothing uses; returns them.
    async fn prune_cache(&self, options: PruneCache) -> Result<Vec<CacheRecord>, BuildError>;
}

/// A client's folder in one state.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ContextKey {
    pub place: String,
    /// It changes with each change of the files, and is not empty.
    pub stamp: String,
}

#[derive(Clone)]
pub struct BuildRequest {
    /// Path of the Dockerfile below [`Self::dockerfile_source`]; empty for `Dockerfile`, then `dockerfile`.
    pub dockerfile: String,
    /// Where the Dockerfile is; `None` for the context.
    pub dockerfile_source: Option<Arc<dyn ClientFiles>>,
    pub context: Context,
    /// `--build-context`: takes the place of the stage or image of that name. `NAME::linux/amd64` does so for one
    /// platform.
    pub contexts: BTreeMap<String, Context>,
    /// Name or number of a stage; empty for the last one.
    pub target: String,
    /// `linux/amd64`; `None` for the node's own.
    pub platform: Option<String>,
    pub args: BTreeMap<String, String>,
    /// Names of build arguments that the client gave without a value. They set nothing, but are reported when unused.
    pub unset_args: Vec<String>,
    pub labels: Labels,
    pub no_cache: NoCache,
    /// Look for newer base images in their registries.
    pub pull: bool,
    /// Images and folders to take cached steps from (`--cache-from`), as the client wrote them.
    pub cache_from: Vec<String>,
    /// The image says what finds its layers again (`--cache-to type=inline`).
    pub cache_inline: bool,
    pub steps: StepOptions,
    pub client: Arc<dyn BuildClient>,
}

impl BuildRequest {
    /// Whether a build argument is true.
    pub fn is_set(&self, argument: &str) -> bool {
        self.args.get(argument).is_some_and(|value| parse_bool(value) == Some(true))
    }
}

/// A Boolean as Go's `strconv.ParseBool` reads it, which clients and BuildKit use.
pub fn parse_bool(text: &str) -> Option<bool> {
    match text {
        "1" | "t" | "T" | "true" | "TRUE" | "True" => Some(true),
        "0" | "f" | "F" | "false" | "FALSE" | "False" => Some(false),
        _ => None,
    }
}

/// Where `COPY` without `--from` takes files from.
#[derive(Clone)]
pub enum Context {
    /// No files: `docker build - <Dockerfile`.
    Empty,
    Client(Arc<dyn ClientFiles>),
    /// A git repository, or an archive or Dockerfile that a web server has.
    Url(String),
    /// An image by its reference.
    Image(String),
    /// The results of another build of the same client, one for each platform.
    Built(Vec<Built>),
}

/// A folder of the client.
#[async_trait]
pub trait ClientFiles: Send + Sync + 'static {
    /// Reads a small file, such as a Dockerfile. `None` if there is none.
    async fn read(&self, path: &str, limit: usize) -> Result<Option<Bytes>, BuildError>;
    /// Makes the directory `into` equal to the selected files; it may have some of them from an earlier build. Reports the
    /// bytes that were received. Paths from the client never lead out of `into`.
    async fn copy(
        &self,
        selected: &Selection,
        into: &Path,
        received: &(dyn Fn(u64) + Send + Sync),
    ) -> Result<(), BuildError>;
    /// The folder itself if it is on this node: its files are then read there, and [`Self::copy`] is not called. The
    /// client has left out what `.dockerignore` excludes, except that file and the Dockerfile.
    fn folder(&self) -> Option<PathBuf> {
        None
    }
    /// Says that the build reads all of [`Self::folder`].
    fn note_whole_use(&self) {}
    /// Equal for the same folder of the same client in a later build; `None` if unknown.
    fn identity(&self) -> Option<String> {
        None
    }
}

/// Patterns relative to the folder. Empty `include` means everything.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Selection {
    /// Sources of `COPY` and `ADD`, with wildcards.
    pub include: Vec<String>,
    /// Lines of `.dockerignore` without comments, exceptions (`!`) included.
    pub exclude: Vec<String>,
    /// The content of every file is received, whatever its size and time say (`--no-cache`).
    pub is_fresh: bool,
}

/// What steps ask the client for.
#[async_trait]
pub trait BuildClient: Send + Sync + 'static {
    /// The content of a secret; `None` if the client has none of that id.
    async fn secret(&self, id: &str) -> Result<Option<Bytes>, BuildError>;
    /// Connects to the client's SSH agent; `None` if the client forwards none of that id.
    async fn ssh_agent(&self, id: &str) -> Result<Option<BoxDuplex>, BuildError>;
    /// Reads a blob from a folder of the client that holds results of steps (`--cache-from type=local`).
    async fn read_blob(&self, folder: &str, _digest: &str) -> Result<Archive, BuildError> {
        let text = format!("the folder {folder} is read by docker buildx build only");
        Err(BuildError::new(BuildErrorKind::Unsupported, text))
    }
    /// The client's credentials for a registry.
    async fn credentials(&self, registry: &str) -> Result<Option<RegistryAuth>, BuildError>;
    /// Whether the client follows the build by [`Self::instruction`]. Stages are then built one after the other.
    fn follows_instructions(&self) -> bool {
        false
    }
    /// Whether the client asked for Docker's classic builder, whose rules then apply where it refuses more than BuildKit.
    fn is_classic(&self) -> bool {
        false
    }
    /// Progress as the classic builder shows it. Must not block.
    fn instruction(&self, _progress: InstructionProgress) {}
}

/// Progress of a build, instruction by instruction.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum InstructionProgress {
    Begin {
        /// From 1.
        number: usize,
        /// Instructions of all stages that are built.
        count: usize,
        text: String,
    },
    /// A container runs the command.
    Running {
        container: String,
    },
    Output {
        is_error: bool,
        data: Bytes,
    },
    /// The result was found in the cache.
    Cached,
    End {
        /// Id of the image so far.
        image: String,
        /// The container, which is removed.
        container: Option<String>,
    },
    /// So many `ONBUILD` instructions of the base follow, as a part of `FROM`.
    Triggers(usize),
    /// A stage other than the target is complete.
    StageEnd {
        image: String,
    },
    Warning(String),
}

#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub enum NoCache {
    #[default]
    No,
    All,
    /// Names of stages.
    Stages(Vec<String>),
}

/// Options for `RUN`.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct StepOptions {
    /// `host`, `none` or a network; empty for the default.
    pub network: String,
    /// (name, address); the address may be `host-gateway`.
    pub hosts: Vec<(String, String)>,
    /// `nofile=1024:2048`.
    pub ulimits: Vec<String>,
    /// In bytes; 0 for the default.
    pub shm_size: u64,
    pub cgroup_parent: String,
    /// In bytes; 0 for no limit.
    pub memory: i64,
    /// In bytes, memory included; -1 for no limit.
    pub memory_swap: i64,
    pub cpu_shares: u64,
    /// In microseconds.
    pub cpu_period: u64,
    /// In microseconds.
    pub cpu_quota: i64,
    /// `0-2,4`.
    pub cpus: String,
    /// `0,1`.
    pub memory_nodes: String,
    /// What the client allows: `network.host`, `security.insecure`.
    pub entitlements: Vec<String>,
    /// `ADD` fetches nothing: the daemon would do it from the node's own network.
    pub forbids_downloads: bool,
}

/// The result of a build: a root file system and its configuration. The cache keeps it while a clone exists.
#[derive(Clone)]
pub struct Built {
    /// Identifies the result among those of this node.
    pub id: String,
    /// `linux/amd64`.
    pub platform: String,
    /// Configuration of the image in the OCI format, with its history.
    pub config: Bytes,
    /// The builder's own data.
    pub data: Arc<dyn Any + Send + Sync>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StoredImage {
    /// What `docker image inspect` shows as `Id`.
    pub id: String,
    /// The names that it got.
    pub names: Vec<String>,
}

/// A question about a Dockerfile (`docker buildx build --call`).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Question {
    /// `check`: warnings and errors.
    Lint,
    Targets,
    Outline,
}

#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Description {
    /// For people.
    pub text: String,
    /// BuildKit's JSON for the question.
    pub json: String,
    /// Exit code of the client.
    pub status: i32,
}

/// Takes a build's events. It never waits, so that a slow client does not stop the build.
#[derive(Clone)]
pub struct BuildEvents(Arc<dyn Fn(BuildEvent) + Send + Sync>);

impl BuildEvents {
    pub fn new(take: impl Fn(BuildEvent) + Send + Sync + 'static) -> Self {
        Self(Arc::new(take))
    }

    pub fn send(&self, event: BuildEvent) {
        (self.0)(event);
    }
}

#[derive(Debug, Clone, PartialEq)]
pub enum BuildEvent {
    /// A step begins, ends or is found in the cache. Each event describes it completely.
    Step(BuildStep),
    Progress(Progress),
    /// Output of a step. What exceeds the limit is left out, and said to be.
    Log {
        step: StepId,
        at: Timestamp,
        is_error: bool,
        data: Bytes,
    },
    Warning(Warning),
}

/// Number of a step in its build.
pub type StepId = u32;

#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct BuildStep {
    pub id: StepId,
    /// In BuildKit's words: `[build 2/4] RUN make`.
    pub name: String,
    /// Steps that it needs.
    pub inputs: Vec<StepId>,
    pub started: Option<Timestamp>,
    pub completed: Option<Timestamp>,
    pub cached: bool,
    /// Empty without an error.
    pub error: String,
}

/// Progress of a part of a step, such as a layer or the transfer of the context.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Progress {
    pub step: StepId,
    /// Shown: `transferring context:`, `sha256:…`.
    pub name: String,
    /// In bytes.
    pub current: u64,
    /// In bytes; 0 if unknown.
    pub total: u64,
    pub started: Option<Timestamp>,
    pub completed: Option<Timestamp>,
}

#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Warning {
    pub step: StepId,
    /// `StageNameCasing: Stage name 'Build' should be lowercase (line 3)`.
    pub text: String,
    /// What to do instead.
    pub detail: String,
    /// Where BuildKit's manual explains the check.
    pub url: String,
    pub place: Option<Place>,
}

/// Lines of a Dockerfile.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Place {
    pub file: String,
    /// The whole Dockerfile.
    pub source: Bytes,
    /// First and last line, from 1.
    pub lines: (u32, u32),
}

/// Why a build fails. The text says what to do, and is what clients print.
#[derive(Debug, Clone, thiserror::Error)]
#[error("{text}")]
pub struct BuildError {
    pub kind: BuildErrorKind,
    pub text: String,
    /// Lines of the Dockerfile that are at fault.
    pub place: Option<Place>,
    /// Exit code of a step that failed.
    pub exit_code: Option<i32>,
    /// A registry or a web server did not provide something, and may do so later.
    pub is_unavailable: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BuildErrorKind {
    /// The Dockerfile or the request is wrong.
    Invalid,
    /// A file, stage, image or target does not exist.
    NotFound,
    /// A step failed.
    Failed,
    /// Not possible with skep.
    Unsupported,
    Unauthorized,
    /// The disk is full, or a limit was reached.
    Exhausted,
    Canceled,
    /// A defect, or a fault of the node.
    Internal,
}

impl From<tokio::task::JoinError> for BuildError {
    fn from(error: tokio::task::JoinError) -> Self {
        Self::new(BuildErrorKind::Internal, format!("the build was interrupted: {error}"))
    }
}

impl BuildError {
    pub fn new(kind: BuildErrorKind, text: impl Into<String>) -> Self {
        Self { kind, text: text.into(), place: None, exit_code: None, is_unavailable: false }
    }

    #[must_use]
    pub fn at(self, place: Place) -> Self {
        Self { place: self.place.or(Some(place)), ..self }
    }
}

/// A record of the build cache (Engine API, `BuildCache`).
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct CacheRecord {
    pub id: String,
    pub parents: Vec<String>,
    /// `regular`, `source.local`, `exec.cachemount`, `source.git.checkout`, `internal`, `frontend`.
    pub kind: &'static str,
    pub description: String,
    /// A build uses it now.
    pub in_use: bool,
    /// An image has the same layer: removing the record frees nothing.
    pub shared: bool,
    /// In bytes.
    pub size: u64,
    pub created: Timestamp,
    pub last_used: Option<Timestamp>,
    pub uses: u64,
}

#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct PruneCache {
    /// Also what images share, and internal records.
    pub all: bool,
    /// Only records that were not used for so long.
    pub unused_for: Option<Duration>,
    /// Keep the latest used records up to this size in bytes.
    pub keep: u64,
    /// Beyond `keep`, remove only what exceeds this size in bytes; 0 for no such bound.
    pub max_used: u64,
    /// Beyond `keep`, remove only until the disk has so many bytes free; 0 for no such bound.
    pub min_free: u64,
    /// Ids, kinds and other filters of `docker builder prune --filter`.
    pub filters: BTreeMap<String, Vec<String>>,
}
