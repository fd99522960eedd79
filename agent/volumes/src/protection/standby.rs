//! A standby: it fetches rounds and grants leases, until a failover fences it.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use skep_proto::model::NodeId;
use skep_proto::model::standby::{LEASE_WAIT, StandbyOrder};
use skep_proto::model::transfer::{TransferReport, TransferStage};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, sleep_until};
use tracing::{debug, info, warn};

use super::{Protector, lag};
use crate::TransferError;
use crate::workers::{Report, persist, wait_for};

/// The first pause after a connection has failed; the owner may get its order later than this node.
const RECONNECT: Duration = Duration::from_millis(250);
/// Connections that fail for longer are reported.
const REPORT_FAILURE_AFTER: Duration = Duration::from_secs(30);
/// The first pause after a failed round. Each may have frozen the owner's containers, so the pauses grow.
const AFTER_FAILURE: Duration = Duration::from_secs(10);
/// A copy from before this machine's boot takes over no sooner after it. When all machines reboot together, the owner may
/// have had no manager to announce that to.
const AFTER_BOOT: Duration = Duration::from_secs(120);
const IMAGE_RETRY: Duration = Duration::from_secs(60);

/// The grants of this node's standbys, by their epochs.
#[derive(Default)]
pub struct StandbyGrants(Mutex<BTreeMap<u64, Grantor>>);

struct Grantor {
    /// `None` while nothing is granted.
    owner: Option<NodeId>,
    /// The owner may run for a lease from then, whatever this node answers afterwards.
    last: Instant,
}

/// A standby's entry in [`StandbyGrants`].
struct Registration<'a> {
    grants: &'a StandbyGrants,
    epoch: u64,
}

impl StandbyGrants {
    /// Whether `caller` gets a lease from the standby of that epoch.
    pub fn grant(&self, epoch: u64, caller: NodeId) -> bool {
        let mut all = self.lock();
        let grantor = all.get_mut(&epoch).filter(|grantor| grantor.owner == Some(caller));
        grantor.map(|grantor| grantor.last = Instant::now()).is_some()
    }

    /// An earlier run of the daemon may have granted until now.
    fn register(&self, epoch: u64) -> Registration<'_> {
        self.lock().insert(epoch, Grantor { owner: None, last: Instant::now() });
        Registration { grants: self, epoch }
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<u64, Grantor>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Registration<'_> {
    /// Returns the time of the last grant.
    fn update(&self, change: impl FnOnce(&mut Grantor)) -> Instant {
        let mut all = self.grants.lock();
        let grantor = all.entry(self.epoch).or_insert_with(|| Grantor { owner: None, last: Instant::now() });
        change(grantor);
        grantor.last
    }
}

impl Drop for Registration<'_> {
    fn drop(&mut self) {
        self.grants.lock().remove(&self.epoch);
    }
}

impl Protector {
    pub(super) async fn stand_by(self: Arc<Self>, first: StandbyOrder) {
        let grants = self.store.grants().register(first.epoch);
        let report = Report::new(&self.describe, &first.volumes[0], first.epoch);
        let (copied, copies) = watch::channel(None);
        let copy = async {
            let mut order = first.clone();
            loop {
                let work = async {
                    match order.fence {
                        Some(epoch) => self.take_over(&order, epoch, &grants).await,
                        None => self.follow(&order, &grants, &report, &copied).await,
                    }
                };
                let changed = self.next_order(&first, |next| (next.fence, next.owner) != (order.fence, order.owner));
                order = tokio::select! {
                    biased;
                    next = changed => next,
                    never = work => match never {},
                };
            }
        };
        tokio::join!(copy, self.fetch_images(first.clone()), lag::report(&report, first.interval, copies));
    }

    /// The order for the same standby, once `is_new` holds for it.
    async fn next_order(&self, known: &StandbyOrder, is_new: impl Fn(&StandbyOrder) -> bool) -> StandbyOrder {
        let is_same = |order: &&StandbyOrder| (order.epoch, &order.volumes) == (known.epoch, &known.volumes);
        wait_for(&self.orders, |orders| orders.standbys.iter().find(is_same).filter(|order| is_new(order)).cloned())
            .await
    }

    /// So that a failover needs neither a registry nor the owner.
    async fn fetch_images(&self, mut order: StandbyOrder) {
        loop {
            let mut is_complete = true;
            for image in &order.images {
                let fetched = self.executor.fetch_image(image).await;
                is_complete &= fetched
                    .inspect_err(|error| warn!(image = image.reference, %error, "a standby lacks an image"))
                    .is_ok();
            }
            order = tokio::select! {
                biased;
                next = self.next_order(&order, |next| next.images != order.images) => next,
                () = sleep(IMAGE_RETRY), if !is_complete => continue,
            };
        }
    }

    async fn follow(
        &self,
        order: &StandbyOrder,
        grants: &Registration<'_>,
        report: &Report,
        copied: &watch::Sender<Option<Instant>>,
    ) -> Infallible {
        grants.update(|grantor| grantor.owner = order.owner.map(|owner| owner.node));
        // Broken connections and failed rounds since the last good round.
        let (mut succeeded, mut failures) = (Instant::now(), [0u32; 2]);
        loop {
            let rounds = async {
                let owner =
                    order.owner.ok_or_else(|| TransferError::Permanent("the volume's node was removed".into()))?;
                let mut follower = self.store.follow(&order.volumes, order.epoch, owner).await?;
                // The owner may have got its present lease before it knew of this standby.
                grants.update(|grantor| grantor.last = Instant::now());
                loop {
                    let requested = Instant::now();
                    let last_round = self.next_order(order, |_| true).await.last_round;
                    follower.round().await?;
                    (succeeded, failures) = (Instant::now(), [0; 2]);
                    report.stage(TransferStage::CaughtUp);
                    copied.send_replace(Some(requested));
                    let changed = self.next_order(order, |next| next.last_round != last_round);
                    if let Some(epoch) = last_round {
                        let sent = Report::new(&self.describe, &order.volumes[0], epoch);
                        sent.stage(TransferStage::Done);
                        changed.await;
                    } else {
                        _ = tokio::time::timeout_at(requested + order.interval, changed).await;
                    }
                }
            };
            let Err::<Infallible, _>(error) = rounds.await;
            let (count, first_pause, doublings) = match error {
                TransferError::Connection(_) => (&mut failures[0], RECONNECT, 4),
                TransferError::Permanent(_) => (&mut failures[1], AFTER_FAILURE, 6),
            };
            let pause = first_pause * 2u32.pow(*count);
            *count = (*count + 1).min(doublings);
            debug!(volume = order.volumes[0], %error, "a standby was not updated");
            if matches!(error, TransferError::Permanent(_))
                || succeeded.elapsed() > order.interval + REPORT_FAILURE_AFTER
            {
                report.fail(&error);
            }
            sleep(pause).await;
        }
    }

    async fn take_over(&self, order: &StandbyOrder, epoch: u64, grants: &Registration<'_>) -> Infallible {
        let (name, last_grant) = (&order.volumes[0], grants.update(|grantor| grantor.owner = None));
        let report = Report::new(&self.describe, name, epoch);
        if !order.is_promoted {
            let copy = self.store.standby_copy(&order.volumes).await;
            if order.is_leased {
                if matches!(&copy, Ok(Some(copy)) if copy.age > self.store.boot_time()) {
                    sleep(AFTER_BOOT.saturating_sub(self.store.boot_time())).await;
                }
                sleep_until(last_grant + LEASE_WAIT).await;
            }
            match copy {
                Ok(copy) => {
                    report.set(TransferReport { copy, ..TransferReport::new(name, epoch, TransferStage::Fenced) })
                }
                Err(error) => report.fail(&error),
            }
            self.next_order(order, |next| next.is_promoted && next.fence == Some(epoch)).await;
        }
        persist(name, || self.store.promote(&order.volumes, epoch)).await;
        info!(volume = name, epoch, "a standby copy has become the volume");
        report.stage(TransferStage::Received);
        std::future::pending().await
    }
}
