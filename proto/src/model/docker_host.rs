//! What tools expect of a Docker host, and what a node has instead. `docs/reference/docker.md` has the same table.

use std::path::PathBuf;

use super::ServiceSpec;
use super::container::{Mount, MountKind};
use crate::path::clean_absolute;
use crate::reference::Reference;

/// Docker's folders, with what to write instead. The first that contains a path counts.
const MISSING: [(&str, &str); 3] = [
    // A node's own folder of logs cannot stand in: it also has the containers' files, and the sockets of their shims.
    (
        "/var/lib/docker/containers",
        "skep writes no logs to /var/lib/docker/containers: let the program read them from Docker's socket, with `deploy: \
         {mode: global}` for all nodes, or send them with a log driver",
    ),
    (
        "/var/lib/docker/volumes",
        "skep keeps volumes in /var/lib/skep/volumes by default, not in Docker's folder: mount the volumes by name, or that \
         folder read-only; see `skep stack protect` for backups",
    ),
    (
        "/var/lib/docker",
        "skep keeps nothing in /var/lib/docker: take the figures of containers from Docker's socket or from skep's metrics",
    ),
];

/// Programs that replace containers through the socket, by the last part of their image's name.
const UPDATERS: [&str; 2] = ["watchtower", "ouroboros"];

impl Mount {
    /// What to write instead, if it mounts a folder of Docker's that a node does not have.
    pub fn lacks_on_node(&self) -> Option<&'static str> {
        let source = (self.kind == MountKind::Bind).then(|| PathBuf::from(clean_absolute(&self.source)))?;
        MISSING.into_iter().find(|(folder, _)| source.starts_with(folder)).map(|(_, advice)| advice)
    }
}

/// What will not work as it does on one Docker host.
pub fn surprises(spec: &ServiceSpec) -> Vec<&'static str> {
    let mounts = || spec.task.containers.iter().flat_map(|container| &container.mounts);
    let mut found: Vec<_> = mounts().filter_map(Mount::lacks_on_node).collect();
    found.dedup();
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
        let kind = MountKind::Bind;
        let target = "/x".into();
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
    fn each_folder_of_docker_has_its_advice() {
        for (source, advice) in [("containers/", "log driver"), ("volumes/db/_data", "by name"), ("", "metrics")] {
            assert!(bind(&format!("/var/lib/docker/{source}")).lacks_on_node().unwrap().contains(advice));
        }
        assert_eq!(bind("/var/lib/dockerfiles").lacks_on_node(), None);
    }
}
