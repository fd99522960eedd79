//! A name such as `db` can also be the start of another network's id. The name wins.

use std::time::Duration;

use skep_proto::model::Network;
use skep_proto::model::engine::{ContainerConfig, LocalNetwork, NetworkMode};

use super::{draw_id, plan};
use crate::NodeEngine;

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
    pub(super) async fn shadowed_overlay(&self, reference: &str, local: &[LocalNetwork]) -> Option<Network> {
        plan::find(local, reference).filter(|found| found.name != reference && found.id != reference)?;
        self.overlay_named(reference).await
    }

    /// Replaces the names of such overlays by their ids.
    pub(crate) async fn resolve_shadowed_overlays(&self, config: &mut ContainerConfig) {
        let NetworkMode::Networks(endpoints) = &mut config.network else { return };
        let local = self.networks();
        for endpoint in endpoints {
            if let Some(network) = self.shadowed_overlay(&endpoint.network, &local).await {
                endpoint.network = network.id.to_string();
            }
        }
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
