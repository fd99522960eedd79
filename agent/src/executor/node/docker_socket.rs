//! Docker's socket for tasks on a node that has none at its path.

use std::os::unix::fs::FileTypeExt;

use skep_proto::model::ContainerSpec;

use super::NodeExecutor;

impl NodeExecutor {
    /// Replaces Docker's socket by the daemon's own. Managers place such a task here only if the node allows it.
    pub(super) fn provide_socket(&self, spec: &mut ContainerSpec) {
        let is_socket = |path: &str| std::fs::metadata(path).is_ok_and(|file| file.file_type().is_socket());
        for mount in spec.mounts.iter_mut().filter(|mount| mount.is_docker_socket()) {
            if self.description.lacks_docker_socket() && !is_socket(&mount.source) {
                mount.source = self.api_socket.display().to_string();
            }
        }
    }
}
