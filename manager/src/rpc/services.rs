//! The gRPC services of one port, by name. tonic's own `Routes` would make every build of this crate include axum.

use std::collections::HashMap;
use std::sync::Arc;
use std::task::{Context, Poll};

use futures_util::future::BoxFuture;
use http::{Request, Response};
use tonic::Status;
use tonic::body::Body;
use tonic::server::NamedService;
use tower::util::BoxCloneSyncService;
use tower::{Service, ServiceExt};

type Handler = BoxCloneSyncService<Request<Body>, Response<Body>, !>;

/// Chooses the service of a call by its path, `/PACKAGE.SERVICE/METHOD`.
#[derive(Clone, Default)]
pub struct Services(Arc<HashMap<&'static str, Handler>>);

impl Services {
    #[must_use]
    pub fn with<S>(mut self, service: S) -> Self
    where
        S: Service<Request<Body>, Response = Response<Body>, Error = !>,
        S: NamedService + Clone + Send + Sync + 'static,
        S::Future: Send + 'static,
    {
        Arc::make_mut(&mut self.0).insert(S::NAME, BoxCloneSyncService::new(service));
        self
    }
}

impl<B> Service<Request<B>> for Services
where
    B: http_body::Body<Data = bytes::Bytes> + Send + 'static,
    B::Error: Into<Box<dyn std::error::Error + Send + Sync>>,
{
    type Response = Response<Body>;
    type Error = !;
    type Future = BoxFuture<'static, Result<Response<Body>, !>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), !>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<B>) -> Self::Future {
        let name = request.uri().path().split('/').nth(1).unwrap_or_default();
        match self.0.get(name).cloned() {
            Some(handler) => Box::pin(handler.oneshot(request.map(Body::new))),
            None => {
                let status = Status::unimplemented(format!("no service {name:?} here"));
                Box::pin(std::future::ready(Ok(status.into_http())))
            }
        }
    }
}
