//! What the workers on volumes have in common: their start and end, their reports, and waiting for a new order.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{BoxFuture, join_all};
use skep_proto::model::NodeDescription;
use skep_proto::model::standby::{CopyCheck, Lag};
use skep_proto::model::transfer::{TransferReport, TransferStage, VolumeOrders};
use tokio::sync::watch;
use tokio::time::sleep;
use tokio_util::task::AbortOnDropHandle;
use tracing::warn;

use super::{Orders, TransferError};

/// After a failure of something that has to be done.
const RETRY: Duration = Duration::from_secs(2);
/// Between two checks whether the containers of a volume have ended. It adds to the downtime.
pub const STOP_POLL: Duration = Duration::from_millis(10);

/// A worker runs as long as its key is wanted.
pub struct Workers<K>(BTreeMap<K, AbortOnDropHandle<()>>);

/// A worker's entry in the node's description. It is removed when this value is dropped.
pub struct Report {
    describe: watch::Sender<NodeDescription>,
    name: String,
    epoch: u64,
}

impl<K> Default for Workers<K> {
    fn default() -> Self {
        Self(BTreeMap::new())
    }
}

impl<K: Ord> Workers<K> {
    /// Ends the workers that are not wanted, and waits for that. Returns whether there were any.
    pub fn end_others<T>(&mut self, wanted: &BTreeMap<K, T>) -> impl Future<Output = bool> + use<K, T> {
        let ended = self.0.extract_if(.., |key, _| !wanted.contains_key(key));
        let ended: Vec<_> = ended.map(|(_, worker)| worker).inspect(AbortOnDropHandle::abort).collect();
        async move { !join_all(ended).await.is_empty() }
    }

    /// Starts those that do not run yet.
    pub fn start(&mut self, wanted: BTreeMap<K, BoxFuture<'static, ()>>) {
        for (key, work) in wanted {
            self.0.entry(key).or_insert_with(|| AbortOnDropHandle::new(skep_io::task::spawn(work)));
        }
    }
}

impl Report {
    pub fn new(describe: &watch::Sender<NodeDescription>, name: &str, epoch: u64) -> Self {
        Self { describe: describe.clone(), name: name.to_owned(), epoch }
    }

    pub fn stage(&self, stage: TransferStage) {
        self.set(TransferReport::new(&self.name, self.epoch, stage));
    }

    pub fn fail(&self, error: &TransferError) {
        self.set(TransferReport::failed(&self.name, self.epoch, &error.to_string()));
    }

    /// It keeps the lag that was set, and the check unless `report` has one.
    pub fn set(&self, mut report: TransferReport) {
        if let Some(known) = self.present() {
            report.lag = known.lag;
            report.check = report.check.or(known.check);
        }
        self.replace(Some(report));
    }

    /// Adds to the present report. Each change is a write to the managers' log, so a slightly later time is left out.
    pub fn set_check(&self, check: Option<CopyCheck>) {
        let Some(known) = self.present() else { return };
        if !Option::zip(check.as_ref(), known.check.as_ref()).is_some_and(|(new, old)| new.is_close_to(old)) {
            self.replace(Some(TransferReport { check, ..known }));
        }
    }

    /// Adds to the present report.
    pub fn set_lag(&self, lag: Lag) {
        self.replace(self.present().map(|known| TransferReport { lag: Some(lag), ..known }));
    }

    fn present(&self) -> Option<TransferReport> {
        self.describe.borrow().transfer(&self.name, self.epoch).cloned()
    }

    /// Reports the result, and keeps the report until the worker is ended.
    pub async fn conclude(self, result: Result<TransferStage, TransferError>) {
        match result {
            Ok(stage) => self.stage(stage),
            Err(error) => {
                warn!(volume = self.name, %error, "the copy of a volume has failed");
                self.fail(&error);
            }
        }
        std::future::pending().await
    }

    fn replace(&self, report: Option<TransferReport>) {
        self.describe.send_if_modified(|description| {
            if description.transfer(&self.name, self.epoch) == report.as_ref() {
                return false;
            }
            let reports = &mut description.transfers;
            reports.retain(|known| (&known.name, known.epoch) != (&self.name, self.epoch));
            reports.extend(report);
            reports.sort_by(|a, b| (&a.name, a.epoch).cmp(&(&b.name, b.epoch)));
            true
        });
    }
}

impl Drop for Report {
    fn drop(&mut self) {
        self.replace(None);
    }
}

/// Waits until `find` finds something in the orders.
pub async fn wait_for<T>(orders: &Orders, find: impl Fn(&Arc<VolumeOrders>) -> Option<T>) -> T {
    let mut orders = orders.clone();
    loop {
        if let Some(found) = orders.borrow_and_update().as_ref().and_then(&find) {
            return found;
        }
        if orders.changed().await.is_err() {
            // The agent has ended, and the worker is about to.
            std::future::pending::<()>().await;
        }
    }
}

/// Repeats an operation until it succeeds.
pub async fn persist<F: Future<Output = Result<(), TransferError>>>(name: &str, operation: impl Fn() -> F) {
    while let Err(error) = operation().await {
        warn!(volume = name, %error, "cannot finish the work on a volume yet");
        sleep(RETRY).await;
    }
}
