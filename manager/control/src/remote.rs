//! The calls from managers to the engines of nodes. Nodes of neighbouring releases must understand each other, so a
//! call that an older node lacks fails with an error that says so.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use futures_util::stream::BoxStream;
use skep_backend::engine::{Attached, LogBatches, TerminalSize};
use skep_backend::events::Event;
use skep_backend::image_transfer::{Archive, SharedManifest};
use skep_backend::{BoxDuplex, EngineError};
use skep_proto::ControlError;
use skep_proto::model::doctor::{Question, Report};
use skep_proto::model::engine::{ExecConfig, LogLine, LogQuery, Output};
use skep_proto::model::history::{Failures, HistoryQuery, LoadHistory};
use skep_proto::model::image_transfer::FetchImage;
use skep_proto::model::load::{LoadQuery, LoadReport};
use skep_proto::model::recovery::{Snapshot, SnapshotCall};
use skep_proto::model::sent_files::{VolumeAnswer, VolumeQuestion};
use skep_proto::model::storage::StorageReport;
use skep_proto::model::survey::{StorageOrder, Survey, SurveyQuery};
use skep_proto::model::transfer::MoveProgress;
use skep_proto::model::{ContainerId, NodeId, Timestamp};

use crate::Swarm;

/// Connections to the engines of nodes, whichever manager holds their sessions. Each carries one call.
#[async_trait]
pub trait EngineStreams: Send + Sync + 'static {
    async fn open(&self, node: NodeId) -> Result<BoxDuplex, ControlError>;
}

#[async_trait]
impl EngineStreams for Arc<dyn Swarm> {
    async fn open(&self, node: NodeId) -> Result<BoxDuplex, ControlError> {
        self.control()?.open_engine(node).await
    }
}

/// The part of [`RemoteEngines`] with which a manager finds images for its nodes.
#[async_trait]
pub trait RemoteImages: Send + Sync + 'static {
    /// What a node has of an image. With `ticket`, it permits those who show that to read the image.
    async fn image(&self, node: NodeId, reference: &str, ticket: Option<&str>) -> Result<NodeImage, RemoteError>;

    /// A layer or a document of an image, from `offset` on.
    async fn image_blob(&self, node: NodeId, digest: &str, offset: u64) -> Result<Archive, RemoteError>;
}

/// Reaches the engine of any node, including this one. Works on managers only.
#[async_trait]
pub trait RemoteEngines: RemoteImages {
    /// A connection on which the node serves the API of its engine.
    async fn connect(&self, node: NodeId) -> Result<BoxDuplex, ControlError>;

    /// Starts a process in a container; returns the id of its exec session, and its streams.
    async fn exec(
        &self,
        node: NodeId,
        container: ContainerId,
        config: ExecConfig,
    ) -> Result<(String, Attached), RemoteError>;

    /// The exit code of an exec session; `None` while it runs.
    async fn exit_code(&self, node: NodeId, exec: &str) -> Result<Option<i32>, RemoteError>;

    /// Connects to a container's own process. `tty`: the container has a terminal. `streams`: whether standard input,
    /// output and error are wanted.
    async fn attach(
        &self,
        node: NodeId,
        container: ContainerId,
        tty: bool,
        streams: [bool; 3],
    ) -> Result<Attached, RemoteError>;

    async fn is_running(&self, node: NodeId, container: ContainerId) -> Result<bool, RemoteError>;

    async fn resize(&self, node: NodeId, terminal: &Terminal, size: TerminalSize) -> Result<(), RemoteError>;

    /// Connects to a TCP port of a container on its loopback address.
    async fn dial(&self, node: NodeId, container: ContainerId, port: u16) -> Result<BoxDuplex, RemoteError>;

    /// The log of a container as it was written, with a time before each line if `timestamps` is set.
    async fn log_text(
        &self,
        node: NodeId,
        container: ContainerId,
        tty: bool,
        query: &LogQuery,
        timestamps: bool,
    ) -> Result<BoxStream<'static, std::io::Result<Output>>, RemoteError>;

    /// Log lines of a container, with timestamps. `tty`: the container has a terminal.
    async fn logs(
        &self,
        node: NodeId,
        container: ContainerId,
        tty: bool,
        query: &LogQuery,
    ) -> Result<BoxStream<'static, std::io::Result<LogLine>>, RemoteError>;

    /// A node's report for `skep doctor`.
    async fn doctor(&self, node: NodeId, question: &Question) -> Result<Report, RemoteError>;

    /// Images and volumes of a node with their sizes.
    async fn storage(&self, node: NodeId) -> Result<StorageReport, RemoteError>;

    /// What a node has of these paths and volumes.
    async fn survey(&self, node: NodeId, query: &SurveyQuery) -> Result<Survey, RemoteError>;

    async fn order_storage(&self, node: NodeId, order: &StorageOrder) -> Result<(), RemoteError>;

    /// The events of a node's containers of applied services. The stream ends with the connection.
    async fn applied_events(&self, node: NodeId, since: Timestamp) -> Result<BoxStream<'static, Event>, RemoteError>;

    /// How far moves to a node, its backups and its restores are, by volume.
    async fn incoming_volumes(&self, node: NodeId) -> Result<BTreeMap<String, MoveProgress>, RemoteError>;

    /// How old the standby copies on a node are, by volume.
    async fn standby_ages(&self, node: NodeId) -> Result<BTreeMap<String, Duration>, RemoteError>;

    /// Creates, lists or removes snapshots on a node.
    async fn snapshots(&self, node: NodeId, call: &SnapshotCall) -> Result<Vec<Snapshot>, RemoteError>;

    /// Compares the files of an apply with a volume on a node.
    async fn ask_volume(&self, node: NodeId, question: &VolumeQuestion) -> Result<VolumeAnswer, RemoteError>;

    /// Has a node fetch an image from others; returns when it is there.
    async fn fetch_image(&self, node: NodeId, request: &FetchImage) -> Result<(), RemoteError>;

    /// What a node and its containers used in the last hour.
    async fn node_load(&self, node: NodeId, query: &LoadQuery) -> Result<LoadReport, RemoteError>;

    /// As [`skep_backend::Engine::search_logs`].
    async fn search_logs(&self, node: NodeId, query: &HistoryQuery) -> Result<LogBatches, RemoteError>;

    /// The failures of a node's present and past tasks.
    async fn failures(&self, node: NodeId, query: &HistoryQuery) -> Result<Failures, RemoteError>;

    /// What services used on a node in the last week.
    async fn load_history(&self, node: NodeId, query: &HistoryQuery) -> Result<LoadHistory, RemoteError>;
}

/// Whose terminal is meant.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Terminal {
    Container(ContainerId),
    /// An exec session, by its id.
    Exec(String),
}

/// What a node says of an image.
#[derive(Debug, Clone, Default)]
pub struct NodeImage {
    /// `None` if it does not have the image.
    pub manifest: Option<SharedManifest>,
    /// Where it sends images to other nodes. `None` while it has no WireGuard link.
    pub address: Option<SocketAddr>,
    /// It is asking a registry for the image.
    pub is_pulling: bool,
}

#[derive(Debug, thiserror::Error)]
pub enum RemoteError {
    /// There is no connection to the node.
    #[error(transparent)]
    Control(#[from] ControlError),
    /// The connection broke, or the answer cannot be read.
    #[error("{0}")]
    Broken(String),
    /// The node does not have the container or the exec session, or does not know the call.
    #[error("{0}")]
    NotFound(String),
    /// The request is invalid, or the container's state does not allow it.
    #[error("{0}")]
    Refused(String),
    #[error("{0}")]
    Failed(String),
}

impl From<EngineError> for RemoteError {
    /// For use cases that ask this node's engine directly.
    fn from(error: EngineError) -> Self {
        match error {
            EngineError::NoSuchContainer(_) | EngineError::NoSuchExec(_) => Self::NotFound(error.to_string()),
            error => Self::Failed(error.to_string()),
        }
    }
}
