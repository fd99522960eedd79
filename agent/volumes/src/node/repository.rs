//! Runs jobs on repositories, each in a process of its own.

use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use futures_util::{StreamExt, TryStreamExt};
use skep_backend::repositories::{Content, Repositories};
use skep_backup::{Job, Outcome, Repository, Save, Stability, Storage};
use skep_identity::clock::now;
use skep_proto::model::Labels;
use skep_proto::model::backup::{Place, RepositoryAccess};
use skep_proto::model::repository::{Backup, Catalog, Removal, Retention};
use skep_proto::model::transfer::TransferPeer;
use skep_rpc::peers::transfers_client::TransfersClient;
use skep_wire::peers::{PullRequest, PullResponse};
use tempfile::TempDir;
use tokio::net::UnixListener;
use tokio::process::Command;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep};
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::io::{ReaderStream, StreamReader};
use tokio_util::task::AbortOnDropHandle;
use tonic::{Code, Streaming};

use super::Peers;
use super::folders::check_present;
use super::pipe::QUEUE;

/// The file of the managers' state, or of a recovery point, within its backup.
pub const STATE_FILE: &str = "state";
/// How long the node of a target may be unreachable, or lack its order.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Clone)]
pub struct Workers {
    pub peers: Arc<dyn Peers>,
}

#[derive(Debug, thiserror::Error)]
pub enum JobError {
    #[error(transparent)]
    Job(#[from] skep_backup::Error),
    #[error("cannot reach node {node}, which has the backup target: {reason}")]
    Unreachable { node: String, reason: String },
    #[error("{0}")]
    Missing(String),
    #[error("cannot use a folder in /run: {0}")]
    Scratch(#[from] std::io::Error),
    #[error("unexpected response from the backup worker")]
    Unexpected,
}

/// A folder in memory that only root can enter.
///
/// # Errors
/// If it cannot be created.
pub fn scratch() -> std::io::Result<TempDir> {
    tempfile::Builder::new()
        .prefix("skep-backup-")
        .permissions(std::fs::Permissions::from_mode(0o700))
        .tempdir_in("/run")
}

impl Workers {
    /// `on_progress` gets the bytes that are done, and all bytes.
    pub async fn run(
        &self,
        access: &RepositoryAccess,
        job: &Job,
        on_progress: impl Fn(u64, u64) + Send,
    ) -> Result<Outcome, JobError> {
        let (storage, _relay) = match &access.place {
            Place::Bucket(bucket) => (Storage::S3(bucket.clone()), None),
            Place::Folder(folder) if Some(folder.node) == self.peers.own_id() => {
                check_present(Path::new(&folder.path), &access.path).await.map_err(JobError::Missing)?;
                (Storage::Folder(folder.path.clone().into()), None)
            }
            Place::Folder(folder) => {
                let peer = TransferPeer { node: folder.node, index: access.node_index };
                let call = self.call(peer, format!("{}/{}", access.target, access.path)).await;
                let call = call.map_err(|reason| JobError::Unreachable { node: folder.hostname.clone(), reason })?;
                let dir = scratch()?;
                let socket = dir.path().join("store");
                let relay = AbortOnDropHandle::new(skep_io::task::spawn(relay(UnixListener::bind(&socket)?, call)));
                (Storage::Socket(socket), Some((relay, dir)))
            }
        };
        let repository = Repository { storage, path: access.path.clone(), key: access.key.clone() };
        // The daemon's own program, even if an upgrade has replaced its file.
        let mut command = Command::new("/proc/self/exe");
        command.arg0("skep").arg("backup-worker");
        Ok(skep_backup::worker::run(command, &repository, job, on_progress).await?)
    }

    /// The inner result says whether old backups were removed. That is also tried when the target is full.
    pub async fn save(
        &self,
        access: &RepositoryAccess,
        save: Save,
        on_progress: impl Fn(u64, u64) + Send,
    ) -> Result<(Backup, Result<(), String>), JobError> {
        let forget = Job::Forget { keep: save.keep, lineage: save.lineage.clone() };
        let outcome = self.run(access, &Job::Save(save), on_progress).await;
        if matches!(outcome, Err(JobError::Job(skep_backup::Error::Full { .. })))
            && let Err(error) = self.run(access, &forget, |_, _| ()).await
        {
            tracing::warn!(repository = access.path, %error, "no room was made in a full target");
        }
        match outcome? {
            Outcome::Saved(backup) => Ok((backup, Ok(()))),
            Outcome::SavedOnly(backup, error) => {
                Ok((backup, Err(format!("the backup was saved, but old ones were not removed: {error}"))))
            }
            Outcome::Done | Outcome::Listed(_) | Outcome::Restored(_) => Err(JobError::Unexpected),
        }
    }

    async fn call(&self, peer: TransferPeer, volume: String) -> Result<Call, String> {
        let began = Instant::now();
        loop {
            let (requests, stream) = mpsc::channel(QUEUE);
            requests
                .try_send(PullRequest { volume: volume.clone(), ..PullRequest::default() })
                .expect("the queue is empty");
            match TransfersClient::new(self.peers.channel(peer).map_err(|error| error.to_string())?)
                .store(ReceiverStream::new(stream))
                .await
            {
                Ok(answers) => return Ok((requests, answers.into_inner())),
                Err(status) if began.elapsed() > CONNECT_TIMEOUT || status.code() == Code::FailedPrecondition => {
                    return Err(status.message().to_owned());
                }
                Err(_) => sleep(Duration::from_millis(100)).await,
            }
        }
    }
}

type Call = (mpsc::Sender<PullRequest>, Streaming<PullResponse>);

/// Copies bytes between the worker and the target's node, until either ends.
async fn relay(listener: UnixListener, (requests, answers): Call) {
    let Ok((stream, _)) = listener.accept().await else { return };
    let (reader, mut writer) = stream.into_split();
    let up = async {
        let mut chunks = ReaderStream::with_capacity(reader, 256 << 10);
        while let Some(Ok(data)) = chunks.next().await
            && requests.send(PullRequest { data, ..PullRequest::default() }).await.is_ok()
        {}
    };
    let mut answers = StreamReader::new(answers.map_ok(|answer| answer.data).map_err(std::io::Error::other));
    tokio::select! {
        () = up => {}
        _ = tokio::io::copy_buf(&mut answers, &mut writer) => {}
    }
}

/// What is saved of a folder that nothing else writes to.
pub fn fixed(folder: &Path, sequence: u64, labels: Labels) -> Save {
    Save {
        folder: folder.into(),
        sequence,
        at: now(),
        host: "skep".into(),
        labels,
        lineage: String::new(),
        keep: Retention::default(),
        stability: Stability::Fixed,
        dump: None,
    }
}

#[async_trait]
impl Repositories for Workers {
    async fn probe(&self, repository: &RepositoryAccess) -> Result<(), String> {
        self.run(repository, &Job::Probe, |_, _| ()).await.map(drop).map_err(|error| error.to_string())
    }

    async fn list(&self, repository: &RepositoryAccess, latest: &str) -> Result<Catalog, String> {
        match self
            .run(repository, &Job::List { latest: latest.into() }, |_, _| ())
            .await
            .map_err(|error| error.to_string())?
        {
            Outcome::Listed(catalog) => Ok(catalog),
            Outcome::Done | Outcome::Saved(_) | Outcome::SavedOnly(..) | Outcome::Restored(_) => {
                Err(JobError::Unexpected.to_string())
            }
        }
    }

    async fn store(
        &self,
        repository: &RepositoryAccess,
        content: Content,
        backup: Backup,
        keep: Retention,
    ) -> Result<(Backup, Result<(), String>), String> {
        let save = async {
            let Backup { sequence, at, labels, lineage, .. } = backup;
            let memory = scratch()?;
            let folder = match content {
                Content::Secret(bytes) => {
                    tokio::fs::write(memory.path().join(STATE_FILE), bytes).await.map(|()| memory.path().to_owned())?
                }
                Content::Folder(folder) => folder,
            };
            self.save(repository, Save { at, lineage, keep, ..fixed(&folder, sequence, labels) }, |_, _| ()).await
        };
        save.await.map_err(|error| error.to_string())
    }

    async fn read(&self, repository: &RepositoryAccess, id: &str) -> Result<Vec<u8>, String> {
        let failed = |error| JobError::Scratch(error).to_string();
        let memory = scratch().map_err(failed)?;
        let folder = memory.path().join("data");
        self.fetch(repository, id, folder.clone()).await?;
        tokio::fs::read(folder.join(STATE_FILE)).await.map_err(failed)
    }

    async fn fetch(&self, repository: &RepositoryAccess, id: &str, into: PathBuf) -> Result<(), String> {
        self.run(repository, &Job::Restore { backup: id.to_owned(), into }, |_, _| ())
            .await
            .map(drop)
            .map_err(|error| error.to_string())
    }

    async fn remove(&self, repository: &RepositoryAccess, removal: Removal) -> Result<(), String> {
        self.run(repository, &Job::Remove(removal), |_, _| ()).await.map(drop).map_err(|error| error.to_string())
    }

    async fn verify(&self, repository: &RepositoryAccess) -> Result<(), String> {
        let all = Job::Verify { part: 0, parts: 1 };
        self.run(repository, &all, |_, _| ()).await.map(drop).map_err(|error| error.to_string())
    }
}
