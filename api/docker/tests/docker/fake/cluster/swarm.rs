//! Membership of the daemon, which also works without a cluster.

use std::sync::Arc;

use async_trait::async_trait;
use skep_backend::BoxDuplex;
use skep_backend::swarm::{InitRequest, JoinRequest};
use skep_control::remote::EngineStreams;
use skep_control::{ControlPlane, LocalState, Swarm, SwarmStatus};
use skep_proto::ControlError;
use skep_proto::model::NodeId;

use super::World;
use crate::fake::now;

pub struct Handle(pub Arc<World>);

#[async_trait]
impl Swarm for Handle {
    fn status(&self) -> SwarmStatus {
        let Some(manager) = self.0.manager() else {
            return SwarmStatus {
                state: LocalState::Inactive,
                node: None,
                address: None,
                is_manager: false,
                error: String::new(),
                managers: Vec::new(),
                counts: None,
            };
        };
        SwarmStatus {
            state: LocalState::Active,
            node: Some(self.0.hosts[0].0.id),
            address: self.0.hosts[0].0.address,
            is_manager: true,
            error: String::new(),
            managers: manager.managers(),
            counts: manager.counts(),
        }
    }

    fn control(&self) -> Result<Arc<dyn ControlPlane>, ControlError> {
        self.0.control().ok_or(ControlError::NotInSwarm)
    }

    async fn init(&self, request: InitRequest) -> Result<NodeId, ControlError> {
        if self.0.manager().is_some() {
            return Err(ControlError::AlreadyInSwarm);
        }
        self.0.create_cluster(request.spec).await;
        Ok(self.0.hosts[0].0.id)
    }

    async fn join(&self, request: JoinRequest) -> Result<(), ControlError> {
        if self.0.manager().is_some() {
            return Err(ControlError::AlreadyInSwarm);
        }
        Err(ControlError::JoinRefused(format!("no manager answers at {}", request.remotes.join(", "))))
    }

    async fn leave(&self, force: bool) -> Result<(), ControlError> {
        let manager = self.0.manager().ok_or(ControlError::NotInSwarm)?;
        if !force {
            return Err(ControlError::FailedPrecondition(
                "You are attempting to leave the swarm on a node that is participating as a manager. Removing the last \
                 manager erases all current state of the swarm. Use `--force` to ignore this message. "
                    .into(),
            ));
        }
        *self.0.manager.lock() = None;
        manager.stop().await;
        Ok(())
    }
}

#[async_trait]
impl EngineStreams for Handle {
    async fn open(&self, node: NodeId) -> Result<BoxDuplex, ControlError> {
        let (_, engine) = self.0.hosts.iter().find(|(own, _)| own.id == node).unwrap();
        let own_routes = skep_api::local_router(engine.clone());
        let router = skep_docker::local_router(engine.clone(), "0.1.0", Arc::new(now), own_routes);
        let (ours, theirs) = tokio::io::duplex(1 << 14);
        tokio::spawn(skep_docker::serve_connection(theirs, router));
        Ok(Box::new(ours))
    }
}
