//! `GET /live?at=ADDRESS&revision=N`: the pieces of a page that change, as server-sent events.

use std::sync::Arc;
use std::time::Duration;

use axum::Extension;
use axum::body::Body;
use axum::extract::{Query, State};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use http::header::CONTENT_TYPE;
use http::{HeaderValue, StatusCode};
use serde::Deserialize;
use skep_proto::model::Timestamp;

use super::page::Address;
use crate::App;
use crate::live::Page;
use crate::session::Session;
use crate::streams::Permit;

/// How often a reader looks for a new state. All share the snapshot and the page.
const POLL: Duration = Duration::from_millis(500);
/// A comment after this time without a message shows whether the browser is still there.
const KEEP_ALIVE: Duration = Duration::from_secs(15);

#[derive(Deserialize)]
pub struct LiveQuery {
    at: String,
    /// The revision of the page that the browser has.
    #[serde(default)]
    revision: u64,
}

pub async fn follow(
    State(app): State<App>,
    Extension(session): Extension<Session>,
    Query(query): Query<LiveQuery>,
) -> Response {
    let Some(permit) = app.shared.streams.begin(&session.name) else {
        return (StatusCode::TOO_MANY_REQUESTS, "too many open pages").into_response();
    };
    let reader = Reader {
        address: Address::parse(&query.at),
        shown: None,
        revision: query.revision,
        quiet_since: (app.observer.backend().clock)(),
        session,
        is_gone: false,
        app,
        _permit: permit,
    };
    let messages = futures_util::stream::unfold(reader, |mut reader| async {
        let message = reader.next().await?;
        Some((Ok::<_, !>(message), reader))
    });
    events(Body::from_stream(messages))
}

/// An answer of server-sent events.
pub fn events(body: Body) -> Response {
    let mut response = Response::new(body);
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("text/event-stream"));
    response
}

struct Reader {
    app: App,
    session: Session,
    is_gone: bool,
    address: Address,
    /// The page that the browser shows.
    shown: Option<Arc<Page>>,
    revision: u64,
    quiet_since: Timestamp,
    _permit: Permit,
}

impl Reader {
    /// The next message; `None` when the page no longer exists.
    async fn next(&mut self) -> Option<Bytes> {
        loop {
            let now = (self.app.observer.backend().clock)();
            if self.is_gone {
                return None;
            }
            if let Ok(snapshot) = self.app.observer.snapshot(POLL).await {
                let page = self.app.page(&self.address, &self.session, snapshot).await;
                let Some(page) = page else { return self.gone() };
                let is_shown = self.shown.is_none() && page.revision == self.revision;
                let update = if is_shown { None } else { page.since(self.shown.as_deref()) };
                self.shown = Some(page);
                if let Some(update) = update {
                    self.quiet_since = now;
                    return Some(update);
                }
            }
            if now.since(self.quiet_since) >= KEEP_ALIVE {
                self.quiet_since = now;
                return Some(Bytes::from_static(b": \n\n"));
            }
            tokio::time::sleep(POLL).await;
        }
    }

    /// Notifies the browser once that the object of the page was removed.
    fn gone(&mut self) -> Option<Bytes> {
        self.is_gone = true;
        Some(Bytes::from_static(b"event: gone\ndata: \n\n"))
    }
}
