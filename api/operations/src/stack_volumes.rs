//! The name of a stack's volume means the cluster's volume, also for plain containers.

use std::collections::BTreeMap;

use skep_core::stack_storage::other_owners;

use crate::Backend;
use crate::volumes::is_anonymous;

impl Backend {
    /// See [`other_owners`]. `None` if no manager answers.
    pub async fn other_owners(&self, mut volumes: Vec<String>) -> Option<BTreeMap<String, String>> {
        volumes.retain(|name| !name.is_empty() && !is_anonymous(name));
        let (Some(own), false) = (self.node(), volumes.is_empty()) else { return Some(BTreeMap::new()) };
        match self.control() {
            Ok(control) => Some(other_owners(&control.state(), &volumes, own)),
            Err(_) => self.swarm.other_owners(volumes).await,
        }
    }
}
