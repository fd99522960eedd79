//! Digests of files that were read before: an unchanged context is not read again.

use std::collections::HashMap;
use std::time::{Duration, SystemTime};

use parking_lot::Mutex;
use rustix::fs::Stat;

/// Files in memory, about 100 bytes each.
const MAX_FILES: usize = 100_000;
/// Two writes within this time can leave the same time of change: the kernel's clock for files ticks every 10 ms or faster.
const TICK: Duration = Duration::from_millis(20);

/// The content of a file at one time. Every write gives it a new time of change, which programs cannot set (stat(2)).
#[derive(Debug, PartialEq, Eq, Hash)]
struct Version {
    device: u64,
    inode: u64,
    size: i64,
    changed: (i64, i64),
}

impl Version {
    /// Whether a later write has another version.
    fn is_final(&self) -> bool {
        let seconds = u64::try_from(self.changed.0);
        let nanos = u32::try_from(self.changed.1);
        let (Ok(seconds), Ok(nanos)) = (seconds, nanos) else { return false };
        let changed = SystemTime::UNIX_EPOCH + Duration::new(seconds, nanos);
        changed.elapsed().is_ok_and(|age| age > TICK)
    }
}

/// Digests of contents, by version.
#[derive(Debug, Default)]
pub struct KnownFiles(Mutex<HashMap<Version, [u8; 32]>>);

impl KnownFiles {
    /// The content's digest; `read` computes it unless it is known.
    pub fn digest<E>(&self, stat: &Stat, read: impl FnOnce() -> Result<[u8; 32], E>) -> Result<[u8; 32], E> {
        let version = Version {
            device: stat.st_dev,
            inode: stat.st_ino,
            size: stat.st_size,
            changed: (stat.st_ctime, i64::try_from(stat.st_ctime_nsec).unwrap_or_default()),
        };
        if let Some(known) = self.0.lock().get(&version) {
            return Ok(*known);
        }
        let is_final = version.is_final();
        let digest = read()?;
        if !is_final {
            return Ok(digest);
        }
        let mut files = self.0.lock();
        if files.len() >= MAX_FILES {
            // Most are of folders that are gone.
            files.clear();
        }
        files.insert(version, digest);
        Ok(digest)
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn a_file_is_read_again_after_a_change_only() {
        let dir = tempfile::tempdir().unwrap();
        let known = KnownFiles::default();
        let path = dir.path().join("a");
        let mut reads = 0;
        let mut digest = |size: i64| {
            fs::write(&path, vec![1; usize::try_from(size).unwrap()]).unwrap();
            std::thread::sleep(2 * TICK);
            let stat = rustix::fs::stat(&path).unwrap();
            for _ in 0..2 {
                let read = || {
                    reads += 1;
                    Ok::<_, !>([reads; 32])
                };
                known.digest(&stat, read).unwrap();
            }
            reads
        };
        assert_eq!([digest(5000), digest(5000), digest(1)], [1, 2, 3]);
    }

    #[test]
    fn a_file_that_has_just_changed_may_change_again_at_the_same_time() {
        let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap();
        let version = |changed: Duration| {
            let changed = (changed.as_secs().cast_signed(), changed.subsec_nanos().into());
            Version { device: 1, inode: 1, size: 1, changed }
        };
        assert!(!version(now).is_final() && !version(now + TICK).is_final() && version(now - 2 * TICK).is_final());
    }
}
