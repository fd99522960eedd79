//! Checks of the kernel.

use std::path::Path;

use skep_proto::model::doctor::Check;
use skep_proto::model::node::{OLDEST_KERNEL, kernel_version};

/// The kernel features that containers need.
pub fn kernel() -> Vec<Check> {
    let uname = rustix::system::uname();
    // This loads the module if necessary.
    let overlay = rustix::mount::fsopen("overlay", rustix::mount::FsOpenFlags::FSOPEN_CLOEXEC);
    let overlay = overlay.map(drop).map_err(|error| std::io::Error::from(error).to_string());
    let controllers = std::fs::read_to_string("/sys/fs/cgroup/cgroup.controllers").ok();
    let is_there = |name: &str| Path::new("/sys/fs/cgroup").join(name).is_dir();
    let cgroups = judge_cgroups(controllers.as_deref(), is_there);
    vec![judge_version(&uname.release().to_string_lossy()), judge_overlay(overlay), cgroups]
}

fn judge_version(release: &str) -> Check {
    let text = format!("Linux {release}");
    let (major, minor) = OLDEST_KERNEL;
    match kernel_version(release) {
        Some(version) if version >= OLDEST_KERNEL => Check::ok("kernel", text),
        Some(_) => Check::failed("kernel", text, format!("containers need Linux {major}.{minor} or newer")),
        None => {
            Check::warning("kernel", text, format!("its version cannot be read; it must be {major}.{minor} or newer"))
        }
    }
}

fn judge_overlay(opened: Result<(), String>) -> Check {
    match opened {
        Ok(()) => Check::ok("overlayfs", "the kernel has it"),
        Err(why) => Check::failed(
            "overlayfs",
            format!("the kernel does not have it ({why})"),
            "no container starts without it: load the module (modprobe overlay) or run a kernel with it",
        ),
    }
}

/// `controllers` is the text of `cgroup.controllers` (cgroups(7)), `None` where version 1 is mounted.
fn judge_cgroups(controllers: Option<&str>, is_there: impl Fn(&str) -> bool) -> Check {
    let has = |name: &&&str| match controllers {
        Some(text) => text.split_whitespace().any(|word| word == **name),
        None => is_there(name),
    };
    let needed = ["cpu", "memory", "pids"];
    let missing: Vec<&str> = needed.iter().filter(|name| !has(name)).copied().collect();
    let version = if controllers.is_some() { 2 } else { 1 };
    if missing.is_empty() {
        return Check::ok("cgroups", format!("version {version}"));
    }
    let text = format!("version {version}, without: {}", missing.join(", "));
    let advice = "containers that ask for limits do not start: enable these controllers on the kernel's command line \
                  (cgroup_enable=memory), or for the group that the daemon runs in";
    Check::failed("cgroups", text, advice)
}

#[cfg(test)]
mod tests {
    use skep_proto::model::doctor::Outcome;

    use super::*;

    #[test]
    fn old_kernels_and_unreadable_versions_are_reported() {
        let outcome = |release: &str| judge_version(release).outcome;
        assert_eq!([outcome("6.12.1-amd64"), outcome("5.15.0-generic"), outcome("10.0")], [Outcome::Ok; 3]);
        assert_eq!([outcome("5.10.0-32"), outcome("4.19.1")], [Outcome::Failed; 2]);
        assert_eq!([outcome(""), outcome("six"), outcome("99999999999.1")], [Outcome::Warning; 3]);
    }

    #[test]
    fn missing_controllers_are_named_in_both_versions() {
        let none = |_: &str| false;
        assert_eq!(judge_cgroups(Some("cpuset cpu io memory pids"), none).outcome, Outcome::Ok);
        assert_eq!(judge_cgroups(Some("cpuset cpu io pids"), none).seen, "version 2, without: memory");
        assert_eq!(judge_cgroups(None, |name| name != "pids").seen, "version 1, without: pids");
        assert_eq!(judge_cgroups(Some(""), none).outcome, Outcome::Failed);
        assert_eq!(judge_overlay(Err("no such device".into())).outcome, Outcome::Failed);
    }
}
