//! Sends DNS zones to the name server: only the differences, or all zones if the server has other ones.

use std::io;
use std::sync::Arc;

use tokio::task::JoinHandle;

use super::Inner;
use crate::plan::names::ZoneIndex;

/// The zones that the name server should have, and whether it has them.
#[derive(Default)]
pub struct PublishedZones {
    index: ZoneIndex,
    /// The name server has received the zones in `index` and all patches since.
    is_sent: bool,
}

impl Inner {
    /// Sends the differences in the zones, if there are any, once a view has arrived. If the name server does not
    /// answer, the next change tries again.
    pub(super) async fn publish_zones(&self) {
        self.send_zones(false).await;
    }

    /// Starts to withdraw the names of removed and draining tasks, if there are any.
    pub(super) fn withdraw_names(self: &Arc<Self>) -> JoinHandle<()> {
        let inner = self.clone();
        skep_io::task::spawn(async move {
            if inner.state().withdrawn_view.is_some() {
                inner.send_zones(false).await;
            }
        })
    }

    /// Makes sure that the name server has all zones. If the view is the same as before, the zones are also recomputed.
    pub(super) async fn publish_all_zones(&self) {
        self.send_zones(true).await;
    }

    async fn send_zones(&self, force: bool) {
        let mut published = self.zones.lock().await;
        let sources = {
            let state = self.state();
            // Until the first view arrives, the zones of an earlier process stay in use. The current data has no
            // cluster networks yet.
            if !state.has_view() {
                return;
            }
            state.name_sources()
        };
        let PublishedZones { index, is_sent } = &mut *published;
        let recomputed = (force && *index.view() == *sources.view).then(|| ZoneIndex::of(sources.clone()));
        let patch = index.update(sources);
        if let Some(recomputed) = recomputed {
            // Incremental updates and a full computation must give the same zones. If they ever differ, the full
            // computation wins.
            if recomputed.zones() != index.zones() {
                tracing::error!("incrementally updated DNS zones differ from recomputed ones; sending all zones");
                *is_sent = false;
            }
            *index = recomputed;
        }
        if *is_sent && patch.is_empty() && !force {
            return;
        }
        let sent = async {
            if std::mem::take(is_sent) && self.netd.patch_zones(patch).await? {
                return Ok::<_, io::Error>(());
            }
            self.netd.put_zones(index.zones().clone()).await
        };
        match sent.await {
            Ok(()) => *is_sent = true,
            Err(error) => tracing::warn!(%error, "cannot send DNS zones to the name server"),
        }
    }

    /// Whether the name server has received all names of the current view.
    pub(super) async fn has_current_zones(&self) -> bool {
        let published = self.zones.lock().await;
        let wanted = ZoneIndex::of(self.state().name_sources());
        // A node without any name has nothing to send.
        *wanted.zones() == *published.index.zones() && (published.is_sent || wanted.zones().is_empty())
    }
}
