//! The node's role as a manager: promotion, demotion and restarts of its manager, while the daemon and its containers
//! continue.
//!
//! The certificate decides the role. Each step is derived from the certificate, the file `swarm.json` and the Raft
//! directory, and can be repeated, so that a crash at any point is safe:
//!
//! | certificate | `swarm.json` | then |
//! |---|---|---|
//! | manager | no Raft id | request one, create the Raft directory, save the id, start |
//! | manager | a Raft id | start with it; also after the disk with its log failed |
//! | worker | a Raft id | stop, delete the id, remove the Raft directory |
//!
//! A Raft id is saved only while the directory has its keys, also by `swarm init`, a restore and `--force-new-cluster`.
//! So an id without them means that the directory was lost.
//!
//! While the cluster is locked, this module also keeps the node's TLS key sealed.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use arc_swap::ArcSwapOption;
use parking_lot::{Mutex, MutexGuard};
use skep_agent::session::SessionStatus;
use skep_identity::{Connector, Disk, NodeSeal};
use skep_io::task::boxed;
use skep_manager::raft::config::Config as RaftConfig;
use skep_manager::raft::keys::{DataKeys, UnlockKey};
use skep_manager::rpc::inlet::Inlet;
use skep_manager::{Config as ManagerConfig, Manager, ManagerDeps, NewCluster, Ways, ca, membership};
use skep_proto::ControlError;
use skep_proto::model::NodeRole;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use super::host::Host;
use super::saved::SavedMembership;

/// Until a failed step is tried again, and from a change to the check of it: agent and manager learn of the same change
/// one after the other.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// Between two checks without a change.
const CHECK_INTERVAL: Duration = Duration::from_secs(30);
/// Delay before a manager restarts whose disk failed, often because it was full.
const DISK_RETRY_DELAY: Duration = Duration::from_secs(3);

pub struct ManagerRole {
    root: PathBuf,
    connector: Connector,
    ways: Ways,
    disk: Disk,
    host: Arc<dyn Host>,
    saved: Mutex<SavedMembership>,
    manager: ArcSwapOption<Manager>,
    /// Why the manager that this node should run has stopped.
    failure: ArcSwapOption<String>,
    /// Ends [`Self::run`] and requests to other managers, which may take long.
    stop: CancellationToken,
}

impl ManagerRole {
    pub fn new(
        root: &Path,
        connector: Connector,
        ways: Ways,
        disk: Disk,
        host: Arc<dyn Host>,
        saved: SavedMembership,
    ) -> Self {
        let saved = Mutex::new(saved);
        let manager = ArcSwapOption::empty();
        Self {
            root: root.to_owned(),
            connector,
            ways,
            disk,
            host,
            saved,
            manager,
            failure: ArcSwapOption::empty(),
            stop: CancellationToken::new(),
        }
    }

    /// `None` while the node is a worker.
    pub fn manager(&self) -> Option<Arc<Manager>> {
        self.manager.load_full()
    }

    /// Why [`Self::manager`] is `None`.
    pub fn absence(&self) -> ControlError {
        match self.failure.load_full() {
            Some(reason) if self.is_manager_by_certificate() => ControlError::ManagerStopped(reason.to_string()),
            _ => ControlError::NotManager,
        }
    }

    /// The saved membership.
    pub fn saved(&self) -> SavedMembership {
        self.lock().clone()
    }

    fn lock(&self) -> MutexGuard<'_, SavedMembership> {
        self.saved.lock()
    }

    /// Changes the saved membership, and writes it to disk.
    pub fn update_saved(&self, change: impl FnOnce(&mut SavedMembership)) -> anyhow::Result<()> {
        let mut saved = self.lock();
        change(&mut saved);
        saved.save(&self.root)
    }

    pub fn is_manager_by_certificate(&self) -> bool {
        self.connector.live().identity().role == NodeRole::Manager
    }

    /// Starts the manager that this node was before, or the first one of a new cluster. Finishes a demotion that
    /// happened while the node was down.
    pub async fn resume(&self, new_cluster: Option<NewCluster>, unlock: Option<UnlockKey>) -> anyhow::Result<()> {
        match (self.is_manager_by_certificate(), self.saved().raft_id) {
            (true, Some(number)) => self.start(number, new_cluster, unlock).await,
            (false, Some(_)) => self.demote(&[]).await,
            (true | false, None) => Ok(()),
        }
    }

    /// Makes this node a manager; any of `managers` is asked for its Raft id.
    pub async fn promote(&self, managers: &[SocketAddr]) -> anyhow::Result<()> {
        let number = self.request_raft_id(managers).await?;
        self.start_new(number).await
    }

    async fn start_new(&self, number: u64) -> anyhow::Result<()> {
        // The files of an earlier membership have another Raft id.
        self.update_saved(|saved| saved.raft_id = None)?;
        self.create_raft_dir(number)?;
        self.update_saved(|saved| saved.raft_id = Some(number))?;
        self.start(number, None, None).await
    }

    /// Replaces the Raft directory by one that has only new keys.
    fn create_raft_dir(&self, number: u64) -> anyhow::Result<()> {
        let dir = self.root.join("raft");
        remove_dir(&dir)?;
        let cluster = self.connector.live().identity().cluster;
        let mut raft = RaftConfig::new(number, cluster.0.to_be_bytes());
        let disk = self.host.open_raft(&dir, &mut raft).with_context(|| format!("cannot use {}", dir.display()))?;
        DataKeys::open(&*disk, None)?;
        Ok(())
    }

    async fn request_raft_id(&self, managers: &[SocketAddr]) -> anyhow::Result<u64> {
        let own = self.saved().advertise;
        let mut refusal = anyhow::anyhow!("no other manager is known");
        for manager in managers.iter().filter(|address| **address != own) {
            let reply = tokio::select! {
                () = self.stop.cancelled() => anyhow::bail!("the daemon stops"),
                reply = membership::ask_to_join(&self.connector, *manager, own) => reply,
            };
            match reply {
                Ok(number) => return Ok(number),
                Err(status) => refusal = anyhow::anyhow!("{}", status.message().to_owned()),
            }
        }
        Err(refusal)
    }

    pub fn inlet(&self) -> Inlet {
        self.ways.inlet.clone()
    }

    #[boxed]
    async fn start(
        &self,
        number: u64,
        new_cluster: Option<NewCluster>,
        unlock: Option<UnlockKey>,
    ) -> anyhow::Result<()> {
        if new_cluster.is_none() {
            check_raft_dir(&self.root.join("raft"))?;
        }
        let SavedMembership { listen, advertise, .. } = self.saved();
        let identity = self.connector.live().identity();
        // For a new cluster a wrong address is an error. An existing manager also starts while its link is down.
        let listener = self.host.listen(listen, new_cluster.is_none()).await;
        let listener = listener.with_context(|| format!("listening on {listen} for the cluster"))?;
        let settings = ManagerConfig {
            node: identity.node,
            cluster: identity.cluster,
            raft_id: number,
            dir: self.root.join("raft"),
            advertise,
            unlock,
        };
        let mut raft = RaftConfig::new(number, identity.cluster.0.to_be_bytes());
        let disk = self.host.open_raft(&settings.dir, &mut raft);
        let deps = ManagerDeps {
            disk: disk.with_context(|| format!("cannot use {}", settings.dir.display()))?,
            raft,
            timing: self.host.dispatcher_timing(),
            listener,
            ways: self.ways.clone(),
            connector: self.connector.clone(),
            clock: self.host.clock(),
            remote: |streams| Arc::new(skep_docker::HttpEngines::new(streams)),
            stacks: crate::stacks::parts(self.host.image_pins(), self.host.duties()),
            repositories: self.host.repositories(),
            acme: self.host.acme(),
            way_in: Arc::new(skep_gateway::way_in::Client::default()),
        };
        let manager = Arc::new(Manager::start(settings, deps, new_cluster).await?);
        self.host.manager_started(&manager);
        self.manager.store(Some(manager));
        self.failure.store(None);
        Ok(())
    }

    /// Restarts a manager whose log could not be written, from what is on disk: all writes that it acknowledged.
    async fn restart(&self, manager: Arc<Manager>) -> anyhow::Result<()> {
        let number = manager.raft_id();
        let reason = manager.disk_failure().unwrap_or_default();
        tracing::error!(reason, "cannot write the Raft log; the manager restarts shortly");
        self.failure.store(Some(Arc::new(format!("it cannot write its log: {reason}"))));
        drop(manager);
        self.stop().await;
        tokio::select! {
            () = self.stop.cancelled() => return Ok(()),
            () = tokio::time::sleep(DISK_RETRY_DELAY) => {}
        }
        self.start(number, None, None).await
    }

    /// Makes this node a worker: stops the manager and removes its files. The node then uses `managers`.
    async fn demote(&self, managers: &[SocketAddr]) -> anyhow::Result<()> {
        self.stop().await;
        self.update_saved(|saved| {
            saved.raft_id = None;
            if !managers.is_empty() {
                saved.managers = managers.to_vec();
            }
        })?;
        remove_dir(&self.root.join("raft"))
    }

    /// Stops the manager; the node keeps its role.
    #[boxed]
    pub async fn stop(&self) {
        if let Some(manager) = self.manager.swap(None) {
            manager.stop().await;
        }
    }

    /// Makes [`Self::run`] return soon.
    pub fn cancel(&self) {
        self.stop.cancel();
    }

    /// Keeps the role as the certificate and the cluster's list of managers say, until [`Self::cancel`].
    ///
    /// # Cancel safety
    /// Not cancel safe: a manager may be starting.
    pub async fn run(self: Arc<Self>, mut session: watch::Receiver<SessionStatus>) {
        let mut credentials = self.connector.live().subscribe();
        let mut last_error = String::new();
        while !self.stop.is_cancelled() {
            let status = session.borrow_and_update().clone();
            // Subscribe before the check, so that no later change is missed.
            let changes = self.manager().map(|manager| manager.changes());
            let is_settled = match self.reconcile(&status).await {
                Ok(is_settled) => is_settled,
                Err(error) => {
                    let text = skep_proto::chain(error.as_ref());
                    if text != last_error && !self.stop.is_cancelled() {
                        tracing::warn!(error = text, "cannot change this node's role yet");
                        last_error = text;
                    }
                    false
                }
            };
            let next = async {
                let changed = async {
                    match changes {
                        Some(changes) => changes.next().await,
                        None => std::future::pending().await,
                    }
                };
                tokio::select! {
                    () = changed, if is_settled => {}
                    Ok(()) = session.changed(), if is_settled => {}
                    () = tokio::time::sleep(CHECK_INTERVAL), if is_settled => {}
                    else => {}
                }
                tokio::time::sleep(RETRY_INTERVAL).await;
            };
            tokio::select! {
                () = self.stop.cancelled() => return,
                _ = credentials.changed() => {}
                () = next => {}
            }
        }
    }

    /// Issues this manager a certificate with the root key in its own state, if its present one is not valid now. After
    /// all managers were off for long, they could not otherwise connect to elect the leader that renews certificates.
    fn replace_invalid_certificate(&self, manager: &Manager) -> anyhow::Result<()> {
        let live = self.connector.live();
        let now = self.connector.live().now();
        let Some(cluster) = manager.cluster() else { return Ok(()) };
        if live.current().validity.contains(now) {
            return Ok(());
        }
        let new = ca::manager_credentials(&cluster, Some(live.identity().node), now, &mut rand::rng())?;
        self.disk.save(&new)?;
        tracing::warn!("this manager's certificate was not valid at the present time, and is replaced");
        Ok(live.replace(new)?)
    }

    /// Takes one step towards the role that the cluster wants; true if there was none to take.
    async fn reconcile(&self, session: &SessionStatus) -> anyhow::Result<bool> {
        let own = (self.connector.live().identity().node, self.saved().advertise);
        let known: Vec<SocketAddr> = session.managers.iter().map(|m| m.address).collect();
        let others = || if known.is_empty() { self.saved().managers } else { known.clone() };
        match (self.is_manager_by_certificate(), self.manager()) {
            (true, None) => match self.saved().raft_id {
                Some(number) => self.start(number, None, None).await?,
                None => {
                    tracing::info!("this node becomes a manager");
                    self.promote(&others()).await?;
                }
            },
            (false, Some(_)) => {
                tracing::info!("this node becomes a worker");
                self.demote(&others()).await?;
            }
            (true, Some(manager)) if manager.disk_failure().is_some() => self.restart(manager).await?,
            (true, Some(manager)) => {
                let seal = manager.seal().map(NodeSeal::new);
                self.disk.set_seal(seal, &self.connector.live().current())?;
                self.replace_invalid_certificate(&manager)?;
                manager.announce(own.1).await.map_err(|status| anyhow::anyhow!("{}", status.message().to_owned()))?;
                let is_listed = session.managers.iter().any(|m| (m.node, m.address) == own);
                let is_cut_off = session.manager.is_none() && !manager.has_leader();
                if !is_cut_off && (session.manager.is_none() || is_listed) {
                    return Ok(true);
                }
                // The address changed, or the node was demoted and promoted again before it noticed: then its Raft id
                // differs. The manager's own log may list newer addresses than the agent has.
                let mut asked: Vec<SocketAddr> = manager.managers().into_iter().map(|(_, address)| address).collect();
                asked.extend(others().into_iter().filter(|address| !asked.contains(address)).collect::<Vec<_>>());
                if asked.iter().all(|address| *address == own.1) {
                    return Ok(false);
                }
                let number = self.request_raft_id(&asked).await?;
                if number == manager.raft_id() {
                    return Ok(false);
                }
                tracing::info!(number, "this node becomes a manager again, with a new Raft id");
                drop(manager);
                self.stop().await;
                self.start_new(number).await?;
            }
            (false, None) => return Ok(true),
        }
        Ok(false)
    }
}

/// Refuses the lost directory of a saved Raft id. With an empty log, the manager could vote twice in a term, or help to
/// elect a leader that lacks acknowledged entries.
pub fn check_raft_dir(dir: &Path) -> anyhow::Result<()> {
    let has_keys = dir.join("keys").try_exists().with_context(|| format!("cannot use {}", dir.display()))?;
    anyhow::ensure!(
        has_keys,
        "the raft log is damaged: {} is gone, or has lost its file `keys`. Acknowledged writes may be lost on this \
         manager, so it does not start. Remove it on another manager (`skep node demote NODE`, `skep node rm NODE`), \
         let it leave with --force, and join it again. If no other manager is left, restore a backup",
        dir.display()
    );
    Ok(())
}

/// Removes a directory, if it exists.
pub fn remove_dir(path: &Path) -> anyhow::Result<()> {
    match std::fs::remove_dir_all(path) {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
            Err(error).with_context(|| format!("removing {}", path.display()))
        }
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use skep_manager::raft::disk::Folder;

    use super::*;

    #[test]
    fn a_removed_or_emptied_raft_directory_is_refused_and_one_without_a_log_yet_is_not() {
        let root = tempfile::tempdir().unwrap();
        let dir = root.path().join("raft");
        let refusal = || check_raft_dir(&dir).unwrap_err().to_string();
        assert!(refusal().starts_with("the raft log is damaged"));
        let folder = Folder::open(&dir).unwrap();
        assert!(refusal().starts_with("the raft log is damaged"));
        DataKeys::open(&folder, None).unwrap();
        check_raft_dir(&dir).unwrap();
    }
}
