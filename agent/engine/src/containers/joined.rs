//! What a container shares with running ones: namespaces, and shared memory.

use std::fs::File;
use std::os::fd::AsRawFd;
use std::path::PathBuf;

use skep_proto::model::ContainerId;
use skep_proto::model::engine::NetworkMode;

use super::entry::Entry;
use super::{ContainerError, Containers, StartOptions};
use crate::runtime::namespaces::{Joined, Netns};

impl Containers {
    /// Finds the namespaces for a start. The file must stay open until the container runs.
    ///
    /// # Errors
    /// [`ContainerError::Conflict`] when another container does not run, [`ContainerError::Invalid`] when it does not
    /// share its IPC namespace.
    pub(super) fn joined(
        &self,
        entry: &Entry,
        options: &StartOptions,
    ) -> Result<(Joined, Option<File>), ContainerError> {
        let isolation = entry.record().config.isolation;
        let pid = isolation.pid_of.map(|of| self.namespace(of, "pid", "PID namespace")).transpose()?;
        let mut joined = Joined { netns: self.netns(&options.network)?, pid, ..Joined::default() };
        let mut pinned = None;
        if let Some(of) = isolation.ipc_of {
            joined.ipc = Some(self.namespace(of, "ipc", "IPC")?);
            joined.shm = Some(self.shared_memory(of)?);
        } else if let Some(of) = options.ipc_of {
            // That container may end at any moment, which must not fail this one.
            pinned = self.namespace(of, "ipc", "IPC").ok().and_then(|path| File::open(path).ok());
            joined.ipc =
                pinned.as_ref().map(|file| format!("/proc/{}/fd/{}", std::process::id(), file.as_raw_fd()).into());
        } else if isolation.shareable_ipc {
            joined.shm = Some(entry.paths.shm());
        }
        Ok((joined, pinned))
    }

    fn netns(&self, network: &NetworkMode) -> Result<Netns, ContainerError> {
        match network {
            NetworkMode::Host => Ok(Netns::Host),
            NetworkMode::None => Ok(Netns::New),
            NetworkMode::Sandbox(path) => Ok(Netns::Path(path.clone())),
            NetworkMode::Container(other) => match self.entry(*other)?.state().pid {
                0 => Err(ContainerError::Conflict(format!("cannot join network of a non running container: {other}"))),
                pid => {
                    let path = PathBuf::from(format!("/proc/{pid}/ns/net"));
                    // The node's namespace has other rules: its kernel parameters are not the container's to set.
                    let is_nodes = path.read_link().ok() == std::fs::read_link("/proc/self/ns/net").ok();
                    Ok(if is_nodes { Netns::Host } else { Netns::Path(path) })
                }
            },
            NetworkMode::Bridge | NetworkMode::Networks(_) | NetworkMode::ContainerNamed(_) => {
                let text = "a bridge or named network must be resolved to a sandbox before the start".to_owned();
                Err(ContainerError::Invalid(text))
            }
        }
    }

    fn namespace(&self, of: ContainerId, kind: &str, what: &str) -> Result<PathBuf, ContainerError> {
        match self.entry(of)?.state().pid {
            0 => Err(ContainerError::Conflict(format!(
                "can't join {what} of container {of}: container {of} is not running"
            ))),
            pid => Ok(format!("/proc/{pid}/ns/{kind}").into()),
        }
    }

    fn shared_memory(&self, of: ContainerId) -> Result<PathBuf, ContainerError> {
        let donor = self.entry(of)?;
        if donor.record().config.isolation.shareable_ipc {
            return Ok(donor.paths.shm());
        }
        Err(ContainerError::Invalid(format!(
            "can't join IPC of container {of}: non-shareable IPC (hint: use IpcMode:shareable for the donor container)"
        )))
    }
}
