//! The owner of volumes with standbys: it offers them rounds, and keeps its lease.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use skep_proto::model::standby::{LEASE, PrimaryOrder};
use tokio::time::{Instant, sleep_until, timeout};
use tokio_util::sync::CancellationToken;
use tracing::{info, warn};

use super::Protector;
use crate::workers::persist;

/// Between two requests for a lease, and the time for an answer.
const RENEWAL: Duration = Duration::from_secs(2);

impl Protector {
    pub(super) async fn lead(self: Arc<Self>, order: PrimaryOrder) {
        let granted = CancellationToken::new();
        let offer = async {
            // A standby that is sent a round concludes that the containers are under the lease.
            if order.is_leased {
                for name in &order.volumes {
                    granted.cancelled().await;
                    persist(name, || self.store.require_lease(name, true)).await;
                }
            }
            let offer = |standby| self.store.offer_rounds(&order.volumes, standby, order.max_pause);
            let _offers: Vec<_> = order.standbys.iter().copied().map(offer).collect();
            std::future::pending::<()>().await;
        };
        if order.is_leased {
            // The leader ends the lease of a volume that is lost, but only if a standby can take over.
            let disks = join_all(order.volumes.iter().map(|name| self.store.watch_disk(name)));
            tokio::join!(offer, self.renew(&order, &granted), disks);
        } else {
            offer.await;
        }
    }

    async fn renew(&self, order: &PrimaryOrder, granted: &CancellationToken) {
        let mut was_granted = true;
        loop {
            let next = Instant::now() + RENEWAL;
            let until = self.request_lease(order).await;
            if let Some(until) = until {
                join_all(order.volumes.iter().map(|name| self.store.renew_lease(name, until))).await;
                granted.cancel();
            }
            match (std::mem::replace(&mut was_granted, until.is_some()), until) {
                (true, None) => warn!(volume = order.volumes[0], "no lease was granted: its containers will be frozen"),
                (false, Some(_)) => info!(volume = order.volumes[0], "a lease was granted again"),
                (true, Some(_)) | (false, None) => {}
            }
            sleep_until(next).await;
        }
    }

    /// The end of a new lease.
    async fn request_lease(&self, order: &PrimaryOrder) -> Option<Duration> {
        let asked = self.store.boot_time();
        if timeout(RENEWAL, self.leader.grants_lease(&order.volumes)).await == Ok(true) {
            return Some(asked + LEASE);
        }
        let asked = self.store.boot_time();
        let answers = timeout(RENEWAL, join_all(order.standbys.iter().map(|standby| self.store.ask_standby(*standby))));
        let answers = answers.await.ok()?;
        (!answers.is_empty() && !answers.contains(&false)).then_some(asked + LEASE)
    }
}
