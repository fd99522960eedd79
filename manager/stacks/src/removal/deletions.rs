//! What a removal needs beside the transactions of the store.

use async_trait::async_trait;
use skep_backend::EngineError;
use skep_control::RemoteError;
use skep_operations::Backend;
use skep_proto::ControlError;
use skep_proto::model::engine::LocalNetwork;
use skep_proto::model::survey::StorageOrder;
use skep_proto::model::{NodeId, ServiceId};

#[async_trait]
pub trait Deletions: Send + Sync {
    /// As `docker service rm` does. Unlike the step of a plan, that records the service's storage, and removes the
    /// Kubernetes object that the service was made from.
    async fn remove_service(&self, id: ServiceId) -> Result<(), ControlError>;

    /// Deletes volumes on a node. [`RemoteError::Refused`] means that a container uses one: the removal is forced, so
    /// the node has no other reason.
    async fn remove_volumes(&self, node: NodeId, names: Vec<String>) -> Result<(), RemoteError>;

    /// Removes the record of a volume that no node has.
    async fn forget_volume(&self, name: &str) -> Result<(), ControlError>;

    /// The networks that only this node has. `docker stack deploy` leaves one for a file with `driver: bridge`.
    async fn local_networks(&self) -> Result<Vec<LocalNetwork>, ControlError>;

    /// Succeeds for one that is gone.
    async fn remove_local_network(&self, id: &str) -> Result<(), ControlError>;
}

#[async_trait]
impl Deletions for Backend {
    async fn remove_service(&self, id: ServiceId) -> Result<(), ControlError> {
        let control = self.control()?;
        control.remove_service(&id.to_string()).await
    }

    async fn remove_volumes(&self, node: NodeId, names: Vec<String>) -> Result<(), RemoteError> {
        let order = StorageOrder { remove: names, ..StorageOrder::default() };
        self.remote.order_storage(node, &order).await
    }

    async fn forget_volume(&self, name: &str) -> Result<(), ControlError> {
        let control = self.control()?;
        control.forget_volume(name).await
    }

    async fn local_networks(&self) -> Result<Vec<LocalNetwork>, ControlError> {
        self.engine.networks().await.map_err(ControlError::failed_precondition)
    }

    async fn remove_local_network(&self, id: &str) -> Result<(), ControlError> {
        match self.engine.remove_network(id).await {
            Ok(()) | Err(EngineError::NoSuchNetwork(_)) => Ok(()),
            Err(error) => Err(ControlError::failed_precondition(error)),
        }
    }
}
