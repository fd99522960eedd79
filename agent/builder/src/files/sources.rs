//! Finds the files that `COPY` and `ADD` name, in a folder or in the files of an image. Links lead to places inside only.

use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

use rustix::io::Errno;
use skep_archive::unpack::Decompressed;
use skep_archive::{ArchiveError, Extract, Limits, Node, Walk, extract, resolve};
use skep_proto::glob::{Glob, Ignore};
use skep_proto::path::clean_relative;

/// A file or directory to be copied.
#[derive(Debug)]
pub struct Source {
    pub node: Node,
    /// Relative to the root, without links.
    pub path: Vec<u8>,
    /// As it was named, without the part before `/./`: what `--parents` keeps.
    pub kept: Vec<u8>,
}

/// What the characters `*`, `?` and `[` mean in a source.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Wildcards {
    /// Nothing, as in the source of a mount.
    None,
    /// They match within one name, and `**` is `*` (Go's `filepath.Match`).
    Names,
    /// `**` matches any folders (`--parents`).
    Paths,
}

/// What is left out of sources.
#[derive(Debug, Clone, Default)]
pub struct Filter {
    /// `.dockerignore`: patterns of paths in the root.
    pub ignore: Ignore,
    /// `--exclude`: patterns of paths in the directory that is copied, and of names of single files.
    pub exclude: Ignore,
}

impl Filter {
    /// Whether the object at `below` in the source is left out.
    pub fn excludes(&self, source: &Source, below: &[u8]) -> bool {
        let name = || source.kept.rsplit(|byte| *byte == b'/').next().unwrap_or_default();
        let is_excluded = match below.is_empty() {
            true => !source.node.is_dir() && (self.exclude.excludes(name()) || self.exclude.excludes(&source.kept)),
            false => self.exclude.excludes(below),
        };
        is_excluded || self.ignore.excludes(&joined(&source.path, below))
    }

    /// Whether something in an excluded directory may be included.
    pub fn has_exceptions(&self) -> bool {
        self.exclude.has_exceptions() || self.ignore.has_exceptions()
    }

    /// Visits what is copied of a directory, with the paths below it. Layers and their keys are both made by this walk.
    ///
    /// # Errors
    /// Those of `go_on`, which is asked before each object, of `visit`, and of reading the tree.
    pub fn walk(
        &self,
        source: &Source,
        go_on: &dyn Fn() -> io::Result<()>,
        mut visit: impl FnMut(&Node, &[u8]) -> Result<(), ArchiveError>,
    ) -> Result<(), ArchiveError> {
        let mut walk = Walk::new(&source.node)?;
        // Excluded directories above the current object. They are visited only if something in them is.
        let mut waiting: Vec<(Vec<u8>, Node)> = Vec::new();
        while let Some(node) = walk.next_node()? {
            go_on()?;
            let path = walk.path().to_vec();
            waiting.retain(|(dir, _)| path.strip_prefix(&dir[..]).is_some_and(|rest| rest.starts_with(b"/")));
            if self.excludes(source, &path) {
                if node.is_dir() && self.has_exceptions() {
                    waiting.push((path, Node::open(&node, b"").map_err(io::Error::from)?));
                    walk.enter(node)?;
                }
                continue;
            }
            for (dir, node) in std::mem::take(&mut waiting) {
                visit(&node, &dir)?;
            }
            visit(&node, &path)?;
            if node.is_dir() {
                walk.enter(node)?;
            }
        }
        Ok(())
    }
}

/// Unpacks the archive of a client's folder, compressed or not, into an existing directory.
///
/// # Errors
/// [`ArchiveError`]; the directory then contains the entries before the error.
pub fn unpack_context(archive: impl Read, into: &Path) -> Result<(), ArchiveError> {
    let root = File::open(into)?.into();
    // With a Dockerfile from outside the folder, Docker's CLI sends an archive without the end of its last file and
    // without the end mark (docker/cli `cli/command/image/build/context.go`).
    let whole = Decompressed::new(archive)?.chain(io::repeat(0).take(3 * 512));
    extract(whole, root, &Extract::default(), &Limits::default(), &|| Ok(()))
}

/// Finds what `pattern` names below `root`, without what `ignore` excludes, in the order of names. A wildcard may find
/// nothing.
///
/// # Errors
/// `NotFound` for a path without wildcards that does not exist.
pub fn find(root: &Node, pattern: &str, wildcards: Wildcards, ignore: &Ignore) -> Result<Vec<Source>, ArchiveError> {
    let base = pattern.find("/./").map_or(0, |at| at + 3);
    let mut clean = clean_relative(pattern);
    while wildcards == Wildcards::Names && clean.contains("**") {
        clean = clean.replace("**", "*");
    }
    let skipped = clean_relative(&pattern[..base]).split('/').filter(|part| !part.is_empty()).count();
    let kept =
        |path: &[u8]| -> Vec<u8> { path.split(|byte| *byte == b'/').skip(skipped).collect::<Vec<_>>().join(&b'/') };
    if wildcards == Wildcards::None || !Glob::has_wildcard(&clean) {
        let place = resolve(root, clean.as_bytes())?;
        let is_excluded = ignore.excludes(&place.path) && !ignore.has_exceptions();
        let node = match place.node {
            Some(node) if !is_excluded => node,
            _ => return Err(io::Error::from(io::ErrorKind::NotFound).into()),
        };
        return Ok(vec![Source { node, path: place.path, kept: kept(clean.as_bytes()) }]);
    }
    let glob = Glob::new(&clean).map_err(|error| io::Error::new(io::ErrorKind::InvalidInput, error))?;
    // Only below the folders before the first wildcard, and no deeper than the pattern unless it has `**`.
    let fixed = clean.split('/').take_while(|part| !Glob::has_wildcard(part)).collect::<Vec<_>>().join("/");
    let depth = if clean.contains("**") { usize::MAX } else { clean.split('/').count() };
    let place = resolve(root, fixed.as_bytes())?;
    let Some(top) = place.node.filter(Node::is_dir) else { return Ok(Vec::new()) };
    let mut found = Vec::new();
    let mut walk = Walk::new(&top)?;
    while let Some(node) = walk.next_node()? {
        let named = joined(fixed.as_bytes(), walk.path());
        let path = joined(&place.path, walk.path());
        let is_excluded = ignore.excludes(&path);
        if glob.is_match(&named) && !is_excluded {
            // A link that was named is followed, as without a wildcard.
            let target = resolve(root, &path)?;
            if let Some(node) = target.node {
                found.push(Source { node, kept: kept(&named), path: target.path });
            }
        }
        let is_deeper = named.iter().filter(|byte| **byte == b'/').count() + 1 < depth;
        if node.is_dir() && is_deeper && (!is_excluded || ignore.has_exceptions()) {
            walk.enter(node)?;
        }
    }
    Ok(found)
}

/// Joins two relative paths, each of which may be empty.
pub fn joined(above: &[u8], below: &[u8]) -> Vec<u8> {
    match (above.is_empty(), below.is_empty()) {
        (true, _) => below.to_vec(),
        (_, true) => above.to_vec(),
        _ => [above, b"/", below].concat(),
    }
}

/// Whether an error says that a path does not exist.
pub fn is_missing(error: &rustix::io::Errno) -> bool {
    matches!(*error, Errno::NOENT | Errno::NOTDIR | Errno::LOOP)
}

#[cfg(test)]
mod tests {
    use skep_archive::open_folder;

    use super::*;

    fn found(root: &Path, pattern: &str, ignore: &str) -> Result<Vec<(String, String)>, String> {
        let ignore = Ignore::new(&Ignore::lines(ignore)).unwrap();
        let found =
            find(&open_folder(root).unwrap(), pattern, Wildcards::Paths, &ignore).map_err(|error| error.to_string())?;
        let text = |bytes: Vec<u8>| String::from_utf8(bytes).unwrap();
        Ok(found.into_iter().map(|source| (text(source.path), text(source.kept))).collect())
    }

    #[test]
    fn names_and_wildcards_find_files_inside_the_root_only() {
        let outside = tempfile::tempdir().unwrap();
        std::fs::write(outside.path().join("secret"), "").unwrap();
        let root = tempfile::tempdir().unwrap();
        std::fs::create_dir_all(root.path().join("src/deep")).unwrap();
        for name in ["a.txt", "b.txt", "c.md", "src/d.txt", "src/deep/e.txt"] {
            std::fs::write(root.path().join(name), "").unwrap();
        }
        std::os::unix::fs::symlink("src/d.txt", root.path().join("link")).unwrap();
        std::os::unix::fs::symlink(outside.path(), root.path().join("out")).unwrap();
        let pair = |path: &str| (path.to_owned(), path.to_owned());
        let all = |pattern: &str| found(root.path(), pattern, "");
        assert_eq!(all("*.txt"), Ok(vec![pair("a.txt"), pair("b.txt")]));
        assert_eq!(found(root.path(), "*.txt", "b*"), Ok(vec![pair("a.txt")]));
        assert_eq!(all("s*/*.txt"), Ok(vec![pair("src/d.txt")]));
        assert_eq!(all("src/**/*.txt"), Ok(vec![pair("src/d.txt"), pair("src/deep/e.txt")]));
        assert_eq!(all("src/./deep/*.txt"), Ok(vec![("src/deep/e.txt".into(), "deep/e.txt".into())]));
        let paths = |pattern, wildcards| {
            let found = find(&open_folder(root.path()).unwrap(), pattern, wildcards, &Ignore::default());
            found
                .ok()
                .map(|found| found.into_iter().map(|one| String::from_utf8(one.path).unwrap()).collect::<Vec<_>>())
        };
        assert_eq!(paths("src/**/*.txt", Wildcards::Names), Some(vec!["src/deep/e.txt".into()]));
        assert_eq!(paths("src/**", Wildcards::Names), Some(vec!["src/d.txt".into(), "src/deep".into()]));
        assert_eq!(paths("[a].txt", Wildcards::None), None);
        assert_eq!(all("/./a.txt"), Ok(vec![pair("a.txt")]));
        assert_eq!(all("link"), Ok(vec![("src/d.txt".into(), "link".into())]));
        assert_eq!(all("none*"), Ok(vec![]));
        assert_eq!(all("."), Ok(vec![pair("")]));
        for missing in ["none", "out/secret", "../secret"] {
            assert!(all(missing).is_err(), "{missing}");
        }
        assert!(found(root.path(), "c.md", "*.md").is_err());
    }
}
