//! Which volumes may be written only under a lease, and until when. The containers' shims enforce it.
//!
//! The requirement is a file in the volume's directory. The ends, readings of `CLOCK_BOOTTIME`, are only in memory.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;
use std::{fs, io};

use skep_io::thread::blocking;
use skep_shim::clock::boot_time;
use tokio::sync::watch;

use super::{VolumeError, Volumes, storage, sync};

const MARK: &str = "leased";

/// The leases of a node's volumes. Clones share them.
#[derive(Clone, Default)]
pub struct Leases(watch::Sender<BTreeMap<String, Lease>>);

#[derive(Default)]
struct Lease {
    is_required: bool,
    until: Duration,
}

impl Leases {
    /// Whether the volume in this directory requires a lease. A mark that cannot be read counts as present.
    pub fn is_marked(dir: &Path) -> bool {
        dir.join(MARK).try_exists().unwrap_or(true)
    }

    pub(super) fn read<'a>(root: &Path, names: impl Iterator<Item = &'a String>) -> Self {
        let leases = Self::default();
        for name in names.filter(|name| Self::is_marked(&root.join(name))) {
            leases.set_required(name, true);
        }
        leases
    }

    /// The end of the volume's lease: zero if it has none yet, `None` if it requires none.
    pub fn end(&self, volume: &str) -> Option<Duration> {
        self.0.borrow().get(volume).filter(|lease| lease.is_required).map(|lease| lease.until)
    }

    /// Whether the volume requires a lease and has no valid one.
    pub fn is_lacking(&self, volume: &str) -> bool {
        self.end(volume).is_some_and(|until| until <= boot_time())
    }

    /// Waits until none of the volumes lacks a lease.
    ///
    /// # Errors
    /// [`VolumeError::NoLease`] after `patience`.
    pub async fn wait_for(&self, volumes: &[&str], patience: Duration) -> Result<(), VolumeError> {
        let mut changes = self.0.subscribe();
        let deadline = tokio::time::Instant::now() + patience;
        while let Some(lacking) = volumes.iter().find(|volume| self.is_lacking(volume)) {
            if tokio::time::timeout_at(deadline, changes.changed()).await.is_err() {
                return Err(VolumeError::NoLease((*lacking).to_owned()));
            }
        }
        Ok(())
    }

    /// Never shortens the lease.
    pub fn renew(&self, volume: &str, until: Duration) {
        self.change(volume, |lease| lease.until = lease.until.max(until));
    }

    /// Only in memory; [`Volumes::mark_leased`] is the durable part.
    pub fn set_required(&self, volume: &str, is_required: bool) {
        self.change(volume, |lease| lease.is_required = is_required);
    }

    pub(super) fn forget(&self, volume: &str) {
        self.0.send_if_modified(|all| all.remove(volume).is_some());
    }

    fn change(&self, volume: &str, change: impl FnOnce(&mut Lease)) {
        self.0.send_modify(|all| change(all.entry(volume.to_owned()).or_default()));
    }
}

impl Volumes {
    pub fn leases(&self) -> &Leases {
        &self.0.leases
    }

    /// Records on disk and in memory whether the volume requires a lease.
    ///
    /// # Errors
    /// [`VolumeError::Storage`], and with `is_required` [`VolumeError::NotFound`].
    pub async fn mark_leased(&self, name: &str, is_required: bool) -> Result<(), VolumeError> {
        let inner = self.0.clone();
        let name = name.to_owned();
        blocking(move || {
            // Locked, so that the directory is not renamed during the write.
            let volumes = inner.volumes();
            if !volumes.contains_key(&name) {
                return if is_required { Err(VolumeError::NotFound(name)) } else { Ok(()) };
            }
            let dir = inner.root.join(&name);
            if is_required {
                let mark = dir.join(MARK);
                fs::File::create(&mark).and_then(|file| file.sync_all()).map_err(|e| storage("write", &mark, e))?;
            } else {
                remove_mark(&dir)?;
            }
            sync(&dir)?;
            inner.leases.set_required(&name, is_required);
            Ok(())
        })
        .await
    }
}

/// The caller syncs the directory.
pub(super) fn remove_mark(dir: &Path) -> Result<(), VolumeError> {
    match fs::remove_file(dir.join(MARK)) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(storage("remove", &dir.join(MARK), error)),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use skep_proto::model::{Labels, Timestamp};

    use super::super::NewVolume;
    use super::*;

    async fn open(root: &Path) -> Volumes {
        Volumes::open(root.into(), Arc::new(|| Timestamp(1))).await.unwrap()
    }

    #[tokio::test]
    async fn the_requirement_outlasts_a_restart_but_not_a_move() {
        let root = tempfile::tempdir().unwrap();
        let volumes = open(root.path()).await;
        volumes.mark_leased("data", false).await.unwrap();
        assert!(matches!(volumes.mark_leased("data", true).await, Err(VolumeError::NotFound(_))));
        volumes.create(NewVolume { name: "data".into(), ..NewVolume::default() }).await.unwrap();
        volumes.mark_leased("data", true).await.unwrap();

        let volumes = open(root.path()).await;
        assert_eq!(volumes.leases().end("data"), Some(Duration::ZERO));
        volumes.seal("data", 1).unwrap();
        volumes.retire("data", 1).unwrap();
        volumes.install_replica("data", 2, Labels::default()).unwrap();
        assert_eq!((volumes.leases().end("data"), open(root.path()).await.leases().end("data")), (None, None));
    }

    #[tokio::test]
    async fn a_wait_ends_with_a_renewal_which_a_shorter_one_does_not_undo() {
        let leases = Leases::default();
        leases.set_required("data", true);
        let refused = leases.wait_for(&["logs", "data"], Duration::ZERO).await;
        assert!(matches!(refused, Err(VolumeError::NoLease(name)) if name == "data"));
        let mut waiting = std::pin::pin!(leases.wait_for(&["data"], Duration::from_secs(60)));
        assert!(futures_util::poll!(&mut waiting).is_pending());
        leases.renew("data", Duration::MAX);
        leases.renew("data", Duration::ZERO);
        waiting.await.unwrap();
    }
}
