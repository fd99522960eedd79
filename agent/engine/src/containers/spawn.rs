//! Starts shims.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::process::Output;
use std::sync::OnceLock;

use parking_lot::Mutex;

use super::Config;
use crate::runtime::cgroups::Cgroups;
use crate::runtime::mount_namespace::MountNamespace;
use crate::runtime::sealed::SealedShim;
use crate::runtime::{detached_cgroup, empty_mounts};

/// What all shims of a node have in common.
pub struct Shims {
    program: PathBuf,
    sealed: OnceLock<SealedShim>,
    /// The directory of [`Self::init`], locked while it is filled. It has no record, so the next daemon removes it.
    init_dir: Mutex<PathBuf>,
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
            // At once, because an upgrade may replace the file. After a failure each start tries again, and reports it.
            sealed: SealedShim::new(&config.shim).map(OnceLock::from).unwrap_or_default(),
            init_dir: Mutex::new(config.root.join("init")),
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
        let Output { status, stderr, .. } = self.sealed()?.run(&["run".as_ref(), run.as_os_str()], &stdin)?;
        if status.success() { Ok(()) } else { Err(io::Error::other(String::from_utf8_lossy(&stderr).trim())) }
    }

    /// The file that `--init` mounts. It is a copy that the node never runs, because a container with CAP_SYS_ADMIN can
    /// make the mount writable. Blocking.
    pub fn init(&self) -> io::Result<PathBuf> {
        let dir = self.init_dir.lock();
        let path = dir.join("docker-init");
        let incomplete = dir.join("incomplete");
        if !path.exists() {
            fs::create_dir_all(&*dir)?;
            self.sealed()?.copy_to(&incomplete)?;
            fs::rename(incomplete, &path)?;
        }
        Ok(path)
    }

    fn sealed(&self) -> io::Result<&SealedShim> {
        if let Some(sealed) = self.sealed.get() {
            return Ok(sealed);
        }
        let named = |e: io::Error| io::Error::new(e.kind(), format!("copying {}: {e}", self.program.display()));
        let sealed = SealedShim::new(&self.program).map_err(named)?;
        Ok(self.sealed.get_or_init(|| sealed))
    }
}
