//! The difference between two listings, and how two sides find it without exchanging either.
//!
//! The side with the old listing sends its [`Outline`]. The other answers with a [`Patch`], which has its entries of
//! the ranges that differ. Neither side remembers anything, so a fresh checkout costs no more than the last one.
//!
//! After the line [`MAGIC`], encoded [`Changes`] have a `-` and the path for each removal, and then a listing.

use std::collections::BTreeSet;
use std::ops::Bound;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use serde::{Deserialize, Serialize};

use super::listing::{check_path, read_text, write_text};
use super::{Entry, EntryPair, Listing, ListingError};
use crate::digest::Digest;

const MAGIC: &[u8] = b"skep changes 1\n";
/// Entries in a range: near the square root of a large tree's, so that outline and patch are both small.
const RANGE: usize = 256;

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Changes {
    pub removed: BTreeSet<Vec<u8>>,
    /// New and changed ones. They need not form a tree.
    pub entries: Listing,
}

/// The first path and the checksum of each range of a listing.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Outline(Vec<(Vec<u8>, Digest)>);

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Patch {
    /// Positions in the outline.
    ranges: BTreeSet<usize>,
    /// All entries of these ranges.
    content: Changes,
}

impl Changes {
    pub fn between(old: &Listing, new: &Listing) -> Self {
        let mut changes = Self::default();
        for EntryPair { path, old, new } in old.beside(new) {
            match (old, new) {
                (Some(old), Some(new)) if old.is_like(new) && old.tracking == new.tracking => {}
                (_, Some(new)) => drop(changes.entries.0.insert(path.to_vec(), new.clone())),
                (_, None) => drop(changes.removed.insert(path.to_vec())),
            }
        }
        changes
    }

    /// Returns the changes that undo these.
    pub fn apply_to(&self, listing: &mut Listing) -> Self {
        let mut undo = Self::default();
        undo.entries.0.extend(self.removed.iter().filter_map(|path| listing.0.remove_entry(path)));
        for (path, entry) in &self.entries.0 {
            match listing.0.insert(path.clone(), entry.clone()) {
                Some(old) => drop(undo.entries.0.insert(path.clone(), old)),
                None => drop(undo.removed.insert(path.clone())),
            }
        }
        undo
    }

    pub fn encode(&self) -> Vec<u8> {
        let mut out = MAGIC.to_vec();
        for path in &self.removed {
            out.push(b'-');
            write_text(&mut out, path);
        }
        out.extend(self.entries.encode());
        out
    }

    pub fn is_encoded_in(bytes: &[u8]) -> bool {
        bytes.starts_with(MAGIC)
    }

    /// # Errors
    /// As [`Listing::decode`].
    pub fn decode(bytes: &[u8]) -> Result<Self, ListingError> {
        let mut rest = bytes.strip_prefix(MAGIC).ok_or(ListingError::Damaged)?;
        let mut removed = BTreeSet::new();
        while let Some(after) = rest.strip_prefix(b"-") {
            rest = after;
            let path = read_text(&mut rest).ok_or(ListingError::Damaged)?;
            check_path(path)?;
            removed.insert(path.to_vec());
        }
        Ok(Self { removed, entries: Listing::decode(rest)? })
    }
}

impl From<Changes> for String {
    fn from(changes: Changes) -> Self {
        BASE64_STANDARD.encode(changes.encode())
    }
}

impl TryFrom<String> for Changes {
    type Error = ListingError;

    fn try_from(text: String) -> Result<Self, ListingError> {
        Self::decode(&BASE64_STANDARD.decode(text).map_err(|_| ListingError::Damaged)?)
    }
}

impl Outline {
    /// `old` is a whole tree, so its first range begins with the empty path.
    pub fn of(old: &Listing) -> Self {
        let entries: Vec<_> = old.0.iter().collect();
        Self(entries.chunks(RANGE).map(|range| (range[0].0.clone(), checksum(range))).collect())
    }

    pub fn patch(&self, new: &Listing) -> Patch {
        let mut patch = Patch::default();
        for (position, (first, sum)) in self.0.iter().enumerate() {
            let next = self.0.get(position + 1);
            let from = new.0.range::<[u8], _>((Bound::Included(&first[..]), Bound::Unbounded));
            let range: Vec<_> = from.take_while(|(path, _)| next.is_none_or(|(end, _)| *path < end)).collect();
            if checksum(&range) != *sum {
                patch.ranges.insert(position);
                patch.content.entries.0.extend(range.into_iter().map(|(path, entry)| (path.clone(), entry.clone())));
            }
        }
        patch
    }
}

impl Patch {
    /// `old` is the listing whose outline this answers.
    pub fn changes(&self, old: &Listing) -> Changes {
        let replaced = old.0.iter().enumerate().filter(|(position, _)| self.ranges.contains(&(position / RANGE)));
        let replaced = Listing(replaced.map(|(_, (path, entry))| (path.clone(), entry.clone())).collect());
        Changes::between(&replaced, &self.content.entries)
    }
}

fn checksum(range: &[(&Vec<u8>, &Entry)]) -> Digest {
    let mut bytes = Vec::new();
    for (path, entry) in range {
        entry.write(path, &mut bytes);
        bytes.push(entry.tracking as u8);
    }
    Digest::of(&bytes)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::super::{Content, Tracking};
    use super::*;

    fn entry(mode: u32) -> Entry {
        Entry { content: Content::Directory, mode, uid: 0, gid: 0, mtime: 0, tracking: Tracking::Tracked }
    }

    #[test]
    fn the_first_format_is_read_and_written_and_no_removal_leaves_the_tree() {
        let bytes = [&b"skep changes 1\n-\0\x01askep files 2\n\0\x01bd"[..], &[0; 20], &[1]].concat();
        let changes = Changes { removed: [b"a".to_vec()].into(), entries: Listing([(b"b".to_vec(), entry(0))].into()) };
        assert_eq!((changes.encode(), Changes::decode(&bytes)), (bytes.clone(), Ok(changes)));
        let outside = Changes { removed: [b"../a".to_vec()].into(), ..Changes::default() };
        assert_eq!(Changes::decode(&outside.encode()), Err(ListingError::Path("../a".into())));
    }

    proptest! {
            #![proptest_config(ProptestConfig::with_cases(32))]
            #[test]
            fn a_patch_has_only_the_changed_ranges_and_leads_to_the_new_listing(
                edits in proptest::collection::vec((0..2000u32, any::<bool>()), 0..4),
            ) {
                let names = (0..1500).map(|number: u32| number.to_string().into_bytes()).chain([Vec::new()]);
                let old = Listing(names.map(|name| (name, entry(0))).collect());
                let mut new = old.clone();
                for (number, is_removed) in &edits {
                    let name = number.to_string().into_bytes();
                    if *is_removed { new.0.remove(&name) } else { new.0.insert(name, entry(1)) };
                }
                let patch = Outline::of(&old).patch(&new);
    let mut result = old.clone();
                prop_assert!(patch.content.entries.0.len() <= edits.len() * (RANGE + 1));
                let undo = patch.changes(&old).apply_to(&mut result);
                prop_assert_eq!(&result, &new);
                undo.apply_to(&mut result);
                prop_assert_eq!(result, old);
            }
        }
}
