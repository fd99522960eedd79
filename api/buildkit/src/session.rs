//! Sessions: connections on which the client answers and the daemon calls.

use std::collections::{HashMap, HashSet};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use http::Uri;
use hyper::client::conn::http2;
use hyper::rt;
use hyper_util::rt::{TokioExecutor, TokioTimer};
use parking_lot::{Mutex, MutexGuard};
use skep_backend::build::{BuildError, BuildErrorKind};
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

use crate::MESSAGE_BYTES;
use crate::wire::{
    AuthClient, ContentClient, FileSendClient, FileSyncClient, SecretsClient, SingleFileClient, SshClient, UploadClient,
};

/// How long a build waits for its session, whose connection may come later than the build.
const TIMEOUT: Duration = Duration::from_secs(5);
/// Headers that a client may send: a call of `DiffCopy` repeats its patterns.
const HEADER_BYTES: u32 = 1 << 20;

/// Open sessions by id.
#[derive(Default)]
pub struct Sessions {
    open: Mutex<HashMap<String, Session>>,
    changed: Notify,
}

/// What a client says of its session.
pub struct Offer {
    pub id: String,
    /// Equal for the same folders of the same client in a later build.
    pub shared_key: String,
    /// Calls that the client answers.
    pub calls: Vec<String>,
}

/// A client's session.
#[derive(Clone)]
pub struct Session {
    shared_key: String,
    /// `/package.service/method` in lower case: clients write these names in either case.
    calls: Arc<HashSet<String>>,
    channel: Channel,
    closed: CancellationToken,
}

impl Sessions {
    /// Keeps a session while its connection lasts.
    pub async fn serve(&self, offer: Offer, io: impl rt::Read + rt::Write + Send + Unpin + 'static) {
        let handshake = http2::Builder::new(TokioExecutor::new())
            .timer(TokioTimer::new())
            .max_header_list_size(HEADER_BYTES)
            .initial_stream_window_size(8 << 20)
            .initial_connection_window_size(16 << 20)
            .handshake(io);
        let (sender, connection) = match handshake.await {
            Ok(connected) => connected,
            Err(error) => return tracing::debug!(%error, "a session of a build client did not start"),
        };
        let Offer { id, shared_key, calls } = offer;
        let calls = Arc::new(calls.iter().map(|call| call.to_lowercase()).collect());
        let closed = CancellationToken::new();
        let session = Session { calls, shared_key, channel: Channel(sender), closed: closed.clone() };
        self.open().insert(id.clone(), session);
        self.changed.notify_waiters();
        if let Some(Err(error)) = closed.run_until_cancelled(connection).await {
            tracing::debug!(%error, "a session of a build client ended");
        }
        self.open().remove(&id);
    }

    /// The session with this id; waits a little for it to connect.
    pub async fn get(&self, id: &str) -> Result<Session, BuildError> {
        let connected = async {
            loop {
                let changed = self.changed.notified();
                let mut changed = std::pin::pin!(changed);
                // From here on a change is noticed, so none is missed between the look and the wait.
                changed.as_mut().enable();
                if let Some(session) = self.open().get(id) {
                    return session.clone();
                }
                changed.await;
            }
        };
        let gone = |_| BuildError::new(BuildErrorKind::Canceled, "the client of this build has no session: it is gone");
        tokio::time::timeout(TIMEOUT, connected).await.map_err(gone)
    }

    /// Identifies the client's folders across builds; `None` if unknown.
    pub fn shared_key(&self, id: &str) -> Option<String> {
        self.open().get(id).map(|session| session.shared_key.clone()).filter(|key| !key.is_empty())
    }

    fn open(&self) -> MutexGuard<'_, HashMap<String, Session>> {
        // A poisoned lock is harmless: each change is a single insertion or removal.
        self.open.lock()
    }
}

macro_rules! clients {
    ($($name:ident: $client:ident;)+) => {$(
        pub fn $name(&self) -> $client<Channel> {
            // Nobody reads the origin, but a request must have one.
            $client::with_origin(self.channel.clone(), Uri::from_static("http://session"))
                .max_decoding_message_size(MESSAGE_BYTES)
        }
    )+};
}

impl Session {
    /// Whether the client answers a call, `/package.Service/Method`.
    pub fn offers(&self, call: &str) -> bool {
        self.calls.contains(&call.to_lowercase())
    }

    /// Ends the connection with the client.
    pub fn close(&self) {
        self.closed.cancel();
    }

    clients! {
        file_sync: FileSyncClient;
        file_send: FileSendClient;
        auth: AuthClient;
        secrets: SecretsClient;
        single_file: SingleFileClient;
        ssh: SshClient;
        upload: UploadClient;
        content: ContentClient;
    }
}

/// Lets generated clients call over a connection that the client opened.
#[derive(Clone)]
pub struct Channel(http2::SendRequest<tonic::body::Body>);

impl tower::Service<http::Request<tonic::body::Body>> for Channel {
    type Response = http::Response<hyper::body::Incoming>;
    type Error = hyper::Error;
    type Future = Pin<Box<dyn Future<Output = Result<Self::Response, Self::Error>> + Send>>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        self.0.poll_ready(cx)
    }

    fn call(&mut self, request: http::Request<tonic::body::Body>) -> Self::Future {
        Box::pin(self.0.send_request(request))
    }
}
