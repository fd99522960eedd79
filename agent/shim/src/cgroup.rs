//! Writes to the cgroup of a container.

use std::fs;
use std::io::{self, Write};
use std::os::fd::{AsRawFd, BorrowedFd};
use std::path::Path;

use crate::protocol::CgroupValue;

/// Moves this process, which has one thread, to a cgroup.
pub(crate) fn join(dir: &str) -> io::Result<()> {
    // On version 1 a thread can move itself. Moving a process first stops all forks, which takes some 8 ms.
    let open = |name| fs::File::options().write(true).open(Path::new(dir).join(name));
    open("tasks").or_else(|_| open("cgroup.procs"))?.write_all(b"0")
}

/// Moves this process to the cgroup of a running container, whose first process has the pidfd `init`.
///
/// On version 2, a cgroup that enables controllers for its children takes no process. systemd and container engines do
/// that; the process then joins the child in which the first process is.
pub(crate) fn join_running(dir: &str, init: BorrowedFd<'_>) -> io::Result<()> {
    let nested = || {
        let about = fs::read_to_string(format!("/proc/self/fdinfo/{}", init.as_raw_fd())).ok()?;
        let pid = about.lines().find_map(|line| line.strip_prefix("Pid:"))?.trim();
        child_of(dir, &fs::read_to_string(format!("/proc/{pid}/cgroup")).ok()?)
    };
    join(dir).or_else(|error| join(&nested().ok_or(error)?))
}

/// The directory of a process's cgroup, if that is below `dir`. `process` is the content of its `/proc/PID/cgroup`.
fn child_of(dir: &str, process: &str) -> Option<String> {
    let path = process.lines().find_map(|line| line.strip_prefix("0::"))?;
    let (_, name) = dir.rsplit_once('/')?;
    Some(format!("{dir}/{}", path.split_once(&format!("/{name}/"))?.1))
}

/// Writes one limit.
///
/// # Errors
/// Names the file and the value, because the kernel's error names neither.
pub fn write(limit: &CgroupValue) -> io::Result<()> {
    let CgroupValue { path, value, optional } = limit;
    // Without creating the file, because the kernel refuses that with another error than a missing file.
    let written = fs::File::options().write(true).truncate(true).open(path);
    match written.and_then(|mut file| file.write_all(value.as_bytes())) {
        // The file exists, but this block device has no weights: its scheduler is another one.
        Err(error) if *optional && error.raw_os_error() == Some(libc::EOPNOTSUPP) => Ok(()),
        Err(error) if *optional && error.kind() == io::ErrorKind::NotFound => Ok(()),
        Err(error) => {
            let file = Path::new(path).file_name().unwrap_or_default().to_string_lossy().into_owned();
            Err(io::Error::new(error.kind(), format!("setting {file} of the container's cgroup to {value}: {error}")))
        }
        Ok(()) => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_process_is_followed_only_into_children_of_its_containers_cgroup() {
        let child = |process| child_of("/sys/fs/cgroup/skep/c1", process);
        assert_eq!(child("1:cpu:/\n0::/skep/c1/a/c1/b\n").unwrap(), "/sys/fs/cgroup/skep/c1/a/c1/b");
        assert_eq!(["0::/skep/c1\n", "0::/skep/c12/a\n", "0::/\n"].map(child), [None, None, None]);
    }

    #[test]
    fn errors_name_file_and_value_and_optional_files_may_be_missing() {
        let dir = tempfile::tempdir().unwrap();
        let limit = |name: &str, optional| CgroupValue {
            path: dir.path().join(name).display().to_string(),
            value: "7".into(),
            optional,
        };
        fs::write(dir.path().join("pids.max"), "max\n").unwrap();
        write(&limit("pids.max", false)).unwrap();
        assert_eq!(fs::read_to_string(dir.path().join("pids.max")).unwrap(), "7");
        write(&limit("none/io.weight", true)).unwrap();
        let error = write(&limit("none/io.weight", false)).unwrap_err().to_string();
        assert!(error.starts_with("setting io.weight of the container's cgroup to 7: "), "{error}");
    }
}
