//! Brings the files that an apply has sent into a volume, and never overwrites what containers wrote there.
//!
//! ```text
//! content      the file or folder that containers mount, or mount a part of
//! sent/        what was sent (`record.rs`); it moves and is backed up with the volume
//! ```
//! Containers change the volume at any time, so no link in it is followed (`disk.rs`). All functions block.

mod copy;
mod deliver;
pub(crate) mod disk;
mod import;
mod record;
#[cfg(test)]
mod tests;
mod trees;

use std::collections::BTreeSet;
use std::io;
use std::path::Path;

use skep_proto::model::sent_files::compare::{Verdict, forget_untracked, is_loss};
use skep_proto::model::sent_files::{
    Ask, CONTENT, Changes, Content, Entry, Listing, VolumeAnswer, VolumeQuestion, is_within, join,
};
use skep_proto::path::clean_relative;

pub use self::copy::copy;
pub use self::deliver::{Delivery, deliver, is_delivered, is_forgotten, is_outdated};
use self::disk::Disk;
pub(crate) use self::import::copy_tree;
pub use self::import::{import, is_imported};
use self::record::{Record, State};
pub use self::trees::Trees;

/// The paths of a volume that belong to one part.
#[derive(Debug, Clone)]
pub struct Scope {
    /// From the volume's root.
    location: String,
    /// The locations of the parts below it.
    nested: Vec<Vec<u8>>,
}

/// The entries of a listing that are within a scope, and the others.
struct SplitListing {
    own: Listing,
    others: Listing,
}

impl Scope {
    /// `nested` are relative to `location`.
    ///
    /// # Errors
    /// When the location is not a plain path in the volume's content.
    pub fn new<'a>(location: &str, nested: impl IntoIterator<Item = &'a str>) -> io::Result<Self> {
        if clean_relative(location) != location || !is_within(location.as_bytes(), CONTENT.as_bytes()) {
            return Err(io::Error::other(format!("sent files need a subpath in {CONTENT}, not {location:?}")));
        }
        let nested = nested.into_iter().map(|at| join(location.as_bytes(), at.as_bytes()));
        Ok(Self { location: location.to_owned(), nested: nested.collect() })
    }

    /// Without the data below it, which services that no longer mount it have left.
    fn without_data(&self, state: &State) -> Self {
        let data = state.locations.iter().filter(|(location, known)| known.is_data && **location != self.location);
        let below = data.map(|(location, _)| location.as_bytes().to_vec()).filter(|location| self.has(location));
        Self { location: self.location.clone(), nested: self.nested.iter().cloned().chain(below).collect() }
    }

    fn has(&self, path: &[u8]) -> bool {
        is_within(path, self.location.as_bytes()) && !self.nested.iter().any(|nested| is_within(path, nested))
    }

    /// A client's listing with the paths that it has in the volume.
    fn place(&self, listing: &Listing) -> Listing {
        let placed = listing.0.iter().map(|(path, entry)| (join(self.location.as_bytes(), path), entry.clone()));
        Listing(placed.filter(|(path, _)| self.has(path)).collect())
    }

    fn split(&self, mut listing: Listing) -> SplitListing {
        let others: Vec<_> = listing.0.keys().filter(|path| !self.has(path)).cloned().collect();
        let others = Listing(others.iter().filter_map(|path| listing.0.remove_entry(path)).collect());
        SplitListing { own: listing, others }
    }
}

/// Answers a manager that plans an apply.
pub fn answer(volume: &Path, question: &VolumeQuestion) -> io::Result<VolumeAnswer> {
    let scope = Scope::new(&question.location, question.nested.iter().map(String::as_str))?;
    let disk = Disk::open(volume)?;
    let state = State::read(&disk)?;
    let known = state.at(&scope.location);
    let mut answer = VolumeAnswer { is_data: known.is_data, is_withheld: known.is_withheld, ..VolumeAnswer::default() };
    let (base, entries, keeps_untracked) = match &question.ask {
        Ask::Status => {
            return Ok(VolumeAnswer { replaced: known.listings.into_iter().rev().skip(1).collect(), ..answer });
        }
        Ask::SetData(is_data) => return set_data(volume, &scope.location, *is_data).map(|()| answer),
        Ask::CompareChanges { base, changes, keeps_untracked } => {
            (base.as_ref().map(|id| (id, &changes.removed)), &changes.entries, *keeps_untracked)
        }
    };
    let mut record = Record::lock(&disk)?;
    let scope = scope.without_data(&state);
    let recorded = record.sent(&disk)?;
    answer.damaged = record::damaged(&disk, &recorded)?;
    let mut sent = scope.split(recorded).own;
    let mut new = scope.place(entries);
    if let Some((id, removed)) = base {
        let location = scope.location.as_bytes();
        if sent.id_below(location).to_string() != *id {
            return Ok(VolumeAnswer { lacks_base: true, ..answer });
        }
        let entries = std::mem::replace(&mut new, sent.clone());
        Changes { removed: removed.iter().map(|path| join(location, path)).collect(), entries }.apply_to(&mut new);
    }
    if keeps_untracked {
        forget_untracked(&mut sent, &new);
    }
    let differences = disk.compare(&sent, &new)?;
    let removed = differences.iter().filter(|one| one.verdict == Verdict::Send && one.new.is_none());
    let removed: BTreeSet<_> = removed.map(|one| one.path).collect();
    let is_folder = |entry: &Entry| entry.content == Content::Directory;
    for difference in &differences {
        let path = difference.path.get(scope.location.len() + 1..).unwrap_or_default();
        match difference.verdict {
            Verdict::Agreed => {}
            Verdict::Send => answer.changes += 1,
            Verdict::Modified => answer.modified.add(path),
            Verdict::Conflict => answer.conflicts.add(path),
        }
        if difference.verdict == Verdict::Send && is_loss(difference.sent, difference.new) {
            answer.lost.add(path);
        }
        if (difference.verdict == Verdict::Conflict || difference.sent.is_some_and(is_folder))
            && difference.new.is_some_and(|new| !is_folder(new))
            && disk.has_more_than(difference.path, &removed)?
        {
            answer.blocked.add(path);
        }
    }
    Ok(answer)
}

/// Records whether a location is data, which gets no sent files.
pub fn set_data(volume: &Path, location: &str, is_data: bool) -> io::Result<()> {
    let mut record = Record::lock(&Disk::open(volume)?)?;
    let was_data = std::mem::replace(&mut record.state.at_mut(location).is_data, is_data);
    if was_data == is_data { Ok(()) } else { record.save_state() }
}

/// Forgets what was sent to a path and below it. The next start writes that again, unless the path is data from now on.
pub fn forget(volume: &Path, path: &str, is_data: bool) -> io::Result<()> {
    let disk = Disk::open(volume)?;
    let mut record = Record::lock(&disk)?;
    let scope = Scope::new(path, [])?;
    let others = scope.split(record.sent(&disk)?).others;
    record.begin(&others)?;
    record.commit()?;
    for (location, known) in &mut record.state.locations {
        let is_inside = scope.has(location.as_bytes());
        if is_inside {
            known.is_data = is_data;
            known.is_withheld = is_data;
        }
        if !is_data && (is_inside || is_within(path.as_bytes(), location.as_bytes())) {
            known.services.clear();
        }
    }
    record.save_state()
}

/// Creates an empty file, or else a folder as Docker does, unless something is there or in the way. Returns whether
/// what is there is a file.
pub fn ensure_exists(volume: &Path, path: &str, is_file: bool) -> io::Result<bool> {
    Disk::open(volume)?.ensure_exists(Scope::new(path, [])?.location.as_bytes(), is_file)
}
