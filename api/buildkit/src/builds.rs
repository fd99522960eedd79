//! Running builds by the ids that clients give them, and results that a client may use in its next build.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use futures_util::stream::{self, Stream, StreamExt};
use parking_lot::{Mutex, MutexGuard};
use rand::RngExt;
use rand::distr::Alphanumeric;
use skep_backend::build::Built;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tonic::Status;

use crate::history::{self, History};
use crate::progress::Progress;
use crate::wire::{HistoryRecord, ReturnRequest, SolveRequest, StatusResponse};

/// How long a call waits for the start of its build: `Solve`, `Status` and the bridge's calls come in any order.
const TIMEOUT: Duration = Duration::from_secs(5);
/// How long a build is remembered after its end, for a client that asks for its progress late.
const MEMORY: Duration = Duration::from_secs(5);
/// How long a result is kept for builds that begin with it.
const RESULT_MEMORY: Duration = Duration::from_secs(600);

pub struct Build {
    pub created: SystemTime,
    /// Set when `Solve` of Control is called.
    pub request: watch::Sender<Option<SolveRequest>>,
    /// What the client returned as the frontend's result.
    pub returned: watch::Sender<Option<ReturnRequest>>,
    pub progress: Progress,
    /// Cancelled when `Solve` of Control ends, or its client is gone.
    pub ended: CancellationToken,
}

impl Build {
    /// All messages of the progress, from the first one to the end of the build.
    pub fn messages(self: Arc<Self>) -> impl Stream<Item = StatusResponse> + Send {
        let parts = stream::unfold((self, 0), |(build, position)| async move {
            let next = build.progress.after(position).await?;
            let position = position + next.len();
            Some((stream::iter(next), (build, position)))
        });
        parts.flatten()
    }
}

#[derive(Default)]
pub struct Builds {
    running: Mutex<HashMap<String, Arc<Build>>>,
    /// One for each platform.
    results: Mutex<HashMap<String, Vec<Built>>>,
    pub history: History,
}

impl Builds {
    /// The build with this id, which may not have started yet.
    pub fn get(&self, id: &str) -> Arc<Build> {
        let new = || {
            Arc::new(Build {
                created: SystemTime::now(),
                request: watch::Sender::new(None),
                returned: watch::Sender::new(None),
                progress: Progress::new(id),
                ended: CancellationToken::new(),
            })
        };
        self.running().entry(id.into()).or_insert_with(new).clone()
    }

    /// The build with this id once it has started.
    pub async fn started(&self, id: &str) -> Result<(Arc<Build>, SolveRequest), Status> {
        let build = self.get(id);
        let mut requests = build.request.subscribe();
        let request = tokio::time::timeout(TIMEOUT, requests.wait_for(Option::is_some)).await;
        match request.ok().and_then(Result::ok).and_then(|request| request.clone()) {
            Some(request) => Ok((build, request)),
            None => {
                self.running().remove(id);
                Err(Status::not_found(format!("no such build: {id}")))
            }
        }
    }

    /// Builds that have begun and are not over.
    pub fn active(&self) -> Vec<HistoryRecord> {
        let running = self.running();
        let running = running.values().filter(|build| !build.ended.is_cancelled());
        let records = running.filter_map(|build| {
            let request = build.request.borrow();
            let request = request.as_ref().filter(|request| !request.internal)?;
            Some(history::record(build, request))
        });
        records.collect()
    }

    /// The progress of a build, which may be over or not have started.
    pub fn watched(&self, id: &str) -> Arc<Build> {
        self.history.build(id).unwrap_or_else(|| self.get(id))
    }

    /// Ends a build, and forgets it a little later.
    pub fn end(self: &Arc<Self>, id: String) {
        let build = self.get(&id);
        build.ended.cancel();
        build.progress.end();
        let builds = self.clone();
        skep_io::task::spawn(async move {
            tokio::time::sleep(MEMORY).await;
            builds.running().remove(&id);
        });
    }

    /// Keeps a result, and returns the name by which its client can use it. The name cannot be guessed by others.
    pub fn keep(self: &Arc<Self>, built: Vec<Built>) -> String {
        let name: String = rand::rng().sample_iter(Alphanumeric).take(25).map(char::from).collect();
        self.results().insert(name.clone(), built);
        let builds = self.clone();
        let expired = name.clone();
        skep_io::task::spawn(async move {
            tokio::time::sleep(RESULT_MEMORY).await;
            builds.results().remove(&expired);
        });
        name
    }

    pub fn result(&self, name: &str) -> Result<Vec<Built>, Status> {
        let gone = || Status::not_found(format!("no result {name:?}: results are kept for ten minutes"));
        self.results().get(name).cloned().ok_or_else(gone)
    }

    fn running(&self) -> MutexGuard<'_, HashMap<String, Arc<Build>>> {
        self.running.lock()
    }

    fn results(&self) -> MutexGuard<'_, HashMap<String, Vec<Built>>> {
        self.results.lock()
    }
}
