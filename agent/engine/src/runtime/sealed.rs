//! A copy of the shim's executable that nothing can change.
//!
//! Until execve(2), `/proc/self/exe` of a container's process is the shim's executable, and an image can name that as
//! its program. With the installed file, the container could replace what the node runs as root (CVE-2019-5736).
//!
//! The copy is the only file of a read-only tmpfs that is mounted nowhere, so no path exists by which to remount it. All
//! shims share its pages, and it lasts as long as one of them. Unlike a memfd it has a file name, which becomes the name
//! of the processes, and `vm.memfd_noexec` does not forbid it.

use std::ffi::OsStr;
use std::fs::{self, File};
use std::io;
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::fs::PermissionsExt;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};

use rustix::mount::{
    FsMountFlags, FsOpenFlags, FsPickFlags, MountAttrFlags, fsconfig_create, fsconfig_reconfigure, fsconfig_set_flag,
    fsmount, fsopen, fspick,
};

use super::sys::without_descriptors;

pub struct SealedShim {
    installed: PathBuf,
    /// Valid for children of this process, too.
    path: PathBuf,
    _mount: OwnedFd,
}

impl SealedShim {
    pub fn new(installed: &Path) -> io::Result<Self> {
        let context = fsopen("tmpfs", FsOpenFlags::FSOPEN_CLOEXEC)?;
        fsconfig_create(&context)?;
        let mount = fsmount(&context, FsMountFlags::FSMOUNT_CLOEXEC, MountAttrFlags::empty())?;
        let path = PathBuf::from(format!("/proc/{}/fd/{}/skep-shim", std::process::id(), mount.as_raw_fd()));
        copy(installed, &path)?;
        let context = fspick(&mount, "", FsPickFlags::FSPICK_EMPTY_PATH | FsPickFlags::FSPICK_CLOEXEC)?;
        fsconfig_set_flag(&context, "ro")?;
        fsconfig_reconfigure(&context)?;
        Ok(Self { installed: installed.to_owned(), path, _mount: mount })
    }

    /// Runs it without this process's environment, and returns its status and standard error.
    pub fn run(&self, args: &[&OsStr], stdin: &Path) -> io::Result<Output> {
        let mut command = Command::new(&self.path);
        command.arg0(&self.installed).args(args).env_clear().stdout(Stdio::null()).stderr(Stdio::piped());
        // A child copies all descriptors of its parent only to close them again, and the daemon has six for each
        // container.
        without_descriptors(move || command.stdin(File::open(stdin)?).output())
    }

    pub fn copy_to(&self, path: &Path) -> io::Result<()> {
        copy(&self.path, path)
    }
}

fn copy(from: &Path, to: &Path) -> io::Result<()> {
    // A child of another thread would inherit the open file, which could then be neither sealed nor run (ETXTBSY).
    without_descriptors(|| fs::copy(from, to))?;
    fs::set_permissions(to, fs::Permissions::from_mode(0o755))
}
