//! The node's membership in a cluster: creating, joining, resuming after a restart, leaving.
//!
//! APIs call [`NodeSwarm`]. While the node is in a cluster, a `Member` runs; there is at most one.

mod address_change;
mod address_watch;
pub mod addresses;
mod departure;
pub mod host;
mod manager_role;
mod member;
mod own_manager;
mod reconnect;
pub mod saved;
mod stand_down;

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use address_change::AddressChange;
use addresses::{Addresses, RequestedAddresses};
use anyhow::Context;
use arc_swap::ArcSwapOption;
use async_trait::async_trait;
use host::{Host, Ranges, Settings};
use member::{Member, Start};
use rustix::fs::RenameFlags;
use rustls::ServerConfig;
use saved::SavedMembership;
use skep_agent::managers::{ManagerAccess, Managers};
use skep_backend::swarm::{InitRequest, JoinRequest};
use skep_control::{ControlPlane, LocalState, Swarm, SwarmStatus};
use skep_identity::{Credentials, Disk, JoinError, JoinRequest as IdentityRequest, JoinToken, NodeKey, NodeSeal};
use skep_io::backoff::Backoff;
use skep_manager::lock::{self, Guard};
use skep_manager::raft::keys::{KeyError, UnlockKey};
use skep_manager::{Manager, NewCluster, ca, control};
use skep_network::config::ENCRYPTED_PORT;
use skep_proto::ControlError;
use skep_proto::model::node::{Departure, ManagerMembership};
use skep_proto::model::{
    Annotations, Clock, Cluster, ClusterId, ClusterSpec, Meta, Node, NodeId, NodeRole, NodeSpec, NodeState,
};
use stand_down::Removed;
use tokio::sync::{Mutex, MutexGuard, Notify};
use tokio_util::sync::CancellationToken;

/// Until a new manager is a voter.
const READY_TIMEOUT: Duration = Duration::from_secs(30);
/// For tasks to stop when the node leaves.
const LEAVE_TIMEOUT: Duration = Duration::from_secs(15);
/// First and longest pause before the node tries again to return to its cluster.
const FIRST_RESUME_PAUSE: Duration = Duration::from_secs(2);
const LONGEST_RESUME_PAUSE: Duration = Duration::from_secs(30);
/// Format number of the cluster's records in this release.
const FORMAT: u8 = 1;

/// This node, in a cluster or not.
pub struct NodeSwarm {
    config: Settings,
    host: Arc<dyn Host>,
    managers: Arc<Managers>,
    clock: Clock,
    member: ArcSwapOption<Member>,
    /// Notified when [`Self::member`] is replaced, so that [`Self::watch_addresses`] checks its addresses.
    entered: Notify,
    /// Why the node cannot take part in the cluster that it belongs to.
    error: ArcSwapOption<String>,
    /// Whether the node is a manager that needs the unlock key.
    locked: AtomicBool,
    /// Whether [`Self::error`] is that the cluster has removed this manager, which no further attempt changes.
    has_stood_down: AtomicBool,
    disk: Disk,
    /// Held during each change of the membership. True once the daemon stops.
    transition: Mutex<bool>,
}

impl NodeSwarm {
    /// Starts outside of any cluster, until [`Self::resume`].
    pub fn new(config: Settings, host: Arc<dyn Host>, managers: Arc<Managers>) -> Self {
        let disk = Disk::new(config.root.join("ca"));
        Self {
            config,
            clock: host.clock(),
            host,
            managers,
            member: ArcSwapOption::empty(),
            entered: Notify::new(),
            error: ArcSwapOption::empty(),
            locked: AtomicBool::new(false),
            has_stood_down: AtomicBool::new(false),
            disk,
            transition: Mutex::new(false),
        }
    }

    /// Returns the node to the cluster that it belongs to. An error is logged, and shown by `docker info`.
    pub async fn resume(&self) {
        let _held = self.transition.lock().await;
        self.resume_or_record().await;
    }

    /// Repeats a failed [`Self::resume`] until it succeeds, the node leaves, or `stop`: a disk may have been full.
    pub async fn keep_resuming(&self, stop: CancellationToken) {
        let mut backoff = Backoff::new(FIRST_RESUME_PAUSE, LONGEST_RESUME_PAUSE);
        while self.is_resuming() && stop.run_until_cancelled(tokio::time::sleep(backoff.next_pause())).await.is_some() {
            let _held = self.transition.lock().await;
            if self.is_resuming() && self.member.load().is_none() && !stop.is_cancelled() {
                self.resume_or_record().await;
            }
        }
    }

    fn is_resuming(&self) -> bool {
        self.error.load().is_some() && !self.has_stood_down.load(Ordering::Acquire)
    }

    async fn resume_or_record(&self) {
        let text = self.try_resume(None).await.err().map(|error| Arc::new(skep_proto::chain(error.as_ref())));
        if let Some(error) = text.as_ref()
            && text != self.error.load_full()
        {
            tracing::error!(%error, "the node cannot go on in its cluster, and tries again");
        }
        self.error.store(text);
    }

    async fn try_resume(&self, unlock: Option<UnlockKey>) -> anyhow::Result<()> {
        let Some(saved) = SavedMembership::load(&self.config.root)? else {
            self.managers.set_access(ManagerAccess::NoCluster);
            return self.host.leave_cluster().await;
        };
        let locals = self.host.addresses().0;
        let saved = saved.with_configured_address(&self.config, &locals);
        // The host may have a new address since the daemon stopped.
        let saved = match address_change::detect(&saved, &locals, &self.configured()) {
            AddressChange::Address(moved) => moved,
            AddressChange::Unchanged | AddressChange::Interface(_) => saved,
        };
        self.resume_with(saved, unlock).await
    }

    /// Like [`Self::try_resume`], with these addresses.
    async fn resume_with(&self, saved: SavedMembership, unlock: Option<UnlockKey>) -> anyhow::Result<()> {
        let entered = self.enter_saved(saved, unlock).await;
        if let Err(error) = &entered
            && let Some(removed) = error.downcast_ref::<Removed>()
        {
            self.stand_down(*removed).await;
        }
        entered
    }

    async fn enter_saved(&self, saved: SavedMembership, unlock: Option<UnlockKey>) -> anyhow::Result<()> {
        if let Some(by) = saved.removed_by {
            return Err(Removed { by }.into());
        }
        match lock::guard(&self.config.root.join("raft"), unlock.as_ref())? {
            Guard::Locked => {
                tracing::warn!("this manager is locked until `docker swarm unlock`; its containers continue");
                self.locked.store(true, Ordering::Release);
                return Ok(());
            }
            Guard::Open(seal) => self.disk.unlock(NodeSeal::new(seal)),
            Guard::Empty => {}
        }
        let Some(credentials) = self.disk.load()? else {
            anyhow::bail!("the node's certificate is missing: leave the cluster with --force and join again");
        };
        let start = Start { saved, credentials, new_cluster: None, joins: false, unlock };
        self.enter(start).await
    }

    /// `None` unless this node runs as a manager.
    pub fn manager(&self) -> Option<Arc<Manager>> {
        self.member.load().as_ref()?.manager()
    }

    /// TLS of the Kubernetes API, with the node's current certificate; `None` outside of a cluster.
    pub fn user_tls(&self) -> Option<Arc<ServerConfig>> {
        self.member.load().as_ref().map(|member| member.user_tls())
    }

    /// Stops all parts; the node stays in its cluster.
    pub async fn stop(&self) {
        let mut has_stopped = self.transition.lock().await;
        *has_stopped = true;
        if let Some(member) = self.member.swap(None) {
            member.stop().await;
        }
    }

    /// Moves the node's tasks to other nodes, and stops them here. The node stays in its cluster, for the machine's
    /// next start.
    pub async fn hand_over(&self, longest_grace: Duration) {
        let _held = self.transition.lock().await;
        if let Some(member) = self.member.load_full() {
            member.hand_over(longest_grace).await;
        }
    }

    /// Reports a planned stop, and waits until the managers have done what it needs.
    pub async fn announce(&self, departure: Departure) {
        if let Some(member) = self.member.load_full() {
            member.announce(departure, &self.managers).await;
        }
    }

    /// After [`Self::stop`] the node seems to be in no cluster, and a late request to join one would delete its files.
    async fn begin_transition(&self) -> Result<MutexGuard<'_, bool>, ControlError> {
        let has_stopped = self.transition.lock().await;
        if *has_stopped {
            return Err(ControlError::FailedPrecondition(
                "the daemon is stopping; try again when it has started".into(),
            ));
        }
        Ok(has_stopped)
    }

    async fn enter(&self, start: Start) -> anyhow::Result<()> {
        let member = Member::start(&self.config.root, &self.host, &self.managers, self.disk.clone(), start).await?;
        self.member.store(Some(Arc::new(member)));
        self.entered.notify_one();
        self.error.store(None);
        self.locked.store(false, Ordering::Release);
        self.has_stood_down.store(false, Ordering::Release);
        Ok(())
    }

    /// Removes the cluster's network and the access to its managers, after the member has stopped.
    async fn disconnect(&self) {
        self.managers.set_access(ManagerAccess::NoCluster);
        if let Err(error) = self.host.leave_cluster().await {
            tracing::warn!(error = skep_proto::chain(error.as_ref()), "cannot remove all of the cluster's network");
        }
    }

    /// Removes the files of a cluster. Containers of its tasks are gone already, or the next member removes them.
    fn remove_state(&self) -> anyhow::Result<()> {
        SavedMembership::remove(&self.config.root)?;
        self.disk.remove()?;
        for path in [self.config.root.join("raft"), self.config.root.join("state").join("agent.redb")] {
            let gone = if path.is_dir() { std::fs::remove_dir_all(&path) } else { std::fs::remove_file(&path) };
            match gone {
                Err(error) if error.kind() != std::io::ErrorKind::NotFound => return Err(error.into()),
                _ => {}
            }
        }
        Ok(())
    }

    fn addresses(&self, listen: &str, advertise: &str, data_path: &str) -> Result<Addresses, ControlError> {
        let (locals, towards) = self.host.addresses();
        // Clients send 0.0.0.0:2377 when their user names no address; the daemon's own settings take precedence over
        // that.
        let is_default = matches!(listen, "" | "0.0.0.0:2377" | "0.0.0.0");
        let own_listen = self.config.listen.to_string();
        let or_configured = |requested: &str, configured: Option<String>| {
            if requested.is_empty() { configured.unwrap_or_default() } else { requested.to_owned() }
        };
        let advertise = or_configured(advertise, self.config.advertise.map(|a| a.to_string()));
        let data_path = or_configured(data_path, self.config.data_path.map(|a| a.to_string()));
        let listen = if is_default { &own_listen } else { listen };
        addresses::resolve(
            RequestedAddresses { listen, advertise: &advertise, data_path: &data_path },
            &locals,
            towards,
        )
    }

    fn is_in_cluster(&self) -> bool {
        self.member.load().is_some() || self.error.load().is_some() || self.is_locked()
    }

    fn is_locked(&self) -> bool {
        self.locked.load(Ordering::Acquire)
    }

    async fn init_cluster(&self, request: InitRequest) -> Result<NodeId, ControlError> {
        control::check_settings(&request.spec)?;
        if [ENCRYPTED_PORT, self.config.wireguard_port].contains(&request.data_path_port) {
            return Err(ControlError::InvalidArgument(format!(
                "the data path port {} is in use by encrypted networks: choose another",
                request.data_path_port
            )));
        }
        let found = self.addresses(&request.listen_addr, &request.advertise_addr, &request.data_path_addr)?;
        self.remove_state().map_err(|error| internal("removing the files of an earlier cluster", error))?;
        let id = ClusterId::random(&mut rand::rng());
        let now = (self.clock)();
        let made = ca::bootstrap(id, now, request.spec.cert_expiry, &mut rand::make_rng::<rand::rngs::StdRng>())
            .map_err(|error| internal("creating the cluster's certificates", error))?;
        let node = made.credentials.identity.node;
        let ranges = self.host.free_ranges().map_err(|error| internal("looking for free address ranges", error))?;
        let cluster = cluster_record(id, &request, &made, ranges);
        let new_cluster = NewCluster { cluster, node: node_record(node, &request, found.advertise) };
        let saved =
            SavedMembership::new(found.listen, found.advertise, found.data_path, Some(1), vec![found.advertise]);
        self.enter_new(Start {
            saved,
            credentials: made.credentials,
            new_cluster: Some(new_cluster),
            joins: false,
            unlock: None,
        })
        .await?;
        Ok(node)
    }

    /// `docker swarm init --force-new-cluster`: makes this node the only manager of its cluster, with the state that it
    /// has.
    async fn force_new_cluster(&self, request: InitRequest) -> Result<NodeId, ControlError> {
        if self.is_locked() {
            return Err(ControlError::Locked);
        }
        let failed = |error: anyhow::Error| internal("creating a new cluster from this manager's state", error);
        let saved = SavedMembership::load(&self.config.root).map_err(failed)?.ok_or(ControlError::NotInSwarm)?;
        let raft_id = saved.raft_id.ok_or(ControlError::NotManager)?;
        let saved = if request.advertise_addr.is_empty() {
            SavedMembership::new(saved.listen, saved.advertise, saved.data_path, Some(raft_id), vec![saved.advertise])
        } else {
            let found = self.addresses(&request.listen_addr, &request.advertise_addr, &request.data_path_addr)?;
            SavedMembership::new(found.listen, found.advertise, found.data_path, Some(raft_id), vec![found.advertise])
        };
        let member = self.member.swap(None);
        let unlock = member.as_ref().and_then(|member| member.manager()).and_then(|manager| manager.unlock_key());
        if let Some(member) = member {
            member.stop().await;
        }
        let made = self.rewrite_raft_dir(&saved, raft_id, unlock.clone()).await;
        // Also after a failure, which leaves the old state in place.
        let resumed = self.try_resume(unlock).await;
        let node = made.map_err(failed)?;
        resumed.map_err(failed)?;
        self.change_settings(&request.spec).await?;
        Ok(node)
    }

    /// Applies the settings of `asked` that are not the defaults, as dockerd does after `--force-new-cluster`.
    async fn change_settings(&self, asked: &ClusterSpec) -> Result<(), ControlError> {
        if *asked == ClusterSpec::default() {
            return Ok(());
        }
        let control = self.control()?;
        let cluster = control.cluster().await?;
        control.update_cluster(cluster.meta.version, cluster.spec.with_changes_of(asked), Default::default()).await
    }

    /// Replaces the Raft directory by one whose group has this manager as its only member.
    async fn rewrite_raft_dir(
        &self,
        saved: &SavedMembership,
        raft_id: u64,
        unlock: Option<UnlockKey>,
    ) -> anyhow::Result<NodeId> {
        let credentials = self.disk.load()?.context("the node's certificate is missing")?;
        let dir = self.config.root.join("raft");
        let new = self.config.root.join("raft.new");
        // Opening a lost directory would give it new keys, and so hide the loss.
        manager_role::check_raft_dir(&dir)?;
        manager_role::remove_dir(&new)?;
        let identity = credentials.identity;
        let config = skep_manager::Config {
            node: identity.node,
            cluster: identity.cluster,
            raft_id,
            dir: dir.clone(),
            advertise: saved.advertise,
            unlock,
        };
        let dropped = skep_manager::force_new_cluster::force_new_cluster(&config, &new, (self.clock)()).await?;
        saved.save(&self.config.root)?;
        // Atomic, so that a crash leaves either the old directory or the new one.
        rustix::fs::renameat_with(rustix::fs::CWD, &dir, rustix::fs::CWD, &new, RenameFlags::EXCHANGE)
            .context("replacing the raft directory")?;
        skep_io::file::flush_name(&dir).context("flushing the new raft directory")?;
        manager_role::remove_dir(&new)?;
        for (node, name) in dropped {
            tracing::warn!(node.id = %node, node.name = name, "this manager was removed from the cluster: it must leave with --force and join again");
        }
        Ok(identity.node)
    }

    async fn join_cluster(&self, request: JoinRequest) -> Result<(), ControlError> {
        let found = self.addresses(&request.listen_addr, &request.advertise_addr, &request.data_path_addr)?;
        let managers = addresses::managers(&request.remotes)?;
        let token: JoinToken =
            request.token.parse().map_err(|_| ControlError::JoinRefused("invalid join token".into()))?;
        self.remove_state().map_err(|error| internal("removing the files of an earlier cluster", error))?;
        let key = NodeKey::generate().map_err(|error| internal("creating the node's key", error))?;
        let request = IdentityRequest { token, availability: request.availability, key };
        let (credentials, manager) = self.request_certificate(&managers, &request).await?;
        let saved = SavedMembership::new(found.listen, found.advertise, found.data_path, None, vec![manager]);
        self.enter_new(Start { saved, credentials, new_cluster: None, joins: true, unlock: None }).await
    }

    /// Asks one manager after the other for a certificate, until one answers or refuses for good.
    async fn request_certificate(
        &self,
        managers: &[SocketAddr],
        request: &IdentityRequest,
    ) -> Result<(Credentials, SocketAddr), ControlError> {
        let mut last: Option<JoinError> = None;
        for manager in managers {
            match skep_identity::join(*manager, request, self.host.dialer(), Arc::clone(&self.clock)).await {
                Ok(credentials) => return Ok((credentials, *manager)),
                Err(error) => {
                    let is_temporary = error.is_temporary();
                    last = Some(error);
                    if !is_temporary {
                        break;
                    }
                }
            }
        }
        let advice = match &last {
            Some(JoinError::Unreachable(_)) => {
                let ports: Vec<String> = managers.iter().map(|m| format!("TCP {} on {}", m.port(), m.ip())).collect();
                format!("; start the daemon there, or let {} through its firewall", ports.join(" and "))
            }
            _ => String::new(),
        };
        let text = last.map(|error| skep_proto::chain(&error)).unwrap_or_default();
        Err(ControlError::JoinRefused(text + &advice))
    }

    /// Joins a new cluster. A failure removes its files.
    async fn enter_new(&self, start: Start) -> Result<(), ControlError> {
        let entered = async {
            self.disk.save(&start.credentials)?;
            self.enter(start).await
        };
        if let Err(error) = entered.await {
            self.disconnect().await;
            if let Err(second) = self.remove_state() {
                tracing::error!(
                    error = skep_proto::chain(second.as_ref()),
                    "cannot remove the files of a failed attempt to join"
                );
            }
            return Err(ControlError::JoinRefused(skep_proto::chain(error.as_ref())));
        }
        Ok(())
    }
}

fn internal(context: &str, error: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> ControlError {
    ControlError::Internal { context: context.to_owned(), source: error.into() }
}

fn cluster_record(id: ClusterId, request: &InitRequest, made: &ca::Bootstrap, free: Ranges) -> Cluster {
    let spec = ClusterSpec {
        annotations: Annotations { name: "default".into(), ..request.spec.annotations.clone() },
        ..request.spec.clone()
    };
    Cluster {
        id,
        meta: Meta::default(),
        spec,
        root_ca: made.root.clone(),
        join_tokens: made.tokens.clone(),
        address_pools: if request.address_pools.is_empty() { vec![free.pool] } else { request.address_pools.clone() },
        subnet_size: if request.subnet_size == 0 { 24 } else { request.subnet_size },
        data_path_port: if request.data_path_port == 0 { 4789 } else { request.data_path_port },
        format: FORMAT,
        rotation: None,
        ingress_removed: false,
        backup_targets: Vec::new(),
        state_backups: None,
        gateway: None,
        infra: free.infra,
        unlock: request.spec.autolock.then(control::new_unlock_key),
    }
}

fn node_record(id: NodeId, request: &InitRequest, advertise: SocketAddr) -> Node {
    Node {
        id,
        meta: Meta::default(),
        spec: NodeSpec {
            annotations: Annotations::default(),
            role: NodeRole::Manager,
            availability: request.availability,
        },
        index: 0,
        description: skep_proto::model::NodeDescription::default(),
        state: NodeState::Unknown,
        message: String::new(),
        address: Some(advertise.ip()),
        manager: Some(ManagerMembership { raft_id: 1, address: advertise }),
    }
}

#[async_trait]
impl Swarm for NodeSwarm {
    fn status(&self) -> SwarmStatus {
        let inactive = |state, error: String| SwarmStatus {
            state,
            node: None,
            address: None,
            is_manager: false,
            error,
            managers: Vec::new(),
            counts: None,
        };
        match (&*self.member.load(), &*self.error.load()) {
            (Some(member), _) => member.status(),
            (None, _) if self.is_locked() => inactive(LocalState::Locked, String::new()),
            (None, Some(error)) => inactive(LocalState::Error, error.to_string()),
            (None, None) => inactive(LocalState::Inactive, String::new()),
        }
    }

    fn control(&self) -> Result<Arc<dyn ControlPlane>, ControlError> {
        if self.is_locked() {
            return Err(ControlError::Locked);
        }
        let absence = || match self.error.load_full() {
            Some(error) if self.is_resuming() => ControlError::CannotResume(format!("{error}. It keeps trying")),
            Some(error) => ControlError::CannotResume(error.to_string()),
            None => ControlError::NotInSwarm,
        };
        self.member.load_full().ok_or_else(absence)?.control()
    }

    async fn needed_volumes(&self, names: Vec<String>) -> Result<Vec<String>, ControlError> {
        skep_volumes::node::needed_volumes(&self.managers, names).await
    }

    async fn other_owners(&self, volumes: Vec<String>) -> Option<std::collections::BTreeMap<String, String>> {
        skep_volumes::node::other_owners(&self.managers, volumes).await
    }

    async fn volumes_removed(&self, names: Vec<String>) {
        skep_volumes::node::volumes_removed(&self.managers, names).await;
    }

    async fn init(&self, request: InitRequest) -> Result<NodeId, ControlError> {
        let held = self.begin_transition().await?;
        let node = match (self.is_in_cluster(), request.force_new_cluster) {
            (false, _) => self.init_cluster(request).await?,
            (true, true) => self.force_new_cluster(request).await?,
            (true, false) => return Err(ControlError::AlreadyInSwarm),
        };
        drop(held);
        if let Some(member) = self.member.load_full() {
            member.wait_until_described().await;
        }
        Ok(node)
    }

    async fn join(&self, request: JoinRequest) -> Result<(), ControlError> {
        let held = self.begin_transition().await?;
        if self.is_in_cluster() {
            return Err(ControlError::AlreadyInSwarm);
        }
        self.join_cluster(request).await?;
        drop(held);
        if let Some(member) = self.member.load_full() {
            member.wait_until_described().await;
        }
        Ok(())
    }

    async fn reconnect(&self, managers: &[String]) -> Result<(), ControlError> {
        self.add_managers(managers).await
    }

    async fn unlock(&self, key: &str) -> Result<(), ControlError> {
        let _held = self.begin_transition().await?;
        if !self.is_locked() {
            return Err(ControlError::NotLocked);
        }
        let key: UnlockKey = key.parse().map_err(|_| ControlError::WrongUnlockKey)?;
        self.try_resume(Some(key)).await.map_err(|error| match error.downcast_ref() {
            Some(KeyError::WrongKey) => ControlError::WrongUnlockKey,
            _ => ControlError::Internal { context: skep_proto::chain(error.as_ref()), source: error.into() },
        })
    }

    async fn leave(&self, force: bool) -> Result<(), ControlError> {
        let _held = self.begin_transition().await?;
        if !self.is_in_cluster() {
            return Err(ControlError::NotInSwarm);
        }
        if let Some(member) = self.member.load_full() {
            member.prepare_to_leave(force).await?;
            self.member.store(None);
            member.leave(LEAVE_TIMEOUT).await;
        } else if self.is_locked() && !force {
            return Err(ControlError::FailedPrecondition(
                "Swarm is encrypted and locked. Please unlock it first or use `--force` to ignore this message.".into(),
            ));
        } else if !force {
            return Err(ControlError::FailedPrecondition(
                "this node cannot take part in its cluster; use --force to leave it anyway".into(),
            ));
        }
        self.disconnect().await;
        self.error.store(None);
        self.locked.store(false, Ordering::Release);
        self.has_stood_down.store(false, Ordering::Release);
        self.remove_state().map_err(|error| internal("removing the cluster's files", error))
    }
}
