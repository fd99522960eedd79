//! A socket for clients that may only look, such as Traefik, Prometheus and Portainer.
//!
//! Only the routes in [`READABLE`] are served, and their answers have only the fields that `skep_docker_json::visible`
//! lists.

mod commands;
mod developer;
mod limited;
mod mask;
mod repository;
mod tokens;

use axum::Router;
use axum::body::Body;
use axum::extract::Request;
use axum::response::{IntoResponse, Response};
use futures_util::StreamExt;
use http::header::CONTENT_LENGTH;
use http::{Method, Uri};
use skep_observe::overview::Audience;
use tower::ServiceExt;

use self::mask::Mask;
pub use self::repository::for_repository;
pub use self::tokens::with_tokens;
use crate::api_version::split_version;
use crate::error::ApiError;

/// For answers that are not JSON, and for the lines of logs.
const TEXT: &str = "text";

/// A route that a viewer may read.
struct Readable {
    /// `*` is one part of the path.
    path: &'static str,
    /// The type of the answer.
    answer: &'static str,
}

const READABLE: [Readable; 41] = [
    Readable { path: "_ping", answer: TEXT },
    Readable { path: "version", answer: "Version" },
    Readable { path: "info", answer: "Info" },
    Readable { path: "events", answer: "Event" },
    Readable { path: "metrics", answer: TEXT },
    Readable { path: "system/df", answer: "DiskUsage" },
    Readable { path: "containers/json", answer: "ContainerSummary" },
    Readable { path: "containers/*/json", answer: "Container" },
    Readable { path: "containers/*/logs", answer: TEXT },
    Readable { path: "containers/*/stats", answer: "@all" },
    Readable { path: "containers/*/top", answer: "Processes" },
    Readable { path: "images/json", answer: "ImageSummary" },
    Readable { path: "images/*/json", answer: "Image" },
    Readable { path: "images/*/history", answer: "Layer" },
    Readable { path: "networks", answer: "Network" },
    Readable { path: "networks/*", answer: "Network" },
    Readable { path: "volumes", answer: "Volumes" },
    Readable { path: "volumes/*", answer: "Volume" },
    Readable { path: "swarm", answer: "Swarm" },
    Readable { path: "nodes", answer: "Node" },
    Readable { path: "nodes/*", answer: "Node" },
    Readable { path: "services", answer: "Service" },
    Readable { path: "services/*", answer: "Service" },
    Readable { path: "services/*/logs", answer: TEXT },
    Readable { path: "tasks", answer: "Task" },
    Readable { path: "tasks/*", answer: "Task" },
    Readable { path: "tasks/*/logs", answer: TEXT },
    Readable { path: "configs", answer: "Config" },
    Readable { path: "configs/*", answer: "Config" },
    Readable { path: "secrets", answer: "Secret" },
    Readable { path: "secrets/*", answer: "Secret" },
    Readable { path: "plugins", answer: "Plugin" },
    Readable { path: "skep/top", answer: "@all" },
    Readable { path: "skep/routes", answer: "@all" },
    Readable { path: "skep/follows", answer: "Following" },
    Readable { path: "skep/previews/*", answer: "@all" },
    Readable { path: "skep/doctor", answer: "@all" },
    Readable { path: "skep/logs", answer: TEXT },
    Readable { path: "skep/failures", answer: "TaskFailures" },
    Readable { path: "skep/load", answer: "@all" },
    Readable { path: "skep/changes", answer: "@all" },
];

/// Options of ps(1) that show no environment, and have the command in the last column.
const PS_OPTIONS: [&str; 9] = ["", "-e", "-f", "-ef", "-A", "ax", "aux", "auxw", "auxww"];

#[derive(Clone, Copy, PartialEq, Eq)]
enum Reader {
    /// A program on the node. It reads all labels, because a proxy such as Traefik is configured by them.
    Socket,
    Token,
}

/// The routes of `inner` that a read-only socket serves.
pub fn read_only(inner: Router) -> Router {
    for_viewers(inner, Reader::Socket)
}

fn for_viewers(inner: Router, reader: Reader) -> Router {
    Router::new().fallback(move |mut request: Request| {
        let inner = inner.clone();
        request.extensions_mut().insert(Audience::Viewers);
        async move {
            let answer = match admit(request.method(), request.uri()) {
                Ok(answer) => answer,
                Err(why) => {
                    let text = format!(
                        "this socket or token is read-only{why}: use the daemon's own socket, or an admin's token"
                    );
                    return ApiError::forbidden(text).into_response();
                }
            };
            match inner.oneshot(request).await {
                Ok(response) => masked(response, answer, reader),
                Err(never) => match never {},
            }
        }
    })
}

/// The type of the answer, or the part of a message that explains the refusal.
fn admit(method: &Method, uri: &Uri) -> Result<&'static str, &'static str> {
    let route = route(method, uri.path()).ok_or("")?;
    for (key, value) in url::form_urlencoded::parse(uri.query().unwrap_or_default().as_bytes()) {
        match (route.path, key.to_ascii_lowercase().as_str()) {
            ("containers/*/top", "ps_args") if !PS_OPTIONS.contains(&value.trim()) => {
                return Err(", and passes only options such as -ef and aux to ps");
            }
            ("containers/*/logs", "details") if !["", "0", "false", "False"].contains(&&*value) => {
                return Err(", and details of logs may have values of variables");
            }
            _ => {}
        }
    }
    Ok(route.answer)
}

fn route(method: &Method, path: &str) -> Option<Readable> {
    let path = split_version(path).map_or(path, |(_, rest)| rest).trim_matches('/');
    let parts: Vec<&str> = path.split('/').collect();
    let matches = |readable: &Readable| {
        let allowed: Vec<&str> = readable.path.split('/').collect();
        // Names of images have slashes.
        if let (["images", "*", last], ["images", .., own]) = (&allowed[..], &parts[..]) {
            return parts.len() > 2 && last == own;
        }
        allowed.len() == parts.len() && allowed.iter().zip(&parts).all(|(a, b)| *a == "*" || a == b)
    };
    let is_read = [Method::GET, Method::HEAD, Method::OPTIONS].contains(method);
    if is_read { READABLE.into_iter().find(matches) } else { None }
}

/// The visible part of an answer.
fn masked(response: Response, answer: &'static str, reader: Reader) -> Response {
    let mut mask = match answer {
        TEXT => return response,
        _ if response.status().is_success() => Mask::new(answer, reader),
        _ => Mask::new("Error", reader),
    };
    let (mut head, body) = response.into_parts();
    head.headers.remove(CONTENT_LENGTH);
    let body = body.into_data_stream().map(move |chunk| chunk.map(|chunk| mask.apply(&chunk)));
    Response::from_parts(head, Body::from_stream(body))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_viewer_reads_lists_and_objects_and_nothing_else() {
        let is_readable = |method, path: &str| admit(method, &path.parse().unwrap()).is_ok();
        let get = |path| is_readable(&Method::GET, path);
        for path in [
            "/_ping",
            "/v1.44/containers/json",
            "/containers/abc/json",
            "/v1.41/services",
            "/images/registry.example/team/app:1/json",
            "/metrics",
            "/containers/abc/top?ps_args=aux",
            "/services/web/logs?details=1",
        ] {
            assert!(get(path), "{path}");
        }
        for path in [
            "/containers/abc/archive",
            "/containers/abc/export",
            "/containers/abc/attach/ws",
            "/images/abc/get",
            "/swarm/unlockkey",
            "/skep/tokens",
            "/skep/dashboard",
            "/skep/stacks/shop/revisions",
            "/skep/stacks/shop/export",
            "/skep/stacks/shop/rollback",
            "/skep/removals/shop",
            "/skep/cluster/backup",
            "/containers/abc/json/../archive",
            "/containers/abc/top?ps_args=auxeww",
            "/containers/abc/top?ps_args=aux&ps_args=-o+pid,environ",
            "/containers/abc/logs?details=1",
            "/",
        ] {
            assert!(!get(path), "{path}");
        }
        assert!(!is_readable(&Method::POST, "/services/create") && !is_readable(&Method::DELETE, "/services/web"));
    }

    #[test]
    fn every_answer_has_a_list_of_fields() {
        for Readable { path, answer } in READABLE {
            assert!(answer == TEXT || skep_docker_json::visible::is_rule(answer), "{path}");
        }
    }
}
