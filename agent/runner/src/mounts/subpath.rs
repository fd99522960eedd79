//! Paths inside volumes. Docker's must exist; those of a pod are created, as by the kubelet.

use std::path::{Component, Path, PathBuf};

use rustix::fs::{Gid, Mode, OFlags, ResolveFlags, fchmod, fchown, fstat, mkdirat, open, openat2};
use rustix::io::Errno;

use crate::RunError;

/// A path inside a volume. Containers can make symbolic links in it, so that their targets must be inside, too.
pub async fn below(name: &str, root: PathBuf, subpath: &str, creates: bool) -> Result<PathBuf, RunError> {
    if subpath.is_empty() {
        return Ok(root);
    }
    if !Path::new(subpath).components().all(|part| matches!(part, Component::Normal(_) | Component::CurDir)) {
        return Err(RunError::Invalid(format!("subpath {subpath} leaves the volume {name}")));
    }
    if creates && tokio::fs::symlink_metadata(root.join(subpath)).await.is_err() {
        let root = root.clone();
        let path = PathBuf::from(subpath);
        let created = skep_io::task::spawn_blocking(move || create(&root, &path).map_err(std::io::Error::from)).await;
        created.unwrap_or_else(|error| Err(std::io::Error::other(error))).map_err(|error| {
            RunError::Invalid(format!("subpath {subpath} cannot be created in volume {name}: {error}"))
        })?;
    }
    let real_root = tokio::fs::canonicalize(&root).await;
    let real = tokio::fs::canonicalize(root.join(subpath)).await;
    match (real_root, real) {
        (Ok(root), Ok(path)) if path.starts_with(&root) => Ok(path),
        (Ok(_), Ok(_)) => Err(RunError::Invalid(format!(
            "path concatenation escapes the base directory: subpath {subpath} leaves the volume {name}"
        ))),
        _ => Err(RunError::Invalid(format!("cannot access path {subpath}: it does not exist in volume {name}"))),
    }
}

/// Creates the missing directories with the mode and group of the volume's root. The kernel keeps each step inside the
/// volume, whatever running containers do to it later.
fn create(root: &Path, subpath: &Path) -> Result<(), Errno> {
    let flags = OFlags::DIRECTORY | OFlags::CLOEXEC;
    let root = open(root, flags, Mode::empty())?;
    let known = fstat(&root)?;
    let mode = Mode::from_raw_mode(known.st_mode);
    let inside = |path: &Path| openat2(&root, path, flags, Mode::empty(), ResolveFlags::BENEATH);
    let mut path = PathBuf::from(".");
    for part in subpath.components() {
        let parent = inside(&path)?;
        path.push(part);
        match mkdirat(&parent, part.as_os_str(), mode) {
            Err(Errno::EXIST) => {}
            created => {
                created?;
                let directory = inside(&path)?;
                if fstat(&directory)?.st_gid != known.st_gid {
                    fchown(&directory, None, Some(Gid::from_raw(known.st_gid)))?;
                }
                // The umask has removed bits.
                fchmod(&directory, mode)?;
            }
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::{PermissionsExt, symlink};

    use super::*;

    #[tokio::test]
    async fn a_pod_gets_its_directories_with_the_mode_of_the_volume_and_none_outside() {
        let volume = tempfile::tempdir().unwrap();
        let outside = tempfile::tempdir().unwrap();
        let root = volume.path().canonicalize().unwrap();
        std::fs::set_permissions(&root, PermissionsExt::from_mode(0o2777)).unwrap();
        symlink(outside.path(), root.join("out")).unwrap();
        assert!(below("v", root.clone(), "a/b", false).await.is_err(), "Docker's rule");
        assert_eq!(below("v", root.clone(), "a/b", true).await.unwrap(), root.join("a/b"));
        for path in ["a", "a/b"] {
            assert_eq!(root.join(path).metadata().unwrap().permissions().mode() & 0o7777, 0o2777, "{path}");
        }
        assert!(below("v", root, "out/x", true).await.is_err());
        assert_eq!(outside.path().read_dir().unwrap().count(), 0);
    }
}
