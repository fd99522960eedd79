//! The file that makes a backup exist. What only skep needs is in tags, which restic's commands preserve.

use serde::{Deserialize, Serialize};
use skep_proto::model::Timestamp;
use skep_proto::model::repository::Backup;

use super::Id;
use crate::{Error, Save};

const SEQUENCE: &str = "skep.sequence=";
const LINEAGE: &str = "skep.lineage=";
/// Followed by the id of a snapshot that was damaged when this one was made.
const AFTER: &str = "skep.after=";
/// Followed by a JSON object.
const LABELS: &str = "skep.labels=";

#[derive(Serialize, Deserialize)]
pub struct Snapshot {
    time: jiff::Timestamp,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    parent: Option<Id>,
    pub tree: Id,
    paths: Option<Vec<String>>,
    #[serde(default)]
    hostname: String,
    tags: Option<Vec<String>>,
    summary: Option<Summary>,
}

#[derive(Clone, Copy, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Summary {
    pub files_unmodified: u64,
    pub total_files_processed: u64,
    pub total_bytes_processed: u64,
    pub data_added_packed: u64,
}

impl Snapshot {
    pub fn new(save: &Save, parent: Option<Id>, tree: Id, summary: Summary) -> Result<Self, Error> {
        let time = i64::try_from(save.at.0).ok().and_then(|at| jiff::Timestamp::from_millisecond(at).ok());
        let time = time.ok_or_else(|| Error::invalid("time of the backup", "it is after the year 9999"))?;
        let mut tags = vec![format!("{SEQUENCE}{}", save.sequence)];
        if !save.lineage.is_empty() {
            tags.push(format!("{LINEAGE}{}", save.lineage));
        }
        if !save.labels.is_empty() {
            tags.push(format!("{LABELS}{}", serde_json::to_string(&save.labels).map_err(Error::worker)?));
        }
        let paths = Some(vec!["/data".into()]);
        let hostname = save.host.clone();
        Ok(Self { time, parent, tree, paths, hostname, tags: Some(tags), summary: Some(summary) })
    }

    pub fn set_after<'a>(&mut self, damaged: impl Iterator<Item = &'a Id>) {
        self.tags.get_or_insert_default().extend(damaged.map(|id| format!("{AFTER}{id}")));
    }

    /// Snapshots that existed before this one.
    pub fn predecessors(&self) -> impl Iterator<Item = Id> {
        self.tags.iter().flatten().filter_map(|tag| Id::parse(tag.strip_prefix(AFTER)?)).chain(self.parent)
    }

    /// `None` if skep did not write it.
    pub fn backup(&self, id: Id) -> Option<Backup> {
        let tag = |start| self.tags.iter().flatten().find_map(|tag| tag.strip_prefix(start));
        let summary = self.summary.unwrap_or_default();
        Some(Backup {
            id: id.to_string(),
            sequence: tag(SEQUENCE)?.parse().ok()?,
            at: Timestamp(self.time.as_millisecond().try_into().unwrap_or(0)),
            files: summary.total_files_processed,
            size: summary.total_bytes_processed,
            added: summary.data_added_packed,
            labels: tag(LABELS).and_then(|json| serde_json::from_str(json).ok()).unwrap_or_default(),
            lineage: tag(LINEAGE).unwrap_or_default().to_owned(),
        })
    }
}
