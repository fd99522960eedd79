//! A name such as `db` can also be the start of another network's id. The name wins.

use std::time::Duration;

use skep_backend::EngineError;
use skep_backend::attachments::{ClusterError, may_be_name};
use skep_proto::model::Network;
use skep_proto::model::engine::{ContainerConfig, LocalNetwork, NetworkMode};

use super::{draw_id, plan};
use crate::{NodeEngine, errors};

/// A container on a bridge must not depend on the managers.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(2);
/// Bounded, because the sixteen names `0` to `f` would leave no id.
const ID_ATTEMPTS: usize = 100;

impl NodeEngine {
    /// Also `None` if no manager answers in time.
    pub(crate) async fn overlay_named(&self, name: &str) -> Option<Network> {
        let lookup = tokio::time::timeout(LOOKUP_TIMEOUT, self.inner.cluster.network(name));
        let Ok(Ok(network)) = lookup.await else { return None };
        network.filter(|network| network.spec.annotations.name == name)
    }

    /// The overlay named `reference`, if that is also a prefix of a local network's id.
    pub(super) async fn shadowed_overlay(
        &self,
        reference: &str,
        local: &[LocalNetwork],
    ) -> Result<Option<Network>, EngineError> {
        let bridge = plan::find(local, reference).filter(|found| found.name != reference && may_be_name(reference));
        let Some(LocalNetwork { name, .. }) = bridge else { return Ok(None) };
        match self.inner.cluster.network(reference).await {
            Ok(network) => Ok(network.filter(|network| network.spec.annotations.name == reference)),
            // As for a prefix of several ids.
            Err(ClusterError::Refused { .. }) => Ok(None),
            Err(error @ ClusterError::Unreachable(_)) => {
                let text =
                    format!("{reference} may name an overlay network (if you mean {name}, use that name): {error}");
                Err(errors::internal(text, error))
            }
        }
    }

    /// Replaces the references of a new container that could mean another network at a later start.
    pub(crate) async fn pin_networks(&self, config: &mut ContainerConfig) -> Result<(), EngineError> {
        let NetworkMode::Networks(endpoints) = &mut config.network else { return Ok(()) };
        let local = self.networks();
        for reference in endpoints.iter_mut().map(|one| &mut one.network).filter(|one| may_be_name(one)) {
            if let Some(overlay) = self.shadowed_overlay(reference, &local).await? {
                *reference = overlay.id.to_string();
            } else if let Some(bridge) = plan::find(&local, reference) {
                if bridge.name != *reference {
                    reference.clone_from(&bridge.id);
                }
            } else {
                match self.cluster_network(reference).await {
                    Ok(overlay) if overlay.spec.annotations.name != *reference => *reference = overlay.id.to_string(),
                    Ok(_) | Err(EngineError::NoSuchNetwork(_)) => {}
                    Err(error) => return Err(error),
                }
            }
        }
        Ok(())
    }

    /// An id for a new bridge that no container would take for one of its networks.
    pub(super) fn unreferenced_id(&self) -> String {
        let references = self.runner.containers.gather(|config| match &config.network {
            NetworkMode::Networks(all) => all.iter().map(|endpoint| endpoint.network.clone()).collect(),
            _ => Vec::new(),
        });
        let is_free = |id: &String| !references.iter().any(|reference| id.starts_with(reference));
        std::iter::repeat_with(draw_id).take(ID_ATTEMPTS).find(is_free).unwrap_or_else(draw_id)
    }
}
