//! A cgroup for processes that outlive the daemon: shims and `skep net`.
//!
//! systemd attributes the memory of every process in a service's cgroup to the service, warns of leftover processes
//! when the service starts again, and stops the service when the kernel kills one of them because memory ran out. So
//! these processes leave the service's cgroup.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

/// The end of the cgroup's name. It is a sibling of the containers' parent, so that their budget does not starve it.
const NAME: &str = "keepers";

/// Creates the cgroup in the hierarchy that systemd watches, and returns its directory; `None` if the daemon does not
/// run in a service. `parent` is the absolute cgroup path of the node's containers.
///
/// # Errors
/// When the directory cannot be created.
pub fn create(parent: &str) -> io::Result<Option<PathBuf>> {
    let cgroups = fs::read_to_string("/proc/self/cgroup")?;
    let mounts = fs::read_to_string("/proc/self/mounts")?;
    let Some(dir) = find(&cgroups, &mounts, parent) else { return Ok(None) };
    fs::create_dir_all(&dir)?;
    if let Some(parent) = Path::new(parent).file_name() {
        take_over(&dir.with_file_name(parent).join(NAME), &dir);
    }
    Ok(Some(dir))
}

/// Shims that have run through an upgrade may be below the containers' parent, where the budget could kill them. One
/// that cannot be moved keeps working there.
fn take_over(earlier: &Path, dir: &Path) {
    let Ok(listed) = fs::read_to_string(earlier.join("cgroup.procs")) else { return };
    for pid in listed.lines().filter_map(|line| line.parse().ok()) {
        let _ = add(dir, pid);
    }
    let _ = fs::remove_dir(earlier);
}

/// Moves a process into the cgroup.
///
/// # Errors
/// When the kernel refuses the move.
pub fn add(dir: &Path, pid: u32) -> io::Result<()> {
    fs::write(dir.join("cgroup.procs"), pid.to_string())
}

fn find(cgroups: &str, mounts: &str, parent: &str) -> Option<PathBuf> {
    // `0::PATH` is version 2; on version 1 systemd has a named hierarchy (cgroups(7)).
    let path_of = |named: &str| cgroups.lines().find_map(|line| line.split_once(':')?.1.strip_prefix(named));
    let mounted = |kind: &str, option: &str| {
        mounts.lines().find_map(|line| {
            let mut fields = line.split(' ').skip(1);
            let point = fields.next()?;
            let its = fields.next()?;
            let options = fields.next()?;
            (its == kind && (option.is_empty() || options.split(',').any(|one| one == option))).then_some(point)
        })
    };
    let (path, point) = match path_of("name=systemd:") {
        Some(path) => (path, mounted("cgroup", "name=systemd")?),
        None => (path_of(":")?, mounted("cgroup2", "")?),
    };
    let in_service = path.split('/').any(|part| part.ends_with(".service"));
    in_service.then(|| Path::new(point).join(format!("{}-{NAME}", parent.trim_matches('/'))))
}

#[cfg(test)]
mod tests {
    use super::*;

    const V2: &str = "cgroup2 /sys/fs/cgroup cgroup2 rw 0 0\n";
    const V1: &str =
        "cgroup /sys/fs/cgroup/cpu cgroup rw,cpu 0 0\ncgroup /sys/fs/cgroup/systemd cgroup rw,xattr,name=systemd 0 0\n";

    #[test]
    fn the_cgroup_exists_only_beside_a_service() {
        let found = find("0::/system.slice/skep.service\n", V2, "/skep");
        assert_eq!(found, Some(PathBuf::from("/sys/fs/cgroup/skep-keepers")));
        let found = find("3:cpu:/\n1:name=systemd:/system.slice/skep.service\n0::/\n", V1, "/skep");
        assert_eq!(found, Some(PathBuf::from("/sys/fs/cgroup/systemd/skep-keepers")));
        for elsewhere in ["0::/user.slice/session-3.scope\n", "0::/\n", ""] {
            assert_eq!(find(elsewhere, V2, "/skep"), None);
        }
    }
}
