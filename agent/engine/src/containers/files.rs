//! Secrets and configs of a container, which must not reach a disk: written to a tmpfs. Blocking.

use std::ffi::CString;
use std::fs;
use std::io::{self, Write};
use std::os::unix::fs::{OpenOptionsExt, PermissionsExt, chown};
use std::path::{Path, PathBuf};

use rustix::mount::{MountFlags, mount};

use super::ContainerFile;
use crate::runtime::rootfs;

/// Mounts a tmpfs at `dir` and writes the files there; returns each with its path in the container. [`rootfs::detach`]
/// frees it, once no container uses it. Without files nothing is mounted.
///
/// # Errors
/// The kernel's error; nothing stays mounted then.
pub fn write(dir: &Path, files: &[ContainerFile]) -> io::Result<Vec<(PathBuf, String)>> {
    // Left by an earlier run whose clean-up failed.
    rootfs::detach(dir)?;
    if files.is_empty() {
        return Ok(Vec::new());
    }
    fs::create_dir_all(dir)?;
    mount_memory(dir, files)?;
    let written = files.iter().enumerate().map(|(number, file)| {
        let path = dir.join(number.to_string());
        let mut opened = fs::OpenOptions::new().write(true).create_new(true).mode(0o600).open(&path)?;
        opened.write_all(&file.data)?;
        chown(&path, Some(file.uid), Some(file.gid))?;
        // After the owner, because changing it clears set-id bits.
        opened.set_permissions(fs::Permissions::from_mode(file.mode))?;
        Ok((path, file.target.clone()))
    });
    let written: io::Result<Vec<_>> = written.collect();
    if written.is_err() {
        let _ = rootfs::detach(dir);
    }
    written
}

/// Separates variables, as `NAME=PATH`, from the files that are mounted.
pub fn split_variables(mut files: Vec<(PathBuf, String)>) -> (Vec<String>, Vec<(PathBuf, String)>) {
    let variables = files.extract_if(.., |(_, target)| target.starts_with(ContainerFile::VARIABLE));
    let variables =
        variables.map(|(path, target)| format!("{}={}", &target[ContainerFile::VARIABLE.len()..], path.display()));
    (variables.collect(), files)
}

/// Never swapped out if the kernel supports that (`noswap`, Linux 6.4).
fn mount_memory(dir: &Path, files: &[ContainerFile]) -> io::Result<()> {
    // Whole pages, plus one for the directory entry.
    let page = rustix::param::page_size();
    let pages: usize = files.iter().map(|file| file.data.len() / page + 2).sum();
    let flags = MountFlags::NOSUID | MountFlags::NODEV;
    let with = |more: &str| {
        let options = CString::new(format!("mode=0700,size={}{more}", (pages + 16) * page))?;
        Ok::<(), io::Error>(mount("tmpfs", dir, "tmpfs", flags, Some(options.as_c_str()))?)
    };
    with(",noswap").or_else(|_| with(""))
}
