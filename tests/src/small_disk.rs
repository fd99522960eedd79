//! A file system that a test can fill.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::ensure;

use crate::{Lab, run};

/// It is unmounted when dropped.
pub struct SmallDisk(PathBuf);

impl SmallDisk {
    /// # Errors
    /// When it cannot be mounted on `dir`.
    pub fn mount(dir: &Path) -> anyhow::Result<Self> {
        run(Command::new("mount").args(["-t", "tmpfs", "-o", "size=256m", "tmpfs"]).arg(dir))?;
        Ok(Self(dir.to_owned()))
    }

    /// Moves the root of a node's daemon to a disk of its own, while the node has no power. Drop it before the lab.
    ///
    /// # Errors
    /// When a step fails.
    pub fn for_node(lab: &Lab, node: &str) -> anyhow::Result<Self> {
        let dir = lab.root(&format!("disk-of-{node}"));
        fs::create_dir(&dir)?;
        let disk = Self::mount(&dir)?;
        lab.lab(&["power-off", node])?;
        run(Command::new("cp").arg("-aT").args([&lab.daemon_root(node), &dir]))?;
        disk.attach(lab, node)?;
        lab.lab(&["start", node]).map(|_| disk)
    }

    /// Call it after each loss of power, which removes the node's mounts.
    ///
    /// # Errors
    /// When it cannot be mounted.
    pub fn attach(&self, lab: &Lab, node: &str) -> anyhow::Result<()> {
        run(Command::new("mount").args(["--bind", "--make-private"]).args([&self.0, &lab.daemon_root(node)])).map(drop)
    }

    /// # Errors
    /// When writing ends for another reason.
    pub fn fill(&self) -> anyhow::Result<()> {
        let mut file = File::create(self.0.join("fill"))?;
        let block = vec![1; 1 << 20];
        let error = std::iter::repeat_with(|| file.write_all(&block)).find_map(Result::err);
        ensure!(error.as_ref().is_some_and(|error| error.kind() == io::ErrorKind::StorageFull), "{error:?}");
        Ok(())
    }

    /// # Errors
    /// When it was not filled.
    pub fn free(&self) -> anyhow::Result<()> {
        Ok(fs::remove_file(self.0.join("fill"))?)
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        // Nothing can be done about a failure here; the next check of the machine would find the leftover mount.
        let _ = Command::new("umount").arg("-l").arg(&self.0).status();
    }
}
