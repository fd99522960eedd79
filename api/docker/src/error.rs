//! Error answers. This is the only file that maps errors to HTTP statuses.
//!
//! The body is `{"message": …}` with the content type of JSON; without that type, clients print the raw body.
//! The exceptions are errors of attach and the refusal of an old API version, which are plain text.

use axum::Json;
use axum::response::{IntoResponse, Response};
use http::StatusCode;
use http::header::{CONNECTION, CONTENT_TYPE};
use serde::Serialize;
use skep_backend::EngineError;
use skep_backend::build::{BuildError, BuildErrorKind};
use skep_control::RemoteError;
use skep_docker_json::RequestError;
use skep_docker_json::detach::InvalidKeys;
use skep_operations::BackendError;
use skep_proto::ControlError;
use skep_proto::model::validate::InvalidSpec;
use skep_proto::reference::with_default_tag;
use skep_stack::StackError;

/// An HTTP status and the text that the client shows.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ApiError {
    status: StatusCode,
    message: String,
}

/// The body of every error (Engine API, `ErrorResponse`).
#[derive(Serialize)]
struct ErrorBody<'a> {
    message: &'a str,
}

impl ApiError {
    fn new(status: StatusCode, message: impl Into<String>) -> Self {
        Self { status, message: message.into() }
    }

    pub fn bad_request(message: impl ToString) -> Self {
        Self::new(StatusCode::BAD_REQUEST, message.to_string())
    }

    pub fn unauthorized(message: impl Into<String>) -> Self {
        Self::new(StatusCode::UNAUTHORIZED, message)
    }

    pub fn not_found(message: impl Into<String>) -> Self {
        Self::new(StatusCode::NOT_FOUND, message)
    }

    /// A name is taken, or the object's state does not allow the request.
    pub fn conflict(message: impl Into<String>) -> Self {
        Self::new(StatusCode::CONFLICT, message)
    }

    /// The object exists, but this request may not change it.
    pub fn forbidden(message: impl Into<String>) -> Self {
        Self::new(StatusCode::FORBIDDEN, message)
    }

    /// `thing` is the subject of the message: "… is not supported by skep yet".
    pub(crate) fn not_supported(thing: impl std::fmt::Display) -> Self {
        RequestError::not_supported(thing).into()
    }

    pub(crate) fn too_large(limit: usize) -> Self {
        Self::new(StatusCode::PAYLOAD_TOO_LARGE, format!("the request's body is larger than {limit} bytes"))
    }

    /// Another node's engine broke the protocol.
    pub fn bad_gateway(message: impl Into<String>) -> Self {
        Self::new(StatusCode::BAD_GATEWAY, message)
    }

    /// `POST /swarm/leave`: Docker answers 503 where other requests get 400.
    pub(crate) fn leaving(error: ControlError) -> Self {
        match error {
            ControlError::NotInSwarm => Self::new(StatusCode::SERVICE_UNAVAILABLE, "This node is not part of a swarm"),
            ControlError::FailedPrecondition(text) => Self::new(StatusCode::SERVICE_UNAVAILABLE, text),
            other => other.into(),
        }
    }

    /// `GET /images/{name}/json`: Docker names the reference twice, the second time with its tag.
    pub(crate) fn inspecting_image(name: &str, error: EngineError) -> Self {
        match error {
            EngineError::NoSuchImage(_) => {
                Self::not_found(format!("no such image: {name}: No such image: {}", with_default_tag(name)))
            }
            other => other.into(),
        }
    }

    pub(crate) fn message(&self) -> &str {
        &self.message
    }

    /// The answer for clients before API 1.24, which do not read errors as JSON.
    pub(crate) fn into_plain_text(self) -> Response {
        (self.status, format!("{}\n", self.message)).into_response()
    }
}

/// Rewrites an error answer to `POST /containers/{id}/attach` as dockerd sends it: as text on a connection that closes.
/// Docker's CLI shows the reason only then. Other answers are returned unchanged.
pub(crate) async fn as_raw_stream(response: Response) -> Response {
    /// Bytes; far more than any message.
    const MAX_BODY: usize = 1 << 20;
    let status = response.status();
    if !status.is_client_error() && !status.is_server_error() {
        return response;
    }
    let body = axum::body::to_bytes(response.into_body(), MAX_BODY).await.unwrap_or_default();
    let json: serde_json::Value = serde_json::from_slice(&body).unwrap_or_default();
    let message = json["message"].as_str().map_or_else(|| String::from_utf8_lossy(&body), Into::into);
    let headers = [(CONTENT_TYPE, "application/vnd.docker.raw-stream"), (CONNECTION, "close")];
    (status, headers, format!("{}\r\n", message.trim_end())).into_response()
}

impl From<BuildError> for ApiError {
    fn from(error: BuildError) -> Self {
        let status = match error.kind {
            BuildErrorKind::Invalid => StatusCode::BAD_REQUEST,
            BuildErrorKind::NotFound => StatusCode::NOT_FOUND,
            BuildErrorKind::Unsupported => StatusCode::NOT_IMPLEMENTED,
            BuildErrorKind::Unauthorized => StatusCode::UNAUTHORIZED,
            BuildErrorKind::Exhausted => StatusCode::INSUFFICIENT_STORAGE,
            BuildErrorKind::Failed | BuildErrorKind::Canceled | BuildErrorKind::Internal => {
                StatusCode::INTERNAL_SERVER_ERROR
            }
        };
        Self::new(status, error.text)
    }
}

impl From<RequestError> for ApiError {
    fn from(error: RequestError) -> Self {
        let status = match &error {
            RequestError::Invalid(_) => StatusCode::BAD_REQUEST,
            RequestError::Unsupported(_) => StatusCode::NOT_IMPLEMENTED,
        };
        Self::new(status, error.to_string())
    }
}

impl From<InvalidSpec> for ApiError {
    fn from(error: InvalidSpec) -> Self {
        Self::bad_request(error.0)
    }
}

impl From<BackendError> for ApiError {
    fn from(error: BackendError) -> Self {
        match error {
            BackendError::Control(error) => error.into(),
            BackendError::Engine(error) => error.into(),
        }
    }
}

impl From<ControlError> for ApiError {
    fn from(error: ControlError) -> Self {
        let status = match &error {
            ControlError::NotInSwarm
            | ControlError::NotManager
            | ControlError::ManagerStopped(_)
            | ControlError::CannotResume(_)
            | ControlError::AlreadyInSwarm
            | ControlError::Locked
            | ControlError::NodeUnreachable { .. } => StatusCode::SERVICE_UNAVAILABLE,
            ControlError::NotFound { .. } => StatusCode::NOT_FOUND,
            ControlError::NameConflict(_) | ControlError::NotLocked => StatusCode::CONFLICT,
            ControlError::Ambiguous { .. }
            | ControlError::InvalidArgument(_)
            | ControlError::WrongUnlockKey
            | ControlError::FailedPrecondition(_)
            | ControlError::InUse { .. }
            | ControlError::JoinRefused(_) => StatusCode::BAD_REQUEST,
            ControlError::Unsupported(_) => StatusCode::NOT_IMPLEMENTED,
            // Docker answers 500 to an outdated version, and clients match the text.
            ControlError::OutOfSequence
            | ControlError::NoLeader
            | ControlError::Timeout
            | ControlError::Internal { .. } => StatusCode::INTERNAL_SERVER_ERROR,
        };
        log_chain(&error);
        // dockerd passes on the errors of Swarm's gRPC service, and clients match their texts.
        let code = match error {
            ControlError::NoLeader | ControlError::OutOfSequence => "Unknown",
            ControlError::Timeout => "DeadlineExceeded",
            ControlError::NameConflict(_) => "AlreadyExists",
            ControlError::InvalidArgument(_) | ControlError::InUse { kind: "secret" | "config", .. } => {
                "InvalidArgument"
            }
            ControlError::FailedPrecondition(_) | ControlError::InUse { .. } => "FailedPrecondition",
            _ => return Self::new(status, error.to_string()),
        };
        Self::new(status, format!("rpc error: code = {code} desc = {error}"))
    }
}

impl From<RemoteError> for ApiError {
    fn from(error: RemoteError) -> Self {
        match error {
            RemoteError::Control(error) => error.into(),
            RemoteError::Broken(text) => Self::bad_gateway(text),
            RemoteError::NotFound(text) => Self::not_found(text),
            RemoteError::Refused(text) => Self::bad_request(text),
            RemoteError::Failed(text) => Self::new(StatusCode::INTERNAL_SERVER_ERROR, text),
        }
    }
}

impl From<StackError> for ApiError {
    fn from(error: StackError) -> Self {
        let status = match error {
            StackError::Invalid(_) => StatusCode::BAD_REQUEST,
            StackError::NotFound(_) => StatusCode::NOT_FOUND,
            StackError::Forbidden(_) | StackError::NeedsRights(_) => StatusCode::FORBIDDEN,
            StackError::Conflict(_) => StatusCode::CONFLICT,
            StackError::Control(error) => return error.into(),
        };
        Self::new(status, error.to_string())
    }
}

impl From<InvalidKeys> for ApiError {
    fn from(error: InvalidKeys) -> Self {
        Self::bad_request(error.to_string())
    }
}

impl From<EngineError> for ApiError {
    fn from(error: EngineError) -> Self {
        let status = match &error {
            EngineError::NoSuchContainer(_)
            | EngineError::NoSuchImage(_)
            | EngineError::NoSuchExec(_)
            | EngineError::NoSuchFile { .. }
            | EngineError::NoSuchVolume(_)
            | EngineError::NoSuchNetwork(_)
            | EngineError::NoSuchPlugin(_)
            | EngineError::NotInRegistry(_) => StatusCode::NOT_FOUND,
            EngineError::Forbidden(_) => StatusCode::FORBIDDEN,
            EngineError::Conflict(_) => StatusCode::CONFLICT,
            EngineError::Invalid(_) | EngineError::StartFailed(_) => StatusCode::BAD_REQUEST,
            EngineError::Registry(_) | EngineError::NotConnected(_) => StatusCode::INTERNAL_SERVER_ERROR,
            EngineError::Unauthorized(_) => StatusCode::UNAUTHORIZED,
            EngineError::Unsupported(_) => StatusCode::NOT_IMPLEMENTED,
            EngineError::Internal { .. } => StatusCode::INTERNAL_SERVER_ERROR,
        };
        log_chain(&error);
        Self::new(
            status,
            if is_disk_full(&error) { format!("{error}: no space left on device") } else { error.to_string() },
        )
    }
}

/// The one cause of an internal error that its client can do something about.
fn is_disk_full(error: &(dyn std::error::Error + 'static)) -> bool {
    let mut causes = std::iter::successors(error.source(), |cause| cause.source());
    causes.any(|cause| {
        cause.downcast_ref::<std::io::Error>().is_some_and(|io| io.kind() == std::io::ErrorKind::StorageFull)
    })
}

/// Logs the causes of an internal error; the client receives the outer message only.
fn log_chain(error: &(dyn std::error::Error + 'static)) {
    if let Some(source) = error.source() {
        tracing::error!(cause = skep_proto::chain(source), "{error}");
    }
}

impl IntoResponse for ApiError {
    fn into_response(self) -> Response {
        (self.status, Json(ErrorBody { message: &self.message })).into_response()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn statuses_are_those_that_dockerd_was_recorded_with() {
        let cases: [(ApiError, u16); 9] = [
            (ControlError::NotManager.into(), 503),
            (ControlError::AlreadyInSwarm.into(), 503),
            (ControlError::NameConflict("x".into()).into(), 409),
            (ControlError::InvalidArgument("x".into()).into(), 400),
            (ControlError::FailedPrecondition("x".into()).into(), 400),
            (ControlError::OutOfSequence.into(), 500),
            (ApiError::leaving(ControlError::FailedPrecondition("x".into())), 503),
            (EngineError::StartFailed("x".into()).into(), 400),
            (EngineError::NotInRegistry("pull access denied for x".into()).into(), 404),
        ];
        for (error, status) in cases {
            assert_eq!(error.status.as_u16(), status, "{}", error.message);
        }
    }

    #[test]
    fn errors_of_the_cluster_have_swarms_prefix() {
        let error = ApiError::from(ControlError::OutOfSequence);
        assert_eq!(error.message(), "rpc error: code = Unknown desc = update out of sequence");
        assert_eq!(ApiError::from(ControlError::NotLocked).message(), "swarm is not locked");
    }

    #[test]
    fn an_image_that_is_not_there_is_named_twice_the_second_time_with_its_tag() {
        let error = ApiError::inspecting_image("nosuch", EngineError::NoSuchImage("nosuch".into()));
        assert_eq!(error.message(), "no such image: nosuch: No such image: nosuch:latest");
    }
}
