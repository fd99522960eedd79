//! Secrets and configs of this node's tasks, in memory only. The session stores them here for the executor.

use std::collections::BTreeMap;
use std::sync::Arc;

use skep_proto::model::session::{FileContent, FileId};
use tokio::sync::watch;

/// The contents that the managers sent; `None` for a secret or config that they no longer have.
pub type Sent = Arc<BTreeMap<FileId, Option<FileContent>>>;

/// Cheap to clone; all clones share the contents. `Debug` does not print them.
#[derive(Debug, Clone, Default)]
pub struct Files(Arc<watch::Sender<Sent>>);

pub type Contents = BTreeMap<FileId, FileContent>;

impl Files {
    /// Replaces all contents.
    pub fn set(&self, sent: Sent) {
        self.0.send_if_modified(|now| {
            let differs = !Arc::ptr_eq(now, &sent);
            *now = sent;
            differs
        });
    }

    /// The present contents, and their changes.
    pub fn subscribe(&self) -> watch::Receiver<Sent> {
        self.0.subscribe()
    }

    /// Waits until all of these have arrived, or are known to be missing.
    pub async fn arrived(&self, ids: &[FileId]) -> Sent {
        let mut sent = self.0.subscribe();
        let Ok(sent) = sent.wait_for(|sent| ids.iter().all(|id| sent.contains_key(id))).await else {
            unreachable!("self holds the sender");
        };
        sent.clone()
    }

    /// Waits until all of these have arrived: after a restart tasks are known before the first session.
    ///
    /// # Errors
    /// The first one that the managers do not have.
    ///
    /// # Cancel safety
    /// Safe.
    pub async fn get(&self, ids: &[FileId]) -> Result<Contents, FileId> {
        let sent = self.arrived(ids).await;
        ids.iter().map(|id| sent.get(id).cloned().flatten().map(|content| (*id, content)).ok_or(*id)).collect()
    }
}
