//! Whose rules a service follows where those of Compose, Swarm and Kubernetes differ.

use super::ServiceSpec;
use super::service::UpdateConfig;
use crate::labels::OBJECT_LABEL;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Dialect {
    /// From `skep apply` with a Compose file. Its mounts and updates mean what they mean on one host.
    Compose,
    /// From `stack deploy` or `service create`.
    Swarm,
    /// From a manifest.
    Kubernetes,
}

impl ServiceSpec {
    /// Follows from what only an apply or a manifest puts into a spec, so it also holds for the services that earlier
    /// releases have stored. A service of a Compose file that has none of it behaves like one of Swarm.
    pub fn dialect(&self) -> Dialect {
        let has_update_defaults = self.update.as_ref().is_some_and(UpdateConfig::is_of_apply);
        if self.annotations.labels.contains_key(OBJECT_LABEL) {
            Dialect::Kubernetes
        } else if self.storage.is_some() || self.task.restarts_in_place || has_update_defaults {
            Dialect::Compose
        } else {
            Dialect::Swarm
        }
    }
}
