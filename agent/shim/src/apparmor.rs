//! Sets the AppArmor profile for a process's program.

use std::fs::File;
use std::io::{self, Write};

use rustix::fs::{Mode, OFlags, openat};

/// AppArmor's own file, and the file of older kernels, which all security modules share.
const FILES: [&str; 2] = ["apparmor/exec", "exec"];

/// A profile, with this thread's attributes in the node's `/proc`: a container may mount anything on its own.
pub struct Profile<'a>(Option<(&'a str, File)>);

impl<'a> Profile<'a> {
    /// The caller still sees the node's files. An empty name stands for no profile.
    pub fn open(name: &'a str) -> io::Result<Self> {
        Ok(Self(if name.is_empty() { None } else { Some((name, File::open("/proc/thread-self/attr")?)) }))
    }

    /// Makes the kernel confine this thread and its later children from their next execve(2) on.
    ///
    /// # Errors
    /// When the kernel does not have the profile.
    pub fn apply_on_exec(self) -> io::Result<()> {
        let Some((name, attributes)) = self.0 else { return Ok(()) };
        let open = |path: &str| openat(&attributes, path, OFlags::WRONLY | OFlags::CLOEXEC, Mode::empty());
        File::from(open(FILES[0]).or_else(|_| open(FILES[1]))?).write_all(format!("exec {name}").as_bytes())
    }
}
