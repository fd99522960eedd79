//! Locks managers: the keys of this manager's log are wrapped with the cluster's unlock key if the cluster's record
//! says so. A manager then needs that key to start.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::raft::Raft;
use crate::raft::disk::{Disk, Folder};
use crate::raft::keys::{DataKeys, KeyError, UnlockKey};
use crate::store::Store;

/// Time limit of a read barrier, and the pause after a failure.
const TIMEOUT: Duration = Duration::from_secs(5);
const RETRY: Duration = Duration::from_secs(1);

/// What protects a Raft folder.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Guard {
    /// There are no keys to open.
    Empty,
    /// The key that opens the node's sealed TLS key.
    Open([u8; 32]),
    Locked,
}

/// Returns what protects the Raft folder `dir`, which need not exist. `unlock` is the operator's unlock key, if there
/// is one.
///
/// # Errors
/// [`KeyError::WrongKey`], or that the keys cannot be read.
pub fn guard(dir: &Path, unlock: Option<&UnlockKey>) -> Result<Guard, KeyError> {
    if !dir.join("keys").exists() {
        return Ok(Guard::Empty);
    }
    let disk = Folder::open(dir)?;
    if unlock.is_none() && DataKeys::is_locked(&disk)? {
        return Ok(Guard::Locked);
    }
    Ok(Guard::Open(DataKeys::open(&disk, unlock)?.node_seal()))
}

/// Keeps the keys of a running manager wrapped as the cluster's record says.
pub(crate) struct Lock {
    keys: DataKeys,
    disk: Arc<dyn Disk>,
    /// The key that wraps them on disk.
    wrapped_with: Option<UnlockKey>,
    seal: watch::Sender<Option<[u8; 32]>>,
}

impl Lock {
    pub(crate) fn new(keys: DataKeys, disk: Arc<dyn Disk>, wrapped_with: Option<UnlockKey>) -> Self {
        let seal = watch::Sender::new(wrapped_with.as_ref().map(|_| keys.node_seal()));
        Self { keys, disk, wrapped_with, seal }
    }

    /// The key that seals the node's TLS key while managers are locked.
    pub(crate) fn seal(&self) -> watch::Receiver<Option<[u8; 32]>> {
        self.seal.subscribe()
    }

    /// Follows the cluster's record until `stop`.
    pub(crate) async fn run(mut self, store: Arc<Store>, raft: Raft, stop: CancellationToken) {
        let (_, mut watch) = store.view_and_watch();
        loop {
            let is_done = self.update(&store, &raft).await;
            tokio::select! {
                () = stop.cancelled() => return,
                next = watch.next(), if is_done => if next.is_none() { return },
                () = tokio::time::sleep(RETRY), if !is_done => {}
            }
        }
    }

    /// Wraps the keys as the record says. Returns whether that is done.
    async fn update(&mut self, store: &Store, raft: &Raft) -> bool {
        let wanted = |store: &Store| store.view().cluster().map(|c| c.unlock.as_ref().and_then(|u| u.key.parse().ok()));
        if wanted(store).is_none_or(|wanted| wanted == self.wrapped_with) {
            return true;
        }
        // A manager that has just started may still apply old entries, while its operator has the latest key.
        if raft.read_index(TIMEOUT).await.is_err() {
            return false;
        }
        let Some(wanted) = wanted(store) else { return true };
        if let Err(error) = self.keys.save(&*self.disk, wanted.as_ref()) {
            tracing::error!(%error, "cannot wrap the keys of the log with the new unlock key");
            return false;
        }
        tracing::info!(locked = wanted.is_some(), "wrapped the keys of the log as the cluster's record says");
        self.seal.send_replace(wanted.as_ref().map(|_| self.keys.node_seal()));
        self.wrapped_with = wanted;
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_folder_reports_whether_it_is_locked_and_opens_with_its_key() {
        let dir = tempfile::tempdir().unwrap();
        assert_eq!(guard(dir.path(), None).unwrap(), Guard::Empty);
        let disk = Folder::open(dir.path()).unwrap();
        let keys = DataKeys::open(&disk, None).unwrap();
        let open = Guard::Open(keys.node_seal());
        assert_eq!(guard(dir.path(), None).unwrap(), open);
        let key = UnlockKey::random();
        keys.save(&disk, Some(&key)).unwrap();
        assert_eq!(guard(dir.path(), None).unwrap(), Guard::Locked);
        assert_eq!(guard(dir.path(), Some(&key)).unwrap(), open);
        assert!(matches!(guard(dir.path(), Some(&UnlockKey::random())), Err(KeyError::WrongKey)));
    }
}
