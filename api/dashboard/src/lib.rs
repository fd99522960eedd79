//! The dashboard: pages in a browser that show whether the cluster is well and, if not, what is wrong and what to do.
//!
//! ```text
//! state changes -> Observer (one snapshot for all) -> page, made once for all readers -> pieces that differ -> browsers
//! ```
//!
//! It opens no address by itself: `skep dashboard` carries the connections of a browser to the API's socket, and
//! `serve_connection` serves them there.

mod compress;
mod developer;
mod form;
mod guard;
mod live;
mod routes;
mod session;
mod streams;
mod view;

use std::collections::HashMap;
use std::sync::Arc;

use axum::Router;
use axum::extract::DefaultBodyLimit;
use futures_util::future::BoxFuture;
use http::HeaderMap;
use http::header::HOST;
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::service::TowerToHyperService;
use parking_lot::Mutex;
use skep_observe::notify::NotifyError;
use skep_observe::observer::Observer;
use skep_observe::overview::Audience;
use skep_proto::model::{ServiceId, Timestamp};
use tokio::io::{AsyncRead, AsyncWrite};
use tower::ServiceExt;

use live::Pages;
use routes::terminal::Terminals;
use session::Links;
use streams::Streams;
use view::ContainerLoads;
use view::messages::Note;

pub use routes::api;

/// Largest request in bytes.
const MAX_REQUEST: usize = 1 << 20;

/// Sends a message to a webhook.
pub type SendMessage =
    Arc<dyn Fn(String, serde_json::Value) -> BoxFuture<'static, Result<(), NotifyError>> + Send + Sync>;

/// Names the client of a request to the API.
pub type AuthorOf = fn(&http::request::Parts) -> Option<Arc<str>>;

/// What the daemon does for the dashboard.
#[derive(Clone)]
pub struct Services {
    pub send: SendMessage,
    pub author: AuthorOf,
}

/// How browsers reach the dashboard.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Transport {
    /// Through a port of 127.0.0.1.
    Loopback,
    Tls,
}

impl Transport {
    /// The name of the cookie. Browsers accept the prefix only with TLS, and then from this host alone. They send cookies
    /// of 127.0.0.1 to all its ports, which may lead to several clusters: there the name has the port.
    fn cookie(self, headers: &HeaderMap) -> String {
        let host = headers.get(HOST).and_then(|host| host.to_str().ok()).unwrap_or_default();
        match self {
            Self::Loopback => format!("skep-{}", host.rsplit(':').next().unwrap_or_default()),
            Self::Tls => "__Host-skep".into(),
        }
    }
}

/// The dashboard of one manager. Cheap to clone.
#[derive(Clone)]
pub struct Dashboard {
    observer: Observer,
    shared: Arc<Shared>,
}

struct Shared {
    links: Links,
    pages: Pages,
    /// Loads of the services that somebody looks at, with the time when they were read.
    loads: Mutex<HashMap<ServiceId, (Timestamp, Arc<ContainerLoads>)>>,
    /// By the address of a stack's page.
    pasts: Mutex<HashMap<String, routes::stack::SharedPast>>,
    streams: Streams,
    /// The result of each session's last action, until it is shown.
    notes: Mutex<HashMap<String, Note>>,
    terminals: Terminals,
    storage: routes::storage::Latest,
    send: SendMessage,
    author: AuthorOf,
}

/// What handlers work with.
#[derive(Clone)]
struct App {
    observer: Observer,
    shared: Arc<Shared>,
    transport: Transport,
}

impl Dashboard {
    pub fn new(observer: Observer, services: Services) -> Self {
        let Services { send, author } = services;
        let shared = Shared {
            links: Links::default(),
            pages: Pages::default(),
            loads: Mutex::default(),
            pasts: Mutex::default(),
            streams: Streams::default(),
            notes: Mutex::default(),
            terminals: Terminals::default(),
            storage: Mutex::default(),
            send,
            author,
        };
        Self { observer, shared: Arc::new(shared) }
    }

    /// The pages for browsers that come through a port of 127.0.0.1.
    pub fn loopback_router(&self) -> Router {
        self.router(Transport::Loopback)
    }

    /// The pages for browsers that come with TLS.
    pub fn tls_router(&self) -> Router {
        self.router(Transport::Tls)
    }

    fn router(&self, transport: Transport) -> Router {
        let app = App { observer: self.observer.clone(), shared: self.shared.clone(), transport };
        let [of_admins, of_viewers] = [Audience::Admins, Audience::Viewers].map(|audience| {
            routes::pages().with_state(App { observer: self.observer.for_audience(audience), ..app.clone() })
        });
        let by_role = move |request: axum::extract::Request| {
            let role = request.extensions().get::<session::Session>().map(|session| session.role);
            if role.map(Audience::from) == Some(Audience::Admins) { of_admins } else { of_viewers }.oneshot(request)
        };
        Router::new()
            .fallback(by_role)
            .layer(axum::middleware::from_fn_with_state(app, guard::check))
            .layer(DefaultBodyLimit::max(MAX_REQUEST))
    }
}

/// Serves `router` on one connection until the browser closes it.
async fn serve_connection(stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static, router: Router) {
    let service = TowerToHyperService::new(router);
    let connection = hyper::server::conn::http1::Builder::new()
        .timer(TokioTimer::new())
        .serve_connection(TokioIo::new(stream), service);
    if let Err(error) = connection.await {
        tracing::debug!(%error, "a connection of the dashboard ended");
    }
}
