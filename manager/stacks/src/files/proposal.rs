//! The client's new files of one path, beside those that were sent last.

use skep_proto::model::sent_files::compare::{is_loss, may_be_data};
use skep_proto::model::sent_files::{Ask, Changes, Listing, Outline, Sample, Tracking, VolumeAnswer};

use super::layout::Tree;
use super::messages::{Need, Offer};
use super::nodes::Nodes;

/// A tree within both limits is stored whole each time, so that its image keeps nothing that was removed.
const SMALL_ENTRIES: usize = 100;
pub const SMALL_BYTES: u64 = 1 << 20;

pub struct Proposal {
    /// The image of `old`; empty without one.
    pub base: String,
    pub old: Listing,
    pub new: Listing,
    /// From `old` to `new`, if the client has sent a patch.
    pub changes: Option<Changes>,
}

impl Proposal {
    /// # Errors
    /// What the client has yet to send.
    pub fn of(offer: &Offer, base: String, old: Listing) -> Result<Self, Need> {
        match (&offer.listing, &offer.patch) {
            (Some(new), _) => Ok(Self { base, old, new: new.clone(), changes: None }),
            (None, Some((image, patch))) if *image == base => {
                let changes = patch.changes(&old);
                let mut new = old.clone();
                changes.apply_to(&mut new);
                Ok(Self { base, old, new, changes: Some(changes) })
            }
            (None, _) => {
                let is_large = old.0.len() > SMALL_ENTRIES || old.bytes() > SMALL_BYTES;
                Err(Need::Tracked { base: is_large.then(|| (base, Outline::of(&old))) })
            }
        }
    }

    /// Asks for the content that the base lacks; with its bytes.
    pub fn upload(&self) -> (Need, u64) {
        let has = self.old.positions();
        let missing = self.new.files().enumerate().filter(|(_, file)| !has.contains_key(&file.digest));
        let (positions, sizes): (Vec<usize>, Vec<u64>) = missing.map(|(at, file)| (at, file.size)).unzip();
        (Need::Upload { base: self.base.clone(), positions, changes: self.changes.clone() }, sizes.iter().sum())
    }

    /// What each copy of its volumes would get.
    pub async fn compare(
        &self,
        tree: &Tree,
        keeps_untracked: bool,
        nodes: &dyn Nodes,
    ) -> Vec<Result<VolumeAnswer, String>> {
        if tree.places.is_empty() {
            return Vec::new();
        }
        if let Some(changes) = self.changes.clone() {
            let base = Some(self.old.id().to_string());
            let answers = nodes.ask(tree, &Ask::CompareChanges { base, changes, keeps_untracked }).await;
            if !answers.iter().flatten().any(|answer| answer.lacks_base) {
                return answers;
            }
        }
        let changes = Changes { entries: self.new.clone(), ..Changes::default() };
        nodes.ask(tree, &Ask::CompareChanges { base: None, changes, keeps_untracked }).await
    }

    /// Whether any file that the client adds or removes [`may_be_data`].
    pub fn may_have_data(&self) -> bool {
        self.old.beside(&self.new).any(|pair| may_be_data(pair.old, pair.new))
    }

    /// What would be lost if the volume has `old`.
    pub fn lost(&self, keeps_untracked: bool) -> Sample {
        let lost = self
            .old
            .beside(&self.new)
            .filter(|pair| is_loss(pair.old, pair.new) && !(keeps_untracked && pair.new.is_none()));
        let mut sample = Sample::default();
        lost.for_each(|pair| sample.add(pair.path));
        sample
    }

    /// Whether git tracks files of `new`, but none of `old`. The listings of 0.4.0 do not say what git tracked.
    pub fn lacks_tracking(&self) -> bool {
        self.old.0.values().all(|entry| entry.tracking == Tracking::Untracked)
            && self.new.0.values().any(|entry| entry.tracking == Tracking::Tracked)
    }

    /// The files that would be lost, if each of them is one that the client lacks.
    pub fn only_deleted(&self) -> Option<Vec<String>> {
        let lost = self.old.beside(&self.new).filter(|pair| is_loss(pair.old, pair.new));
        lost.map(|pair| pair.new.is_none().then(|| String::from_utf8_lossy(pair.path).into_owned())).collect()
    }

    pub fn has_ignored_files(&self) -> bool {
        self.new.files().any(|file| file.entry.tracking == Tracking::Ignored)
    }

    /// The files that git has ignored, and that the client lacks.
    pub fn ignored_and_gone(&self) -> Sample {
        let ignored = self.old.files().filter(|file| file.entry.tracking == Tracking::Ignored);
        let mut sample = Sample::default();
        ignored.filter(|file| !self.new.0.contains_key(file.path)).for_each(|file| sample.add(file.path));
        sample
    }
}
