//! Checks of the disks for the root directory and for volumes.

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use skep_proto::model::doctor::{Check, Outcome};
use skep_proto::quantity;

use super::Resources;
use super::disk_users::{DiskUser, Kind};

struct FreeSpace {
    percent: u64,
    bytes: u64,
}

/// Limits of free space for a warning and for a failure.
const LOW: FreeSpace = FreeSpace { percent: 10, bytes: 2 << 30 };
const TOO_LOW: FreeSpace = FreeSpace { percent: 2, bytes: 256 << 20 };
/// Below both of these values a node takes no new tasks.
const FULL: FreeSpace = FreeSpace { percent: 5, bytes: 256 << 20 };
const FULL_INODES: u64 = 100;

/// `users` returns what is on the disk of a folder; it is called only for one with little room.
pub fn check(root: &Path, users: impl Fn(&Path) -> Vec<DiskUser>, found: &mut Resources) {
    for dir in [Some(root.to_owned()), volumes_apart(root)].into_iter().flatten() {
        if is_read_only(&dir) {
            let seen =
                format!("the file system of {} is read-only, probably after an error of its disk", dir.display());
            found.checks.retain(|check| check.name != "storage");
            found.checks.push(Check::failed(
                "storage",
                seen,
                "read the kernel's log (dmesg), and repair or replace the disk",
            ));
            found.is_disk_full = true;
            return;
        }
        found.is_disk_full |= is_full(&dir);
        for mut check in storage(&dir) {
            if check.outcome != Outcome::Ok {
                found.culprits.extend(blame(&mut check, users(&dir)));
            }
            if dir == root {
                found.checks.push(check);
            } else {
                add_check_of_volumes(&mut found.checks, check);
            }
        }
    }
}

/// Adds the largest users to a check, with the advice for the first. Returns that one.
fn blame(check: &mut Check, mut users: Vec<DiskUser>) -> Option<String> {
    let is_of_files = check.name == "inodes";
    let size = |user: &DiskUser| if is_of_files { user.files } else { user.bytes };
    users.sort_by_key(|user| std::cmp::Reverse(size(user)));
    let first = users.first()?;
    let show = |user: &DiskUser| {
        let least = if user.is_partial { "at least " } else { "" };
        if is_of_files {
            return format!("{} ({least}{} files)", user.kind, user.files);
        }
        let file = user.largest_file.as_ref().map(|file| format!(", mostly {file}")).unwrap_or_default();
        format!("{} ({least}{}{file})", user.kind, quantity::bytes(user.bytes))
    };
    check.seen += &super::largest(users.iter().map(show));
    let safe = match &first.kind {
        Kind::Layer(name) => format!("see what it has written (skep diff {name}), and empty logs and caches there"),
        Kind::Logs(name) => format!("give the logs of {name} a max-size"),
        Kind::Volume(name) => format!("move the volume to a node with more room (skep volume move {name} NODE)"),
        Kind::Bind(_) | Kind::Rest => "find the files on the node (du -xh / | sort -h)".to_owned(),
        Kind::Images => {
            "on the node, remove what builds and pulls have left (skep builder prune, skep image prune)".to_owned()
        }
        Kind::Own(_) => return Some(first.kind.to_string()),
    };
    check.advice = format!("{safe}, or {}", check.advice);
    Some(first.kind.to_string())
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
        check.advice += "; `skep daemon --volumes-on-xfs SIZE` on the node grows the file volumes.xfs";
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

/// It writes nothing, since that would wait for a disk that hangs.
fn is_read_only(dir: &Path) -> bool {
    let mounts = std::fs::read_to_string("/proc/self/mountinfo").unwrap_or_default();
    rustix::fs::statvfs(dir).is_ok_and(|fs| fs.f_flag.contains(rustix::fs::StatVfsMountFlags::RDONLY))
        || dir.metadata().is_ok_and(|found| has_stopped_writing(&mounts, found.dev()))
}

/// Since Linux 6.15, ext4 shows that by an option of its own, and stays mounted for writing.
fn has_stopped_writing(mountinfo: &str, device: u64) -> bool {
    let device = format!("{}:{}", rustix::fs::major(device), rustix::fs::minor(device));
    let mut own = mountinfo.lines().filter(|line| line.split(' ').nth(2) == Some(&device));
    own.any(|line| line.rsplit(' ').next().is_some_and(|all| all.split(',').any(|option| option == "emergency_ro")))
}

fn is_full(dir: &Path) -> bool {
    rustix::fs::statvfs(dir).is_ok_and(|fs| {
        let free = fs.f_bavail.saturating_mul(fs.f_frsize);
        let whole = fs.f_blocks.saturating_mul(fs.f_frsize);
        free < FULL.bytes.min(whole / 100 * FULL.percent) || (fs.f_files > 0 && fs.f_favail < FULL_INODES)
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
    let advice = "give the disk more room; a manager whose disk is full soon takes no changes";
    let below =
        |limit: FreeSpace| free < limit.bytes || (free / 100 < whole / 10_000 * limit.percent && free < 50 << 30);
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
    let advice = "give the disk more room, which adds inodes";
    match free.saturating_mul(100) / whole {
        share if share < TOO_LOW.percent => Check::failed("inodes", text, advice),
        share if share < LOW.percent => Check::warning("inodes", text, advice),
        _ => Check::ok("inodes", text),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ext4_after_an_error_is_read_only() {
        let mounts =
            "40 1 7:0 / /a rw,relatime - ext4 /dev/loop0 rw,emergency_ro\n41 1 7:1 / /b rw - ext4 /dev/loop1 rw\n";
        assert_eq!([0, 1].map(|minor| has_stopped_writing(mounts, rustix::fs::makedev(7, minor))), [true, false]);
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
    fn a_log_in_a_layer_is_named_and_nothing_is_to_be_pruned() {
        let user = |kind, gib: u64| DiskUser { bytes: gib << 30, ..DiskUser::new(kind) };
        let layer = DiskUser { largest_file: Some("/app.log".into()), ..user(Kind::Layer("web".into()), 7) };
        let mut check = judge_space(Path::new("/x"), 0, 10 << 30);
        blame(&mut check, vec![user(Kind::Volume("db".into()), 1), layer, user(Kind::Images, 2)]);
        assert!(check.seen.contains("largest are container web (7") && check.seen.contains("/app.log"), "{check:?}");
        assert!(check.advice.contains("skep diff web") && !check.advice.contains("prune"), "{check:?}");
    }
}
