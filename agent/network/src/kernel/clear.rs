//! Removes everything that this crate created on the node.

use super::Inner;
use super::node;
use crate::config::Config;
use crate::error::{NetworkError, Step};
use crate::record;
use crate::sys::netns;

impl Inner {
    pub(super) fn clear(&self) -> Result<(), NetworkError> {
        self.firewalls.lock().clear(&self.netns, &self.config.names(), &self.own_names());
        let (bridges, infra) = {
            let mut state = self.state();
            (std::mem::take(&mut state.bridges).into_values(), state.infra)
        };
        let mut result = self.node.lock().clear(&self.config, infra, &self.netns);
        let shared = std::mem::take(&mut self.state().shared);
        for network in shared.into_values() {
            result = result.and(self.remove_parent(&network));
        }
        for bridge in bridges {
            result = result.and(node::delete_bridge(&self.config, &self.netns, &bridge));
        }
        result.and(remove_records(&self.config))
    }
}

/// Removes all records and the mount that holds the namespaces.
fn remove_records(config: &Config) -> Result<(), NetworkError> {
    for name in ["node", "bridges", "addressing", "options", "extras", "infra"] {
        record::delete(&config.state_dir.join(format!("{name}.record")))?;
    }
    node::shared::forget(config)?;
    netns::release_folder(&config.state_dir).step("unmount the folder of namespaces")
}
