//! The API version in paths, and the headers that every answer has.

use axum::Router;
use axum::body::Body;
use axum::extract::Request;
use axum::response::{IntoResponse, Response};
use http::{HeaderValue, Method, Uri};
use tower::ServiceExt;

use super::error::ApiError;
use super::extract::ApiVersion;
use super::podman;
use super::removed_fields::Changes;

/// The newest supported version. Answers have the format recorded at 1.41, with the fields documented since.
pub(crate) const MAX_VERSION: ApiVersion = ApiVersion(1, 52);
/// The version of requests that name none. It is the last one that has the fields which 1.52 removes: scripts that call
/// the API without a version read them.
pub(crate) const DEFAULT_VERSION: ApiVersion = ApiVersion(1, 51);
/// The newest version that every release of skep serves. Requests to other nodes have no newer one.
pub(crate) const PEER_VERSION: ApiVersion = ApiVersion(1, 50);
/// The Docker Engine that introduced [`MAX_VERSION`]. Clients compare it with the version they need.
pub(crate) const ENGINE_VERSION: &str = "29.0.0";
pub(crate) const MIN_VERSION: ApiVersion = ApiVersion(1, 24);
/// The same for images, whose calls have not changed since. skopeo, buildah and podman copy from and to `docker-daemon:` by
/// this version.
const MIN_IMAGE_VERSION: ApiVersion = ApiVersion(1, 22);

impl std::fmt::Display for ApiVersion {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}.{}", self.0, self.1)
    }
}

/// Removes the version from paths before `inner` routes them, and adds Docker's headers to all answers. `product` is
/// the daemon's version, for the `Server` header.
pub(crate) fn layer(inner: Router, product: &str) -> Router {
    // `Docker/VERSION (OS)` is Docker's format: clients read the operating system from it.
    let server = HeaderValue::from_str(&format!("Docker/skep-{product} (linux)"))
        .unwrap_or_else(|_| HeaderValue::from_static("Docker/skep (linux)"));
    Router::new().fallback(move |request: Request| {
        let inner = inner.clone();
        let server = server.clone();
        async move {
            if let Some(response) = podman::answer(request.uri().path()) {
                return response;
            }
            let reads_json = split_version(request.uri().path()).is_none_or(|(version, _)| version >= MIN_VERSION);
            let mut response = match strip_version(request) {
                // dockerd answers OPTIONS on every path.
                Ok(request) if request.method() == Method::OPTIONS => Response::default(),
                Ok(request) => {
                    let changes = Changes::of(&request);
                    let Ok(response) = inner.oneshot(request).await;
                    changes.apply(response).await
                }
                Err(error) if reads_json => error.into_response(),
                Err(error) => error.into_plain_text(),
            };
            let headers = response.headers_mut();
            headers.insert("Api-Version", HeaderValue::from_static("1.52"));
            headers.insert("Docker-Experimental", HeaderValue::from_static("false"));
            headers.insert("Ostype", HeaderValue::from_static("linux"));
            headers.insert(http::header::SERVER, server);
            response
        }
    })
}

/// The answer for unknown paths and methods.
pub(crate) async fn page_not_found() -> Response {
    ApiError::not_found("page not found").into_response()
}

/// Removes `/vX.YY` from the path and stores the version in the request's extensions.
fn strip_version(mut request: Request<Body>) -> Result<Request<Body>, ApiError> {
    let Some((version, rest)) = split_version(request.uri().path()) else { return Ok(request) };
    if version > MAX_VERSION {
        return Err(ApiError::bad_request(format!(
            "client version {version} is too new. Maximum supported API version is {MAX_VERSION}"
        )));
    }
    let min = if rest.starts_with("/images/") { MIN_IMAGE_VERSION } else { MIN_VERSION };
    if version < min {
        return Err(ApiError::bad_request(format!(
            "client version {version} is too old. Minimum supported API version is {min}, please upgrade your \
             client to a newer version"
        )));
    }
    let target = match request.uri().query() {
        Some(query) => format!("{rest}?{query}"),
        None => rest.to_owned(),
    };
    *request.uri_mut() =
        target.parse::<Uri>().map_err(|e| ApiError::bad_request(format!("the path {rest} is not valid: {e}")))?;
    request.extensions_mut().insert(version);
    Ok(request)
}

/// Splits `/v1.41/info` into 1.41 and `/info`; `None` when the path does not start with a version.
pub(crate) fn split_version(path: &str) -> Option<(ApiVersion, &str)> {
    let rest = path.strip_prefix("/v")?;
    let end = rest.find('/')?;
    let (major, minor) = rest[..end].split_once('.')?;
    let digits = |text: &str| !text.is_empty() && text.bytes().all(|b| b.is_ascii_digit());
    if !digits(major) || !digits(minor) {
        return None;
    }
    Some((ApiVersion(major.parse().ok()?, minor.parse().ok()?), &rest[end..]))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn only_a_version_is_taken_off_the_path() {
        assert_eq!(split_version("/v1.41/info"), Some((ApiVersion(1, 41), "/info")));
        for path in ["/info", "/volumes", "/volumes/v1.2", "/v1/info", "/v1.41", "/v1.x/info", "/v+1.2/info"] {
            assert_eq!(split_version(path), None, "{path}");
        }
    }

    proptest! {
        #[test]
        fn arbitrary_paths_never_panic(path in "/.{0,32}") {
            let _ = split_version(&path);
        }
    }
}
