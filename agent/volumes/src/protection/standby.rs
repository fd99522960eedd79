//! A standby: it fetches rounds and grants leases, until a failover fences it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use skep_io::backoff::Backoff;
use skep_proto::model::NodeId;
use skep_proto::model::standby::{LEASE_WAIT, StandbyOrder};
use skep_proto::model::transfer::{TransferPeer, TransferReport, TransferStage, VolumeOrders};
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep, sleep_until, timeout, timeout_at};
use tracing::{debug, info, warn};

use super::{Protector, lag};
use crate::TransferError;
use crate::workers::{Report, persist, wait_for};

/// The first pause after a connection has failed; the owner may get its order later than this node.
const RECONNECT: Duration = Duration::from_millis(250);
const LONGEST_RECONNECT: Duration = Duration::from_secs(4);
/// Connections that fail for longer are reported.
const REPORT_FAILURE_AFTER: Duration = Duration::from_secs(30);
/// The first pause after a failed round. Each may have frozen the owner's containers, so the pauses grow.
const AFTER_FAILURE: Duration = Duration::from_secs(10);
const LONGEST_AFTER_FAILURE: Duration = Duration::from_secs(640);
/// A copy from before this machine's boot takes over no sooner after it. When all machines reboot together, the owner may
/// have had no manager to announce that to.
const AFTER_BOOT: Duration = Duration::from_secs(120);
const IMAGE_RETRY: Duration = Duration::from_secs(60);
/// Between two records of grants on the disk.
const RECORD_GRANTS: Duration = Duration::from_secs(5);
/// For the answer of an owner during a failover, and between two such questions.
const ANSWER_TIME: Duration = Duration::from_secs(2);
/// How long a failover waits for the round of an owner whose containers are frozen.
const LAST_ROUND: Duration = Duration::from_secs(20);

/// The grants of this node's standbys, by their epochs.
#[derive(Default)]
pub struct StandbyGrants(Mutex<BTreeMap<u64, Grantor>>);

struct Grantor {
    /// `None` while nothing is granted.
    owner: Option<NodeId>,
    /// The owner may run for a lease from then, whatever this node answers afterwards.
    last: Instant,
    /// A grant is not recorded on the disk yet.
    has_granted: bool,
}

/// What a failover knows of the rounds, which continue beside it.
struct Rounds {
    report: Report,
    /// When the latest complete one was requested.
    copied: watch::Sender<Option<Instant>>,
    /// Whether the latest one has succeeded.
    succeed: watch::Sender<bool>,
    /// Begins the next one now.
    hurry: Notify,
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
        grantor
            .map(|grantor| {
                grantor.last = Instant::now();
                grantor.has_granted = true;
            })
            .is_some()
    }

    /// An earlier run of the daemon may have granted until now.
    fn register(&self, epoch: u64) -> Registration<'_> {
        self.lock().insert(epoch, Grantor::new());
        Registration { grants: self, epoch }
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<u64, Grantor>> {
        self.0.lock()
    }
}

impl Grantor {
    fn new() -> Self {
        Self { owner: None, last: Instant::now(), has_granted: false }
    }
}

impl Registration<'_> {
    /// Returns the time of the last grant.
    fn update(&self, change: impl FnOnce(&mut Grantor)) -> Instant {
        let mut all = self.grants.lock();
        let grantor = all.entry(self.epoch).or_insert_with(Grantor::new);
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
        let rounds =
            Rounds { report, copied: Default::default(), succeed: Default::default(), hurry: Default::default() };
        let copy = async {
            let groups = |orders: &Arc<VolumeOrders>| {
                Some(orders.standbys.iter().filter_map(|order| order.volumes.first().cloned()).collect::<Vec<_>>())
            };
            if let Err(error) = self.store.adopt_copies(&first.volumes, wait_for(&self.orders, groups).await).await {
                warn!(volume = first.volumes[0], %error, "a standby cannot use its earlier copies");
            }
            let mut order = first.clone();
            loop {
                order = match order.fence {
                    Some(epoch) => self.until_changed(&order, self.take_over(&order, epoch, &grants)).await,
                    None => self.follow_until_fenced(&order, &grants, &rounds).await,
                };
            }
        };
        let lag = lag::report(&rounds.report, first.interval, rounds.copied.subscribe());
        tokio::join!(copy, self.fetch_images(first.clone()), self.record_grants(&first, &grants), lag);
    }

    /// Does `work` until a failover begins or ends, or the volumes get another owner. Returns the new order.
    async fn until_changed(&self, order: &StandbyOrder, work: impl Future<Output = !>) -> StandbyOrder {
        tokio::select! {
            biased;
            next = self.next_order(order, |next| (next.fence, next.owner) != (order.fence, order.owner)) => next,
            never = work => match never {},
        }
    }

    /// The rounds continue into a failover for as long as that can make it lose less.
    async fn follow_until_fenced(
        &self,
        order: &StandbyOrder,
        grants: &Registration<'_>,
        rounds: &Rounds,
    ) -> StandbyOrder {
        let mut following = std::pin::pin!(self.follow(order, grants, rounds));
        let next = self.until_changed(order, &mut following).await;
        let is_fenced = next.fence.is_some() && next.is_leased && !next.is_promoted && next.owner == order.owner;
        if !is_fenced {
            return next;
        }
        let Some(owner) = next.owner else { return next };
        grants.update(|grantor| grantor.owner = None);
        tokio::select! {
            biased;
            later = self.until_changed(&next, following) => later,
            () = self.await_last_round(owner, rounds) => next.clone(),
        }
    }

    /// An owner that only the managers have lost can send all that it has, once its lease has frozen the containers.
    async fn await_last_round(&self, owner: TransferPeer, rounds: &Rounds) {
        let frozen = Instant::now() + LEASE_WAIT;
        let mut copies = rounds.copied.subscribe();
        let mut succeed = rounds.succeed.subscribe();
        let is_sent = async {
            sleep_until(frozen).await;
            rounds.hurry.notify_one();
            timeout(LAST_ROUND, copies.wait_for(|copy| *copy >= Some(frozen))).await.is_ok()
        };
        let falls_silent = async {
            while timeout(ANSWER_TIME, self.store.answers(owner)).await == Ok(true) {
                sleep(ANSWER_TIME).await;
            }
        };
        tokio::select! {
            biased;
            _ = succeed.wait_for(|succeeds| !succeeds) => {}
            () = falls_silent => {}
            is_sent = is_sent => info!(is_sent, "a failover has asked the volume's node for a last round"),
        }
    }

    /// After a failure of all nodes, the record shows how long the owner has run without a leader.
    async fn record_grants(&self, order: &StandbyOrder, grants: &Registration<'_>) {
        if !order.is_leased {
            return;
        }
        loop {
            sleep(RECORD_GRANTS).await;
            let mut has_granted = false;
            grants.update(|grantor| has_granted = std::mem::take(&mut grantor.has_granted));
            if has_granted {
                self.store.record_grant(&order.volumes).await;
            }
        }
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

    async fn follow(&self, order: &StandbyOrder, grants: &Registration<'_>, rounds: &Rounds) -> ! {
        let Rounds { report, copied, succeed, hurry } = rounds;
        grants.update(|grantor| grantor.owner = order.owner.map(|owner| owner.node));
        let mut succeeded = Instant::now();
        let mut after_broken_connection = Backoff::new(RECONNECT, LONGEST_RECONNECT);
        let mut after_failed_round = Backoff::new(AFTER_FAILURE, LONGEST_AFTER_FAILURE);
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
                    if last_round.is_some() {
                        follower.inspect().await?;
                    }
                    succeeded = Instant::now();
                    after_broken_connection.reset();
                    after_failed_round.reset();
                    report.stage(TransferStage::CaughtUp);
                    copied.send_replace(Some(requested));
                    succeed.send_replace(true);
                    self.report_check(order, report).await;
                    let changed = self.next_order(order, |next| next.last_round != last_round);
                    if let Some(epoch) = last_round {
                        let sent = Report::new(&self.describe, &order.volumes[0], epoch);
                        sent.stage(TransferStage::Done);
                        changed.await;
                    } else {
                        tokio::select! {
                            biased;
                            // It begins a step even if the next round is due, so that a busy copy is scrubbed too.
                            Err(error) = follower.scrub() => return Err(error),
                            _ = timeout_at(requested + order.interval, changed) => {}
                            () = hurry.notified() => {}
                        }
                    }
                }
            };
            let Err::<!, _>(error) = rounds.await;
            succeed.send_replace(false);
            let pause = match error {
                TransferError::Connection(_) => after_broken_connection.next_pause(),
                TransferError::Permanent(_) => after_failed_round.next_pause(),
            };
            debug!(volume = order.volumes[0], %error, "a standby was not updated");
            if matches!(error, TransferError::Permanent(_))
                || succeeded.elapsed() > order.interval + REPORT_FAILURE_AFTER
            {
                report.fail(&error);
            }
            self.report_check(order, report).await;
            _ = timeout(pause, self.disk_gets_room()).await;
        }
    }

    async fn report_check(&self, order: &StandbyOrder, report: &Report) {
        // Whatever keeps it from being read also fails the rounds, which report that.
        if let Ok(check) = self.store.copy_check(&order.volumes).await {
            report.set_check(check);
        }
    }

    /// Returns once this node's disk has been full, and no longer is.
    async fn disk_gets_room(&self) {
        let mut description = self.describe.subscribe();
        for is_full in [true, false] {
            _ = description.wait_for(|own| own.health.as_ref().is_some_and(|health| health.disk_full == is_full)).await;
        }
    }

    async fn take_over(&self, order: &StandbyOrder, epoch: u64, grants: &Registration<'_>) -> ! {
        let name = &order.volumes[0];
        let last_grant = grants.update(|grantor| grantor.owner = None);
        let report = Report::new(&self.describe, name, epoch);
        if !order.is_promoted {
            let copy = self.store.standby_copy(&order.volumes).await;
            if order.is_leased {
                if matches!(&copy, Ok(Some(copy)) if copy.age > self.store.boot_time()) {
                    sleep(AFTER_BOOT.saturating_sub(self.store.boot_time())).await;
                }
                sleep_until(last_grant + LEASE_WAIT).await;
            }
            match (copy, self.store.copy_check(&order.volumes).await) {
                (Ok(copy), Ok(check)) => report.set(TransferReport {
                    copy,
                    check,
                    ..TransferReport::new(name, epoch, TransferStage::Fenced)
                }),
                (Err(error), _) | (_, Err(error)) => report.fail(&error),
            }
            self.next_order(order, |next| next.is_promoted && next.fence == Some(epoch)).await;
        }
        persist(name, || self.store.promote(&order.volumes, epoch)).await;
        info!(volume = name, epoch, "a standby copy has become the volume");
        report.stage(TransferStage::Received);
        std::future::pending().await
    }
}
