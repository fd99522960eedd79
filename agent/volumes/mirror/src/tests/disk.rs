//! A file system in a file, on a loop device that goes away with the mount.

use std::process::Command;

use super::*;

pub struct Disk {
    pub path: PathBuf,
    pub image: PathBuf,
    options: &'static str,
    _scratch: TempDir,
}

impl Disk {
    /// `kind` is `xfs`, which has reflinks, or `ext4`.
    pub fn new(kind: &str) -> Self {
        Self::within(kind, memory_folder())
    }

    pub fn within(kind: &str, scratch: TempDir) -> Self {
        let image = scratch.path().join("image");
        let path = scratch.path().join("disk");
        fs::create_dir(&path).unwrap();
        File::create(&image).unwrap().set_len(512 << 20).unwrap();
        run(Command::new(format!("mkfs.{kind}")).arg("-q").arg(&image));
        let options = if kind == "xfs" { "loop,nouuid" } else { "loop" };
        let disk = Self { path, image, options, _scratch: scratch };
        disk.mount();
        disk
    }

    pub fn free(&self) -> u64 {
        let status = rustix::fs::statvfs(&self.path).unwrap();
        status.f_bavail * status.f_frsize
    }

    /// Loses what was not synced. With `keeps_log`, changes of names and sizes survive, and content does not.
    pub fn lose_power(&self, keeps_log: bool) {
        let command = if keeps_log { "shutdown -f" } else { "shutdown" };
        run(Command::new("xfs_io").args(["-x", "-c", command]).arg(&self.path));
        rustix::mount::unmount(&self.path, UnmountFlags::DETACH).unwrap();
        // Another mount namespace may still hold the shut-down superblock. A copy gets a new loop device.
        let copy = self.image.with_extension("copy");
        run(Command::new("cp").arg("--sparse=always").args([&self.image, &copy]));
        fs::rename(&copy, &self.image).unwrap();
        self.mount();
    }

    fn mount(&self) {
        run(Command::new("mount").args(["-o", self.options]).args([&self.image, &self.path]));
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        _ = rustix::mount::unmount(&self.path, UnmountFlags::DETACH);
    }
}

fn run(command: &mut Command) {
    let output = command.output().unwrap();
    assert!(output.status.success() && output.stderr.is_empty(), "{command:?}: {output:?}");
}
