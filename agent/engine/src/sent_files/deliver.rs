//! Writes one part into a volume: stages the new files, records the intent, moves them into place, and commits.

use std::io;
use std::path::Path;

use rustix::fs::{self, FileType, RenameFlags};
use rustix::io::Errno;
use skep_archive::Node;
use skep_proto::model::sent_files::compare::{
    Difference, Found, Verdict, forget_untracked, is_loss, verdict, would_mix,
};
use skep_proto::model::sent_files::{Content, Entry, EntryPair, Listing, SentPart, Tracking};

use super::disk::{Disk, FOLDER_MODE, create, find, make_folder, mode_of, set_metadata, set_mode};
use super::record::{Record, State};
use super::{Scope, SplitListing};
use crate::images::SentLayers;

/// Listings and decisions that a location remembers: more than a stack has revisions.
const MEMORY: usize = 32;

#[derive(Debug, Clone)]
pub struct Delivery {
    pub service: String,
    pub part: SentPart,
    pub scope: Scope,
}

impl Delivery {
    fn is_in(&self, state: &State) -> bool {
        let known = state.locations.get(&self.scope.location).and_then(|known| known.services.get(&self.service));
        known.is_some_and(|(listing, overwrite)| (listing, overwrite) == (&self.part.listing, &self.part.overwrite))
    }
}

/// Whether the volume has dealt with these files, so that a start does not need their image.
pub fn is_delivered(volume: &Path, delivery: &Delivery) -> io::Result<bool> {
    Ok(delivery.is_in(&State::read(&Disk::open(volume)?)?))
}

/// Whether the location has had no files of the service, or was reset since.
pub fn is_forgotten(volume: &Path, delivery: &Delivery) -> io::Result<bool> {
    Ok(!State::read(&Disk::open(volume)?)?.at(&delivery.scope.location).services.contains_key(&delivery.service))
}

/// Whether the location still has the files of another delivery, although nobody has decided that it is data.
pub fn is_outdated(volume: &Path, delivery: &Delivery) -> io::Result<bool> {
    let known = State::read(&Disk::open(volume)?)?.at(&delivery.scope.location);
    Ok(!known.is_data && known.listings.last().is_some_and(|last| *last != delivery.part.listing))
}

/// Returns false if the location is data, and has got nothing. Files that it has had before are a rollback: they
/// replace those that containers have not changed. Files that git did not track are removed only with consent.
pub fn deliver(volume: &Path, delivery: &Delivery, layer: &SentLayers) -> io::Result<bool> {
    let disk = Disk::open(volume)?;
    let mut record = Record::lock(&disk)?;
    let Delivery { part, service, .. } = delivery;
    let scope = delivery.scope.without_data(&record.state);
    let known = record.state.at(&scope.location);
    if delivery.is_in(&record.state) {
        return Ok(!known.is_withheld);
    }
    let [decision, consent] =
        [part.overwrite, part.discard].map(|one| one.filter(|one| !known.overwrites.contains(one)));
    let SplitListing { own: mut sent, mut others } = scope.split(record.sent(&disk)?);
    let new = scope.place(&layer.listing);
    let has_forgotten = part.keeps_untracked && forget_untracked(&mut sent, &new);
    let mut differences = disk.compare(&sent, &new)?;
    let is_rollback = known.listings.contains(&part.listing);
    let is_data = known.is_data && !differences.is_empty();
    let is_withheld = decision.is_none() && (is_data || (!is_rollback && would_mix(&differences)));
    let is_lost = |one: &Difference<'_>| one.verdict == Verdict::Send && one.new.is_none() && is_loss(one.sent, None);
    let lacks_consent = consent.is_none() && differences.iter().any(is_lost);
    if lacks_consent {
        // They remain sent files, so the next apply asks about them.
        let stays = |one: &mut Difference<'_>| {
            one.verdict == Verdict::Send
                && one.new.is_none()
                && one.sent.is_some_and(|sent| sent.tracking != Tracking::Tracked)
        };
        others
            .0
            .extend(differences.extract_if(.., stays).filter_map(|one| Some((one.path.to_vec(), one.sent?.clone()))));
    }
    if !is_withheld && (has_forgotten || !differences.is_empty()) {
        let stage = record.new_stage()?;
        let mut writer = Writer { disk: &disk, record: &mut record, stage, delivery, overwrites: decision.is_some() };
        let written = writer.write(&differences, layer, &next(others, &sent, &new));
        // Staged files may have filled the disk of the running release. A file that is half written still needs its own.
        if written.is_err() && record.state.rewriting.is_none() {
            drop(record.remove_stage());
        }
        written?;
    }
    let known = record.state.at_mut(&scope.location);
    known.is_withheld = is_withheld || lacks_consent;
    known.services.insert(service.clone(), (part.listing.clone(), part.overwrite));
    if !is_withheld {
        remember(&mut known.listings, part.listing.clone());
    }
    known.is_data &= decision.is_none();
    decision.into_iter().chain(consent).for_each(|one| remember(&mut known.overwrites, one));
    record.save_state()?;
    Ok(!is_withheld)
}

fn remember<T: PartialEq>(list: &mut Vec<T>, item: T) {
    list.retain(|known| *known != item);
    list.push(item);
    list.drain(..list.len().saturating_sub(MEMORY));
}

/// The record after the delivery. A file that is not written again keeps its time.
fn next(others: Listing, sent: &Listing, new: &Listing) -> Listing {
    let own = sent.beside(new).filter_map(|EntryPair { path, old: sent, new }| {
        let new = new?;
        let mtime = sent.filter(|sent| sent.content == new.content).unwrap_or(new).mtime;
        Some((path.to_vec(), Entry { mtime, ..new.clone() }))
    });
    Listing(others.0.into_iter().chain(own).collect())
}

struct Writer<'a> {
    disk: &'a Disk,
    record: &'a mut Record,
    /// Has each new file and link under the number of its difference.
    stage: Node,
    delivery: &'a Delivery,
    overwrites: bool,
}

impl Writer<'_> {
    fn write(&mut self, differences: &[Difference<'_>], layer: &SentLayers, next: &Listing) -> io::Result<()> {
        let overwrites = self.overwrites;
        let is_due = |verdict| verdict == Verdict::Send || (overwrites && verdict == Verdict::Conflict);
        let due: Vec<_> = differences.iter().enumerate().filter(|(_, one)| is_due(one.verdict)).collect();
        for (number, one) in &due {
            match one.new.map(|entry| &entry.content) {
                Some(Content::File { digest, .. }) => self.stage_file(&layer.file(digest)?, *number)?,
                Some(Content::Link(target)) => fs::symlinkat(&target[..], &self.stage, number.to_string())?,
                Some(Content::Directory) | None => {}
            }
        }
        self.record.begin(next)?;
        // Running containers may have written since the comparison.
        let disk = self.disk;
        let look_again = |one: &Difference<'_>| {
            let found = disk.look(one.path, one.sent, one.new)?;
            let verdict = verdict(one.sent.map(|entry| &entry.content), one.new.map(|entry| &entry.content), &found);
            Ok::<_, io::Error>(is_due(verdict).then_some(found))
        };
        for (_, one) in due.iter().rev().filter(|(_, one)| one.new.is_none()) {
            if look_again(one)?.is_some() {
                disk.remove(one.path)?;
            }
        }
        for (number, one) in &due {
            if let Some(entry) = one.new
                && let Some(found) = look_again(one)?
            {
                self.put(one, entry, &found, &number.to_string())?;
            }
        }
        differences.iter().filter(|one| one.verdict == Verdict::Agreed).try_for_each(|one| self.adjust(one))?;
        self.record.commit()
    }

    fn stage_file(&self, from: &Node, number: usize) -> io::Result<()> {
        let name = number.to_string();
        io::copy(&mut from.read()?, &mut create(&self.stage, name.as_bytes())?).map(drop)
    }

    fn put(&mut self, one: &Difference<'_>, entry: &Entry, found: &Found, staged: &str) -> io::Result<()> {
        let Some((parent, name)) = self.disk.parent(one.path)? else { return Ok(()) };
        if entry.content == Content::Directory {
            if *found != Found::Nothing {
                self.disk.remove(one.path)?;
            }
            make_folder(&parent, name)?;
            return find(&parent, name)?.filter(Node::is_dir).map_or(Ok(()), |folder| set_metadata(&folder, entry));
        }
        let new = Node::open(&self.stage, staged.as_bytes())?;
        let mut entry = entry.clone();
        let present = find(&parent, name)?;
        let old = if *found == Found::Nothing { None } else { present };
        let old_file = old.as_ref().filter(|old| old.kind() == FileType::RegularFile && old.kind() == new.kind());
        if let Some(old) = old_file {
            // As when a file is edited: what an entrypoint has set stays.
            entry.uid = old.stat().st_uid;
            entry.gid = old.stat().st_gid;
            if one.sent.is_some_and(|sent| sent.mode == entry.mode) {
                entry.mode = mode_of(old);
            }
            let location = &self.delivery.scope.location;
            if one.path == location.as_bytes() {
                self.record.rewrite(location, old, &self.stage, staged)?;
                return set_metadata(old, &entry);
            }
        }
        set_metadata(&new, &entry)?;
        let replaces = old.as_ref().is_some_and(|old| !old.is_dir());
        if old.is_some() && !replaces {
            self.disk.remove(one.path)?;
        }
        let flags = if replaces { RenameFlags::empty() } else { RenameFlags::NOREPLACE };
        match fs::renameat_with(&self.stage, staged, &parent, name, flags) {
            Err(Errno::EXIST | Errno::ISDIR) => {
                let path = String::from_utf8_lossy(one.path);
                tracing::warn!(?path, "a sent file is not written: containers have put something there");
                Ok(())
            }
            renamed => Ok(renamed?),
        }
    }

    /// Passes on a change of the mode. A folder whose mode containers have set keeps that: databases insist on theirs.
    fn adjust(&self, one: &Difference<'_>) -> io::Result<()> {
        let Some((new, node)) = one.new.zip(self.disk.node(one.path)?) else { return Ok(()) };
        match one.sent {
            Some(sent) if sent.mode != new.mode && (!node.is_dir() || mode_of(&node) == sent.mode) => {
                set_mode(&node, new.mode)
            }
            // It was created for a path that the client lacked.
            None if node.is_dir() && (node.stat().st_uid, mode_of(&node)) == (0, FOLDER_MODE) => {
                set_metadata(&node, new)
            }
            Some(_) | None => Ok(()),
        }
    }
}
