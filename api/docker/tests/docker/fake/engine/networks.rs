//! Networks of the engine in memory.

use skep_backend::EngineError;
use skep_proto::model::engine::{LocalNetwork, NetworkEndpoint, NetworkMode};

use super::FakeEngine;
use crate::fake::now;

/// The networks that every engine has.
pub fn predefined() -> Vec<LocalNetwork> {
    let network = |name: &str, driver: &str, id: &str| LocalNetwork {
        id: id.repeat(64),
        name: name.into(),
        driver: driver.into(),
        created_at: now(),
        ..LocalNetwork::default()
    };
    vec![network("bridge", "bridge", "a"), network("host", "host", "b"), network("none", "null", "c")]
}

impl FakeEngine {
    pub(super) async fn networks(&self) -> Result<Vec<LocalNetwork>, EngineError> {
        Ok(self.state.lock().networks.clone())
    }

    pub(super) async fn create_network(&self, network: LocalNetwork) -> Result<LocalNetwork, EngineError> {
        let mut state = self.state.lock();
        let subnets = vec![skep_proto::model::network::Subnet {
            subnet: "172.19.0.0/16".parse().unwrap(),
            range: None,
            gateway: "172.19.0.1".parse().unwrap(),
        }];
        let id = Self::new_id(&mut state);
        let new = LocalNetwork { id, subnets, created_at: now(), ..network };
        state.networks.push(new.clone());
        Ok(new)
    }

    pub(super) async fn connect_network(&self, container: &str, endpoint: NetworkEndpoint) -> Result<(), EngineError> {
        let mut state = self.state.lock();
        let at = Self::find(&mut state, container)?;
        let config = &mut state.containers[at].container.config;
        let mut all = match &config.network {
            NetworkMode::Networks(list) => list.clone(),
            _ => vec![NetworkEndpoint { network: "bridge".into(), ..NetworkEndpoint::default() }],
        };
        all.push(endpoint);
        config.network = NetworkMode::Networks(all);
        Ok(())
    }

    pub(super) async fn disconnect_network(&self, container: &str, network: &str) -> Result<(), EngineError> {
        let mut state = self.state.lock();
        let at = Self::find(&mut state, container)?;
        let config = &mut state.containers[at].container.config;
        let NetworkMode::Networks(all) = &mut config.network else { return Ok(()) };
        all.retain(|endpoint| endpoint.network != network);
        Ok(())
    }

    pub(super) async fn remove_network(&self, reference: &str) -> Result<(), EngineError> {
        self.state.lock().networks.retain(|n| n.id != reference);
        Ok(())
    }
}
