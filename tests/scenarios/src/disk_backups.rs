//! How the disks of a scenario follow orders for backups and restores. A backup holds the list of a volume's writers.

use std::collections::BTreeMap;
use std::time::Duration;

use skep_proto::model::Timestamp;
use skep_proto::model::backup::{BackupOrder, Moment, OrderedBackup, SavedBackup};
use skep_proto::model::recovery::RestoreOrder;
use skep_proto::model::repository::Backup;
use skep_proto::model::transfer::{TransferReport, TransferStage};

use crate::cluster::Cluster;
use crate::disks::Condition;
use crate::machine::Machine;

/// For the upload or the download of a volume, so that a scenario can put a fault into it.
const TRANSFER: Duration = Duration::from_secs(5);

/// The transfers that a node has begun, by the name of the volume and the sequence or epoch of the order.
#[derive(Default)]
pub struct Transfers {
    uploads: BTreeMap<(String, u64), Upload>,
    downloads: BTreeMap<(String, u64), Download>,
}

struct Upload {
    captured_at: Timestamp,
    writers: Vec<String>,
    result: Option<Result<SavedBackup, String>>,
}

struct Download {
    begun_at: Timestamp,
    writers: Option<Result<Vec<String>, String>>,
    is_in_place: bool,
}

impl Machine {
    pub fn back_up(&self, order: &BackupOrder, cluster: &Cluster) -> Vec<TransferReport> {
        order.volumes.iter().filter_map(|volume| self.upload(order, volume, cluster)).collect()
    }

    fn upload(&self, order: &BackupOrder, volume: &OrderedBackup, cluster: &Cluster) -> Option<TransferReport> {
        let report = |stage| TransferReport::new(&volume.name, order.sequence, stage);
        if order.verification.is_some() {
            return Some(report(TransferStage::Done));
        }
        if order.moment == Some(Moment::Preparing) {
            return Some(report(TransferStage::CaughtUp));
        }
        let writers = self.engine.volumes.lock().get(&volume.name).cloned().unwrap_or_default();
        let captured = Upload { captured_at: cluster.now(), writers, result: None };
        let mut disk = self.disk.lock();
        let upload = disk.transfers.uploads.entry((volume.name.clone(), order.sequence)).or_insert(captured);
        if order.moment == Some(Moment::Freezing) || cluster.now().since(upload.captured_at) < TRANSFER {
            return order.moment.map(|_| report(TransferStage::Fenced));
        }
        let result = upload.result.get_or_insert_with(|| {
            let lineage = volume.lineage.clone();
            let backup = Backup { sequence: order.sequence, at: upload.captured_at, lineage, ..Backup::default() };
            let content = upload.writers.join("\n").into_bytes();
            let added = cluster.target.add(&volume.repository, backup, content, &volume.keep)?;
            Ok(SavedBackup::of(added, &volume.repository.target))
        });
        Some(match result {
            Ok(saved) => TransferReport { backup: Some(saved.clone()), ..report(TransferStage::Done) },
            Err(why) => TransferReport::failed(&volume.name, order.sequence, why),
        })
    }

    pub fn restore(&self, order: &RestoreOrder, cluster: &Cluster) -> Option<TransferReport> {
        let RestoreOrder { name, epoch, .. } = order;
        let mut disk = self.disk.lock();
        if disk.condition != Condition::Sound {
            return Some(TransferReport::failed(name, *epoch, "its disk takes no writes"));
        }
        let begun = Download { begun_at: cluster.now(), writers: None, is_in_place: false };
        let download = disk.transfers.downloads.entry((name.clone(), *epoch)).or_insert(begun);
        if cluster.now().since(download.begun_at) < TRANSFER {
            return None;
        }
        let writers = match download.writers.get_or_insert_with(|| fetch(order, cluster)) {
            Ok(writers) => writers,
            Err(why) => return Some(TransferReport::failed(name, *epoch, why)),
        };
        if order.is_last && !download.is_in_place && !self.engine.uses(name) {
            if order.folder.is_none() {
                self.engine.volumes.lock().insert(name.clone(), writers.clone());
            }
            download.is_in_place = true;
        }
        let stage = if download.is_in_place { TransferStage::Received } else { TransferStage::CaughtUp };
        Some(TransferReport::new(name, *epoch, stage))
    }
}

fn fetch(order: &RestoreOrder, cluster: &Cluster) -> Result<Vec<String>, String> {
    let repository = order.repository.as_ref().ok_or("a scenario has no snapshots")?;
    let content = cluster.target.content(repository, &order.origin.name)?;
    Ok(String::from_utf8_lossy(&content).lines().map(str::to_owned).collect())
}
