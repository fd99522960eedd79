//! Keeps the commands that are due after a backup on disk, so that they also run if the daemon is killed during it.

use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fs, io};

use serde::{Deserialize, Serialize};
use skep_io::file::{self, Kind};

/// Its file is named by the id of its container.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PendingHook {
    pub container: String,
    pub service: String,
    pub command: String,
    pub timeout: Duration,
}

impl PendingHook {
    /// Blocks. The command may contain a password.
    pub fn store(&self, folder: &Path) -> io::Result<PathBuf> {
        let path = folder.join(&self.container);
        fs::create_dir_all(folder)?;
        file::replace(&path, &serde_json::to_vec(self)?, Kind::Secret)?;
        Ok(path)
    }

    /// Blocks. A file that was not written whole is skipped: its backup had not begun.
    pub fn load_all(folder: &Path) -> Vec<(Self, PathBuf)> {
        let paths = fs::read_dir(folder).into_iter().flatten().flatten().map(|entry| entry.path());
        paths.filter_map(|path| Some((serde_json::from_slice::<Self>(&fs::read(&path).ok()?).ok()?, path))).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_next_daemon_finds_a_stored_command() {
        let root = tempfile::tempdir().unwrap();
        let folder = root.path().join("hooks");
        assert!(PendingHook::load_all(&folder).is_empty());
        let hook = PendingHook {
            container: "c1".into(),
            service: "db".into(),
            command: "unlock".into(),
            timeout: Duration::from_secs(5),
        };
        let path = hook.store(&folder).unwrap();
        fs::write(folder.join("c2.new"), "{").unwrap();
        assert_eq!(PendingHook::load_all(&folder), [(hook, path)]);
    }
}
