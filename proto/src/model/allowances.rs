//! What a task needs that the operator of its node must allow: privileges, devices, Docker's socket.

use super::TaskSpec;
use super::container::{Mount, MountKind};
use super::kube::details::PodDetails;
use super::node::Allowance;

/// Where programs look for Docker's API.
pub const DOCKER_SOCKETS: [&str; 2] = ["/var/run/docker.sock", "/run/docker.sock"];

impl Mount {
    pub fn is_docker_socket(&self) -> bool {
        self.kind == MountKind::Bind && DOCKER_SOCKETS.contains(&self.source.as_str())
    }
}

impl TaskSpec {
    /// What the operator of a node must allow for it.
    pub fn allowances(&self) -> Vec<Allowance> {
        let privileges = || self.containers.iter().filter_map(|container| container.privileges.as_ref());
        let options = || self.containers.iter().filter_map(|container| container.host_options.as_deref());
        let needs = |what: &Allowance| match what {
            Allowance::Privileged => {
                privileges().any(|asked| asked.privileged)
                    || options().any(|asked| asked.is_privileged())
                    || PodDetails::of_task(self).is_some_and(|pod| pod.host_pid || pod.host_ipc)
            }
            Allowance::Device => {
                privileges().any(|asked| !asked.devices.is_empty())
                    || options().any(|asked| !asked.device_rules.is_empty())
            }
            Allowance::Socket => self.containers.iter().flat_map(|one| &one.mounts).any(Mount::is_docker_socket),
        };
        Allowance::ALL.into_iter().filter(needs).collect()
    }
}
