//! Watches the host's addresses, and has the node return to its cluster with new ones when its own are gone.
//!
//! The effect is that of a restart of the daemon with another `--advertise-addr`: containers, their addresses and
//! connections between them stay; the session, the outer addresses of the tunnels and a manager's listener change.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use skep_manager::raft::keys::UnlockKey;
use skep_network::LinkMonitor;
use tokio_util::sync::CancellationToken;

use super::address_change::{self, AddressChange};
use super::saved::SavedMembership;
use super::{NodeSwarm, addresses};

/// From a change of the host's links to the check of its addresses, and between two checks while an address is missing.
/// It is lost if it is missing at two checks: a DHCP client may remove an address and add it again.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// Between two checks without a change.
const IDLE_INTERVAL: Duration = Duration::from_secs(30);
/// Between two readings of all interfaces while the kernel reports no change.
const QUIET_INTERVAL: Duration = Duration::from_secs(600);
/// Until the node tries again to return to its cluster with new addresses.
const RETRY_INTERVAL: Duration = Duration::from_secs(5);

/// The node could not return to its cluster. A locked manager needs the unlock key for the next attempt.
struct Failed(Option<UnlockKey>);

/// Whether the host lost an address that one of its interfaces had.
fn is_gone(saved: &SavedMembership) -> bool {
    let is_gone = |address: IpAddr, link: &Option<String>| link.is_some() && !addresses::is_here(address);
    is_gone(saved.advertise.ip(), &saved.advertise_link) || is_gone(saved.data_path, &saved.data_path_link)
}

impl NodeSwarm {
    /// Checks the host's addresses until `stop`.
    pub async fn watch_addresses(&self, stop: CancellationToken) {
        let mut before = AddressChange::Unchanged;
        let mut last_check = None;
        let mut failed = None;
        let links = LinkMonitor::open();
        let mut pause = CHECK_INTERVAL;
        let mut fresh_for = IDLE_INTERVAL;
        loop {
            tokio::select! {
                            () = stop.cancelled() => return,
                            () = tokio::time::sleep(pause) => {}
                            () = links.changed(), if pause == IDLE_INTERVAL => {
                                pause = CHECK_INTERVAL;
            fresh_for = IDLE_INTERVAL;
                                continue;
                            }
                            () = self.entered.notified() => fresh_for = IDLE_INTERVAL,
                        }
            if let Some(Failed(unlock)) = failed.take() {
                failed = self.retry(unlock, &stop).await.err();
            }
            pause = if failed.is_some() { RETRY_INTERVAL } else { IDLE_INTERVAL };
            let Some(member) = self.member.load_full() else { continue };
            let saved = member.saved();
            let known = (saved.advertise.ip(), saved.data_path);
            // Reading all interfaces is expensive with many containers, so do it only when something may have changed.
            let is_fresh = |(of, at): (_, Instant)| of == known && at.elapsed() < fresh_for;
            if before == AddressChange::Unchanged && !is_gone(&saved) && last_check.is_some_and(is_fresh) {
                continue;
            }
            last_check = Some((known, Instant::now()));
            fresh_for = QUIET_INTERVAL;
            let now = address_change::detect(&saved, &self.host.addresses().0, &self.configured());
            match &now {
                AddressChange::Unchanged => {}
                AddressChange::Interface(noted) => {
                    if let Err(error) = member.save_interfaces(noted) {
                        tracing::warn!(error = skep_proto::chain(error.as_ref()), "cannot save the node's interfaces");
                    }
                }
                AddressChange::Address(_) if now != before => {}
                AddressChange::Address(_) => {
                    drop(member);
                    failed = self.change_address().await.err();
                }
            }
            before = now;
            if failed.is_some() {
                pause = RETRY_INTERVAL;
            } else if before != AddressChange::Unchanged || is_gone(&saved) {
                pause = CHECK_INTERVAL;
            }
        }
    }

    /// The addresses from the daemon's configuration.
    pub(super) fn configured(&self) -> Vec<IpAddr> {
        self.config.advertise.into_iter().chain(self.config.data_path).collect()
    }

    /// Returns the node to its cluster with the addresses that its host has at present.
    async fn change_address(&self) -> Result<(), Failed> {
        let _held = self.transition.lock().await;
        // The node may have left since the check.
        let Some(member) = self.member.load_full() else { return Ok(()) };
        let old = member.saved();
        let AddressChange::Address(new) = address_change::detect(&old, &self.host.addresses().0, &self.configured())
        else {
            return Ok(());
        };
        let from = (old.advertise.ip(), old.data_path);
        let to = (new.advertise.ip(), new.data_path);
        tracing::warn!(
            advertise.old = %from.0, advertise.new = %to.0, data_path.old = %from.1, data_path.new = %to.1,
            "the host has a new address: this node switches to it"
        );
        let unlock = member.manager().and_then(|manager| manager.unlock_key());
        self.error.store(Some(Arc::new(format!("this node switches to the address {}", to.0))));
        self.member.store(None);
        member.stop().await;
        drop(member);
        let entered = self.resume_with(new, unlock.clone()).await;
        self.record_failure(entered, unlock)
    }

    /// Tries again after [`Self::change_address`] failed, unless the node left since then.
    async fn retry(&self, unlock: Option<UnlockKey>, stop: &CancellationToken) -> Result<(), Failed> {
        let _held = self.transition.lock().await;
        if stop.is_cancelled() || self.member.load().is_some() || !self.is_resuming() {
            return Ok(());
        }
        let entered = self.try_resume(unlock.clone()).await;
        self.record_failure(entered, unlock)
    }

    fn record_failure(&self, entered: anyhow::Result<()>, unlock: Option<UnlockKey>) -> Result<(), Failed> {
        entered.map_err(|error| {
            let text = skep_proto::chain(error.as_ref());
            tracing::error!(error = text, "the node cannot return to its cluster with its new address yet");
            self.error.store(Some(Arc::new(text)));
            Failed(unlock)
        })
    }
}
