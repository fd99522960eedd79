//! Records of volumes, and their moves.

use skep_proto::model::transfer::{
    AssignedVolume, Leftover, MoveFailure, MovePhase, TaskImage, TransferPeer, TransferReport, TransferStage,
    VolumeMove, VolumeRole,
};
use skep_proto::model::volume::{
    ClusterVolume, Failover, Inherited, LostSpan, Reboot, StackPath, VolumeLabels, VolumeUser,
};

use super::field::{choice, record};
use crate::objects as wire;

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
    failovers,
    inherited,
    folder,
    reboot,
    returned_at,
});
record!(Reboot { stacks, at, index, copied_at });
record!(Failover { at, from, lost });
record!(VolumeLabels { name, labels });
record!(VolumeUser { service, slot });
record!(VolumeMove { group, to, phase, since, requested });
choice!(MovePhase { Waiting, Copying, Stopping });
record!(MoveFailure { reason, at, to, attempts, requested });
record!(Leftover { node, epoch, keep, has_diverged });
record!(AssignedVolume { name, epoch, role, peer, is_last, images });
choice!(VolumeRole { Own, Send, Receive, Retire, Discard, SetAside, Seal });
record!(TransferPeer { node, index });
record!(TaskImage { reference, auth, pull });
record!(TransferReport { name, epoch, stage, error, copy, backup, lag, check });
choice!(TransferStage { CaughtUp, Received, Retired, Failed, Fenced, Done });
record!(Inherited { stack, labels, is_gathered, has_spare });
record!(StackPath { stack, path });
record!(LostSpan { from, to });
