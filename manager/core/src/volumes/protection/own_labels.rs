//! Protection by the labels with which a volume was created: by `docker volume create`, by Compose, or by a restore.

use rand::Rng;
use skep_proto::model::backup::BackupHistory;
use skep_proto::model::protection::Protection;
use skep_proto::model::volume::VolumeLabels;
use skep_proto::model::{ClusterVolume, Labels, Node, NodeState, VolumeId};

use super::{ROUND, Round};
use crate::store::{Change, Group};
use crate::volumes::choice::mounted;
use crate::volumes::recorder::new_record;

/// Records the labels that nodes report for volumes whose protection nobody has ever set.
pub(super) fn record(round: &mut Round<'_>, rng: &mut dyn Rng) {
    let state = round.state;
    for node in state.nodes().values().filter(|node| node.state == NodeState::Ready) {
        let mut of_services = None;
        for VolumeLabels { name, labels } in &node.description.volume_labels {
            if round.plan.groups.len() >= ROUND || !node.description.has_volume(name) {
                continue;
            }
            let set = |record: &mut ClusterVolume| {
                record.labels = labels.clone();
                record.has_own_labels = true;
            };
            if let Some(record) = state.volume_on(name, node.id) {
                is_unset(record, labels).then(|| round.change(vec![record], set));
                continue;
            }
            let is_elsewhere = |other: &Node| other.id != node.id && other.description.has_volume(name);
            // The volume of a service is left out here, because it is recorded when its task runs.
            if state.volumes_named(name).is_empty()
                && !of_services.get_or_insert_with(|| mounted(state, node)).contains(name)
                && !state.nodes().values().any(|other| is_elsewhere(other))
            {
                let mut record = new_record(VolumeId::random(rng), name, node);
                set(&mut record);
                round.plan.groups.push(Group::of(Change::create(&record)));
            }
        }
    }
}

/// Whether the record's protection has never been set. A volume keeps the labels of the service that created it. If the
/// record has a backup history or an epoch, these labels have been in effect and were removed since.
fn is_unset(record: &ClusterVolume, labels: &Labels) -> bool {
    let is_restored = record.backups.is_some() && !Protection::of(labels).schedule.is_empty();
    record.labels.is_empty()
        && record.settings.is_empty()
        && record.backups.as_ref().is_none_or(is_only_target)
        && !record.is_busy()
        && (record.epoch == 0 || record.users.is_empty() || is_restored)
}

/// Whether the history holds only what a restore writes: the target and the time of the restore.
fn is_only_target(history: &BackupHistory) -> bool {
    *history
        == BackupHistory {
            target: history.target.clone(),
            restored_at: history.restored_at,
            ..BackupHistory::default()
        }
}

/// Deletes the unused record of a volume that its node no longer has. A node reports the removal of a volume before its
/// list of volumes changes, so the record may have been created again in between.
pub(super) fn forget_removed(round: &mut Round<'_>, record: &ClusterVolume) -> Option<()> {
    let is_unused = record.has_own_labels
        && record.users.is_empty()
        && record.standbys.is_empty()
        && !record.is_busy()
        && record.backups.as_ref().is_none_or(|history| history.last.is_none());
    let owner = round.state.nodes().get(record.owner).filter(|owner| is_unused && owner.state == NodeState::Ready)?;
    owner.description.lacks_volume(record.name()).then(|| {
        round.changed.insert(record.id);
        round.plan.groups.push(Group::of(Change::delete(record)));
    })
}
