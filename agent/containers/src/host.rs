//! Checks of the host: kernel, storage and memory. `skep doctor` asks for them, and the daemon repeats them for the
//! findings.

use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use skep_engine::volumes::{LongPause, Volumes};
use skep_proto::labels::MAX_PAUSE_LABEL;
use skep_proto::model::doctor::{Check, Outcome};
use skep_proto::quantity;

/// The oldest supported kernel: nftables rules for the egress of a device need it.
const OLDEST_KERNEL: (u32, u32) = (5, 16);
/// Limits of free space for a warning and for a failure, in percent and in bytes.
const LOW: (u64, u64) = (10, 2 << 30);
const TOO_LOW: (u64, u64) = (2, 256 << 20);
/// Below both of these, in percent and in bytes, a node takes no new tasks.
const FULL: (u64, u64) = (5, 256 << 20);
const FULL_INODES: u64 = 100;
/// Limits of available memory for a warning and for a failure, in percent and in bytes; it must be below both.
const LITTLE_MEMORY: (u64, u64) = (10, 512 << 20);
const NO_MEMORY: (u64, u64) = (3, 128 << 20);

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
    let mut numbers = release.split(|c: char| !c.is_ascii_digit()).map(str::parse::<u32>);
    let text = format!("Linux {release}");
    let (major, minor) = OLDEST_KERNEL;
    match (numbers.next(), numbers.next()) {
        (Some(Ok(first)), Some(Ok(second))) if (first, second) >= OLDEST_KERNEL => Check::ok("kernel", text),
        (Some(Ok(_)), Some(Ok(_))) => {
            let advice =
                format!("published ports need rules at the exit of a link: run Linux {major}.{minor} or newer");
            Check::failed("kernel", text, advice)
        }
        _ => Check::warning("kernel", text, format!("its version cannot be read; it must be {major}.{minor} or newer")),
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

/// Free space below the root directory and for volumes, free memory, and long pauses of volumes.
pub fn resources(root: &Path, volumes: &Volumes) -> Vec<Check> {
    let memory = std::fs::read_to_string("/proc/meminfo").ok().and_then(|text| judge_memory(&text));
    let mut checks = storage(root);
    for check in volumes_apart(root).iter().flat_map(|dir| storage(dir)) {
        add_check_of_volumes(&mut checks, check);
    }
    let pauses = judge_pauses(&volumes.long_pauses(), || skep_mirror::has_clones(&root.join("volumes")));
    checks.into_iter().chain(memory).chain(pauses).collect()
}

/// Whether the disk of the root directory or that of the volumes has no room for another container.
pub fn is_disk_full(root: &Path) -> bool {
    is_full(root) || volumes_apart(root).is_some_and(|dir| is_full(&dir))
}

/// The folder of the volumes, unless it is known to be on the file system of the root directory.
fn volumes_apart(root: &Path) -> Option<PathBuf> {
    let dir = root.join("volumes");
    let is_same = matches!((root.metadata(), dir.metadata()), (Ok(one), Ok(other)) if one.dev() == other.dev());
    (!is_same).then_some(dir)
}

/// A node reports one check of a name, so the worse of the two disks decides.
fn add_check_of_volumes(checks: &mut Vec<Check>, mut check: Check) {
    if check.outcome != Outcome::Ok {
        check.advice = "remove volumes and snapshots that are not needed, or give them more room; if they are in the \
                        file volumes.xfs, `skep daemon --volumes-on-xfs SIZE` on the node grows it"
            .into();
    }
    match checks.iter_mut().find(|known| known.name == check.name) {
        Some(known) if known.outcome == check.outcome => {
            known.seen = format!("{}; {}", known.seen, check.seen);
            if check.outcome != Outcome::Ok {
                known.advice = format!("{}; {}", known.advice, check.advice);
            }
        }
        Some(known) if known.outcome < check.outcome => *known = check,
        Some(_) => {}
        None => checks.push(check),
    }
}

fn judge_pauses(pauses: &BTreeMap<String, LongPause>, has_clones: impl FnOnce() -> bool) -> Option<Check> {
    let (name, pause) = pauses.iter().min_by_key(|(_, pause)| pause.limit.saturating_sub(pause.length))?;
    let [length, limit] = [pause.length, pause.limit].map(|time| time.as_secs_f32());
    let seen = format!(
        "a copy of the volume {name} needed a pause of {length:.1} s, and its backups and standbys fail at {limit:.1} s"
    );
    let remedy = if has_clones() {
        "the volume has many files, or fragmented ones (docs/large-databases.md)"
    } else {
        "on this file system the pause grows with the data: run `skep daemon --volumes-on-xfs SIZE` on the node, which \
         restarts its containers"
    };
    Some(Check::warning("pauses", seen, format!("{remedy}; the volume's label {MAX_PAUSE_LABEL} raises the limit")))
}

fn is_full(dir: &Path) -> bool {
    rustix::fs::statvfs(dir).is_ok_and(|fs| {
        let (free, whole) = (fs.f_bavail.saturating_mul(fs.f_frsize), fs.f_blocks.saturating_mul(fs.f_frsize));
        free < FULL.1.min(whole / 100 * FULL.0) || (fs.f_files > 0 && fs.f_favail < FULL_INODES)
    })
}

/// `meminfo` is the text of `/proc/meminfo` (proc_meminfo(5)).
fn judge_memory(meminfo: &str) -> Option<Check> {
    let bytes = |key: &str| {
        let line = meminfo.lines().find_map(|line| line.strip_prefix(key))?;
        line.split_whitespace().next()?.parse::<u64>().ok().map(|kib| kib.saturating_mul(1024))
    };
    let (available, whole) = (bytes("MemAvailable:")?, bytes("MemTotal:")?);
    let text = format!("{} of {} of memory are available", quantity::bytes(available), quantity::bytes(whole));
    let advice = "the kernel will kill containers: find the largest with `skep top`, and give services limits and \
                  reservations of memory";
    let below = |(share, bytes): (u64, u64)| available < bytes.min(whole / 100 * share);
    Some(match (below(NO_MEMORY), below(LITTLE_MEMORY)) {
        (true, _) => Check::failed("memory", text, advice),
        (_, true) => Check::warning("memory", text, advice),
        _ => Check::ok("memory", text),
    })
}

fn storage(root: &Path) -> Vec<Check> {
    match rustix::fs::statvfs(root) {
        Ok(fs) => vec![
            judge_space(root, fs.f_bavail.saturating_mul(fs.f_frsize), fs.f_blocks.saturating_mul(fs.f_frsize)),
            judge_files(root, fs.f_favail, fs.f_files),
        ],
        Err(error) => {
            let advice = "look whether the disk is there and mounted";
            let error = std::io::Error::from(error);
            vec![Check::failed("storage", format!("{} cannot be read: {error}", root.display()), advice)]
        }
    }
}

fn judge_space(root: &Path, free: u64, whole: u64) -> Check {
    let text = format!("{} of {} are free below {}", quantity::bytes(free), quantity::bytes(whole), root.display());
    let advice = "remove what is not needed (skep image prune, docker system prune), or give the disk more room; a manager \
                  whose disk is full soon takes no changes";
    let below = |(share, bytes): (u64, u64)| free < bytes || (free / 100 < whole / 10_000 * share && free < 50 << 30);
    match (below(TOO_LOW), below(LOW)) {
        (true, _) => Check::failed("storage", text, advice),
        (_, true) => Check::warning("storage", text, advice),
        _ => Check::ok("storage", text),
    }
}

fn judge_files(root: &Path, free: u64, whole: u64) -> Check {
    // File systems without a fixed number of inodes report 0.
    if whole == 0 {
        return Check::ok("inodes", "this file system does not run out of them");
    }
    let text = format!("{free} of {whole} inodes are free below {}", root.display());
    let advice = "many small files fill the file system: remove images and volumes that are not needed";
    match free.saturating_mul(100) / whole {
        share if share < TOO_LOW.0 => Check::failed("inodes", text, advice),
        share if share < LOW.0 => Check::warning("inodes", text, advice),
        _ => Check::ok("inodes", text),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn old_kernels_and_unreadable_versions_are_reported() {
        let outcome = |release: &str| judge_version(release).outcome;
        assert_eq!([outcome("6.12.1-amd64"), outcome("5.16.0"), outcome("10.0")], [Outcome::Ok; 3]);
        assert_eq!([outcome("5.15.0-generic"), outcome("4.19.1")], [Outcome::Failed; 2]);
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

    #[test]
    fn free_space_is_judged_by_share_and_by_size() {
        let gib = |n: u64| n << 30;
        let space = |free, whole| judge_space(Path::new("/x"), free, whole).outcome;
        assert_eq!(space(gib(40), gib(100)), Outcome::Ok);
        assert_eq!(space(gib(60), gib(1000)), Outcome::Ok, "60 GiB are enough whatever the share");
        assert_eq!(space(gib(5), gib(100)), Outcome::Warning);
        assert_eq!(space(gib(1), gib(100)), Outcome::Failed);
        assert_eq!(space(gib(1), gib(4)), Outcome::Warning);
        assert_eq!(space(100 << 20, gib(1)), Outcome::Failed);
        assert_eq!(space(0, 0), Outcome::Failed);
        let files = |free, whole| judge_files(Path::new("/x"), free, whole).outcome;
        assert_eq!([files(0, 0), files(50, 100)], [Outcome::Ok; 2]);
        assert_eq!((files(5, 100), files(1, 100)), (Outcome::Warning, Outcome::Failed));
    }

    #[test]
    fn the_fuller_of_two_disks_is_reported() {
        let judged = |root: u64, volumes: u64| {
            let mut checks = vec![judge_space(Path::new("/x"), root << 30, 100 << 30)];
            add_check_of_volumes(&mut checks, judge_space(Path::new("/x/volumes"), volumes << 30, 100 << 30));
            (checks.len(), checks[0].outcome, checks[0].advice.contains("--volumes-on-xfs"))
        };
        assert_eq!(judged(40, 40), (1, Outcome::Ok, false));
        assert_eq!(judged(40, 5), (1, Outcome::Warning, true));
        assert_eq!(judged(1, 5), (1, Outcome::Failed, false));
    }

    #[test]
    fn a_long_pause_names_the_command_only_where_it_helps() {
        let [length, limit] = [3, 5].map(std::time::Duration::from_secs);
        let pauses = [("db".to_owned(), LongPause { length, limit, at: skep_proto::model::Timestamp(0) })].into();
        let names_it = |clones| judge_pauses(&pauses, || clones).unwrap().advice.contains("--volumes-on-xfs");
        assert_eq!([false, true].map(names_it), [true, false]);
        assert_eq!(judge_pauses(&BTreeMap::new(), || false), None);
    }

    #[test]
    fn available_memory_is_judged_by_share_and_by_size() {
        let judged = |available: u64, whole: u64| {
            let text = format!("MemTotal: {} kB\nMemFree: 1 kB\nMemAvailable:   {} kB\n", whole << 10, available << 10);
            judge_memory(&text).unwrap().outcome
        };
        assert_eq!([judged(200, 1024), judged(600, 65_536)], [Outcome::Ok; 2]);
        assert_eq!([judged(90, 1024), judged(400, 65_536)], [Outcome::Warning; 2]);
        assert_eq!([judged(20, 1024), judged(100, 65_536)], [Outcome::Failed; 2]);
        assert_eq!(judge_memory("MemTotal: many"), None);
    }
}
