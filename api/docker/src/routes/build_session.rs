//! `POST /build` of clients that have a session: docker 18.09 to 20.10 with `DOCKER_BUILDKIT=1`. The files, secrets and
//! credentials come from the session; an archive on the client's standard input comes by a request of its own.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use axum::response::Response;
use futures_util::StreamExt;
use parking_lot::{Mutex, MutexGuard};
use skep_backend::build::{BuildError, ClientFiles, Context};
use skep_buildkit::SessionBuild;
use tokio::sync::watch;

use super::build::{Running, build_request, quiet, with_end};
use super::build_output::Line;
use super::build_query::BuildQuery;
use crate::error::ApiError;
use crate::stream;

/// Values of `remote` that are no URL.
const SESSION: &str = "client-session";
const UPLOAD: &str = "upload-request";
/// How long an archive waits for its build: the two requests come in any order.
const TIMEOUT: Duration = Duration::from_secs(5);

/// Answers at once; errors are in the last line, too.
pub(super) fn build(session: SessionBuild, running: Arc<Running>, query: BuildQuery) -> Response {
    let progress = session.progress().map(|message| Line::progress(&message)).boxed();
    let is_quiet = query.quiet;
    let work = Box::pin(async move {
        let id = query.build_id.clone();
        let built = async {
            let context = match query.remote.as_str() {
                "" | SESSION => Context::Client(session.folder("context")),
                UPLOAD => Context::Client(running.uploads.take(&id).await),
                url => Context::Url(url.to_owned()),
            };
            let dockerfile = (query.remote == SESSION).then(|| session.folder("dockerfile"));
            let names = query.names.clone();
            let outputs = query.outputs.clone();
            let mut request = build_request(query, context, session.client());
            request.dockerfile_source = dockerfile;
            session.run(request, &names, outputs).await
        };
        // The session closes with the end of this.
        let result = running.until_cancelled(&id, built).await;
        // The code of a failed step is the client's own with the classic builder alone.
        result.map_err(|error| BuildError { exit_code: None, ..error })
    });
    stream::ndjson(if is_quiet { quiet(progress, work) } else { with_end(progress, work, Line::session_success) })
}

/// The id of the build that an archive is for.
pub(super) fn upload_of(query: &BuildQuery) -> Option<&str> {
    query.build_id.strip_prefix(UPLOAD)?.strip_prefix(':')
}

type Slot = watch::Sender<Option<Arc<dyn ClientFiles>>>;

/// Archives by the ids of their builds.
#[derive(Default)]
pub(super) struct Uploads(Mutex<HashMap<String, Slot>>);

/// Removes the slot of a build that has its archive, or has ended without it.
struct Forget<'a>(&'a Uploads, &'a str);

impl Drop for Forget<'_> {
    fn drop(&mut self) {
        self.0.slots().remove(self.1);
    }
}

impl Uploads {
    /// Hands an archive to its build.
    pub(super) async fn give(&self, id: &str, files: Arc<dyn ClientFiles>) -> Result<(), ApiError> {
        let _forget = Forget(self, id);
        let slot = self.slot(id);
        slot.send_replace(Some(files));
        let mut taken = slot.subscribe();
        let result = tokio::time::timeout(TIMEOUT, taken.wait_for(Option::is_none)).await;
        result.map(drop).map_err(|_| ApiError::not_found(format!("no build {id} waits for this context")))
    }

    async fn take(&self, id: &str) -> Arc<dyn ClientFiles> {
        let _forget = Forget(self, id);
        let slot = self.slot(id);
        let mut given = slot.subscribe();
        let files = given.wait_for(Option::is_some).await.map(|files| files.clone());
        slot.send_replace(None);
        files.ok().flatten().expect("this function has the sender, and waited for a value")
    }

    fn slot(&self, id: &str) -> Slot {
        self.slots().entry(id.to_owned()).or_default().clone()
    }

    fn slots(&self) -> MutexGuard<'_, HashMap<String, Slot>> {
        self.0.lock()
    }
}
