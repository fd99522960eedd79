//! Volumes on XFS in a preallocated file, for a server whose own file system has no reflinks.
//!
//! ```text
//! volumes.xfs                  the file system
//! volumes/                     its mount point
//! volumes/.see-volumes.xfs     hidden by the mount: while it is visible, the folder is not that of the volumes
//! volumes.xfs.new              the file system while it is filled
//! volumes.tmp/                 its mount point then; afterwards the former volumes, until they are deleted
//! ```
//! Exchanging `volumes.tmp` and `volumes` commits a conversion. The daemon mounts the file itself, so no entry in fstab
//! and no order of units can be missing.

mod convert;
mod image;
mod unit;

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, ensure};

pub use self::convert::run;

const MARK: &str = ".see-volumes.xfs";

struct Paths {
    root: PathBuf,
    volumes: PathBuf,
    image: PathBuf,
    new_image: PathBuf,
    tmp: PathBuf,
}

/// Mounts the volumes of a node that has them in a file. The caller holds the daemon's lock.
///
/// # Errors
/// When the folder of the volumes may not have the node's data. The daemon must not start then.
pub fn mount(root: &Path) -> anyhow::Result<()> {
    let paths = Paths::of(root);
    let volumes = paths.volumes.display();
    let image = paths.image.display();
    if !paths.is_unmounted()? {
        ensure!(
            !paths.image.try_exists()? || is_mount_point(&paths.volumes)?,
            "both {image} and {volumes} may have this node's volumes: move the file away to use the folder, or leave \
             only an empty file {MARK} in the folder to use the file"
        );
        return Ok(());
    }
    ensure!(
        fs::read_dir(&paths.volumes)?.count() == 1,
        "something has written to {volumes} while {image} was not mounted there: move all but {MARK} away"
    );
    if !paths.image.try_exists()? {
        ensure!(paths.new_image.try_exists()?, "this node's volumes are in {image}, which is missing: put it back");
        fs::rename(&paths.new_image, &paths.image).with_context(|| format!("creating {image}"))?;
        sync(root)?;
    }
    image::mount(&paths.image, &paths.volumes).with_context(|| format!("mounting the volumes in {image}"))
}

/// Undoes [`mount`].
pub fn unmount(root: &Path) -> anyhow::Result<()> {
    let paths = Paths::of(root);
    if paths.image.try_exists()? { image::unmount(&paths.volumes) } else { Ok(()) }
}

impl Paths {
    fn of(root: &Path) -> Self {
        let [volumes, image, new_image, tmp] =
            ["volumes", "volumes.xfs", "volumes.xfs.new", "volumes.tmp"].map(|name| root.join(name));
        Self { root: root.into(), volumes, image, new_image, tmp }
    }

    fn is_unmounted(&self) -> anyhow::Result<bool> {
        self.volumes.join(MARK).try_exists().with_context(|| format!("reading {}", self.volumes.display()))
    }
}

fn is_mount_point(dir: &Path) -> anyhow::Result<bool> {
    Ok(dir.try_exists()? && device(dir)? != device(&dir.join(".."))?)
}

fn device(path: &Path) -> anyhow::Result<u64> {
    Ok(fs::metadata(path).with_context(|| format!("reading {}", path.display()))?.dev())
}

fn sync(path: &Path) -> anyhow::Result<()> {
    fs::File::open(path).and_then(|file| file.sync_all()).with_context(|| format!("flushing {}", path.display()))
}

/// Runs a program, and returns what it has printed.
fn output(command: &mut Command) -> anyhow::Result<String> {
    let name = command.get_program().to_string_lossy().into_owned();
    let output = command.output().with_context(|| format!("running {name}"))?;
    ensure!(
        output.status.success(),
        "{name} ended with {}: {}",
        output.status,
        String::from_utf8_lossy(&output.stderr).trim()
    );
    Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn start_with(files: &[&str]) -> Result<(), String> {
        let root = tempfile::tempdir().unwrap();
        fs::create_dir(root.path().join("volumes")).unwrap();
        files.iter().for_each(|name| fs::write(root.path().join(name), "").unwrap());
        mount(root.path()).map_err(|error| error.to_string())
    }

    #[test]
    fn a_conversion_that_was_not_committed_leaves_the_folder_in_use() {
        assert_eq!([start_with(&[]), start_with(&["volumes.xfs.new"])], [Ok(()), Ok(())]);
    }

    #[test]
    fn the_daemon_does_not_start_on_a_folder_that_may_lack_the_volumes() {
        let mark = "volumes/.see-volumes.xfs";
        assert!(start_with(&[mark]).unwrap_err().contains("which is missing"));
        assert!(start_with(&["volumes.xfs"]).unwrap_err().starts_with("both"));
        assert!(start_with(&[mark, "volumes.xfs", "volumes/data"]).unwrap_err().starts_with("something has written"));
    }
}
