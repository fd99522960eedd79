//! Puts the first content into an empty volume, so that no crash leaves only a part of it.
//!
//! The content is made in a folder of the volume, flushed, marked as complete by a rename, and then moved up. The next
//! container begins again or completes the move. No other file of the volume is ever removed or replaced.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

/// Begins the name of the folder while it is filled. The rest differs between nodes that share the volume.
const FILLING: &str = ".skep-filling-";
/// The name of the folder once its content is complete and flushed.
const FILLED: &str = ".skep-filled";

/// Whether the volume is empty, or its filling was interrupted.
pub fn is_due(volume: &Path) -> bool {
    let Ok(mut entries) = fs::read_dir(volume) else { return false };
    entries.all(|entry| entry.is_ok_and(|entry| is_filling(&entry))) || is_filled(volume)
}

fn is_filling(entry: &fs::DirEntry) -> bool {
    entry.file_name().as_encoded_bytes().starts_with(FILLING.as_bytes())
}

/// A container may have put a link there, which must not be followed.
fn is_filled(volume: &Path) -> bool {
    fs::symlink_metadata(volume.join(FILLED)).is_ok_and(|meta| meta.is_dir())
}

/// Fills the volume if that [`is_due`]. `make` gets an empty folder. Blocks, also while another container fills it.
pub fn fill(volume: &Path, make: impl FnOnce(&Path) -> io::Result<()>) -> io::Result<()> {
    let directory = fs::File::open(volume)?;
    directory.lock()?;
    if !is_due(volume) {
        return Ok(());
    }
    if !is_filled(volume) {
        let folder = new_folder(volume)?;
        if let Err(error) = make(&folder) {
            // What remains is removed by the next attempt.
            let _ = fs::remove_dir_all(&folder);
            return Err(error);
        }
        rustix::fs::syncfs(&directory)?;
        fs::rename(folder, volume.join(FILLED))?;
    }
    move_up(volume, &directory)?;
    directory.sync_all()
}

/// Removes the folders of interrupted attempts, and creates a new one.
fn new_folder(volume: &Path) -> io::Result<PathBuf> {
    let own = volume.join(format!("{FILLING}{:016x}", rand::random::<u64>()));
    let entries = fs::read_dir(volume)?.collect::<io::Result<Vec<_>>>()?;
    for earlier in entries.iter().filter(|entry| is_filling(entry)) {
        // Renamed first, so that a node which is still filling it fails, and completes nothing.
        fs::rename(earlier.path(), &own)?;
        fs::remove_dir_all(&own)?;
    }
    fs::create_dir(&own)?;
    Ok(own)
}

fn move_up(volume: &Path, directory: &fs::File) -> io::Result<()> {
    let flags = rustix::fs::OFlags::DIRECTORY | rustix::fs::OFlags::NOFOLLOW | rustix::fs::OFlags::CLOEXEC;
    let filled = rustix::fs::openat(directory, FILLED, flags, rustix::fs::Mode::empty())?;
    let entries = fs::read_dir(volume.join(FILLED))?.collect::<io::Result<Vec<_>>>()?;
    for name in entries.iter().map(fs::DirEntry::file_name) {
        if fs::symlink_metadata(volume.join(&name)).is_err() {
            rustix::fs::renameat(&filled, &name, directory, &name)?;
        }
    }
    fs::remove_dir_all(volume.join(FILLED))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn make(folder: &Path) -> io::Result<()> {
        ["a", "b"].into_iter().try_for_each(|name| fs::write(folder.join(name), "image"))
    }

    /// Fills a volume that has these files, and returns its names and their content.
    fn filled(files: &[(&str, &str)]) -> Vec<String> {
        let volume = tempfile::tempdir().unwrap();
        for (name, content) in files {
            let path = volume.path().join(name);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, content).unwrap();
        }
        fill(volume.path(), make).unwrap();
        let describe = |entry: fs::DirEntry| {
            format!("{} {}", entry.file_name().display(), fs::read_to_string(entry.path()).unwrap())
        };
        let mut found: Vec<_> = fs::read_dir(volume.path()).unwrap().map(|entry| describe(entry.unwrap())).collect();
        found.sort();
        found
    }

    #[test]
    fn a_crash_at_any_step_leads_to_the_whole_content() {
        let crashes: [&[(&str, &str)]; 4] = [
            &[],
            &[(".skep-filling-1/a", "ima")],
            &[(".skep-filled/a", "image"), (".skep-filled/b", "image")],
            &[("a", "image"), (".skep-filled/b", "image")],
        ];
        for files in crashes {
            assert_eq!(filled(files), ["a image", "b image"], "{files:?}");
        }
    }

    #[test]
    fn what_a_container_has_written_stays() {
        assert_eq!(filled(&[("a", "own")]), ["a own"]);
        assert_eq!(
            filled(&[("a", "own"), (".skep-filled/a", "image"), (".skep-filled/b", "image")]),
            ["a own", "b image"]
        );
    }

    #[test]
    fn a_failed_copy_leaves_the_volume_empty() {
        let volume = tempfile::tempdir().unwrap();
        let fail = |folder: &Path| make(folder).and(Err(io::ErrorKind::StorageFull.into()));
        assert!(fill(volume.path(), fail).is_err());
        assert_eq!(fs::read_dir(volume.path()).unwrap().count(), 0);
    }
}
