//! Docker's socket for tasks on a node that has none at its path.

use std::os::unix::fs::FileTypeExt;

use skep_proto::model::ContainerSpec;

use super::NodeExecutor;
use crate::executor::TaskUnit;

impl NodeExecutor {
    /// Replaces Docker's socket by the daemon's own. Managers place such a task here only if the node allows it.
    pub(super) fn provide_socket(&self, unit: &TaskUnit, spec: &mut ContainerSpec) {
        // Each task of a global service is there for its own node.
        let sees_cluster = unit.compose_service().is_some() && unit.task.slot > 0;
        let socket = if sees_cluster { &self.cluster_socket } else { &self.api_socket };
        let is_socket = |path: &str| std::fs::metadata(path).is_ok_and(|file| file.file_type().is_socket());
        for mount in spec.mounts.iter_mut().filter(|mount| mount.is_docker_socket()) {
            let is_missing = self.description.lacks_docker_socket() && !is_socket(&mount.source);
            if is_missing || (sees_cluster && self.serves_docker_socket) {
                mount.source = socket.display().to_string();
            }
        }
    }
}
