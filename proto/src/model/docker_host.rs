//! What tools expect of a Docker host, and what a node has instead. `docs/reference/docker.md` has the same table.

use std::path::{Path, PathBuf};

use super::container::{Mount, MountKind};
use super::{ServiceMode, ServiceSpec};
use crate::path::clean_absolute;
use crate::reference::Reference;

/// A node keeps logs in the same layout.
const LOGS: &str = "/var/lib/docker/containers";

/// Docker's other folders. The first that contains a path counts.
const MISSING: [(&str, &str); 2] = [
    (
        "/var/lib/docker/volumes",
        "Docker's folder of volumes is not where skep keeps them: mount the volumes by name, or see `skep stack protect` for \
         backups",
    ),
    (
        "/var/lib/docker",
        "skep has nothing in /var/lib/docker but the logs in /var/lib/docker/containers: mount that for logs, and take the \
         figures of containers from the socket or from skep's metrics",
    ),
];

/// Programs that replace containers through the socket, by the last part of their image's name.
const UPDATERS: [&str; 2] = ["watchtower", "ouroboros"];

impl Mount {
    /// The source that stands for Docker's folder of logs, or for a part of it. `own` is the node's.
    pub fn source_for_logs(&self, own: &Path) -> Option<PathBuf> {
        let source = (self.kind == MountKind::Bind).then(|| clean_absolute(&self.source))?;
        Some(own.components().chain(Path::new(&source).strip_prefix(LOGS).ok()?.components()).collect())
    }

    /// What to write instead, if it mounts a folder of Docker's that a node does not have.
    pub fn lacks_on_node(&self) -> Option<&'static str> {
        let source = (self.kind == MountKind::Bind).then(|| PathBuf::from(clean_absolute(&self.source)))?;
        let missing = MISSING.into_iter().find(|(folder, _)| source.starts_with(folder));
        missing.filter(|_| !source.starts_with(LOGS)).map(|(_, advice)| advice)
    }
}

/// What will not work as it does on one Docker host. `nodes` is the size of the cluster.
pub fn surprises(spec: &ServiceSpec, nodes: usize) -> Vec<&'static str> {
    let mounts = || spec.task.containers.iter().flat_map(|container| &container.mounts);
    let mut found = Vec::from_iter(mounts().filter_map(Mount::lacks_on_node));
    found.dedup();
    let reads_logs = mounts().any(|mount| mount.source_for_logs(Path::new("/")).is_some());
    if reads_logs && nodes > 1 && matches!(spec.mode, ServiceMode::Replicated { .. }) {
        found.push("it reads the logs of its own node only: with `deploy: {mode: global}` each node runs one task");
    }
    let images = spec.task.containers.iter().filter_map(|container| container.image.parse::<Reference>().ok());
    if mounts().any(Mount::is_docker_socket)
        && images
            .into_iter()
            .any(|image| image.repository().rsplit('/').next().is_some_and(|name| UPDATERS.contains(&name)))
    {
        found.push(
            "it cannot update the containers of services, which the cluster owns: run `skep apply --pull` from a timer \
             instead",
        );
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    fn bind(source: &str) -> Mount {
        let (kind, target) = (MountKind::Bind, "/x".into());
        Mount {
            kind,
            source: source.into(),
            target,
            read_only: true,
            consistency: String::new(),
            bind: None,
            volume: None,
            tmpfs: None,
        }
    }

    #[test]
    fn each_folder_of_docker_is_mapped_or_has_advice() {
        let mapped =
            |source| bind(source).source_for_logs(Path::new("/s/containers")).map(|path| path.display().to_string());
        assert_eq!(mapped("/var/lib/docker/containers/").unwrap(), "/s/containers");
        assert_eq!(mapped("/var/lib/docker/containers/a/a-json.log").unwrap(), "/s/containers/a/a-json.log");
        assert_eq!(mapped("/var/lib/docker/containers/../../../../etc"), None);
        assert_eq!(bind("/var/lib/docker/containers").lacks_on_node(), None);
        assert!(bind("/var/lib/docker/volumes/db/_data").lacks_on_node().unwrap().contains("by name"));
        assert!(bind("/var/lib/docker/").lacks_on_node().unwrap().contains("metrics"));
        assert_eq!((mapped("/var/lib/dockerfiles"), bind("/var/lib/dockerfiles").lacks_on_node()), (None, None));
    }
}
