//! The records of volumes, for operators and for nodes (`volumes.proto`).

use std::sync::Arc;
use std::time::Duration;

use skep_core::orchestrator::departure;
use skep_core::stack_storage::other_owners;
use skep_core::volumes::moves::request::MoveError;
use skep_core::volumes::protection::last_round;
use skep_core::volumes::{choice, moves};
use skep_proto::ControlError;
use skep_proto::model::transfer::{MoveRequest, MoveRoute};
use skep_proto::model::volume::VolumeChoice;
use skep_rpc::volumes::volumes_server::{Volumes, VolumesServer};
use skep_wire::volumes::{DepartRequest, DepartResponse, LeaseResponse, Names, OwnersResponse, RemovedResponse};
use tonic::{Request, Response, Status};

use super::attachment_service::{caller, status};
use super::{Control, nodes};
use crate::store::{Change, Group, State};

/// How long a request waits for a node to report a volume.
const REPORT: Duration = Duration::from_secs(3);

impl Control {
    pub(super) async fn use_volume(&self, name: &str, choice: VolumeChoice) -> Result<(), ControlError> {
        if !choice.empty {
            // A volume that was just created is not in its node's record yet.
            self.wait_while(|state| {
                nodes::find_present(state, &choice.node).is_ok_and(|n| !n.description.has_volume(name))
            })
            .await;
        }
        self.change_latest_together(|state| {
            let node = nodes::find_present(state, &choice.node)?;
            Ok(Some(choice::choose(state, name, &node, &choice, &mut rand::rng()).map_err(refused)?.into()))
        })
        .await
    }

    pub(super) async fn move_volume(&self, name: &str, request: MoveRequest) -> Result<MoveRoute, ControlError> {
        let change = |state: &State| -> Result<_, ControlError> {
            let from = (!request.from.is_empty()).then(|| nodes::find_present(state, &request.from)).transpose()?;
            if request.cancel {
                return Ok(moves::request::cancel(state, name, from.as_deref()));
            }
            let to = nodes::find_present(state, &request.node)?;
            Ok(moves::request::begin(state, name, from.as_deref(), &to, &mut rand::rng()))
        };
        // Nodes may not have reported yet that a volume was created or removed.
        self.wait_while(|state| matches!(change(state), Ok(Err(MoveError::Unknown(_) | MoveError::Taken { .. }))))
            .await;
        let route = change(&*self.read().await?)?.map_err(refused)?.route;
        self.change_latest_together(|state| Ok(change(state)?.map_err(refused)?.changes)).await?;
        Ok(route)
    }

    /// Gives nodes and planners a moment.
    pub(super) async fn wait_while(&self, is_early: impl Fn(&State) -> bool) {
        let (mut state, mut watch) = self.parts.store.view_and_watch();
        let reported = async {
            while is_early(&state) {
                let Some((next, _)) = watch.next().await else { return };
                state = next;
            }
        };
        // The request itself says what is missing.
        let _ = tokio::time::timeout(REPORT, reported).await;
    }

    pub(super) async fn forget_volume(&self, name: &str) -> Result<(), ControlError> {
        self.change_latest_together(|state| Ok(Some(choice::forget(state, name).map_err(refused)?.into()))).await
    }
}

pub(super) fn refused(error: impl std::error::Error) -> ControlError {
    ControlError::FailedPrecondition(error.to_string())
}

/// Answers a node about its own volumes: its certificate names it.
pub struct VolumeService(Arc<Control>);

impl VolumeService {
    /// As a gRPC service.
    pub fn server(control: Arc<Control>) -> VolumesServer<Self> {
        VolumesServer::new(Self(control))
    }
}

#[tonic::async_trait]
impl Volumes for VolumeService {
    async fn needed(&self, request: Request<Names>) -> Result<Response<Names>, Status> {
        let node = caller(&request)?;
        let state = self.0.read().await.map_err(|error| status(&error))?;
        let node = state.nodes().get(node).ok_or_else(|| Status::not_found("the cluster does not know this node"))?;
        Ok(Response::new(Names { names: choice::needed(&state, node, request.into_inner().names) }))
    }

    async fn owners(&self, request: Request<Names>) -> Result<Response<OwnersResponse>, Status> {
        let owners = other_owners(
            &skep_core::view::View::new(self.0.parts.store.view()),
            &request.get_ref().names,
            caller(&request)?,
        );
        Ok(Response::new(OwnersResponse { nodes: owners.into_iter().collect() }))
    }

    async fn lease(&self, request: Request<Names>) -> Result<Response<LeaseResponse>, Status> {
        let node = caller(&request)?;
        let parts = &self.0.parts;
        let not_leader = || Status::unavailable("this manager does not lead");
        let term = parts.raft.term_led().ok_or_else(not_leader)?;
        self.0.read().await.map_err(|_| not_leader())?;
        // Otherwise another leader may have answered, which would not know of this grant.
        if parts.raft.term_led() != Some(term) {
            return Err(not_leader());
        }
        match parts.grants.grant(&parts.store, node, &request.into_inner().names) {
            true => Ok(Response::new(LeaseResponse {})),
            false => Err(Status::failed_precondition("the volume is failing over, or is on another node")),
        }
    }

    async fn depart(&self, request: Request<DepartRequest>) -> Result<Response<DepartResponse>, Status> {
        let state = self.0.parts.store.view();
        let node = caller(&request)?;
        let node = state.nodes().get(node).ok_or_else(|| Status::not_found("the cluster does not know this node"))?;
        let volumes =
            state.volumes().values().filter(|record| record.owner == node.id && last_round::is_pending(&state, record));
        let pending = volumes.map(|record| record.name().to_owned()).chain(departure::pending(&state, node)).collect();
        Ok(Response::new(DepartResponse { is_recorded: node.description.departure.is_some(), pending }))
    }

    async fn removed(&self, request: Request<Names>) -> Result<Response<RemovedResponse>, Status> {
        let node = caller(&request)?;
        let names = request.into_inner().names;
        self.0.read().await.map_err(|error| status(&error))?;
        let deleted = self.0.change_latest_together(|state| {
            let records = names.iter().filter_map(|name| state.volume_on(name, node));
            let changes: Vec<Change> = records.map(|record| Change::delete(&**record)).collect();
            Ok((!changes.is_empty()).then(|| Group::from(changes)))
        });
        deleted.await.map_err(|error| status(&error))?;
        Ok(Response::new(RemovedResponse {}))
    }
}
