//! Finds the volumes whose description cannot be read. They are not listed, and their name cannot be used again, so
//! that no container starts on an empty volume beside the data.

use std::fs;
use std::path::PathBuf;

use super::{METADATA, Metadata, PLUGGED, Volumes};

impl Volumes {
    /// Their directories, sorted. Blocks.
    pub fn unreadable(&self) -> Vec<PathBuf> {
        let mut found = Vec::new();
        for entry in fs::read_dir(&self.0.root).into_iter().flatten().flatten() {
            let name = entry.file_name().to_string_lossy().into_owned();
            if name.starts_with('.') || self.get(&name).is_ok() {
                continue;
            }
            // A volume that is just being created is not listed either, but has a valid description.
            let is_damaged = |file: &str| {
                let text = fs::read(entry.path().join(file));
                text.is_ok_and(|text| serde_json::from_slice::<Metadata>(&text).is_err())
            };
            if is_damaged(METADATA) || is_damaged(PLUGGED) {
                found.push(entry.path());
            }
        }
        found.sort();
        found
    }
}
