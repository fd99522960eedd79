//! Keeps the last archive of each client's folder in the cache, so that an unchanged folder is not sent again.
//!
//! A copy serves one build at a time. Its stamp is written last, and removed first. It stays only if the build has
//! read the whole folder, as with `COPY . .`: other files of a project may be its secrets, which must not stay on a disk.

use std::fs;
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};

use skep_backend::build::ContextKey;

use super::context::LOCAL;
use super::work_dir::WorkDir;
use crate::files::{Cache, Folder};

pub struct KeptContext {
    folder: Folder,
    /// `build/`.
    root: PathBuf,
    is_used_whole: AtomicBool,
}

impl KeptContext {
    /// `None` while another build uses the copy of that place. Blocks.
    pub fn open(root: &Path, cache: &Cache, key: &ContextKey) -> io::Result<Option<Self>> {
        let (folder, is_shared) =
            cache.folder(LOCAL, &format!("archive\0{}", key.place), "local source for context")?;
        if is_shared {
            return Ok(None);
        }
        Ok(Some(Self { folder, root: root.to_owned(), is_used_whole: AtomicBool::new(false) }))
    }

    pub fn note_whole_use(&self) {
        self.is_used_whole.store(true, Ordering::Relaxed);
    }

    pub fn files(&self) -> PathBuf {
        self.folder.path.join("fs")
    }

    pub fn has(&self, key: &ContextKey) -> bool {
        fs::read(self.stamp()).is_ok_and(|stamp| stamp == key.stamp.as_bytes())
    }

    /// The earlier files are removed in the background.
    pub fn clear(&self) -> io::Result<()> {
        fs::write(self.stamp(), "")?;
        if self.files().exists() {
            let trash = WorkDir::new(&self.root)?;
            fs::rename(self.files(), trash.path().join("fs"))?;
        }
        fs::create_dir(self.files())?;
        fs::set_permissions(self.files(), fs::Permissions::from_mode(0o755))
    }

    /// The files are complete.
    pub fn confirm(&self, key: &ContextKey) -> io::Result<()> {
        fs::write(self.stamp(), &key.stamp)
    }

    fn stamp(&self) -> PathBuf {
        self.folder.path.join("stamp")
    }
}

impl Drop for KeptContext {
    fn drop(&mut self) {
        if !*self.is_used_whole.get_mut()
            && let Err(error) = self.clear()
        {
            tracing::warn!(path = %self.folder.path.display(), %error, "cannot remove the files of a build's context");
        }
    }
}
