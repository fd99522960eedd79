//! The manager's end of detours: it passes a connection on to another manager, or accepts it.

use std::net::SocketAddr;
use std::sync::Arc;

use futures_util::StreamExt;
use futures_util::stream::BoxStream;
use skep_identity::Connector;
use skep_rpc::session::detours_server::{Detours, DetoursServer};
use skep_wire::session::Chunk;
use tokio::io::DuplexStream;
use tokio::sync::Semaphore;
use tonic::{Request, Response, Status, Streaming};

use super::{BUFFER, TO, call, chunks, write_chunks};
use crate::rpc::inlet::{BY_DETOUR, Inlet};

/// Connections that one manager carries at a time.
const LIMIT: usize = 4096;

pub struct DetourService {
    /// It takes no detours itself, so that a connection cannot go in circles.
    direct: Connector,
    inlet: Inlet,
    is_manager: Box<dyn Fn(SocketAddr) -> bool + Send + Sync>,
    places: Arc<Semaphore>,
}

impl DetourService {
    /// Connections are passed on only to addresses for which `is_manager` holds.
    pub fn server(
        direct: Connector,
        inlet: Inlet,
        is_manager: impl Fn(SocketAddr) -> bool + Send + Sync + 'static,
    ) -> DetoursServer<Self> {
        let places = Arc::new(Semaphore::new(LIMIT));
        DetoursServer::new(Self { direct, inlet, is_manager: Box::new(is_manager), places })
    }

    async fn open(&self, to: Option<&str>) -> Result<DuplexStream, Status> {
        let Some(to) = to else {
            let (ours, theirs) = tokio::io::duplex(BUFFER);
            let is_taken = self.inlet.deliver(Box::new(theirs), BY_DETOUR).await;
            return is_taken.then_some(ours).ok_or_else(|| Status::unavailable("this manager is stopping"));
        };
        let address = to.parse().ok().filter(|address| (self.is_manager)(*address));
        let address = address.ok_or_else(|| Status::not_found("no manager has that address"))?;
        call(&self.direct, address, None).await.map_err(|error| Status::unavailable(skep_proto::chain(&error)))
    }
}

#[tonic::async_trait]
impl Detours for DetourService {
    type CarryStream = BoxStream<'static, Result<Chunk, Status>>;

    async fn carry(&self, request: Request<Streaming<Chunk>>) -> Result<Response<Self::CarryStream>, Status> {
        let place = Arc::clone(&self.places).try_acquire_owned();
        let place = place.map_err(|_| Status::resource_exhausted("this manager carries too many connections"))?;
        let to = request.metadata().get(TO).map(|to| to.to_str().unwrap_or_default().to_owned());
        let (reader, writer) = tokio::io::split(self.open(to.as_deref()).await?);
        skep_io::task::spawn(async move {
            write_chunks(request.into_inner(), writer).await;
            drop(place);
        });
        Ok(Response::new(chunks(reader).map(Ok).boxed()))
    }
}
