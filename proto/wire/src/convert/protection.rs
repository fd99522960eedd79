//! Backups, standbys and recoveries of volumes.

use skep_proto::model::backup::{
    BackupHistory, BackupOrder, BackupRun, BackupTarget, FolderClient, Moment, NodeFolder, OrderedBackup, Place,
    RepositoryAccess, SavedBackup, ServedFolder, StateBackups, Verification,
};
use skep_proto::model::protection::{Capture, Hooks};
use skep_proto::model::recovery::{LastRound, Origin, Recovery, RestoreOrder};
use skep_proto::model::repository::{Bucket, Confidential, RepositoryKey, Retention};
use skep_proto::model::standby::{
    Contact, CopyCheck, CopyDifference, Lag, PrimaryOrder, Standby, StandbyCopy, StandbyOrder, StandbyPeer,
};
use skep_proto::model::transfer::VolumeOrders;

use super::DecodeError;
use super::error::At;
use super::field::{Field, choice, message, record, required};
use crate::objects as wire;

choice!(LastRound { Stopping, Sending, Sent });
choice!(Moment { Preparing, Freezing, Thawing });
record!(Capture { is_live, max_pause });
record!(Hooks { service, container, before, dump, after, timeout });
record!(Bucket { name, prefix, endpoint, region, access_key, secret_key, certificates });
record!(RepositoryKey { master, file });
record!(Retention { last, hourly, daily, weekly, monthly, yearly });
record!(BackupTarget { name, place, password });
record!(NodeFolder { node, hostname, path });
record!(StateBackups { target, schedule, keep, history });
record!(BackupHistory {
    decided_at,
    scheduled_since,
    last,
    failure,
    verified_at,
    next_part,
    damage,
    lineage,
    target,
    restored_at
});
record!(SavedBackup { id, sequence, target, at, size, added, warning });
record!(BackupRun { sequence, target, requested, verification, hooks, moment, stack, live });
record!(Verification { part, parts });
record!(RepositoryAccess { target, place, node_index, path, key });
record!(BackupOrder { sequence, volumes, verification, hooks, capture, moment });
record!(OrderedBackup { name, repository, keep, lineage, labels, folder, is_live });
record!(ServedFolder { target, path, clients });
record!(FolderClient { node, repository });
record!(Standby { node, epoch, earliest, is_current });
record!(PrimaryOrder { volumes, standbys, is_leased, max_pause });
record!(StandbyPeer { peer, epoch });
record!(StandbyOrder { volumes, epoch, owner, interval, is_leased, images, fence, is_promoted, last_round });
record!(Lag { bound, worst });
record!(CopyCheck { verified_at, difference });
record!(CopyDifference { at, what, is_repaired });
record!(StandbyCopy { epoch, age, missing, contact });
record!(Contact { epoch, granted_for });
record!(Recovery {
    group,
    origin,
    to,
    is_last,
    since,
    requested,
    accepts_loss,
    is_node_off,
    last_round,
    held_for,
    lost
});
record!(Origin { volume, target, name });
record!(RestoreOrder { name, epoch, origin, repository, is_last, folder });
record!(VolumeOrders { volumes, primaries, standbys, backups, restores, folders, scheduled });

impl From<&Confidential> for wire::Confidential {
    fn from(value: &Confidential) -> Self {
        Self { text: value.0.clone() }
    }
}

impl TryFrom<wire::Confidential> for Confidential {
    type Error = DecodeError;
    fn try_from(message: wire::Confidential) -> Result<Self, DecodeError> {
        Field::from_wire(message.text).map(Self)
    }
}
message!(Confidential);

impl From<&Place> for wire::Place {
    fn from(value: &Place) -> Self {
        let place = match value {
            Place::Bucket(bucket) => wire::place::Place::Bucket(bucket.into()),
            Place::Folder(folder) => wire::place::Place::Folder(folder.into()),
        };
        Self { place: Some(place) }
    }
}

impl TryFrom<wire::Place> for Place {
    type Error = DecodeError;
    fn try_from(message: wire::Place) -> Result<Self, DecodeError> {
        Ok(match required(message.place).at("place")? {
            wire::place::Place::Bucket(bucket) => Self::Bucket(bucket.try_into().at("bucket")?),
            wire::place::Place::Folder(folder) => Self::Folder(folder.try_into().at("folder")?),
        })
    }
}
message!(Place);
