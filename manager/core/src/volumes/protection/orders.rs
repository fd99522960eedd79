//! What each node has to do about standbys, backups and restores.

use std::collections::BTreeMap;

use skep_proto::model::backup::{BackupOrder, FolderClient, OrderedBackup, Place, ServedFolder, repository_of};
use skep_proto::model::recovery::{LastRound, RestoreOrder};
use skep_proto::model::repository::Retention;
use skep_proto::model::stack::points::PART_LINEAGE;
use skep_proto::model::standby::{PrimaryOrder, Standby, StandbyOrder, StandbyPeer};
use skep_proto::model::transfer::{TransferPeer, VolumeOrders};
use skep_proto::model::{ClusterVolume, NodeId};

use super::{backups, restore, standbys, targets};
use crate::store::State;
use crate::volumes::group::VolumeGroup;

pub fn add(state: &State, node: NodeId, orders: &mut VolumeOrders) {
    // The volumes that are copied together, by the epoch of their first standby.
    let mut groups: BTreeMap<u64, Vec<&ClusterVolume>> = BTreeMap::new();
    let mut runs = BTreeMap::new();
    for record in state.volumes().values() {
        let is_own = record.owner == node;
        if let Some(first) = record.standbys.first().filter(|first| first.epoch > 0)
            && (is_own || record.standbys.iter().any(|standby| standby.node == node))
        {
            groups.entry(first.epoch).or_default().push(record);
        }
        if is_own && let Some(run) = record.backup_run.as_ref() {
            let members = backups::members(state, run);
            runs.entry(members[0].id).or_insert(members);
        }
        if is_own
            && record.backups.as_ref().is_some_and(|history| history.scheduled_since.0 > 0 || backups::is_part(record))
        {
            orders.scheduled.push(record.name().to_owned());
        }
        orders.restores.extend(restore_order(state, record, node));
    }
    for mut records in groups.into_values() {
        records.sort_by_key(|record| record.name());
        match records[0].standbys.iter().find(|standby| standby.node == node) {
            Some(standby) => orders.standbys.push(standby_order(state, records, *standby)),
            None => orders.primaries.push(primary_order(state, &records)),
        }
    }
    orders.backups.extend(runs.into_values().filter_map(|records| backup_order(state, &records, node)));
    orders.folders = folders(state, node);
}

fn peer(state: &State, node: NodeId) -> Option<TransferPeer> {
    Some(TransferPeer { node, index: state.nodes().get(node)?.index })
}

fn names(records: &[&ClusterVolume]) -> Vec<String> {
    records.iter().map(|record| record.name().to_owned()).collect()
}

fn path(record: &ClusterVolume) -> Option<String> {
    record.folder.as_ref().map(|folder| folder.path.clone())
}

fn primary_order(state: &State, records: &[&ClusterVolume]) -> PrimaryOrder {
    let known = |standby: &Standby| Some(StandbyPeer { peer: peer(state, standby.node)?, epoch: standby.epoch });
    PrimaryOrder {
        volumes: names(records),
        standbys: records[0].standbys.iter().filter_map(known).collect(),
        is_leased: records[0].is_leased,
        max_pause: standbys::strictest(records).capture.max_pause,
    }
}

fn standby_order(state: &State, records: Vec<&ClusterVolume>, standby: Standby) -> StandbyOrder {
    let first = records[0];
    let last_round = first
        .recovery
        .as_ref()
        .filter(|recovery| recovery.to == Some(standby.node))
        .and_then(|recovery| recovery.last_round);
    let failover = first.recovery.as_ref().filter(|recovery| {
        recovery.origin.is_none() && (recovery.last_round.is_none() || last_round == Some(LastRound::Sent))
    });
    StandbyOrder {
        volumes: names(&records),
        epoch: standby.epoch,
        owner: peer(state, first.owner),
        interval: standbys::strictest(&records).interval,
        is_leased: first.is_leased,
        last_round: (last_round == Some(LastRound::Sending)).then_some(first.epoch),
        fence: failover.map(|_| first.epoch),
        is_promoted: failover.is_some_and(|failover| failover.to == Some(standby.node)),
        images: VolumeGroup { state, records }.images(),
    }
}

fn backup_order(state: &State, records: &[&ClusterVolume], node: NodeId) -> Option<BackupOrder> {
    let run = records[0].backup_run.as_ref()?;
    let expires = !run.requested;
    let volume = |record: &&ClusterVolume| {
        let repository = targets::access(state, &run.target, &repository_of(record.name())).ok()?;
        let lineage = match &record.backups {
            Some(history) if expires => history.lineage.clone(),
            _ => String::new(),
        };
        let keep = if lineage.is_empty() { Retention::default() } else { record.protection().keep };
        let lineage = if run.stack.is_some() { PART_LINEAGE.to_owned() } else { lineage };
        let name = record.name().to_owned();
        let labels = record.own_labels();
        let folder = path(record);
        let is_live = run.stack.is_some() && (run.live.contains(&name) || record.protection().capture.is_live);
        Some(OrderedBackup { name, repository, keep, lineage, labels, folder, is_live })
    };
    // A path on a node has no labels, so it takes its stack's policy. An unreadable policy is reported as a finding.
    let of_stack = || Some(super::inheritance::policy(state, run.stack.as_ref()?).ok()??.protection());
    let captures = records.iter().map(
        |record| if record.folder.is_some() { of_stack().unwrap_or_default() } else { record.protection() }.capture,
    );
    Some(BackupOrder {
        sequence: run.sequence,
        volumes: records.iter().filter(|record| record.owner == node).map(volume).collect::<Option<_>>()?,
        verification: run.verification,
        hooks: run
            .hooks
            .iter()
            .filter(|hooks| run.moment.is_none() || !runs_only_elsewhere(state, &hooks.service, node))
            .cloned()
            .collect(),
        moment: run.moment,
        capture: captures.min_by_key(|capture| (capture.is_live, capture.max_pause))?,
    })
}

/// Whether all tasks of the service are on other nodes. `node` gets no hooks of that service, because it would report
/// them as skipped.
pub(super) fn runs_only_elsewhere(state: &State, service: &str, node: NodeId) -> bool {
    let service = state.services().named(service).and_then(|service| state.services().reference(service.id));
    let rows = service.into_iter().flat_map(|service| state.rows_of_service(service)).map(|(_, row)| row);
    let nodes: Vec<_> = rows.filter(|row| row.occupies_node()).map(|row| row.node).collect();
    !nodes.is_empty() && !nodes.contains(&state.nodes().reference(node))
}

fn restore_order(state: &State, record: &ClusterVolume, node: NodeId) -> Option<RestoreOrder> {
    let recovery = record.recovery.as_ref().filter(|recovery| recovery.to == Some(node))?;
    let origin = recovery.origin.clone()?;
    // If the target is missing, the order has no repository, and the node reports a failure.
    let repository = restore::repository(state, &origin).ok().flatten();
    Some(RestoreOrder {
        name: record.name().to_owned(),
        epoch: record.epoch,
        origin,
        repository,
        is_last: recovery.is_last,
        folder: path(record),
    })
}

/// Returns the backup targets that `node` serves. Managers may use every repository in them. Other nodes may use only
/// the repositories of their current backups and restores.
fn folders(state: &State, node: NodeId) -> Vec<ServedFolder> {
    let all = state.cluster().into_iter().flat_map(|cluster| &cluster.backup_targets);
    let served = all.filter_map(|target| {
        let Place::Folder(folder) = &target.place else { return None };
        let clients = (folder.node == node).then(|| clients(state, &target.name))?;
        Some(ServedFolder { target: target.name.clone(), path: folder.path.clone(), clients })
    });
    served.collect()
}

fn clients(state: &State, target: &str) -> Vec<FolderClient> {
    let managers = state.managers();
    let mut clients: Vec<_> = managers.map(|node| FolderClient { node: node.id, repository: String::new() }).collect();
    for record in state.volumes().values() {
        if record.backup_run.as_ref().is_some_and(|run| run.target == target) {
            clients.push(FolderClient { node: record.owner, repository: repository_of(record.name()) });
        }
        let restore = record.recovery.as_ref().and_then(|recovery| recovery.to.zip(recovery.origin.as_ref()));
        if let Some((node, origin)) = restore.filter(|(_, origin)| origin.target == target) {
            clients.push(FolderClient { node, repository: repository_of(&origin.volume) });
        }
    }
    clients
}
