//! Sends this node's images to other nodes.

use skep_engine::images::{Digest, ImageError, Images};
use skep_rpc::peers::content_server::Content;
use skep_wire::peers::{PartsRequest, PartsResponse, ReadRequest, ReadResponse};
use tonic::{Request, Response, Status};

pub struct Service(pub Images);

#[tonic::async_trait]
impl Content for Service {
    async fn parts(&self, request: Request<PartsRequest>) -> Result<Response<PartsResponse>, Status> {
        let PartsRequest { ticket, digest } = request.into_inner();
        let parts = self.0.shared_parts(&ticket, &parse(&digest)?).map_err(|error| refuse(&error))?;
        let complete = !parts.is_empty() && parts.is_all();
        let parts = if complete { Vec::new() } else { parts.bits().to_vec() };
        Ok(Response::new(PartsResponse { complete, parts: parts.into() }))
    }

    async fn read(&self, request: Request<ReadRequest>) -> Result<Response<ReadResponse>, Status> {
        let ReadRequest { ticket, digest, part } = request.into_inner();
        let part = usize::try_from(part).map_err(|_| Status::invalid_argument("the part number is out of range"))?;
        let data = self.0.shared_part(&ticket, parse(&digest)?, part).await.map_err(|error| refuse(&error))?;
        Ok(Response::new(ReadResponse { data: data.into() }))
    }
}

fn parse(digest: &str) -> Result<Digest, Status> {
    digest.parse().map_err(|_| Status::invalid_argument(format!("{digest:?} is not a digest")))
}

fn refuse(error: &ImageError) -> Status {
    match error {
        ImageError::AccessDenied(text) => Status::permission_denied(text.as_str()),
        ImageError::NotFound(_) => Status::not_found(error.to_string()),
        _ => Status::unavailable(skep_proto::chain(error)),
    }
}
