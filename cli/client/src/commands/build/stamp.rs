//! Names the state of a folder without reading its files, so that a daemon can use the copy that it has kept.

use std::fs::{self, Metadata};
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use skep_proto::digest::{Digest, Hasher};
use skep_proto::glob::Ignore;

/// A folder with fewer files and bytes is sent in less time than a question about it may take.
const MANY_FILES: usize = 200;
const MANY_BYTES: u64 = 4 << 20;
/// Seconds within which two writes can leave the same time of change, on a file system with coarse times.
const TICK: i64 = 2;

/// What is packed into a build's archive.
pub struct Selection<'a> {
    pub folder: &'a Path,
    pub ignore: &'a Ignore,
    /// Files that are sent even if they are excluded.
    pub kept: &'a [String],
    /// Files with their content that are not in the folder.
    pub added: &'a [(String, Vec<u8>)],
}

#[derive(Default)]
struct Stamp {
    hasher: Hasher,
    files: usize,
    bytes: u64,
    last_change: i64,
}

impl Selection<'_> {
    /// `PLACE/STAMP`. Every write gives a file a new time of change, which programs cannot set (stat(2)), and so gives
    /// another stamp. `None` if the folder is small, has changed just before `now`, or cannot be read.
    pub fn key(&self, now: jiff::Timestamp) -> Option<String> {
        let stamp = self.stamp().ok()?;
        let is_large = stamp.files >= MANY_FILES || stamp.bytes >= MANY_BYTES;
        if !is_large || now.as_second() - stamp.last_change <= TICK {
            return None;
        }
        let host = rustix::system::uname();
        let place = Digest::of(format!("{:?} {:?} {:?}", host.nodename(), self.folder, self.kept).as_bytes());
        Some(format!("{}/{}", place.hex(), stamp.hasher.finish().hex()))
    }

    fn stamp(&self) -> io::Result<Stamp> {
        let mut stamp = Stamp::default();
        stamp.hasher.update(format!("{} {:?}", env!("CARGO_PKG_VERSION"), self.added).as_bytes());
        for name in self.kept {
            if let Ok(found) = fs::symlink_metadata(self.folder.join(name)) {
                stamp.add(Path::new(name), &found);
            }
        }
        let mut pending = vec![PathBuf::new()];
        while let Some(parent) = pending.pop() {
            let mut entries = fs::read_dir(self.folder.join(&parent))?.collect::<io::Result<Vec<_>>>()?;
            entries.sort_by_cached_key(fs::DirEntry::file_name);
            for entry in entries {
                let path = parent.join(entry.file_name());
                let is_folder = entry.file_type()?.is_dir();
                let is_excluded = self.ignore.excludes(path.as_os_str().as_bytes());
                if is_excluded && !(is_folder && self.ignore.has_exceptions()) {
                    continue;
                }
                stamp.hasher.update(&[is_excluded.into()]);
                stamp.add(&path, &entry.metadata()?);
                if is_folder {
                    pending.push(path);
                }
            }
        }
        Ok(stamp)
    }
}

impl Stamp {
    fn add(&mut self, path: &Path, found: &Metadata) {
        self.hasher.update(path.as_os_str().as_bytes());
        self.hasher.update(&[0]);
        self.hasher.update([found.ino(), found.size(), found.mode().into()].map(u64::to_le_bytes).as_flattened());
        let times = [found.mtime(), found.mtime_nsec(), found.ctime(), found.ctime_nsec()];
        self.hasher.update(times.map(i64::to_le_bytes).as_flattened());
        self.files += 1;
        self.bytes = self.bytes.saturating_add(found.size());
        self.last_change = self.last_change.max(found.ctime());
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::os::unix::fs::PermissionsExt;
    use std::time::{Duration, UNIX_EPOCH};

    use super::*;

    #[test]
    fn each_change_of_what_is_sent_gives_another_stamp() {
        let root = tempfile::tempdir().unwrap();
        let at = |name: &str| root.path().join(name);
        let write = |name: &str, text: &str| {
            fs::write(at(name), text).unwrap();
            fs::File::open(at(name)).unwrap().set_modified(UNIX_EPOCH).unwrap();
        };
        let key_at = |now, patterns: &str, added: &[(String, Vec<u8>)]| {
            let ignore = &Ignore::new(&Ignore::lines(patterns)).unwrap();
            Selection { folder: root.path(), ignore, kept: &["Dockerfile".into()], added }.key(now)
        };
        let later = jiff::Timestamp::now() + Duration::from_secs(3600);
        let key = || key_at(later, "Dockerfile\nlog", &[]).unwrap();
        fs::create_dir(at("src")).unwrap();
        ["Dockerfile", "src/version", "log"].into_iter().for_each(|name| write(name, "1"));
        assert_eq!(key_at(later, "", &[]), None);
        fs::File::create(at("large")).unwrap().set_len(MANY_BYTES).unwrap();
        let changed = jiff::Timestamp::from_second(at("large").metadata().unwrap().ctime()).unwrap();
        assert_eq!(key_at(changed, "", &[]), None);

        let first = key();
        write("log", "2");
        assert_eq!(key(), first);
        let mut keys = vec![first];
        let before = at("src/version").metadata().map(|found| (found.ctime(), found.ctime_nsec())).unwrap();
        while at("src/version").metadata().is_ok_and(|found| (found.ctime(), found.ctime_nsec()) == before) {
            write("src/version", "2");
        }
        keys.push(key());
        write("Dockerfile", "22");
        keys.push(key());
        fs::set_permissions(at("src/version"), fs::Permissions::from_mode(0o755)).unwrap();
        keys.push(key());
        fs::remove_file(at("src/version")).unwrap();
        keys.push(key());
        keys.extend(key_at(later, "Dockerfile", &[]));
        keys.extend(key_at(later, "Dockerfile", &[("inline".into(), "FROM a".into())]));
        assert_eq!(keys.iter().collect::<BTreeSet<_>>().len(), 7);
    }
}
