//! Starts shims.

use std::io;
use std::path::{Path, PathBuf};
use std::process::Output;

use super::Config;
use crate::runtime::cgroups::Cgroups;
use crate::runtime::mount_namespace::MountNamespace;
use crate::runtime::{detached_cgroup, empty_mounts, run_apart};

/// What all shims of a node have in common.
pub struct Shims {
    program: PathBuf,
    /// Directory of the cgroup for shims; `None` if the daemon does not run in a service.
    pub cgroup: Option<PathBuf>,
    empty_mounts: Option<MountNamespace>,
}

impl Shims {
    pub fn new(config: &Config, cgroups: &Cgroups) -> Self {
        let empty_mounts = empty_mounts::create(&config.root).inspect_err(|error| {
            tracing::warn!(%error, "cannot create a mount namespace: starts get slower as containers are added");
        });
        Self {
            program: config.shim.clone(),
            cgroup: detached_cgroup::create(cgroups.parent()).ok().flatten(),
            empty_mounts: empty_mounts.ok(),
        }
    }

    pub fn has_empty_mounts(&self) -> bool {
        self.empty_mounts.is_some()
    }

    /// Starts the shim of a run directory. When this returns, the shim has left this process's session and its socket
    /// exists. Blocking.
    pub fn spawn(&self, run: &Path) -> io::Result<()> {
        let stdin = self.empty_mounts.as_ref().map_or_else(|| "/dev/null".into(), MountNamespace::path);
        let Output { status, stderr, .. } = run_apart(&self.program, &["run".as_ref(), run.as_os_str()], &stdin)?;
        if status.success() { Ok(()) } else { Err(io::Error::other(String::from_utf8_lossy(&stderr).trim())) }
    }
}
