//! Serves `attach.proto`.

use std::net::{Ipv4Addr, Ipv6Addr};
use std::sync::Arc;

use skep_identity::Identity;
use skep_proto::ControlError;
use skep_proto::model::{ContainerId, NetworkId, NodeId};
use skep_rpc::attach::attachments_server::{Attachments, AttachmentsServer};
use skep_wire::attach as wire;
use tonic::{Request, Response, Status};

use super::{AttachError, AttachRequest, Control};

/// Attachments in one call at most.
const MAX_ATTACHMENTS: usize = 10_000;
/// Names of one attachment at most, and bytes of each.
const MAX_NAMES: usize = 64;
const MAX_NAME: usize = 255;

/// Serves the attachments of plain containers. A node may manage its own containers only: its certificate names it.
pub struct AttachmentService(Arc<Control>);

impl AttachmentService {
    /// As a gRPC service.
    pub fn server(control: Arc<Control>) -> AttachmentsServer<Self> {
        AttachmentsServer::new(Self(control))
    }
}

#[tonic::async_trait]
impl Attachments for AttachmentService {
    async fn network(&self, request: Request<wire::NetworkRequest>) -> Result<Response<wire::NetworkResponse>, Status> {
        let network =
            self.0.network_to_join(&request.get_ref().reference, caller(&request)?).await.map_err(|e| status(&e))?;
        Ok(Response::new(wire::NetworkResponse { network: Some((&*network).into()) }))
    }

    async fn attach(&self, request: Request<wire::AttachRequest>) -> Result<Response<wire::AttachResponse>, Status> {
        let node = caller(&request)?;
        let attachment = self.0.attach(&attach_request(node, request.into_inner())?).await.map_err(|e| refusal(&e))?;
        Ok(Response::new(wire::AttachResponse {
            network: attachment.network.to_string(),
            addresses: attachment.addresses.iter().map(ToString::to_string).collect(),
        }))
    }

    async fn detach(&self, request: Request<wire::DetachRequest>) -> Result<Response<wire::DetachResponse>, Status> {
        let node = caller(&request)?;
        let wire::DetachRequest { container, network } = request.into_inner();
        let network = network.map(|id| id.parse::<NetworkId>()).transpose().map_err(|e| invalid("network", &e))?;
        self.0.detach(node, container_id(&container)?, network).await.map_err(|e| status(&e))?;
        Ok(Response::new(wire::DetachResponse {}))
    }

    async fn keep(&self, request: Request<wire::KeepRequest>) -> Result<Response<wire::KeepResponse>, Status> {
        let node = caller(&request)?;
        let wanted = request.into_inner().places;
        if wanted.len() > MAX_ATTACHMENTS {
            let text = format!("{} attachments, the limit is {MAX_ATTACHMENTS}", wanted.len());
            return Err(Status::invalid_argument(text));
        }
        let wanted = wanted.into_iter().map(|request| attach_request(node, request)).collect::<Result<Vec<_>, _>>()?;
        self.0.sync_attachments(node, &wanted).await.map_err(|e| refusal(&e))?;
        Ok(Response::new(wire::KeepResponse {}))
    }
}

pub(super) fn caller<T>(request: &Request<T>) -> Result<NodeId, Status> {
    let caller = request.extensions().get::<Identity>();
    caller.map(|identity| identity.node).ok_or_else(|| Status::unauthenticated("a certificate is needed"))
}

fn invalid(field: &str, error: &dyn std::error::Error) -> Status {
    Status::invalid_argument(format!("{field}: {error}"))
}

fn container_id(text: &str) -> Result<ContainerId, Status> {
    text.parse().map_err(|e| invalid("container", &e))
}

fn attach_request(node: NodeId, request: wire::AttachRequest) -> Result<AttachRequest, Status> {
    let wire::AttachRequest { network, container, name, aliases, address, address6 } = request;
    if aliases.len() > MAX_NAMES || aliases.iter().chain([&name, &network]).any(|text| text.len() > MAX_NAME) {
        return Err(Status::invalid_argument(format!("more than {MAX_NAMES} names, or one of over {MAX_NAME} bytes")));
    }
    let address = address.map(|text| text.parse::<Ipv4Addr>()).transpose().map_err(|e| invalid("address", &e))?;
    let address6 = address6.map(|text| text.parse::<Ipv6Addr>()).transpose().map_err(|e| invalid("address6", &e))?;
    Ok(AttachRequest { node, container: container_id(&container)?, name, network, aliases, address, address6 })
}

fn refusal(error: &AttachError) -> Status {
    match error {
        AttachError::NotAttachable(_) => Status::permission_denied(error.to_string()),
        AttachError::Control(error) => status(error),
    }
}

pub(super) fn status(error: &ControlError) -> Status {
    let text = error.to_string();
    match error {
        ControlError::NotFound { .. } => Status::not_found(text),
        ControlError::InvalidArgument(_) | ControlError::Ambiguous { .. } => Status::invalid_argument(text),
        ControlError::NoLeader | ControlError::NodeUnreachable { .. } => Status::unavailable(text),
        ControlError::Timeout => Status::deadline_exceeded(text),
        ControlError::NotInSwarm
        | ControlError::NotManager
        | ControlError::ManagerStopped(_)
        | ControlError::CannotResume(_)
        | ControlError::AlreadyInSwarm
        | ControlError::Locked
        | ControlError::NotLocked
        | ControlError::WrongUnlockKey
        | ControlError::NameConflict(_)
        | ControlError::OutOfSequence
        | ControlError::FailedPrecondition(_)
        | ControlError::InUse { .. }
        | ControlError::Unsupported(_)
        | ControlError::JoinRefused(_) => Status::failed_precondition(text),
        ControlError::Internal { .. } => Status::internal(text),
    }
}
