//! Compares the read-only paths of a project on this node with the copies that were sent to other nodes.

use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::fs::{self, File};
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use skep_proto::digest::DigestReader;
use skep_proto::glob::Ignore;
use skep_proto::model::sent_files::{Content, Entry, GIT, IGNORE_FILE, Listing, SentFiles, join};
use skep_proto::text::decode;

use crate::NodeEngine;

impl NodeEngine {
    /// A path that cannot be compared does not count.
    pub(super) async fn edited_originals(&self, all: Vec<SentFiles>) -> BTreeSet<String> {
        let mut edited = BTreeSet::new();
        for SentFiles { parts, original, .. } in all {
            for part in &parts {
                let Ok(sent) = self.runner.images.sent_listing(&part.image).await else { continue };
                let root: PathBuf = Path::new(&original).join(&part.at).components().collect();
                let nested = parts.iter().map(|other| Path::new(&original).join(&other.at)).collect();
                let original = Original { root, path: part.path.clone(), nested };
                if let Ok(Ok(Some(file))) = skep_io::task::spawn_blocking(move || original.edited(&sent)).await {
                    edited.insert(file.display().to_string());
                }
            }
        }
        edited
    }
}

struct Original {
    root: PathBuf,
    /// As the Compose file has it.
    path: String,
    /// Mounted paths, which are compared on their own.
    nested: Vec<PathBuf>,
}

impl Original {
    fn place(&self, name: &[u8]) -> PathBuf {
        if name.is_empty() { self.root.clone() } else { self.root.join(OsStr::from_bytes(name)) }
    }

    /// The first file that differs.
    fn edited(&self, sent: &Listing) -> io::Result<Option<PathBuf>> {
        // An apply leaves a missing path as it is, so it would be no way out.
        fs::metadata(&self.root)?;
        for (name, entry) in &sent.0 {
            if !has(&self.place(name), entry)? {
                return Ok(Some(self.place(name)));
            }
        }
        if self.root.is_dir() { self.new_file(sent) } else { Ok(None) }
    }

    fn new_file(&self, sent: &Listing) -> io::Result<Option<PathBuf>> {
        // A folder outside the project has its own patterns.
        let inside = self.path.strip_prefix("./").unwrap_or_default();
        let project = self.root.ancestors().nth(Path::new(inside).components().count()).unwrap_or(&self.root);
        let file = project.join(IGNORE_FILE);
        let content = fs::read(&file).unwrap_or_default();
        let text = decode(&content).map_err(|why| io::Error::other(format!("{}: {why}", file.display())))?;
        let ignore = Ignore::new(&Ignore::lines(&text)).map_err(io::Error::other)?;
        let mut folders = vec![Vec::new()];
        while let Some(folder) = folders.pop() {
            for entry in fs::read_dir(self.place(&folder))? {
                let entry = entry?;
                let name = join(&folder, entry.file_name().as_bytes());
                let kind = entry.file_type()?;
                // Editors leave backups and swap files.
                let is_left_out = entry.file_name().as_bytes() == GIT
                    || name.ends_with(b"~")
                    || name.ends_with(b".swp")
                    || self.nested.contains(&entry.path())
                    || ignore.excludes(&join(inside.as_bytes(), &name));
                if is_left_out {
                    continue;
                }
                if kind.is_dir() {
                    folders.push(name);
                } else if (kind.is_file() || kind.is_symlink()) && !sent.0.contains_key(&name) {
                    return Ok(Some(entry.path()));
                }
            }
        }
        Ok(None)
    }
}

fn has(path: &Path, sent: &Entry) -> io::Result<bool> {
    let is_like =
        |own: fs::Metadata, size| own.is_file() && own.len() == size && own.mode() & 0o777 == sent.mode & 0o777;
    Ok(match &sent.content {
        Content::Directory => path.is_dir(),
        Content::Link(target) => fs::read_link(path).is_ok_and(|own| own.as_os_str().as_bytes() == target),
        Content::File { size, .. } if !fs::metadata(path).is_ok_and(|own| is_like(own, *size)) => false,
        Content::File { digest, .. } => {
            let mut reader = DigestReader::new(File::open(path)?);
            io::copy(&mut reader, &mut io::sink())?;
            reader.finish().0 == *digest
        }
    })
}

#[cfg(test)]
mod tests {
    use skep_proto::digest::Digest;
    use skep_proto::model::sent_files::Tracking;

    use super::*;

    #[test]
    fn changed_new_and_deleted_files_are_edits_and_ignored_ones_are_not() {
        let project = tempfile::tempdir().unwrap();
        let original = Original { root: project.path().join("conf"), path: "./conf".into(), nested: Vec::new() };
        let entry = |content| Entry { content, mode: 0o644, uid: 0, gid: 0, mtime: 0, tracking: Tracking::Untracked };
        let file = Content::File { size: 4, digest: Digest::of(b"open") };
        let sent = Listing([(Vec::new(), entry(Content::Directory)), (b"site".to_vec(), entry(file))].into());
        let after = |name: &str, text: &str| {
            fs::write(project.path().join(name), text).unwrap();
            fs::set_permissions(project.path().join(name), std::os::unix::fs::PermissionsExt::from_mode(0o644))
                .unwrap();
            original.edited(&sent).unwrap().is_some()
        };
        fs::create_dir(&original.root).unwrap();
        assert_eq!(original.edited(&sent).unwrap(), Some(original.root.join("site")));
        assert!(after("conf/site", "shut"));
        assert!(!after("conf/site", "open"));
        assert!(!after("conf/.site.swp", ""));
        assert!(after("conf/notes", ""));
        assert!(!after(IGNORE_FILE, "conf/notes"));
    }
}
