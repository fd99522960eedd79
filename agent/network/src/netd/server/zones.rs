//! The zones: new ones are served at once, and are on disk before the reply.

use std::sync::Arc;

use skep_proto::chain;

use super::{NetdServer, write};
use crate::dns::patch::ZonesPatch;
use crate::netd::NetdError;
use crate::netd::protocol::Reply;
use crate::netd::zone_snapshot::{Update, ZoneSnapshot};

impl NetdServer {
    /// The zones that are served.
    pub(super) fn snapshot(&self) -> ZoneSnapshot {
        ZoneSnapshot { zones: (**self.zones.borrow()).clone(), revision: self.revision }
    }

    /// Replaces all zones.
    pub(super) async fn put_zones(&mut self, snapshot: ZoneSnapshot) {
        let before = self.snapshot();
        if before == snapshot {
            return;
        }
        let is_new = before.zones != snapshot.zones;
        self.revision = snapshot.revision;
        if is_new {
            self.zones.send_replace(Arc::new(snapshot.zones));
        }
        match (is_new, before.revision, snapshot.revision) {
            (false, Some(base), Some(next)) => {
                self.append_to_journal(Update { base, next, patch: ZonesPatch::default() }).await
            }
            _ => self.flush().await,
        }
    }

    /// Applies an update to the zones that it is based on.
    pub(super) async fn patch_zones(&mut self, update: Update) -> Reply {
        let mut snapshot = self.snapshot();
        // Sent again by a client that did not receive the reply.
        if snapshot.revision == Some(update.next) {
            return Reply::Done;
        }
        if !snapshot.apply(&update) {
            return Reply::OtherZones;
        }
        self.revision = snapshot.revision;
        if !update.patch.is_empty() {
            self.zones.send_replace(Arc::new(snapshot.zones));
        }
        self.append_to_journal(update).await;
        Reply::Done
    }

    /// Appends an update to the journal, or writes all zones if the journal is full.
    async fn append_to_journal(&mut self, update: Update) {
        let Some(mut journal) = self.journal.take() else { return self.flush().await };
        let appended =
            skep_io::task::spawn_blocking(move || journal.append(&update).map(|kept| kept.then_some(journal)));
        match appended.await.map_err(std::io::Error::other).flatten() {
            Ok(Some(journal)) => self.journal = Some(journal),
            Ok(None) => self.flush().await,
            Err(error) => {
                tracing::warn!(%error, "cannot write the zone journal; writing all zones");
                self.flush().await;
            }
        }
    }

    pub(super) async fn write_zones(&mut self) -> Result<(), NetdError> {
        let records = self.records.clone();
        let snapshot = self.snapshot();
        // After a failure there must be no journal: it could not be applied to the record.
        self.journal = None;
        self.journal = Some(write(move || records.write_zones(&snapshot)).await?);
        Ok(())
    }

    /// Writes all zones. If that fails, they are still served.
    pub(super) async fn flush(&mut self) {
        if let Err(error) = self.write_zones().await {
            tracing::warn!(
                error = chain(&error),
                "cannot write the zones, which would not survive a crash; trying again"
            );
        }
    }
}
