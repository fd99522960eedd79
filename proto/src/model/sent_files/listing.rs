//! The files, folders and links of a tree, and their encoding.
//!
//! After the line [`MAGIC`], each entry has: path, kind (`d`, `f` or `l`), size and digest of a file or target of a
//! link, mode, user, group and time. Numbers are big-endian; a path or target has its length in two bytes before it.
//! After [`MAGIC_2`], each entry ends with a further byte for its [`Tracking`].

use std::collections::{BTreeMap, HashMap};

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::{MAX_BYTES, MAX_ENTRIES};
use crate::digest::Digest;

const MAGIC: &[u8] = b"skep files 1\n";
/// Since cluster version 16, and only for listings that know what git tracks.
const MAGIC_2: &[u8] = b"skep files 2\n";
/// Below `PATH_MAX`, so that a path still fits behind its place in a volume.
const MAX_PATH: usize = 3072;
/// Of the target of a link: `PATH_MAX` without the final zero.
const MAX_TARGET: usize = 4095;
/// `NAME_MAX`.
const MAX_NAME: usize = 255;

/// Entries by path, so that a folder comes before its content. The root has the empty path, and may be a file.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Listing(pub BTreeMap<Vec<u8>, Entry>);

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Entry {
    pub content: Content,
    /// Permission bits.
    pub mode: u32,
    pub uid: u32,
    pub gid: u32,
    /// Seconds since the Unix epoch.
    pub mtime: i64,
    pub tracking: Tracking,
}

/// What git knew of an entry when it was sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Tracking {
    /// It was not added yet, or was in no repository, or an earlier release sent it.
    #[default]
    Untracked = 0,
    Tracked = 1,
    Ignored = 2,
}

impl Entry {
    /// Other owners and times are no change.
    pub fn is_like(&self, other: &Self) -> bool {
        self.content == other.content && self.mode == other.mode
    }

    /// Appends what [`Listing::id`] covers.
    pub(super) fn write(&self, path: &[u8], out: &mut Vec<u8>) {
        write_text(out, path);
        match &self.content {
            Content::Directory => out.push(b'd'),
            Content::File { size, digest } => {
                out.push(b'f');
                out.extend_from_slice(&size.to_be_bytes());
                out.extend_from_slice(digest.as_bytes());
            }
            Content::Link(target) => {
                out.push(b'l');
                write_text(out, target);
            }
        }
        out.extend_from_slice(&self.mode.to_be_bytes());
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Content {
    Directory,
    File { size: u64, digest: Digest },
    Link(Vec<u8>),
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ListingError {
    #[error("the list of files is damaged, or of a later release")]
    Damaged,
    #[error("{0:?} cannot be sent: it must be a plain path of at most {MAX_PATH} bytes in a listed folder")]
    Path(String),
    #[error("the list has more than {MAX_ENTRIES} files or {MAX_BYTES} bytes")]
    TooLarge,
}

/// A path of two listings, with its entry in each.
#[derive(Debug, Clone, Copy)]
pub struct EntryPair<'a> {
    pub path: &'a [u8],
    pub old: Option<&'a Entry>,
    pub new: Option<&'a Entry>,
}

/// A regular file of a listing.
#[derive(Debug, Clone, Copy)]
pub struct ListedFile<'a> {
    pub path: &'a [u8],
    pub entry: &'a Entry,
    pub size: u64,
    pub digest: Digest,
}

impl Listing {
    /// Equal for trees with the same names, content and modes, whatever their owners and times.
    pub fn id(&self) -> Digest {
        self.id_below(b"")
    }

    /// The id that it has without `folder`, with which all its paths begin.
    pub fn id_below(&self, folder: &[u8]) -> Digest {
        let mut out = MAGIC.to_vec();
        let skipped = folder.len() + usize::from(!folder.is_empty());
        self.0.iter().for_each(|(path, entry)| entry.write(path.get(skipped..).unwrap_or_default(), &mut out));
        Digest::of(&out)
    }

    pub fn encode(&self) -> Vec<u8> {
        let has_tracking = self.0.values().any(|entry| entry.tracking != Tracking::Untracked);
        let mut out = if has_tracking { MAGIC_2 } else { MAGIC }.to_vec();
        for (path, entry) in &self.0 {
            entry.write(path, &mut out);
            out.extend_from_slice(&entry.uid.to_be_bytes());
            out.extend_from_slice(&entry.gid.to_be_bytes());
            out.extend_from_slice(&entry.mtime.to_be_bytes());
            if has_tracking {
                out.push(entry.tracking as u8);
            }
        }
        out
    }

    /// The paths of both in order, each with its old entry here and its entry in `new`.
    pub fn beside<'a>(&'a self, new: &'a Self) -> impl Iterator<Item = EntryPair<'a>> {
        let mut left = self.0.iter().peekable();
        let mut right = new.0.iter().peekable();
        std::iter::from_fn(move || {
            let path = left.peek().into_iter().chain(right.peek()).map(|(path, _)| *path).min()?;
            let [old, new] = [&mut left, &mut right].map(|side| Some(side.next_if(|(next, _)| *next == path)?.1));
            Some(EntryPair { path, old, new })
        })
    }

    /// No path of the result leads out of the tree.
    ///
    /// # Errors
    /// [`ListingError::Damaged`], [`ListingError::Path`].
    pub fn decode(bytes: &[u8]) -> Result<Self, ListingError> {
        let has_tracking = bytes.starts_with(MAGIC_2);
        let mut rest = bytes.strip_prefix(if has_tracking { MAGIC_2 } else { MAGIC }).ok_or(ListingError::Damaged)?;
        let mut entries = Vec::new();
        while !rest.is_empty() {
            let (path, entry) = read_entry(&mut rest, has_tracking).ok_or(ListingError::Damaged)?;
            check_path(path)?;
            entries.push((path.to_vec(), entry));
        }
        Ok(Self(entries.into_iter().collect()))
    }

    /// Checks that it is one tree within the limits, whose root is no link.
    ///
    /// # Errors
    /// [`ListingError::Path`], [`ListingError::TooLarge`].
    pub fn check(&self) -> Result<(), ListingError> {
        if self.0.len() > MAX_ENTRIES || self.bytes() > MAX_BYTES {
            return Err(ListingError::TooLarge);
        }
        if self.0.get(&b""[..]).is_none_or(|root| matches!(root.content, Content::Link(_))) {
            return Err(wrong(b"."));
        }
        let mut checked = None;
        for path in self.0.keys().skip(1) {
            let parent = &path[..path.iter().rposition(|byte| *byte == b'/').unwrap_or(0)];
            let is_in_folder = checked.replace(parent) == Some(parent)
                || self.0.get(parent).is_some_and(|entry| entry.content == Content::Directory);
            if path.len() > MAX_PATH || !is_in_folder {
                return Err(wrong(path));
            }
        }
        Ok(())
    }

    /// The regular files. The position of a file here is its name in an image.
    pub fn files(&self) -> impl Iterator<Item = ListedFile<'_>> {
        self.0.iter().filter_map(|(path, entry)| match entry.content {
            Content::File { size, digest } => Some(ListedFile { path, entry, size, digest }),
            Content::Directory | Content::Link(_) => None,
        })
    }

    /// A position in [`Self::files`] for each content.
    pub fn positions(&self) -> HashMap<Digest, usize> {
        self.files().enumerate().map(|(position, file)| (file.digest, position)).collect()
    }

    pub fn bytes(&self) -> u64 {
        self.files().fold(0, |sum, file| sum.saturating_add(file.size))
    }
}

/// Whether `path` is `folder` or below it.
pub fn is_within(path: &[u8], folder: &[u8]) -> bool {
    folder.is_empty() || path.strip_prefix(folder).is_some_and(|rest| matches!(rest.first(), None | Some(b'/')))
}

/// Either part may be empty.
pub fn join(folder: &[u8], path: &[u8]) -> Vec<u8> {
    let mut joined = Vec::with_capacity(folder.len() + 1 + path.len());
    joined.extend_from_slice(folder);
    if !folder.is_empty() && !path.is_empty() {
        joined.push(b'/');
    }
    joined.extend_from_slice(path);
    joined
}

pub(super) fn check_path(path: &[u8]) -> Result<(), ListingError> {
    let is_name = |name: &[u8]| !matches!(name, b"" | b"." | b"..") && name.len() <= MAX_NAME;
    let is_plain = path.is_empty() || (!path.contains(&0) && path.split(|byte| *byte == b'/').all(is_name));
    if is_plain { Ok(()) } else { Err(wrong(path)) }
}

pub(super) fn write_text(out: &mut Vec<u8>, text: &[u8]) {
    out.extend_from_slice(&u16::try_from(text.len()).unwrap_or(u16::MAX).to_be_bytes());
    out.extend_from_slice(text);
}

fn wrong(path: &[u8]) -> ListingError {
    ListingError::Path(String::from_utf8_lossy(&path[..path.len().min(200)]).into_owned())
}

fn read_entry<'a>(rest: &mut &'a [u8], has_tracking: bool) -> Option<(&'a [u8], Entry)> {
    let path = read_text(rest)?;
    let content = match read(rest)? {
        [b'd'] => Content::Directory,
        [b'f'] => Content::File { size: u64::from_be_bytes(read(rest)?), digest: Digest::from_bytes(read(rest)?) },
        [b'l'] => {
            let is_target = |text: &&[u8]| (1..=MAX_TARGET).contains(&text.len()) && !text.contains(&0);
            Content::Link(read_text(rest).filter(is_target)?.to_vec())
        }
        _ => return None,
    };
    let mut number = || read(rest).map(u32::from_be_bytes);
    let mode = number()?;
    let uid = number()?;
    let gid = number()?;
    let mtime = i64::from_be_bytes(read(rest)?);
    let tracking = match if has_tracking { read(rest)? } else { [0] } {
        [0] => Tracking::Untracked,
        [1] => Tracking::Tracked,
        [2] => Tracking::Ignored,
        _ => return None,
    };
    let entry = Entry { content, mode, uid, gid, mtime, tracking };
    // To chown(2), the largest id means "unchanged".
    (mode <= 0o7777 && uid != u32::MAX && gid != u32::MAX).then_some((path, entry))
}

fn read<const N: usize>(rest: &mut &[u8]) -> Option<[u8; N]> {
    let (first, after) = rest.split_first_chunk::<N>()?;
    *rest = after;
    Some(*first)
}

pub(super) fn read_text<'a>(rest: &mut &'a [u8]) -> Option<&'a [u8]> {
    let length = u16::from_be_bytes(read(rest)?);
    let (text, after) = rest.split_at_checked(length.into())?;
    *rest = after;
    Some(text)
}

impl Serialize for Listing {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&BASE64_STANDARD.encode(self.encode()))
    }
}

/// It is [checked](Listing::check).
impl<'de> Deserialize<'de> for Listing {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let bytes = BASE64_STANDARD.decode(String::deserialize(deserializer)?).map_err(|_| ListingError::Damaged);
        let listing = bytes.and_then(|bytes| Self::decode(&bytes)).map_err(serde::de::Error::custom)?;
        listing.check().map_err(serde::de::Error::custom)?;
        Ok(listing)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn listing(entries: &[(&str, Content)]) -> Listing {
        let entry = |content: &Content| Entry {
            content: content.clone(),
            mode: 0o644,
            uid: 1,
            gid: 2,
            mtime: -3,
            tracking: Tracking::Untracked,
        };
        Listing(entries.iter().map(|(path, content)| (path.as_bytes().to_vec(), entry(content))).collect())
    }

    fn sample() -> Listing {
        let file = Content::File { size: 1, digest: Digest::of(b"a") };
        listing(&[("", Content::Directory), ("a", file), ("b", Content::Link(b"/etc".to_vec()))])
    }

    #[test]
    fn the_id_depends_on_modes_but_not_on_owners_and_times() {
        let changed = |change: fn(&mut Entry)| {
            let mut listing = sample();
            listing.0.values_mut().for_each(change);
            listing.id()
        };
        assert_eq!(
            changed(|entry| {
                entry.uid = 7;
                entry.gid = 8;
                entry.mtime = 9;
            }),
            sample().id()
        );
        assert_eq!(changed(|entry| entry.tracking = Tracking::Tracked), sample().id());
        assert_ne!(changed(|entry| entry.mode = 0o600), sample().id());
    }

    #[test]
    fn the_first_format_is_read_and_written() {
        let bytes = b"skep files 1\n\0\0d\0\0\x01\xa4\0\0\0\x01\0\0\0\x02\xff\xff\xff\xff\xff\xff\xff\xfd";
        let root = listing(&[("", Content::Directory)]);
        assert_eq!((Listing::decode(bytes), root.encode()), (Ok(root), bytes.to_vec()));
        assert_eq!(Listing::decode(&sample().encode()), Ok(sample()));
    }

    #[test]
    fn no_path_leads_out_of_the_tree_or_through_a_link() {
        for path in ["..", "../x", "/x", "a/../../x", "c//d", "c\0", "b/passwd", "a/x", "missing/x"] {
            let mut hostile = sample();
            hostile.0.extend(listing(&[(path, Content::Directory)]).0);
            let checked = Listing::decode(&hostile.encode()).and_then(|listing| listing.check());
            assert_eq!(checked, Err(ListingError::Path(path.into())));
        }
        assert!(listing(&[("", Content::Link(b"/".to_vec()))]).check().is_err());
        let huge = Content::File { size: u64::MAX, digest: Digest::of(b"") };
        assert_eq!(listing(&[("", huge)]).check(), Err(ListingError::TooLarge));
    }

    proptest! {
        #[test]
        fn damage_never_panics(changes in proptest::collection::vec(any::<(usize, u8)>(), 0..6), cut in 0..200usize) {
            let mut bytes = sample().encode();
            for (at, byte) in changes {
                let at = at % bytes.len();
                bytes[at] = byte;
            }
            bytes.truncate(cut);
            if let Ok(listing) = Listing::decode(&bytes) {
                let _ = listing.check();
                prop_assert_eq!(Listing::decode(&listing.encode()), Ok(listing));
            }
        }
    }
}
