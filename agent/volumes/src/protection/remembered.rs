//! Keeps the orders for leases on disk, so that owner and standbys continue them after a restart without managers.
//!
//! A node acts on an order only once the file no longer has an older one. So a restart is like a pause of the daemon.

use std::io::{self, ErrorKind};
use std::path::PathBuf;
use std::sync::Arc;

use skep_io::file::{self, Kind};
use skep_io::thread::Workers;
use skep_proto::model::standby::StandbyOrder;
use skep_proto::model::transfer::VolumeOrders;
use skep_wire::convert::{decode, encode};

use crate::TransferError;
use crate::workers::persist;

pub struct Remembered {
    path: PathBuf,
    workers: Workers,
    /// What the file has.
    orders: VolumeOrders,
}

impl Remembered {
    /// A file that cannot be read renews no lease.
    pub fn load(path: PathBuf, workers: Workers) -> Self {
        let orders = std::fs::read(&path).ok().and_then(|bytes| decode(&bytes).ok()).unwrap_or_default();
        Self { path, workers, orders }
    }

    pub(super) fn orders(&self) -> Option<Arc<VolumeOrders>> {
        (self.orders != VolumeOrders::default()).then(|| Arc::new(self.orders.clone()))
    }

    pub(super) async fn store(&mut self, all: &VolumeOrders) {
        // A fenced standby grants nothing, and images come with credentials.
        let granting = all.standbys.iter().filter(|order| order.is_leased && order.fence.is_none());
        let orders = VolumeOrders {
            primaries: all.primaries.iter().filter(|order| order.is_leased).cloned().collect(),
            standbys: granting
                .map(|order| StandbyOrder { images: Vec::new(), last_round: None, ..order.clone() })
                .collect(),
            ..VolumeOrders::default()
        };
        if orders != self.orders {
            persist("", || self.write(encode(&orders).into())).await;
            self.orders = orders;
        }
    }

    /// On a full disk the file is emptied instead.
    async fn write(&self, bytes: Vec<u8>) -> Result<(), TransferError> {
        let path = self.path.clone();
        let write = move || {
            file::replace(&path, &bytes, Kind::Secret).or_else(|_| {
                match std::fs::File::options().write(true).open(&path) {
                    Ok(file) => file.set_len(0).and_then(|()| file.sync_all()),
                    Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
                    Err(error) => Err(error),
                }
            })
        };
        let written: io::Result<()> = self.workers.run(write).await.flatten();
        written.map_err(|error| TransferError::Permanent(format!("cannot write {}: {error}", self.path.display())))
    }
}
