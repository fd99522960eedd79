//! Finds what fills a disk, within a time limit.

use std::collections::{BTreeMap, HashSet, VecDeque};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fmt, fs};

use parking_lot::Mutex;
use skep_proto::text::clip;
use tokio::time::Instant;

/// Longer counts are cut short. All folders get the same share of it.
const COUNTING: Duration = Duration::from_secs(4);
/// Entries that are read in one turn.
const TURN: usize = 256;
/// A count is repeated after this time if the disk's use has changed by 1 %.
const RECOUNT_CHANGED: Duration = Duration::from_secs(20);
const RECOUNT_UNCHANGED: Duration = Duration::from_secs(3600);

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    /// What a container has written to its own file system.
    Layer(String),
    Logs(String),
    Volume(String),
    Bind(PathBuf),
    Images,
    /// Another folder of the daemon.
    Own(PathBuf),
    Rest,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DiskUser {
    pub kind: Kind,
    /// On the disk, so without the holes of sparse files.
    pub bytes: u64,
    pub files: u64,
    /// In a layer, the file that has more than half of the bytes.
    pub largest_file: Option<String>,
    pub is_partial: bool,
}

/// The last count of each disk.
#[derive(Default)]
pub struct DiskUsers(Mutex<BTreeMap<PathBuf, Count>>);

struct Count {
    at: Instant,
    /// Bytes and inodes.
    used: [u64; 2],
    users: Vec<DiskUser>,
}

struct Walk {
    user: DiskUser,
    top: PathBuf,
    open: Option<fs::ReadDir>,
    /// Breadth first, since large files are seldom deep.
    folders: VecDeque<PathBuf>,
    largest: (u64, PathBuf),
}

impl DiskUser {
    pub fn new(kind: Kind) -> Self {
        Self { kind, bytes: 0, files: 0, largest_file: None, is_partial: false }
    }
}

impl DiskUsers {
    /// The users of the disk that has `dir`. Blocks.
    pub fn of(&self, dir: &Path, folders: impl FnOnce() -> BTreeMap<PathBuf, Kind>) -> Vec<DiskUser> {
        let mut counts = self.0.lock();
        let (Ok(disk), Ok(found)) = (rustix::fs::statvfs(dir), dir.metadata()) else { return Vec::new() };
        let used =
            [disk.f_blocks.saturating_sub(disk.f_bfree) * disk.f_frsize, disk.f_files.saturating_sub(disk.f_ffree)];
        if let Some(last) = counts.get(dir) {
            let has_changed = last.used.iter().zip(used).any(|(before, now)| before.abs_diff(now) > now / 100);
            if last.at.elapsed() < if has_changed { RECOUNT_CHANGED } else { RECOUNT_UNCHANGED } {
                return last.users.clone();
            }
        }
        let mut users = count(&folders(), found.dev());
        if !users.iter().any(|user| user.is_partial) {
            let bytes = used[0].saturating_sub(users.iter().map(|user| user.bytes).sum());
            let files = used[1].saturating_sub(users.iter().map(|user| user.files).sum());
            users.push(DiskUser { bytes, files, ..DiskUser::new(Kind::Rest) });
        }
        counts.insert(dir.to_owned(), Count { at: Instant::now(), used, users: users.clone() });
        users
    }
}

/// A folder within another one counts only for its own kind.
fn count(folders: &BTreeMap<PathBuf, Kind>, device: u64) -> Vec<DiskUser> {
    let mut walks = BTreeMap::new();
    for (dir, kind) in folders.iter().filter(|(dir, _)| is_on(dir, device)) {
        let new = Walk {
            user: DiskUser::new(kind.clone()),
            top: dir.clone(),
            open: None,
            folders: Default::default(),
            largest: Default::default(),
        };
        walks.entry(kind).or_insert(new).folders.push_back(dir.clone());
    }
    let began = Instant::now();
    let mut linked = HashSet::new();
    while walks.values().any(Walk::has_more) && began.elapsed() < COUNTING {
        for walk in walks.values_mut() {
            for _ in 0..TURN {
                let Some(path) = walk.next() else { break };
                if !folders.contains_key(&path)
                    && is_on(&path, device)
                    && let Ok(found) = path.symlink_metadata()
                    && (found.is_dir() || found.nlink() == 1 || linked.insert(found.ino()))
                {
                    walk.add(path, &found);
                }
            }
        }
    }
    walks.into_values().map(Walk::finish).collect()
}

/// Does not ask the server of a network file system, which may hang.
fn is_on(path: &Path, device: u64) -> bool {
    use rustix::fs::{AtFlags, CWD, StatxFlags, makedev, statx};
    let flags = AtFlags::STATX_DONT_SYNC | AtFlags::NO_AUTOMOUNT | AtFlags::SYMLINK_NOFOLLOW;
    statx(CWD, path, flags, StatxFlags::empty())
        .is_ok_and(|found| makedev(found.stx_dev_major, found.stx_dev_minor) == device)
}

impl Walk {
    fn has_more(&self) -> bool {
        self.open.is_some() || !self.folders.is_empty()
    }

    /// What disappears during the walk is skipped.
    fn next(&mut self) -> Option<PathBuf> {
        loop {
            if let Some(Ok(entry)) = self.open.as_mut().and_then(Iterator::next) {
                return Some(entry.path());
            }
            self.open = None;
            self.open = fs::read_dir(self.folders.pop_front()?).ok();
        }
    }

    fn add(&mut self, path: PathBuf, found: &fs::Metadata) {
        let bytes = found.blocks() * 512;
        self.user.bytes += bytes;
        self.user.files += 1;
        if found.is_dir() {
            self.folders.push_back(path);
        } else if bytes > self.largest.0 {
            self.largest = (bytes, path);
        }
    }

    fn finish(mut self) -> DiskUser {
        if matches!(self.user.kind, Kind::Layer(_))
            && self.largest.0 > self.user.bytes / 2
            && let Ok(path) = self.largest.1.strip_prefix(&self.top)
        {
            self.user.largest_file = Some(format!("/{}", clip(&path.to_string_lossy())));
        }
        DiskUser { is_partial: self.has_more(), ..self.user }
    }
}

impl fmt::Display for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Layer(name) => write!(f, "container {name}"),
            Self::Logs(name) => write!(f, "the logs of {name}"),
            Self::Volume(name) => write!(f, "volume {name}"),
            Self::Bind(path) | Self::Own(path) => path.display().fmt(f),
            Self::Images => f.write_str("images and the build cache"),
            Self::Rest => f.write_str("other files of the host"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_block_counts_once_and_for_the_innermost_folder() {
        let dir = tempfile::tempdir().unwrap();
        let own = dir.path().to_owned();
        let layer = dir.path().join("upper");
        fs::create_dir_all(layer.join("var")).unwrap();
        let noise = |mib: usize| (0..mib << 17).flat_map(|_| rand::random::<u64>().to_le_bytes()).collect::<Vec<_>>();
        fs::write(layer.join("var/app.log"), noise(2)).unwrap();
        fs::File::create(layer.join("sparse")).unwrap().set_len(1 << 30).unwrap();
        fs::write(own.join("log"), noise(1)).unwrap();
        fs::hard_link(own.join("log"), own.join("again")).unwrap();
        let folders = [(own, Kind::Logs("a".into())), (layer, Kind::Layer("a".into()))].into();
        let users = count(&folders, dir.path().metadata().unwrap().dev()).into_iter();
        let found: Vec<_> = users.map(|user| (user.bytes >> 20, user.files, user.largest_file)).collect();
        assert_eq!(found, [(2, 3, Some("/var/app.log".into())), (1, 1, None)]);
    }
}
