//! Lists mounted paths. All are counted before any file is read, so that too much is refused at once.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::fs::{self, File, Metadata};
use std::hash::{Hash, Hasher};
use std::io;
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, anyhow, ensure};
use skep_proto::digest::{Digest, DigestReader};
use skep_proto::glob::Ignore;
use skep_proto::model::sent_files::{
    Content, Entry, GIT, IGNORE_FILE, Listing, MAX_BYTES, MAX_ENTRIES, MAX_LISTING_BYTES, Tracking, is_within, join,
};
use skep_proto::quantity::{bytes, count, number};
use skep_proto::text::decode;

use super::cache::{Cache, Stamp};

/// Bytes of an entry in a listing, without its path and the target of a link.
const ENTRY_BYTES: usize = 64;

/// A mounted path.
#[derive(Debug, Clone, Default)]
pub struct Source {
    /// As the Compose file has it.
    pub path: String,
    pub root: PathBuf,
    pub project: PathBuf,
    /// Paths below it that are mounted themselves.
    pub nested: Vec<String>,
    /// Files that are not sent, by their absolute paths.
    pub left_out: Vec<PathBuf>,
}

/// What one apply has used of its limits.
#[derive(Debug, Clone, Copy, Default)]
pub struct Budget {
    pub(super) entries: usize,
    pub(super) bytes: u64,
    names: usize,
}

struct Found {
    path: Vec<u8>,
    metadata: Metadata,
    /// The target of a link.
    link: Option<Vec<u8>>,
}

/// The listings by path, without the paths that are ignored as a whole. `caches` is the folder of the hashes.
pub fn scan(
    sources: &[Source],
    budget: &mut Budget,
    caches: Option<&Path>,
) -> anyhow::Result<BTreeMap<String, Listing>> {
    let walked = sources.iter().map(|source| source.walk(budget)).collect::<anyhow::Result<Vec<_>>>()?;
    let sent = sources.iter().zip(walked).filter(|(_, found)| !found.is_empty());
    sent.map(|(source, found)| Ok((source.path.clone(), source.list(found, caches)?))).collect()
}

/// What is not sent of a [`Source`].
pub(super) struct Exclusions<'a> {
    pub ignore: Ignore,
    /// The source's path below the folder that the patterns refer to.
    pub prefix: &'a [u8],
    /// The file with the patterns.
    pub file: PathBuf,
}

impl Source {
    /// Adds all that an apply would notice, without reading any content.
    pub fn look(&self, seen: &mut impl Hasher) {
        match self.walk(&mut Budget::default()) {
            Ok(mut all) => {
                all.sort_unstable_by(|a, b| a.path.cmp(&b.path));
                for Found { path, metadata, .. } in all {
                    (path, metadata.mode(), (!metadata.is_dir()).then(|| Stamp::of(&metadata))).hash(seen);
                }
            }
            Err(error) => error.to_string().hash(seen),
        }
    }

    pub(super) fn place(&self, path: &[u8]) -> PathBuf {
        if path.is_empty() { self.root.clone() } else { self.root.join(OsStr::from_bytes(path)) }
    }

    /// The patterns, and the root's path as they see it. A folder outside the project has its own.
    pub(super) fn ignore(&self) -> anyhow::Result<Exclusions<'_>> {
        let inside = self.root.strip_prefix(&self.project).ok();
        let folder = if inside.is_some() { &self.project } else { &self.root };
        let file = folder.join(IGNORE_FILE);
        let content = match fs::read(&file) {
            Err(error) if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory) => Vec::new(),
            content => content.with_context(|| format!("reading {}", file.display()))?,
        };
        let text = decode(&content).context(file.display().to_string())?;
        let patterns = [Ignore::lines(&text), crate::commands::build::patterns_of(&self.left_out, folder)].concat();
        let ignore = Ignore::new(&patterns).context(file.display().to_string())?;
        let prefix = inside.map_or(&b""[..], |inside| inside.as_os_str().as_bytes());
        Ok(Exclusions { ignore, prefix, file })
    }

    fn walk(&self, budget: &mut Budget) -> anyhow::Result<Vec<Found>> {
        let Exclusions { ignore, prefix, file } = self.ignore()?;
        let way_out = format!("name it in {}, or keep the cluster's with `--keep-data {}`", file.display(), self.path);
        let unreadable = |path: &[u8], error: io::Error| {
            anyhow!(
                "cannot read {}: {error}; nothing was sent: make it readable, {way_out}",
                self.place(path).display()
            )
        };
        let is_ignored = |path: &[u8]| !ignore.is_empty() && ignore.excludes(&join(prefix, path));
        // The root is followed if it is a link, as by Docker.
        let mut open = vec![(Vec::new(), fs::metadata(&self.root).map_err(|error| unreadable(b"", error))?)];
        // Ignored folders above the present entry. They are sent if an exception brings back something in them.
        let mut all = Vec::new();
        let mut waiting = Vec::<Found>::new();
        while let Some((path, metadata)) = open.pop() {
            let is_left_out = is_ignored(&path);
            if metadata.is_dir() && (!is_left_out || ignore.has_exceptions()) {
                match self.children(&path) {
                    Ok(children) => open.extend(children),
                    Err(_) if is_left_out => {}
                    Err(error) => return Err(unreadable(&path, error)),
                }
            }
            waiting.retain(|folder| is_within(&path, &folder.path));
            if is_left_out {
                if metadata.is_dir() {
                    waiting.push(Found { path, metadata, link: None });
                }
                continue;
            }
            let link = metadata.is_symlink().then(|| fs::read_link(self.place(&path))).transpose();
            let link = link.map_err(|error| unreadable(&path, error))?.map(|target| target.into_os_string().into_vec());
            for found in waiting.drain(..).chain([Found { path, metadata, link }]) {
                ensure!(
                    budget.take(&found),
                    "with {}, the mounted paths have more than {} files or {}; nothing was sent: to leave out what is \
                     not needed, {way_out}",
                    self.path,
                    number(MAX_ENTRIES),
                    bytes(MAX_BYTES),
                );
                all.push(found);
            }
        }
        Ok(all)
    }

    fn children(&self, folder: &[u8]) -> io::Result<Vec<(Vec<u8>, Metadata)>> {
        let mut children = Vec::new();
        for entry in fs::read_dir(self.place(folder))? {
            let entry = entry?;
            let name = entry.file_name().into_vec();
            let path = join(folder, &name);
            if name == GIT || self.nested.iter().any(|nested| nested.as_bytes() == path) {
                continue;
            }
            match entry.metadata() {
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                metadata => children.push((path, metadata?)),
            }
        }
        Ok(children)
    }

    fn list(&self, all: Vec<Found>, caches: Option<&Path>) -> anyhow::Result<Listing> {
        let mut cache = Cache::open(caches, &self.root);
        let mut entries = Vec::new();
        let mut special = 0;
        for Found { path, metadata, link } in all {
            let content = match link {
                Some(target) => Content::Link(target),
                None if metadata.is_dir() => Content::Directory,
                None if metadata.is_file() => {
                    let digest = cache.get(Stamp::of(&metadata), || digest_of(&self.place(&path), metadata.len()));
                    let digest = digest.map_err(|error| {
                        anyhow!(
                            "cannot read {}: {error}; nothing was sent: make it readable, name it in {IGNORE_FILE}, or \
                             keep the cluster's with `--keep-data {}`",
                            self.place(&path).display(),
                            self.path
                        )
                    })?;
                    Content::File { size: metadata.len(), digest }
                }
                None => {
                    special += 1;
                    continue;
                }
            };
            let mode = if metadata.is_symlink() { 0o777 } else { metadata.mode() & 0o7777 };
            entries.push((
                path,
                Entry {
                    content,
                    mode,
                    uid: metadata.uid(),
                    gid: metadata.gid(),
                    mtime: metadata.mtime(),
                    tracking: Tracking::Untracked,
                },
            ));
        }
        cache.save();
        if special > 0 {
            eprintln!("warning: sockets, pipes and devices are not sent: {} in {}", count(special, "file"), self.path);
        }
        let listing = Listing(entries.into_iter().collect());
        listing.check().with_context(|| format!("the files in {}", self.path))?;
        Ok(listing)
    }
}

impl Budget {
    /// False if that exceeds a limit.
    fn take(&mut self, found: &Found) -> bool {
        self.entries += 1;
        self.bytes = self.bytes.saturating_add(if found.metadata.is_file() { found.metadata.len() } else { 0 });
        self.names += ENTRY_BYTES + found.path.len() + found.link.as_ref().map_or(0, Vec::len);
        self.entries <= MAX_ENTRIES && self.bytes <= MAX_BYTES && self.names < MAX_LISTING_BYTES
    }
}

/// What a file has gained since it was counted is left out, as for a log that grows.
fn digest_of(path: &Path, size: u64) -> io::Result<Digest> {
    let mut content = DigestReader::new(io::Read::take(File::open(path)?, size));
    io::copy(&mut content, &mut io::sink())?;
    match content.finish() {
        (digest, read) if read == size => Ok(digest),
        _ => Err(io::Error::other("it changes while it is read")),
    }
}
