//! Sends the status of a commit to its repository's server.

use std::time::Duration;

use reqwest::{Certificate, StatusCode};
use skep_proto::model::follow::Source;
use skep_stack::follow::{StatusError, StatusRequest};

const TIMEOUT: Duration = Duration::from_secs(15);

/// No redirect is followed, so the token reaches only the repository's own server.
pub async fn send(source: &Source, request: StatusRequest) -> Result<(), StatusError> {
    let unsent = |error: reqwest::Error| StatusError::Temporary(skep_proto::chain(&error).to_string());
    let mut client = reqwest::Client::builder()
        .timeout(TIMEOUT)
        .user_agent(concat!("skep/", env!("CARGO_PKG_VERSION")))
        .redirect(reqwest::redirect::Policy::none());
    if !source.certificates.is_empty() {
        client = client.tls_certs_only(Certificate::from_pem_bundle(source.certificates.as_bytes()).map_err(unsent)?);
    }
    let post = client.build().map_err(unsent)?.post(request.url).bearer_auth(&source.password.0);
    let post = post.header("content-type", "application/json").body(request.body.to_string());
    let status = post.send().await.map_err(unsent)?.status();
    let answer = format!("the server answered {status}");
    match status {
        _ if status.is_success() => Ok(()),
        _ if status.is_server_error() || status == StatusCode::TOO_MANY_REQUESTS => Err(StatusError::Temporary(answer)),
        _ => Err(StatusError::Refused(format!("{answer}: the token must be allowed to write statuses"))),
    }
}
