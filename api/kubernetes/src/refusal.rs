//! Why a request is refused, as a `Status` (apimachinery `meta/v1`): clients decide by `reason` and `code`, people read
//! `message`.

use axum::body::Body;
use http::{HeaderValue, Response, StatusCode, header};
use serde_json::{Value, json};
use skep_control::RemoteError;
use skep_proto::ControlError;
use skep_proto::model::document::Unreadable;

use crate::kinds::Kind;

/// Characters of a warning; clients limit the size of headers.
const MAX_WARNING: usize = 2000;

#[derive(Debug, Clone, PartialEq)]
pub struct Refusal {
    pub code: u16,
    pub reason: &'static str,
    pub message: String,
    pub details: Value,
}

impl Refusal {
    pub fn new(code: u16, reason: &'static str, message: impl Into<String>) -> Self {
        Self { code, reason, message: message.into(), details: json!({}) }
    }

    pub fn bad(message: impl Into<String>) -> Self {
        Self::new(400, "BadRequest", message)
    }

    pub fn forbidden(message: impl Into<String>) -> Self {
        Self::new(403, "Forbidden", message)
    }

    pub fn no_method(message: impl Into<String>) -> Self {
        Self::new(405, "MethodNotAllowed", message)
    }

    pub fn too_large(message: impl Into<String>) -> Self {
        Self::new(413, "RequestEntityTooLarge", message)
    }

    /// The client has a version that this manager does not reach, such as one of another cluster: it lists again.
    pub fn too_new(wanted: u64, current: u64) -> Self {
        let causes = json!([{"reason": "ResourceVersionTooLarge", "message": "Too large resource version"}]);
        let text = format!("Timeout: Too large resource version: {wanted}, current: {current}");
        Self { details: json!({"causes": causes, "retryAfterSeconds": 1}), ..Self::new(504, "Timeout", text) }
    }

    pub fn no_path() -> Self {
        Self::new(404, "NotFound", "the server could not find the requested resource")
    }

    pub fn not_found(kind: &Kind, name: &str) -> Self {
        let details = json!({"name": name, "group": kind.group(), "kind": kind.plural()});
        Self { details, ..Self::new(404, "NotFound", format!("{} \"{name}\" not found", kind.resource())) }
    }

    pub fn exists(kind: &Kind, name: &str) -> Self {
        let details = json!({"name": name, "group": kind.group(), "kind": kind.plural()});
        Self { details, ..Self::new(409, "AlreadyExists", format!("{} \"{name}\" already exists", kind.resource())) }
    }

    pub fn conflict(kind: &Kind, name: &str) -> Self {
        let text = format!(
            "Operation cannot be fulfilled on {} \"{name}\": the object has been modified; please apply your changes to \
             the latest version and try again",
            kind.resource()
        );
        let details = json!({"name": name, "group": kind.group(), "kind": kind.plural()});
        Self { details, ..Self::new(409, "Conflict", text) }
    }

    /// Clients recognise the cause, and give up without an error of their own.
    pub fn namespace_ends(kind: &Kind, namespace: &str, name: &str) -> Self {
        let why = format!("unable to create new content in namespace {namespace} because it is being terminated");
        let causes = json!([{"reason": "NamespaceTerminating", "message": why, "field": "metadata.namespace"}]);
        Self {
            details: json!({"causes": causes}),
            ..Self::forbidden(format!("{} \"{name}\" is forbidden: {why}", kind.resource()))
        }
    }

    /// An invalid object, with each invalid field and the reason.
    pub fn invalid(kind: &Kind, name: &str, causes: &[(String, String)]) -> Self {
        let line =
            |(field, text): &(String, String)| if field.is_empty() { text.clone() } else { format!("{field}: {text}") };
        let lines: Vec<String> = causes.iter().map(line).collect();
        let message = match lines.as_slice() {
            [only] => only.clone(),
            several => format!("[{}]", several.join(", ")),
        };
        // kubectl prints causes in place of the message. `<nil>` is Kubernetes' name for the whole object.
        let cause = |(field, text): &(String, String)| json!({"reason": cause_type(text), "message": text, "field": if field.is_empty() { "<nil>" } else { field }});
        let shown: Vec<_> = causes.iter().map(cause).collect();
        let details = json!({"name": name, "group": kind.group(), "kind": kind.name(), "causes": shown});
        let whole =
            if kind.group().is_empty() { kind.name().to_owned() } else { format!("{}.{}", kind.name(), kind.group()) };
        Self { details, ..Self::new(422, "Invalid", format!("{whole} \"{name}\" is invalid: {message}")) }
    }

    /// The client's version is too old to continue from: it lists again.
    pub fn expired() -> Self {
        Self::new(410, "Expired", "The resourceVersion for the provided watch is too old.")
    }

    pub fn status(&self) -> Value {
        json!({"kind": "Status", "apiVersion": "v1", "metadata": {}, "status": "Failure", "message": self.message,
            "reason": self.reason, "details": self.details, "code": self.code})
    }

    pub fn response(&self) -> Response<Body> {
        let mut response = Response::new(Body::from(self.status().to_string()));
        *response.status_mut() = StatusCode::from_u16(self.code).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
        response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static("application/json"));
        response
    }
}

/// Kubernetes begins the message of each type of cause with the same words.
fn cause_type(message: &str) -> &'static str {
    match message.split(':').next().unwrap_or_default() {
        "Required value" => "FieldValueRequired",
        "Duplicate value" => "FieldValueDuplicate",
        "Unsupported value" => "FieldValueNotSupported",
        "Forbidden" => "FieldValueForbidden",
        _ => "FieldValueInvalid",
    }
}

/// Adds a warning, which kubectl prints (RFC 7234, section 5.5: agent 299 is for any text).
pub fn warn(response: &mut Response<Body>, text: &str) {
    let text: String =
        text.chars().take(MAX_WARNING).map(|c| if c.is_control() || !c.is_ascii() { ' ' } else { c }).collect();
    let text = text.replace('\\', "\\\\").replace('"', "\\\"");
    if let Ok(value) = HeaderValue::from_str(&format!("299 - \"{text}\"")) {
        response.headers_mut().append(header::WARNING, value);
    }
}

impl From<RemoteError> for Refusal {
    fn from(error: RemoteError) -> Self {
        match error {
            RemoteError::Control(error) => error.into(),
            RemoteError::Broken(text) => Self::new(502, "InternalError", text),
            RemoteError::NotFound(text) => Self::new(404, "NotFound", text),
            RemoteError::Refused(text) => Self::bad(text),
            RemoteError::Failed(text) => Self::new(500, "InternalError", text),
        }
    }
}

impl From<Unreadable> for Refusal {
    fn from(error: Unreadable) -> Self {
        Self::new(500, "InternalError", error.to_string())
    }
}

impl From<ControlError> for Refusal {
    fn from(error: ControlError) -> Self {
        let text = error.to_string();
        let (code, reason) = match error {
            ControlError::NotInSwarm
            | ControlError::NotManager
            | ControlError::ManagerStopped(_)
            | ControlError::CannotResume(_)
            | ControlError::Locked
            | ControlError::NoLeader
            | ControlError::NodeUnreachable { .. } => (503, "ServiceUnavailable"),
            ControlError::Timeout => (504, "Timeout"),
            ControlError::NotFound { .. } => (404, "NotFound"),
            ControlError::NameConflict(_) => (409, "AlreadyExists"),
            ControlError::OutOfSequence => (409, "Conflict"),
            ControlError::InvalidArgument(_)
            | ControlError::Ambiguous { .. }
            | ControlError::InUse { kind: "secret" | "config", .. } => (422, "Invalid"),
            ControlError::FailedPrecondition(_) | ControlError::InUse { .. } | ControlError::Unsupported(_) => {
                (403, "Forbidden")
            }
            ControlError::AlreadyInSwarm
            | ControlError::NotLocked
            | ControlError::WrongUnlockKey
            | ControlError::JoinRefused(_) => (400, "BadRequest"),
            ControlError::Internal { source, context } => {
                tracing::error!(error = skep_proto::chain(&*source), "{context}");
                (500, "InternalError")
            }
        };
        Self::new(code, reason, text)
    }
}
