//! The standby copies of this node: finds their latest round, and turns them into volumes.

use std::collections::BTreeMap;
use std::path::Path;

use serde::{Deserialize, Serialize};
use skep_engine::volumes::{Shelf, Volumes};
use skep_identity::clock::now;
use skep_mirror::{Generation, Standby};
use skep_proto::model::standby::StandbyCopy;
use skep_proto::model::{Labels, Timestamp};

use super::contact;
use super::store::permanent;
use crate::TransferError;

const PROMOTED: &str = "promoted-";

/// What is stored with each generation.
#[derive(Serialize, Deserialize)]
pub struct Note {
    pub format: u32,
    pub epoch: u64,
    /// When its round was requested, by this node's clock.
    pub at: Timestamp,
    pub labels: BTreeMap<String, Labels>,
    /// See [`CopyCheck::verified_at`](skep_proto::model::standby::CopyCheck::verified_at).
    pub verified_at: Option<Timestamp>,
    /// The time of the latest [difference](super::damage) that this round or an earlier one has repaired.
    pub repaired: Option<Timestamp>,
}

impl Note {
    fn has_any(&self, names: &[String]) -> bool {
        names.iter().any(|name| self.labels.contains_key(name))
    }
}

/// Finishes or drops an interrupted round, and returns the copy if it has any of these volumes. Blocks.
pub fn recover(volumes: &Volumes, names: &[String]) -> Result<Option<StandbyCopy>, TransferError> {
    let dir = volumes.copy_dir(Shelf::Standbys, &names[0]).map_err(permanent)?;
    let note = note_of(&dir, Standby::recover)?.filter(|note| note.has_any(names));
    for name in names {
        volumes.show_standby(name, note.as_ref().filter(|note| note.labels.contains_key(name)).map(|note| note.at));
    }
    Ok(note.map(|note| StandbyCopy {
        epoch: note.epoch,
        age: now().since(note.at),
        missing: names.iter().filter(|name| !note.labels.contains_key(*name)).cloned().collect(),
        contact: contact::read(&dir, note.at),
    }))
}

/// Copies are kept under the first name of their group. Returns the name under which this node has newer copies of
/// these volumes than under their own. `taken` are the names of present groups. Blocks.
pub fn find_earlier(volumes: &Volumes, names: &[String], taken: &[String]) -> Result<Option<String>, TransferError> {
    let copied_at = |group: &str| {
        let note = note_of(&volumes.copy_dir(Shelf::Standbys, group).ok()?, Standby::generation).ok()??;
        note.has_any(names).then_some(note.at)
    };
    let all = volumes.copies(Shelf::Standbys).map_err(permanent)?.into_iter().map(|(group, _)| group);
    let free = all.filter(|group| !taken.contains(group) && !group.starts_with(PROMOTED));
    let newest = free.filter_map(|group| Some((copied_at(&group)?, group))).max();
    Ok(newest.filter(|(at, _)| Some(*at) > copied_at(&names[0])).map(|(_, group)| group))
}

/// Moves the copies of the group `earlier` to `group`, unless they are gone. Blocks.
pub fn adopt(volumes: &Volumes, earlier: &str, group: &str) -> Result<(), TransferError> {
    if !volumes.copy_dir(Shelf::Standbys, earlier).map_err(permanent)?.exists() {
        return Ok(());
    }
    volumes.remove_copy(Shelf::Standbys, group).map_err(permanent)?;
    volumes.rename_copy(Shelf::Standbys, earlier, group).map_err(permanent)
}

/// Makes the copy of one volume of a group that volume. The first call takes the whole group out of the rounds, whose
/// generation would no longer be true. Blocks.
pub fn promote(volumes: &Volumes, group: &str, name: &str, epoch: u64) -> Result<(), TransferError> {
    let dir = volumes.copy_dir(Shelf::Standbys, &promoted_name(epoch)).map_err(permanent)?;
    let content = Standby::content(&dir, name);
    let copy = content.parent().unwrap_or(&content);
    if volumes.sealed_at(name) != Some(epoch) {
        if !dir.exists() {
            volumes.rename_copy(Shelf::Standbys, group, &promoted_name(epoch)).map_err(permanent)?;
        }
        let note = note_of(&dir, Standby::generation)?;
        let mut note = note.ok_or_else(|| TransferError::Permanent("the standby has no complete copy".into()))?;
        let labels = note.labels.remove(name);
        if labels.is_none() {
            Standby::make_empty(&dir, name).map_err(permanent)?;
        }
        volumes.complete_copy(copy, epoch, labels.unwrap_or_default()).map_err(permanent)?;
    }
    volumes.show_standby(name, None);
    volumes.replace_with(copy, name, epoch).map_err(permanent)
}

/// The name under which the copies of a group wait during their promotion.
pub fn promoted_name(epoch: u64) -> String {
    format!("{PROMOTED}{epoch}")
}

pub fn note_of(
    dir: &Path,
    read: fn(&Path) -> Result<Option<Generation>, skep_mirror::Error>,
) -> Result<Option<Note>, TransferError> {
    let generation = if dir.exists() { read(dir).map_err(permanent)? } else { None };
    generation.map(|generation| serde_json::from_slice(&generation.note).map_err(permanent)).transpose()
}
