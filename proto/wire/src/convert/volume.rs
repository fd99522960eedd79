//! Records of volumes, and their moves.

use super::field::{choice, record};
use crate::objects as wire;
use skep_proto::model::transfer::{
    AssignedVolume, Leftover, MoveFailure, MovePhase, TaskImage, TransferPeer, TransferReport, TransferStage,
    VolumeMove, VolumeRole,
};
use skep_proto::model::volume::{ClusterVolume, VolumeUser};
use skep_proto::model::volume::{Failover, VolumeLabels};

record!(ClusterVolume {
    id,
    meta,
    path,
    owner,
    owner_name,
    users,
    may_be_empty,
    epoch,
    moving,
    failure,
    interrupted,
    leftovers,
    labels,
    settings,
    backups,
    backup_run,
    standbys,
    is_leased,
    recovery,
    recovery_failure,
    has_own_labels,
    failover,
});
record!(Failover { at, from });
record!(VolumeLabels { name, labels });
record!(VolumeUser { service, slot });
record!(VolumeMove { group, to, phase, since, requested });
choice!(MovePhase { Waiting, Copying, Stopping });
record!(MoveFailure { reason, at, to, attempts, requested });
record!(Leftover { node, epoch, keep, has_diverged });
record!(AssignedVolume { name, epoch, role, peer, is_last, images });
choice!(VolumeRole { Own, Send, Receive, Retire, Discard, SetAside });
record!(TransferPeer { node, index });
record!(TaskImage { reference, auth, pull });
record!(TransferReport { name, epoch, stage, error, copy, backup });
choice!(TransferStage { CaughtUp, Received, Retired, Failed, Fenced, Done });
