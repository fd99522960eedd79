//! A client of the Docker Engine API.

mod answer;
pub mod credentials;
mod endpoint;
mod greeting;
mod hijack;
mod managers;
pub mod output;
mod sessions;
pub mod ssh;
mod version;

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use anyhow::{Context, bail};
use bytes::Bytes;
use http::{HeaderValue, Method, Request, Response, StatusCode, header};
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use skep_io::task::boxed;
pub use skep_proto::percent::encode;

pub use answer::{for_each_line, parse};
pub use endpoint::Endpoint;
pub use hijack::Hijacked;
use managers::Managers;

pub const API_VERSION: &str = "v1.50";

pub type Body = UnsyncBoxBody<Bytes, io::Error>;

/// A body from bytes in memory.
pub fn whole(bytes: impl Into<Bytes>) -> Body {
    Full::new(bytes.into()).map_err(|never| match never {}).boxed_unsync()
}

/// An error status of the daemon.
#[derive(Debug, thiserror::Error)]
#[error("{message}")]
pub struct ApiError {
    pub status: StatusCode,
    pub message: String,
}

/// Whether the daemon answered 404.
pub fn is_not_found(error: &anyhow::Error) -> bool {
    error.downcast_ref::<ApiError>().is_some_and(|e| e.status == StatusCode::NOT_FOUND)
}
pub fn is_forbidden(error: &anyhow::Error) -> bool {
    error.downcast_ref::<ApiError>().is_some_and(|e| e.status == StatusCode::FORBIDDEN)
}

#[derive(Debug, Clone)]
pub struct Client {
    managers: Arc<Managers>,
    /// Version of the API in paths; `None` for the daemon's own.
    version: Option<String>,
    /// Marked as sensitive, and so not printed.
    authorization: Option<HeaderValue>,
    /// What the user should know when no daemon can be reached.
    if_unreachable: Option<&'static str>,
}

impl Client {
    /// A client of the daemon behind a Unix socket.
    pub fn new(socket: impl Into<PathBuf>) -> Self {
        Self::of(Endpoint::Unix(socket.into()))
    }

    pub fn of(endpoint: Endpoint) -> Self {
        Self::of_any(endpoint, Vec::new())
    }

    /// A client of the first of these daemons that answers.
    pub fn of_any(first: Endpoint, others: Vec<Endpoint>) -> Self {
        let managers = Arc::new(Managers::new(first, others));
        Self { managers, version: Some(API_VERSION.to_owned()), authorization: None, if_unreachable: None }
    }

    /// # Errors
    /// When the text cannot be a token.
    pub fn with_token(self, token: &str) -> anyhow::Result<Self> {
        let mut value = HeaderValue::from_str(&format!("Bearer {}", token.trim())).context("SKEP_TOKEN is no token")?;
        value.set_sensitive(true);
        Ok(Self { authorization: Some(value), ..self })
    }

    /// Adds this advice to the error when no daemon can be reached.
    #[must_use]
    pub fn advising(self, advice: &'static str) -> Self {
        Self { if_unreachable: Some(advice), ..self }
    }

    /// Uses another version of the API, for daemons that are not skep's.
    pub fn with_version(self, version: Option<String>) -> Self {
        Self { version, ..self }
    }

    pub fn endpoint(&self) -> &Endpoint {
        self.managers.current()
    }

    /// # Errors
    /// When there are several, and none answers.
    pub async fn choose_endpoint(&self) -> anyhow::Result<&Endpoint> {
        self.managers.choose().await
    }

    /// Sends a request on a new connection, and returns the response once its headers have arrived, whatever its
    /// status.
    #[boxed]
    async fn exchange(
        &self,
        method: Method,
        path: &str,
        headers: &[(&str, &str)],
        body: Body,
    ) -> anyhow::Result<Response<Incoming>> {
        let connected = async { self.choose_endpoint().await?.connect().await }.await;
        let sender = connected.map_err(|error| {
            self.managers.note_failure();
            match self.if_unreachable {
                Some(advice) => error.context(advice),
                None => error,
            }
        })?;
        let version = self.version.iter().map(|version| format!("/{version}")).collect::<String>();
        let mut request = Request::builder()
            .method(method)
            .uri(format!("{version}{path}"))
            .header(header::HOST, "skep")
            .header("Skep-Version", env!("CARGO_PKG_VERSION"))
            .header(header::CONTENT_TYPE, "application/json");
        // The daemon names the user in the events of the cluster.
        if let Ok(user) = HeaderValue::from_str(&user()) {
            request = request.header("Skep-User", user);
        }
        if let Some(value) = &self.authorization {
            request = request.header(header::AUTHORIZATION, value);
        }
        for (name, value) in headers {
            request = request.header(*name, *value);
        }
        let request = request.body(body).context("building a request")?;
        sender.send(request).await.inspect_err(|_| self.managers.note_failure())
    }

    /// Sends a request, and returns a successful response with its body unread.
    #[boxed]
    pub async fn open(
        &self,
        method: Method,
        path: &str,
        headers: &[(&str, &str)],
        body: Body,
    ) -> anyhow::Result<Response<Incoming>> {
        checked(self.exchange(method, path, headers, body).await?).await
    }

    /// GET of a stream of JSON lines. Calls `take` for each, until the daemon ends the stream.
    pub async fn follow<T: DeserializeOwned>(&self, path: &str, mut take: impl FnMut(T)) -> anyhow::Result<()> {
        let answer = self.open(Method::GET, path, &[], whole(Bytes::new())).await?;
        for_each_line(answer, |line| parse(line).map(&mut take)).await
    }

    /// Sends a request, and returns the body of a successful response.
    #[boxed]
    pub async fn call(&self, method: Method, path: &str, body: Option<Bytes>) -> anyhow::Result<Bytes> {
        collect(self.open(method, path, &[], whole(body.unwrap_or_default())).await?).await
    }

    /// Whether the daemon is of a release before 0.7.0.
    pub async fn is_daemon_earlier(&self) -> anyhow::Result<bool> {
        let answer = self.open(Method::GET, "/_ping", &[], whole(Bytes::new())).await?;
        Ok(version::is_earlier(answer.headers()))
    }

    /// GET of a JSON value.
    pub async fn get<T: DeserializeOwned>(&self, path: &str) -> anyhow::Result<T> {
        parse(&self.call(Method::GET, path, None).await?)
    }

    /// GET of an object whose `Spec` is to be changed and sent back.
    ///
    /// # Errors
    /// Also when the spec has a setting that this client does not know, and would remove.
    pub async fn get_for_update<T: DeserializeOwned + Serialize>(&self, path: &str) -> anyhow::Result<T> {
        answer::parse_whole_spec(&self.call(Method::GET, path, None).await?)
    }

    /// POST of a JSON value. Returns the body of the response.
    pub async fn post(&self, path: &str, body: &impl Serialize) -> anyhow::Result<Bytes> {
        let body = serde_json::to_vec(body).context("encoding a request")?;
        self.call(Method::POST, path, Some(body.into())).await
    }
}

/// The user who called the program, also through sudo.
pub fn user() -> String {
    let read = |name: &&str| std::env::var(name).ok().filter(|name| !name.is_empty());
    ["SUDO_USER", "USER"].iter().find_map(read).unwrap_or_else(|| "root".to_owned())
}

pub async fn collect(response: Response<Incoming>) -> anyhow::Result<Bytes> {
    Ok(response.into_body().collect().await.context("reading the daemon's answer")?.to_bytes())
}

/// Accepts a success, 101 and 304 (nothing to do); turns any other status into an [`ApiError`].
async fn checked(response: Response<Incoming>) -> anyhow::Result<Response<Incoming>> {
    let status = response.status();
    let fine = [StatusCode::SWITCHING_PROTOCOLS, StatusCode::NOT_MODIFIED];
    if status.is_success() || fine.contains(&status) {
        return Ok(response);
    }
    let advice = version::advice(response.headers());
    let bytes = collect(response).await?;
    let message = serde_json::from_slice::<Value>(&bytes)
        .ok()
        .and_then(|v| v.get("message").and_then(Value::as_str).map(str::to_owned))
        .unwrap_or_else(|| String::from_utf8_lossy(&bytes).trim().to_owned());
    // The daemon repeats Swarm's prefix for Docker's clients, which match it.
    let plain = message.strip_prefix("rpc error: code = ").and_then(|rest| rest.split_once(" desc = "));
    let mut message = plain.map_or(message.as_str(), |(_, text)| text).to_owned();
    if let Some(advice) = advice {
        message = format!("{message}; {advice}");
    }
    bail!(ApiError { status, message })
}
