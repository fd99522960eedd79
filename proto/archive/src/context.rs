//! Packs a client's folder for `POST /build`.

use std::io::{self, Write};

use skep_proto::glob::Ignore;

use crate::unpack::{Entry, Kind};
use crate::{ArchiveError, Node, Packer, Walk};

/// Writes a folder without what `ignore` excludes. Files in `kept` are never left out, and those in `added`, (name,
/// content), need not be in the folder.
///
/// # Errors
/// [`ArchiveError`].
pub fn pack_context(
    folder: Option<&Node>,
    ignore: &Ignore,
    kept: &[String],
    added: &[(String, Vec<u8>)],
    out: impl Write,
) -> Result<(), ArchiveError> {
    let mut packer = Packer::new(out, None);
    let is_added = |path: &[u8]| added.iter().any(|(name, _)| name.as_bytes() == path);
    if let Some(folder) = folder {
        let mut walk = Walk::new(folder)?;
        // Directories above something that is not excluded.
        let mut waiting: Vec<(Vec<u8>, Node)> = Vec::new();
        let is_above_kept = |path: &[u8]| {
            kept.iter().any(|name| name.as_bytes().strip_prefix(path).is_some_and(|rest| rest.starts_with(b"/")))
        };
        while let Some(node) = walk.next_node()? {
            let path = walk.path().to_vec();
            waiting.retain(|(dir, _)| path.strip_prefix(&dir[..]).is_some_and(|rest| rest.starts_with(b"/")));
            if is_added(&path) {
                continue;
            }
            let is_excluded = ignore.excludes(&path) && !kept.iter().any(|name| name.as_bytes() == path);
            if is_excluded {
                if node.is_dir() && (ignore.has_exceptions() || is_above_kept(&path)) {
                    waiting.push((path, node.below(b"").map_err(io::Error::from)?));
                    walk.enter(node)?;
                }
                continue;
            }
            for (dir, node) in std::mem::take(&mut waiting) {
                packer.add(&node, &dir)?;
            }
            packer.add(&node, &path)?;
            if node.is_dir() {
                walk.enter(node)?;
            }
        }
    }
    let mut out = packer.into_writer();
    for (name, content) in added {
        out.begin(&Entry {
            path: name.clone().into_bytes(),
            link: Vec::new(),
            kind: Kind::File,
            mode: 0o600,
            uid: 0,
            gid: 0,
            mtime: (0, 0),
            device: (0, 0),
            size: content.len() as u64,
            xattrs: Vec::new(),
        })?;
        out.write_all(content)?;
    }
    out.finish()?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;
    use crate::open_folder;
    use crate::unpack::TarStream;

    #[test]
    fn excluded_files_stay_at_home() {
        let folder = tempfile::tempdir().unwrap();
        fs::create_dir_all(folder.path().join("docs/deep")).unwrap();
        for name in ["Dockerfile", "a", "docs/x.md", "docs/deep/keep", "docs/deep/other"] {
            fs::write(folder.path().join(name), name).unwrap();
        }
        let ignore = Ignore::new(&["docs".into(), "Dockerfile".into(), "!docs/deep/keep".into()]).unwrap();
        let node = open_folder(folder.path()).unwrap();
        let mut archive = Vec::new();
        let added = [(".dockerfile".to_owned(), b"FROM a".to_vec())];
        pack_context(Some(&node), &ignore, &["Dockerfile".to_owned()], &added, &mut archive).unwrap();
        let mut stream = TarStream::new(&archive[..]);
        let mut names = Vec::new();
        while let Some(entry) = stream.next_entry().unwrap() {
            names.push(String::from_utf8(entry.path).unwrap());
        }
        assert_eq!(names, ["Dockerfile", "a", "docs/", "docs/deep/", "docs/deep/keep", ".dockerfile"]);
    }
}
