//! The cluster as a [`ControlPlane`], for the product's functions that take one but only use its documents.
//!
//! All other calls fail. The manager implements them on Raft, and an imitation here would test nothing.

use std::sync::Arc;

use async_trait::async_trait;
use futures_util::stream::BoxStream;
use skep_backend::control::{
    ContainerLocation, NodeStatus, ObjectFilter, Reference, Rotations, ServiceStatus, ServiceUpdate, TaskFilter,
    TaskView,
};
use skep_backend::events::EventFeed;
use skep_backend::usage::NetworkUsage;
use skep_backend::{BoxDuplex, ControlError, ControlPlane};
use skep_proto::model::{
    self, ClusterSpec, Config, ConfigId, ConfigSpec, Network, NetworkId, NetworkSpec, NodeId, NodeSpec, Secret,
    SecretId, SecretSpec, ServiceId, ServiceSpec, Version,
};

use crate::cluster::Cluster;

#[async_trait]
impl ControlPlane for Cluster {
    fn by(self: Arc<Self>, _: Arc<str>) -> Arc<dyn ControlPlane> {
        self
    }

    fn started_tasks(&self, _: ServiceId) -> BoxStream<'static, TaskView> {
        panic!("{}", unsupported("started_tasks"))
    }

    fn events(&self) -> EventFeed {
        panic!("{}", unsupported("events"))
    }

    async fn cluster(&self) -> Result<Arc<model::Cluster>, ControlError> {
        Err(unsupported("cluster"))
    }

    async fn update_cluster(&self, _: Version, _: ClusterSpec, _: Rotations) -> Result<(), ControlError> {
        Err(unsupported("update_cluster"))
    }

    async fn nodes(&self) -> Result<Vec<NodeStatus>, ControlError> {
        Err(unsupported("nodes"))
    }

    async fn node(&self, _: &Reference) -> Result<NodeStatus, ControlError> {
        Err(unsupported("node"))
    }

    async fn update_node(&self, _: NodeId, _: Version, _: NodeSpec) -> Result<(), ControlError> {
        Err(unsupported("update_node"))
    }

    async fn remove_node(&self, _: &Reference, _: bool) -> Result<(), ControlError> {
        Err(unsupported("remove_node"))
    }

    async fn services(&self, _: &ObjectFilter) -> Result<Vec<ServiceStatus>, ControlError> {
        Err(unsupported("services"))
    }

    async fn service(&self, _: &Reference) -> Result<ServiceStatus, ControlError> {
        Err(unsupported("service"))
    }

    async fn create_service(&self, _: ServiceSpec) -> Result<ServiceId, ControlError> {
        Err(unsupported("create_service"))
    }

    async fn update_service(&self, _: &Reference, _: ServiceUpdate) -> Result<(), ControlError> {
        Err(unsupported("update_service"))
    }

    async fn remove_service(&self, _: &Reference) -> Result<(), ControlError> {
        Err(unsupported("remove_service"))
    }

    async fn tasks(&self, _: &TaskFilter) -> Result<Vec<TaskView>, ControlError> {
        Err(unsupported("tasks"))
    }

    async fn task(&self, _: &Reference) -> Result<TaskView, ControlError> {
        Err(unsupported("task"))
    }

    async fn networks(&self, _: &ObjectFilter) -> Result<Vec<Arc<Network>>, ControlError> {
        Err(unsupported("networks"))
    }

    async fn network(&self, _: &Reference) -> Result<Arc<Network>, ControlError> {
        Err(unsupported("network"))
    }

    async fn network_usage(&self, _: &Reference) -> Result<NetworkUsage, ControlError> {
        Err(unsupported("network_usage"))
    }

    async fn create_network(&self, _: NetworkSpec) -> Result<NetworkId, ControlError> {
        Err(unsupported("create_network"))
    }

    async fn remove_network(&self, _: &Reference) -> Result<(), ControlError> {
        Err(unsupported("remove_network"))
    }

    async fn secrets(&self, _: &ObjectFilter) -> Result<Vec<Arc<Secret>>, ControlError> {
        Err(unsupported("secrets"))
    }

    async fn secret(&self, _: &Reference) -> Result<Arc<Secret>, ControlError> {
        Err(unsupported("secret"))
    }

    async fn create_secret(&self, _: SecretSpec) -> Result<SecretId, ControlError> {
        Err(unsupported("create_secret"))
    }

    async fn update_secret(&self, _: &Reference, _: Version, _: SecretSpec) -> Result<(), ControlError> {
        Err(unsupported("update_secret"))
    }

    async fn remove_secret(&self, _: &Reference) -> Result<(), ControlError> {
        Err(unsupported("remove_secret"))
    }

    async fn configs(&self, _: &ObjectFilter) -> Result<Vec<Arc<Config>>, ControlError> {
        Err(unsupported("configs"))
    }

    async fn config(&self, _: &Reference) -> Result<Arc<Config>, ControlError> {
        Err(unsupported("config"))
    }

    async fn create_config(&self, _: ConfigSpec) -> Result<ConfigId, ControlError> {
        Err(unsupported("create_config"))
    }

    async fn update_config(&self, _: &Reference, _: Version, _: ConfigSpec) -> Result<(), ControlError> {
        Err(unsupported("update_config"))
    }

    async fn remove_config(&self, _: &Reference) -> Result<(), ControlError> {
        Err(unsupported("remove_config"))
    }

    async fn locate_container(&self, _: &Reference) -> Result<Option<ContainerLocation>, ControlError> {
        Err(unsupported("locate_container"))
    }

    async fn open_engine(&self, _: NodeId) -> Result<BoxDuplex, ControlError> {
        Err(unsupported("open_engine"))
    }
}

fn unsupported(call: &str) -> ControlError {
    ControlError::Unsupported(format!("`ControlPlane::{call}` in a scenario"))
}
