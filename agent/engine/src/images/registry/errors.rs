//! Converts errors of registries to Docker's messages (moby, `distribution/errors.go`).

use reqwest::{StatusCode, Url};
use serde::Deserialize;
use skep_proto::image_json;
use skep_proto::reference::Reference;

use super::super::error::ImageError;
use super::Session;

/// Characters of a token server's answer that are shown.
const MAX_REASON: usize = 200;
pub const DENIED: &str = "denied: requested access to the resource is denied";
const UNAUTHORIZED: &str = "unauthorized: authentication required";

/// An error of a registry (OCI distribution-spec, "Error Codes").
#[derive(Deserialize, Default)]
#[serde(default)]
struct Reason {
    code: String,
    message: String,
}

#[derive(Deserialize, Default)]
#[serde(default)]
struct Envelope {
    errors: Vec<Reason>,
    /// Docker Hub's token server has this in place of `errors`.
    details: String,
}

impl Reason {
    fn first(body: &[u8]) -> Option<Self> {
        image_json::read::<Envelope>(body).ok()?.errors.into_iter().next()
    }

    /// `manifest unknown: MESSAGE` for `MANIFEST_UNKNOWN`.
    fn text(&self) -> String {
        let words = self.code.replace('_', " ").to_ascii_lowercase();
        if self.message.is_empty() { words } else { format!("{words}: {}", self.message) }
    }
}

impl Session {
    /// Converts an error of the login. Registries hide repositories from those who may not read them.
    pub(super) fn of_login(&self, error: ImageError) -> ImageError {
        match error {
            ImageError::Unauthorized(_) if self.access.is_anonymous() => access_denied(&self.reference, DENIED),
            ImageError::Refused(cause) => access_denied(&self.reference, &cause),
            error => error,
        }
    }

    /// Converts an answer that is no success.
    pub(super) fn of_answer(&self, url: &str, status: StatusCode, body: &[u8]) -> ImageError {
        let reference = &self.reference;
        let registry = &self.access.registry;
        let reason = Reason::first(body);
        let cause = reason.as_ref().map(Reason::text).unwrap_or_default();
        match (status, reason.as_ref().map(|reason| reason.code.as_str())) {
            (StatusCode::UNAUTHORIZED, _) => self.of_login(ImageError::Unauthorized(UNAUTHORIZED.into())),
            (_, Some("MANIFEST_UNKNOWN" | "NOT_FOUND")) => no_manifest(reference, &cause),
            (_, Some("BLOB_UNKNOWN")) => ImageError::NoManifest(format!("registry {registry} lacks {url}: {cause}")),
            (_, Some("NAME_UNKNOWN")) => {
                ImageError::NoManifest(format!("repository {} not found: {cause}", reference.familiar_name()))
            }
            (_, Some("DENIED")) => access_denied(reference, &cause),
            (_, Some("UNAUTHORIZED")) => ImageError::Unauthorized(cause),
            (_, Some(_)) => ImageError::Registry(format!("registry {registry}: {cause}")),
            (StatusCode::FORBIDDEN, None) => access_denied(reference, DENIED),
            (StatusCode::NOT_FOUND, None) => no_manifest(reference, "manifest unknown: manifest unknown"),
            (_, None) => {
                ImageError::Registry(format!("registry {registry} answered {url} with status {}", status.as_u16()))
            }
        }
    }
}

/// Converts a token server's refusal or fault, in its own words where it has any (distribution, `registry/client/errors.go`).
pub fn of_token_server(realm: &str, status: StatusCode, body: &[u8]) -> ImageError {
    let clipped = |text: &str| text.trim().chars().filter(|c| !c.is_control()).take(MAX_REASON).collect::<String>();
    let is_refusal = matches!(status, StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN | StatusCode::BAD_REQUEST);
    let text = match image_json::read::<Envelope>(body) {
        Ok(Envelope { errors, .. }) if !errors.is_empty() => clipped(&errors[0].text()),
        Ok(Envelope { details, .. }) if is_refusal && !details.is_empty() => {
            format!("unauthorized: {}", clipped(&details))
        }
        Err(_) if status != StatusCode::UNAUTHORIZED && status.is_client_error() && !body.is_empty() => {
            format!(
                "error parsing HTTP {} response body: {:?}",
                status.as_u16(),
                clipped(&String::from_utf8_lossy(body))
            )
        }
        _ if is_refusal => UNAUTHORIZED.to_owned(),
        _ => format!("token server {realm} answered with {status}"),
    };
    if is_refusal { ImageError::Unauthorized(text) } else { ImageError::Registry(text) }
}

/// For a challenge of an origin that the registry has redirected to.
pub fn login_elsewhere(registry: &str, url: &Url) -> ImageError {
    let other = url.authority();
    ImageError::Unauthorized(format!(
        "unauthorized: {registry} redirects to {other}, which wants a login, but credentials for {registry} go to no \
         other host: log in to {other}, and use the image's name there"
    ))
}

fn access_denied(reference: &Reference, cause: &str) -> ImageError {
    ImageError::AccessDenied(format!(
        "pull access denied for {}, repository does not exist or may require 'docker login': {cause}",
        reference.familiar_name()
    ))
}

fn no_manifest(reference: &Reference, cause: &str) -> ImageError {
    ImageError::NoManifest(format!("manifest for {} not found: {cause}", reference.familiar()))
}

/// Converts the answer to a request that a push or search sent to `registry`. Repeating it may help after an overload or
/// a fault of the registry, and never after a refusal.
pub fn refused(registry: &str, request: &str, status: StatusCode, body: &[u8]) -> ImageError {
    let reason = Reason::first(body);
    let text = reason
        .as_ref()
        .map_or_else(|| format!("registry {registry} answered {request} with status {status}"), Reason::text);
    match (status, reason.as_ref().map(|reason| reason.code.as_str())) {
        (_, Some("DENIED")) => ImageError::Refused(DENIED.into()),
        (StatusCode::UNAUTHORIZED, _) => ImageError::Unauthorized(UNAUTHORIZED.into()),
        (StatusCode::REQUEST_TIMEOUT | StatusCode::TOO_MANY_REQUESTS, _) => ImageError::Registry(text),
        (status, _) if status.is_server_error() => ImageError::Registry(text),
        _ => ImageError::Refused(text),
    }
}

/// The innermost cause, which describes the actual error.
pub fn root_cause(error: &(dyn std::error::Error + 'static)) -> String {
    std::iter::successors(Some(error), |error| error.source()).last().map(ToString::to_string).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_server_is_quoted() {
        let said = |status, body: &str| {
            of_token_server("R", StatusCode::from_u16(status).unwrap(), body.as_bytes()).to_string()
        };
        assert_eq!(
            said(401, r#"{"errors":[{"Code":"UNAUTHORIZED","message":"it expired"}]}"#),
            "unauthorized: it expired"
        );
        assert_eq!(said(401, r#"{"details":"too many logins"}"#), "unauthorized: too many logins");
        assert_eq!(said(401, r#"{"error":"unauthorized"}"#), UNAUTHORIZED);
        assert_eq!(said(403, "no way"), "error parsing HTTP 403 response body: \"no way\"");
        assert_eq!(said(429, r#"{"errors":[{"code":"TOOMANYREQUESTS","message":"wait"}]}"#), "toomanyrequests: wait");
    }
}
