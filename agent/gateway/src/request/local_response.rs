//! The responses that the gateway makes itself.

use std::time::Duration;

use hyper::header::{CONTENT_TYPE, HeaderName, HeaderValue, LOCATION, RETRY_AFTER, SERVER, WWW_AUTHENTICATE};
use hyper::{Response, StatusCode};

use super::body::Answer;
use super::exchange::Exchange;

pub enum LocalResponse {
    Text(String),
    /// With its status.
    Redirect(u16, String),
    Preflight,
    Invalid,
    Unauthorized,
    Forbidden,
    NoRoute,
    TooLarge,
    TooMany,
    /// By a rate limit, with the time until the next request may come.
    Limited(Duration),
    NotImplemented,
    /// The task has not answered properly.
    Failed,
    NoTask,
    NoCertificate,
    /// The authentication service has given no verdict.
    NoAuthentication,
    /// The route lacks its workload, or what a guard needs.
    Incomplete,
    Drained,
    Timeout,
}

impl LocalResponse {
    /// `Proxy-Status` (RFC 9209) tells these from an application's own errors.
    pub fn into_response(self, mut exchange: Exchange) -> Response<Answer> {
        let (status, error, text) = match &self {
            Self::Text(text) => (200, "", text.as_str()),
            Self::Redirect(status, _) => (*status, "", ""),
            Self::Preflight => (204, "", ""),
            Self::Invalid => (400, "http_request_error", "The request's host, path or body is invalid or ambiguous.\n"),
            Self::Unauthorized => (401, "http_request_denied", "A name and a password are needed.\n"),
            Self::Forbidden => (403, "http_request_denied", "This address is not allowed.\n"),
            Self::NoRoute => (404, "destination_not_found", "There is no route for this host and path.\n"),
            Self::TooLarge => (413, "http_request_error", "The request's body is too large.\n"),
            Self::TooMany | Self::Limited(_) => (429, "http_request_denied", "There are too many requests.\n"),
            Self::NotImplemented => {
                (501, "http_request_error", "The method or the transfer coding is not supported.\n")
            }
            Self::Failed => (502, "http_response_incomplete", "The service has not answered properly.\n"),
            Self::NoTask => (503, "destination_unavailable", "No task of the service accepts requests.\n"),
            Self::NoCertificate => (503, "proxy_configuration_error", "The host has no certificate yet.\n"),
            Self::NoAuthentication => (503, "destination_unavailable", "The authentication service does not answer.\n"),
            Self::Incomplete => (503, "proxy_configuration_error", "The route's settings are incomplete or invalid.\n"),
            Self::Drained => (503, "destination_unavailable", "The node is drained.\n"),
            Self::Timeout => (504, "http_response_timeout", "The service has not answered in time.\n"),
        };
        let status = StatusCode::from_u16(status).expect("it has three digits");
        exchange.answered(status, false);
        let mut response = Response::new(Answer::own(text.to_owned().into(), exchange));
        *response.status_mut() = status;
        let fixed = HeaderValue::from_static;
        let headers = response.headers_mut();
        headers.insert(CONTENT_TYPE, fixed("text/plain; charset=utf-8"));
        headers.insert(SERVER, super::headers::OWN_NAME.clone());
        if !error.is_empty()
            && let Ok(cause) = HeaderValue::try_from(format!("skep; error={error}"))
        {
            headers.insert(HeaderName::from_static("proxy-status"), cause);
        }
        headers.extend(match self {
            Self::Limited(wait) => Some((RETRY_AFTER, (wait.as_secs() + u64::from(wait.subsec_nanos() > 0)).into())),
            Self::Redirect(_, url) => HeaderValue::try_from(url).ok().map(|url| (LOCATION, url)),
            Self::Unauthorized => Some((WWW_AUTHENTICATE, fixed("Basic realm=\"restricted\", charset=\"UTF-8\""))),
            _ => [429, 503].contains(&status.as_u16()).then(|| (RETRY_AFTER, fixed("5"))),
        });
        response
    }
}
