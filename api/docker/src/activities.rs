//! Has consoles, forwarded ports and deleted volumes recorded for `skep changes`.

use axum::extract::{Request, State};
use axum::middleware::Next;
use axum::response::Response;
use skep_proto::model::document::records::ActivityKind;

use crate::peer::Peer;
use crate::state::App;

pub(crate) async fn record(State(app): State<App>, request: Request, next: Next) -> Response {
    let parts: Vec<&str> = request.uri().path().split('/').skip(1).collect();
    let activity = match (request.method().as_str(), parts.as_slice()) {
        ("POST", ["containers", name, "exec"]) => Some((ActivityKind::Console, (*name).to_owned())),
        ("POST", ["containers", name, "dial"]) => Some((ActivityKind::PortForward, (*name).to_owned())),
        ("POST", ["volumes", "prune"]) => Some((ActivityKind::VolumeRemoval, "(all unused)".to_owned())),
        ("DELETE", ["volumes", name]) => Some((ActivityKind::VolumeRemoval, (*name).to_owned())),
        _ => None,
    };
    let Some((kind, object)) = activity else { return next.run(request).await };
    let author = request.extensions().get::<Peer>().map(|peer| peer.author(request.headers()));
    let response = next.run(request).await;
    let has_happened = response.status().is_success() || response.status().is_informational();
    if has_happened && let Some(author) = author {
        app.backend.by(&author).record(kind, &object);
    }
    response
}
