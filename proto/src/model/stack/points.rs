//! Recovery points: backups of a whole stack at one moment, and the leader's work on them.
//!
//! Each *part* is a backup in the repository of its volume or folder, and the images are one in [`IMAGES`]. The point
//! itself, in [`REPOSITORY`], has the release and names the others. It is written last and removed first, so a point
//! that is listed is whole.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::model::backup::BackupHistory;
use crate::model::document::{Kind, Stored};
use crate::model::repository::Backup;
use crate::model::{ClusterVolume, Labels, Timestamp};

/// Below a target, for all stacks: one listing shows a new cluster what can be restored. No worker gets its key.
pub const REPOSITORY: &str = "stacks";
pub const IMAGES: &str = "images";
/// The lineage of all parts, which no retention of a volume touches.
pub const PART_LINEAGE: &str = "stack";
/// The name of the document in the stack's namespace.
pub const NAME: &str = "points";
/// The name that a mounted file of a node has in its backup.
pub const SINGLE_FILE: &str = "file";
/// The label of a backup that has its [`Summary`].
const SUMMARY: &str = "point";
/// For so long a volume counts as new.
const NEW_FOR: Duration = Duration::from_secs(24 * 3600);

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Points {
    pub history: BackupHistory,
    /// The lineages of the last point's volumes. When one of them ends, so does the stack's.
    pub sources: BTreeSet<String>,
    /// What remains to be removed of expired and failed points.
    pub garbage: Vec<Garbage>,
    /// The one in progress, or else the last one.
    pub job: Option<Job>,
    /// The one before it, for a client that still waits for that.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub previous: Option<Job>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub interruption: Option<Interruption>,
    /// The new volumes of claims that have started empty although a target has earlier data, by their names.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub empty_starts: BTreeMap<String, EarlierBackup>,
}

/// What a restore asks of the planner of the namespace. It ends when the services of the pods exist again.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Default, Serialize, Deserialize)]
pub struct Interruption {
    /// No pod runs. That outlasts a restore which has replaced only some of the data.
    pub is_stopped: bool,
    /// The images with which the pods start again, with their digests, by the name of the service.
    pub images: BTreeMap<String, BTreeSet<String>>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct EarlierBackup {
    pub target: String,
    /// The new volume itself, or that of the last claim with its name.
    pub volume: String,
    pub id: String,
    /// It belongs to a recovery point.
    pub is_part: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Garbage {
    pub target: String,
    pub point: Option<String>,
    /// As [`Summary::parts`].
    pub parts: BTreeMap<String, String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Job {
    pub number: u64,
    pub work: Work,
    pub stage: Stage,
    /// Of a restore: the id of the node for each part, by the name of its record.
    pub nodes: BTreeMap<String, String>,
    /// Of a restore: the labels of the guarded routes that services keep, by service.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub routes: BTreeMap<String, Labels>,
    /// Of a restore: the records of the parts that stay as they are, because other stacks write to them.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub shared: BTreeSet<String>,
    /// Of a restore, once it has replaced the data: the paths of the objects that it neither writes nor removes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub kept: Option<BTreeSet<String>>,
    /// The namespace was stopped before this job began, so an earlier restore has replaced some of its data.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub found_stopped: bool,
    /// Of a restore that replaces the data: the host name of a lost node that has not finished its share.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lost_node: Option<String>,
    /// For display.
    pub notes: Vec<String>,
    pub error: Option<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Work {
    Backup {
        target: String,
        is_scheduled: bool,
    },
    Restore(Restore),
    Remove {
        target: String,
        point: String,
    },
    /// Gives a new preview the volumes of this stack.
    Copy {
        from: String,
    },
}

/// A point of another stack makes this one a copy of it.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Restore {
    pub target: String,
    /// The whole id.
    pub point: String,
    /// Only this storage, by its names in the file; empty for the whole stack with its release.
    pub paths: BTreeSet<String>,
    /// The operator has made sure that lost nodes with the stack's data do not run.
    pub node_is_off: bool,
    /// The names of the losses that the user accepts, besides that of the present data.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub accepted_losses: BTreeSet<String>,
    /// Set if `point` is the name of snapshots.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub snapshots: Option<Snapshots>,
    /// The containers of a copy may reach the world outside it, as those of the original do.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub has_way_out: bool,
    /// The manager that gets the request sets it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub author: Option<String>,
}

/// Snapshots of one moment. With the present services of their stack they are a recovery point for a copy of it.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Snapshots {
    pub stack: String,
    /// Host name.
    pub node: String,
    pub volumes: BTreeSet<String>,
    /// By volume, the names of those snapshots that are not named as [`Restore::point`].
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub names: BTreeMap<String, String>,
}

/// A new leader repeats the stage that a job is in.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Stage {
    Preparing,
    Saving,
    /// Beside the running data. Up to here a job can be cancelled, and a failure changes nothing.
    Fetching,
    Replacing,
    Starting,
    /// What the job has begun on nodes is ended.
    Ending,
    Ended,
}

/// What a listing shows of a point, without reading it.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Summary {
    pub stack: String,
    pub revision: u64,
    /// Bytes of all parts, and those that they added to the target.
    pub size: u64,
    pub added: u64,
    /// The ids of its backups, by repository.
    pub parts: BTreeMap<String, String>,
}

/// What a node has found at a path that it has backed up.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Found {
    Folder,
    File,
    /// Or a socket or a device. A restore leaves the path alone.
    Nothing,
}

impl Stored for Points {
    const KIND: Kind = Kind::Points;
}

impl Points {
    pub fn path(stack: &str) -> String {
        Kind::Points.path(stack, NAME)
    }

    pub fn running(&self) -> Option<&Job> {
        self.job.as_ref().filter(|job| job.stage != Stage::Ended)
    }

    pub fn is_restoring(&self) -> bool {
        self.running().is_some_and(|job| matches!(job.work, Work::Restore(_)))
    }

    /// Whether a restore keeps the pods of the namespace from running.
    pub fn is_stopped(&self) -> bool {
        self.interruption.as_ref().is_some_and(|interruption| interruption.is_stopped)
    }

    pub fn begin(&mut self, work: Work) {
        let number = self.job.as_ref().map_or(0, |last| last.number) + 1;
        let found_stopped = self.is_stopped();
        self.previous = self.job.replace(Job {
            number,
            work,
            stage: Stage::Preparing,
            nodes: BTreeMap::new(),
            routes: BTreeMap::new(),
            shared: BTreeSet::new(),
            kept: None,
            found_stopped,
            lost_node: None,
            notes: Vec::new(),
            error: None,
        });
    }
}

impl Job {
    /// What it does now, for people.
    pub fn activity(&self) -> String {
        if let Some(obstacle) = self.obstacle() {
            return obstacle;
        }
        match (self.stage, &self.work) {
            (Stage::Preparing, Work::Backup { .. }) => "a backup waits until no release or move is in progress",
            (Stage::Preparing, Work::Restore(_)) => "reading the backup",
            (Stage::Preparing, Work::Remove { .. }) => "removing a backup",
            (_, Work::Copy { .. }) => "copying the data of another stack",
            (Stage::Saving, _) => "saving a backup",
            (Stage::Fetching, _) => "fetching the backup beside the present data",
            (Stage::Replacing, _) => "stopping the services, and replacing the data",
            (Stage::Starting, _) => "creating the services",
            (Stage::Ending | Stage::Ended, _) => "ending",
        }
        .to_owned()
    }

    /// Why it makes no progress, and what to do.
    pub fn obstacle(&self) -> Option<String> {
        if self.stage != Stage::Replacing {
            return None;
        }
        let node = self.lost_node.as_ref()?;
        Some(format!(
            "the restore waits for node {node}, which is down: start it, or make sure that it is off and restore again \
             with --node-is-off"
        ))
    }
}

impl Summary {
    /// `None` for a backup that is no point.
    pub fn of(backup: &Backup) -> Option<Self> {
        serde_json::from_str(backup.labels.get(SUMMARY)?).ok()
    }

    pub fn labels(&self) -> Labels {
        [(SUMMARY.to_owned(), serde_json::to_string(self).expect("all its keys are text"))].into()
    }
}

impl Found {
    const LABEL: &str = "found";

    /// By the labels of the backup.
    pub fn of(labels: &Labels) -> Self {
        [Self::File, Self::Nothing].into_iter().find(|one| one.labels() == *labels).unwrap_or(Self::Folder)
    }

    pub fn labels(self) -> Labels {
        let word = match self {
            Self::Folder => "folder",
            Self::File => "file",
            Self::Nothing => "nothing",
        };
        [(Self::LABEL.to_owned(), word.to_owned())].into()
    }
}

/// Whether a volume is new, and no restore has filled it.
pub fn has_started_empty(record: &ClusterVolume, now: Timestamp) -> bool {
    now.since(record.meta.created_at) < NEW_FOR
        && record.recovery.is_none()
        && record.backups.as_ref().is_none_or(|history| history.restored_at.0 == 0)
}

/// The name of the record and the repository for a path of a node.
pub fn folder_name(stack: &str, path: &str) -> String {
    format!("{stack}_path.{}", super::storage::slug(path))
}
