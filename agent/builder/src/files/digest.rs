//! Digests of files as the build's cache compares them: everything that a layer keeps, but not the times.

use std::collections::HashMap;
use std::fs::File;
use std::hash::Hash;
use std::io::{self, Read};

use rustix::fs::Stat;
use skep_archive::unpack::Kind;
use skep_archive::{ArchiveError, Node};
use skep_proto::digest;

use super::in_order::InOrder;
use super::known::KnownFiles;
use super::sources::{Filter, Source};

/// Raised when a rule changes, so that the cache is lost and never wrong.
const FORMAT: &str = "skep.build.2";
/// Bytes that are read at once.
const BUFFER: usize = 128 << 10;
/// Files of this size are worth a thread.
const LARGE: u64 = 1 << 20;

/// A digest of several values in their order.
#[derive(Debug, Clone)]
pub struct Fingerprint(digest::Hasher);

impl Fingerprint {
    pub fn new(kind: &str) -> Self {
        Self(digest::Hasher::default()).and(FORMAT).and(kind)
    }

    /// The key of a step, from all fields of the value that describes it. The code that executes a step gets this value
    /// and nothing else, so an input is either in the key or marked as [`Unkeyed`].
    pub fn of(kind: &str, step: &impl Hash) -> Self {
        let mut fields = Fields(Self::new(kind));
        step.hash(&mut fields);
        fields.0
    }

    /// Adds a value. Its length is part of it, so that two values never look like two others.
    #[must_use]
    pub fn and(mut self, value: impl AsRef<[u8]>) -> Self {
        self.add(value.as_ref());
        self
    }

    pub fn add(&mut self, value: &[u8]) {
        self.0.update(&(value.len() as u64).to_be_bytes());
        self.0.update(value);
    }

    pub fn finish(self) -> String {
        self.0.finish().hex()
    }
}

/// Adds each field of a value to a fingerprint. Another compiler may write other bytes, which only loses the cache.
struct Fields(Fingerprint);

impl std::hash::Hasher for Fields {
    fn write(&mut self, bytes: &[u8]) {
        self.0.add(bytes);
    }

    fn finish(&self) -> u64 {
        self.0.0.clone().finish().as_bytes()[..8].iter().fold(0, |number, byte| number << 8 | u64::from(*byte))
    }
}

/// An input of a step that is deliberately no part of its key. Each use says why.
#[derive(Debug, Clone, Default)]
pub struct Unkeyed<T>(pub T);

impl<T> Hash for Unkeyed<T> {
    fn hash<H: std::hash::Hasher>(&self, _: &mut H) {}
}

/// The digest of sources with everything below them, without what `filter` excludes. Files in `known` are not read again.
///
/// # Errors
/// When a file cannot be read; `go_on` is asked before each.
pub fn digest(
    sources: &[Source],
    filter: &Filter,
    with_owner: bool,
    known: Option<&KnownFiles>,
    go_on: &dyn Fn() -> io::Result<()>,
) -> Result<String, ArchiveError> {
    std::thread::scope(|scope| {
        let made = InOrder::new(Fingerprint::new("files"), scope);
        let mut hasher = Hasher { made, with_owner, known, links: HashMap::new(), buffer: vec![0; BUFFER] };
        for source in sources {
            if filter.excludes(source, b"") && !source.node.is_dir() {
                continue;
            }
            // The name counts: it becomes that of the copy.
            hasher.made.add(&source.kept);
            hasher.add(&source.node, b"")?;
            if source.node.is_dir() {
                filter.walk(source, go_on, |node, path| hasher.add(node, path))?;
            }
        }
        Ok(hasher.made.finish()?)
    })
}

struct Hasher<'a, 'env> {
    made: InOrder<'a, 'env>,
    /// The owner is copied, too.
    with_owner: bool,
    known: Option<&'a KnownFiles>,
    /// Numbers of the files with several names, by device and inode: a layer keeps them as one file.
    links: HashMap<(u64, u64), usize>,
    buffer: Vec<u8>,
}

impl Hasher<'_, '_> {
    fn add(&mut self, node: &Node, path: &[u8]) -> Result<(), ArchiveError> {
        self.made.collect_finished()?;
        let Some(entry) = node.entry(path.to_vec())? else { return Ok(()) };
        let owner = if self.with_owner { (entry.uid, entry.gid) } else { (0, 0) };
        let metadata = format!("{:?} {:o} {owner:?} {:?} {}", entry.kind, entry.mode, entry.device, entry.size);
        self.made.add(path);
        self.made.add(metadata.as_bytes());
        self.made.add(&entry.link);
        if !node.is_dir() && node.stat().st_nlink > 1 {
            let next = self.links.len();
            let number = *self.links.entry((node.stat().st_dev, node.stat().st_ino)).or_insert(next);
            self.made.add(format!("link {number}").as_bytes());
        }
        for (name, value) in &entry.xattrs {
            self.made.add(name);
            self.made.add(value);
        }
        if entry.kind != Kind::File || entry.size == 0 {
            return Ok(());
        }
        let known = self.known;
        let stat = *node.stat();
        if entry.size >= LARGE {
            let file = node.read()?;
            self.made.spawn(move || content(known, &stat, || read(file, &mut vec![0; BUFFER])))?;
        } else {
            let digest = content(known, &stat, || read(node.read()?, &mut self.buffer))?;
            self.made.add(digest.as_bytes());
        }
        Ok(())
    }
}

/// The digest of a file's content; `read` computes it unless it is known.
fn content(known: Option<&KnownFiles>, stat: &Stat, read: impl FnOnce() -> io::Result<[u8; 32]>) -> io::Result<String> {
    let digest = match known {
        Some(known) => known.digest(stat, read)?,
        None => read()?,
    };
    Ok(hex::encode(digest))
}

fn read(mut file: File, buffer: &mut [u8]) -> io::Result<[u8; 32]> {
    let mut content = Fingerprint::new("content").0;
    loop {
        match file.read(buffer) {
            Ok(0) => return Ok(*content.finish().as_bytes()),
            Ok(n) => content.update(&buffer[..n]),
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::PermissionsExt;
    use std::path::Path;

    use skep_archive::open_folder;
    use skep_proto::glob::Ignore;

    use super::*;
    use crate::files::{Wildcards, find};

    fn of(root: &Path, pattern: &str) -> String {
        let sources = find(&open_folder(root).unwrap(), pattern, Wildcards::Names, &Ignore::default()).unwrap();
        digest(&sources, &Filter::default(), false, None, &|| Ok(())).unwrap()
    }

    #[test]
    fn content_names_and_modes_count_and_times_do_not() {
        let root = tempfile::tempdir().unwrap();
        fs::create_dir(root.path().join("d")).unwrap();
        let file = root.path().join("d/a");
        fs::write(&file, "one").unwrap();
        let first = of(root.path(), "d");
        let times = fs::FileTimes::new().set_modified(std::time::UNIX_EPOCH);
        fs::File::options().write(true).open(&file).unwrap().set_times(times).unwrap();
        assert_eq!(of(root.path(), "d"), first);
        fs::set_permissions(&file, fs::Permissions::from_mode(0o755)).unwrap();
        let executable = of(root.path(), "d");
        fs::write(&file, "two").unwrap();
        let changed = of(root.path(), "d");
        fs::rename(&file, root.path().join("d/b")).unwrap();
        let renamed = of(root.path(), "d");
        let all = [&first, &executable, &changed, &renamed];
        assert!((0..4).all(|a| (0..a).all(|b| all[a] != all[b])), "{all:?}");
    }

    #[test]
    fn the_last_byte_of_a_large_file_counts() {
        let root = tempfile::tempdir().unwrap();
        let [first, changed, again] = ["a", "b", "a"].map(|last| {
            fs::write(root.path().join("large"), "x".repeat(LARGE.try_into().unwrap()) + last).unwrap();
            of(root.path(), "large")
        });
        assert!(first != changed && first == again);
    }
}
