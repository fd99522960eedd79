//! The agent's state on disk: assignments, unconfirmed statuses, managers, and the index of the latest assignments.
//!
//! It is one redb file with a format number. Rows have the wire form of the model, so that later releases can read
//! them. Batches are committed in order, and simultaneous ones in one transaction. [`assignment_set`] has the same data
//! in memory and decides what a message changes.

pub mod assignment_set;
pub mod desired;

mod load;
mod write;

use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use redb::{Database, TableDefinition};
use skep_io::thread::Workers;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, timeout_at};
use tracing::warn;

pub use load::Loaded;
pub use write::{Table, Write};

/// Format of the file. A release reads its own and earlier ones.
const FORMAT: u64 = 1;
/// Size of redb's cache: the file is small and read once.
const CACHE_BYTES: usize = 1024 * 1024;
/// Limit of batches that wait for the disk.
const QUEUE: usize = 1024;
/// How long a background batch waits to share the commit of a batch that somebody waits for. A commit of its own would
/// delay that one.
const LINGER: Duration = Duration::from_millis(50);

type Rows = TableDefinition<'static, &'static [u8], &'static [u8]>;

/// Why the local state cannot be used.
#[derive(Debug, Clone, thiserror::Error)]
pub enum StateError {
    #[error(
        "cannot read the agent's state in {path}; without that file the node gets its tasks again from the managers"
    )]
    Read { path: String, source: Arc<redb::Error> },
    #[error("the agent's state in {path} has format {found}, this release reads up to {FORMAT}: run the newer release")]
    Format { path: String, found: u64 },
    #[error("cannot write the agent's state")]
    Write { source: Arc<redb::Error> },
    /// The writer ends with the agent.
    #[error("the agent is stopping")]
    Stopped,
}

/// The local state. Cheap to clone; all clones share one writer.
#[derive(Clone)]
pub struct LocalState {
    jobs: mpsc::Sender<Job>,
}

struct Job {
    writes: Vec<Write>,
    done: Option<oneshot::Sender<Result<(), StateError>>>,
}

/// Commits the batches of all clones of a [`LocalState`], until the last one is dropped.
#[must_use = "nothing is written until it runs"]
pub struct Writer {
    /// `None` after a failed commit: redb refuses writes until the file is opened again.
    database: Option<Arc<Database>>,
    /// `None` for a database in memory.
    path: Option<PathBuf>,
    jobs: mpsc::Receiver<Job>,
    /// Where commits run; `None` for agents that store nothing.
    workers: Option<Workers>,
}

pub struct OpenedState {
    pub state: LocalState,
    /// What it contained.
    pub loaded: Loaded,
    pub writer: Writer,
}

/// An empty state that writes nothing.
pub fn forgotten() -> OpenedState {
    let (sender, jobs) = mpsc::channel(QUEUE);
    let writer = Writer { database: None, path: None, jobs, workers: None };
    OpenedState { state: LocalState { jobs: sender }, loaded: Loaded::default(), writer }
}

/// Opens the state in the file `path`, and creates a missing file. A damaged one is replaced, because the managers send
/// all assignments again to a node that has none.
///
/// # Errors
/// [`StateError::Read`], [`StateError::Format`].
pub fn open(path: &Path, workers: Workers) -> Result<OpenedState, StateError> {
    match open_as_found(path, workers) {
        Err(StateError::Read { source, .. }) if is_damage(&source) => {
            warn!(path = %path.display(), error = %source, "the local state is damaged, and begins empty");
            std::fs::remove_file(path).map_err(|error| read_error(path, error.into()))?;
            open_as_found(path, workers)
        }
        opened => opened,
    }
}

fn open_as_found(path: &Path, workers: Workers) -> Result<OpenedState, StateError> {
    let database = open_file(path).map_err(|error| read_error(path, error.into()))?;
    let mut opened = with_database(database, &path.display().to_string(), workers)?;
    opened.writer.path = Some(path.to_owned());
    Ok(opened)
}

fn read_error(path: &Path, source: redb::Error) -> StateError {
    StateError::Read { path: path.display().to_string(), source: Arc::new(source) }
}

/// Whether the file has wrong content, in contrast to a disk that is full or does not answer.
fn is_damage(error: &redb::Error) -> bool {
    match error {
        redb::Error::Corrupted(_) => true,
        redb::Error::Io(error) => matches!(error.kind(), ErrorKind::InvalidData | ErrorKind::UnexpectedEof),
        _ => false,
    }
}

fn open_file(path: &Path) -> Result<Arc<Database>, redb::DatabaseError> {
    Database::builder().set_cache_size(CACHE_BYTES).create(path).map(Arc::new)
}

/// Reads the state from an open database. Errors name it by `name`.
///
/// # Errors
/// As [`open`].
pub fn with_database(database: Arc<Database>, name: &str, workers: Workers) -> Result<OpenedState, StateError> {
    let read = |source: redb::Error| StateError::Read { path: name.to_owned(), source: Arc::new(source) };
    let format = load::format(&database).map_err(read)?;
    if let Some(found) = format.filter(|format| *format > FORMAT) {
        return Err(StateError::Format { path: name.to_owned(), found });
    }
    if format.is_none() {
        write::commit(&database, &[Write::number("format", FORMAT)]).map_err(read)?;
    }
    let loaded = load::load(&database).map_err(read)?;
    let (sender, jobs) = mpsc::channel(QUEUE);
    let writer = Writer { database: Some(database), path: None, jobs, workers: Some(workers) };
    Ok(OpenedState { state: LocalState { jobs: sender }, loaded, writer })
}

impl LocalState {
    /// Writes a batch in one transaction, and returns when it is on disk.
    ///
    /// # Errors
    /// [`StateError::Write`], [`StateError::Stopped`].
    pub async fn write(&self, writes: Vec<Write>) -> Result<(), StateError> {
        let (done, result) = oneshot::channel();
        self.jobs.send(Job { writes, done: Some(done) }).await.map_err(|_| StateError::Stopped)?;
        result.await.map_err(|_| StateError::Stopped)?
    }

    /// Writes a batch in the background. It is lost if the disk is too slow or the process ends first.
    pub fn write_later(&self, writes: Vec<Write>) {
        // A full queue means that the disk is too slow: other batches need the space more.
        let _ = self.jobs.try_send(Job { writes, done: None });
    }
}

impl Writer {
    /// Runs until the last [`LocalState`] is dropped and everything is written.
    pub async fn run(mut self) {
        while let Some(batch) = self.collect().await {
            let (writes, waiting): (Vec<_>, Vec<_>) = batch.into_iter().map(|job| (job.writes, job.done)).unzip();
            let result =
                self.commit(writes.concat()).await.map_err(|source| StateError::Write { source: Arc::new(source) });
            if let Err(error) = &result {
                warn!(error = %skep_proto::chain(error), "the local state was not written");
            }
            for done in waiting.into_iter().flatten() {
                // Without a receiver nobody needs the result.
                let _ = done.send(result.clone());
            }
        }
    }

    /// The jobs of the next commit; `None` when the last [`LocalState`] is dropped.
    async fn collect(&mut self) -> Option<Vec<Job>> {
        let mut jobs = vec![self.jobs.recv().await?];
        let until = Instant::now() + LINGER;
        let mut is_awaited = jobs[0].done.is_some();
        while jobs.len() < QUEUE {
            let next = match is_awaited {
                true => self.jobs.try_recv().ok(),
                false => timeout_at(until, self.jobs.recv()).await.ok().flatten(),
            };
            let Some(job) = next else { break };
            is_awaited |= job.done.is_some();
            jobs.push(job);
        }
        Some(jobs)
    }

    /// A failed batch may be on disk nevertheless, so that all writes can be repeated.
    async fn commit(&mut self, writes: Vec<Write>) -> Result<(), redb::Error> {
        let Some(workers) = self.workers else { return Ok(()) };
        let database = match (self.database.take(), &self.path) {
            (Some(database), _) => database,
            (None, Some(path)) => open_file(path)?,
            (None, None) => return Err(redb::Error::PreviousIo),
        };
        let commit = move || write::commit(&database, &writes).map(|()| database);
        self.database = Some(workers.run(commit).await??);
        Ok(())
    }
}

#[cfg(test)]
mod tests;
