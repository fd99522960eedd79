//! Directories of builds in progress: `build/tmp/RANDOM/`. Whatever is mounted or lies there ends with the build.

use std::fs;
use std::io;
use std::os::unix::fs::{DirBuilderExt, PermissionsExt};
use std::path::{Path, PathBuf};

use crate::files::remove_mounted;

/// A directory that is removed when this is dropped.
#[derive(Debug)]
pub struct WorkDir(PathBuf);

impl WorkDir {
    /// Makes an empty directory below `root` (`build/`).
    pub fn new(root: &Path) -> io::Result<Self> {
        let path = root.join("tmp").join(format!("{:032x}", rand::random::<u128>()));
        fs::DirBuilder::new().recursive(true).mode(0o700).create(&path)?;
        Ok(Self(path))
    }

    /// Makes a directory in it that can become the root directory of containers.
    pub fn folder(&self, name: &str) -> io::Result<PathBuf> {
        let path = self.0.join(name);
        fs::create_dir_all(&path)?;
        fs::set_permissions(&path, fs::Permissions::from_mode(0o755))?;
        Ok(path)
    }

    pub fn path(&self) -> &Path {
        &self.0
    }
}

impl Drop for WorkDir {
    fn drop(&mut self) {
        let path = std::mem::take(&mut self.0);
        let remove = move || {
            if let Err(error) = remove_mounted(&path) {
                tracing::warn!(path = %path.display(), %error,
                    "cannot remove the directory of a build; it is removed at the next start");
            }
        };
        // Large trees take a while. Without a runtime the daemon is ending.
        match tokio::runtime::Handle::try_current() {
            Ok(runtime) => drop(runtime.spawn_blocking(remove)),
            Err(_) => remove(),
        }
    }
}

/// An empty directory, on which layers are mounted in namespaces of their own.
pub fn mount_point(root: &Path) -> PathBuf {
    root.join("root")
}

/// Removes what an earlier daemon left, and makes the directories.
pub fn clean(root: &Path) -> io::Result<()> {
    let tmp = root.join("tmp");
    fs::create_dir_all(&tmp)?;
    for left in fs::read_dir(&tmp)? {
        remove_mounted(&left?.path())?;
    }
    let empty = mount_point(root);
    fs::create_dir_all(&empty)?;
    fs::set_permissions(&empty, fs::Permissions::from_mode(0o755))
}
