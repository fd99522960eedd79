//! The engine as the host of image builds.

use std::sync::Arc;

use async_trait::async_trait;
use skep_backend::{Engine, EngineError};
use skep_builder::{BuildHost, NodeBuilder};

use skep_proto::model::ContainerId;
use skep_proto::model::engine::Container;
use skep_runner::Start;

use super::NodeEngine;

impl NodeEngine {
    pub(super) fn builder_of_node(&self) -> NodeBuilder {
        NodeBuilder::new(self.runner.clone(), Arc::new(self.clone()), self.inner.builds.clone())
    }
}

#[async_trait]
impl BuildHost for NodeEngine {
    async fn connect(&self, container: &Container) -> Result<Start, EngineError> {
        self.connect_container(container).await
    }

    async fn discard(&self, id: ContainerId) -> Result<(), EngineError> {
        self.remove(id, true, true).await
    }

    async fn gateway(&self) -> Option<std::net::IpAddr> {
        let networks = Engine::networks(self).await.ok()?;
        let subnets = networks.iter().filter(|network| network.name == "bridge").flat_map(|bridge| &bridge.subnets);
        subnets.map(|subnet| subnet.gateway).min()
    }

    fn allows_privileged(&self) -> bool {
        self.inner.facts.allow_privileged
    }

    fn report_image(&self, action: &str, reference: &str) {
        self.publish_image(action, reference);
    }
}
