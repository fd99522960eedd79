//! The parts that run while this node is in a cluster: the agent, the manager if it has that role, and the renewal of
//! the certificate.

use std::net::{IpAddr, SocketAddr};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use rand::rngs::StdRng;
use rustls::ServerConfig;
use skep_agent::executor::files::Files;
use skep_agent::managers::{ManagerAccess, Managers};
use skep_agent::session::SessionStatus;
use skep_agent::session::grpc::Grpc;
use skep_agent::{Agent, AgentDeps, state};
use skep_control::{ControlPlane, LocalState, SwarmStatus};
use skep_identity::{Connector, Credentials, Disk, LiveIdentity, Renewer, Revoked};
use skep_io::task::{boxed, erase};
use skep_manager::raft::keys::UnlockKey;
use skep_manager::rpc::detour::{Detours, KnownManager};
use skep_manager::rpc::inlet::Inlet;
use skep_manager::{Manager, NewCluster, Ways};
use skep_proto::ControlError;
use skep_proto::model::node::Departure;
use skep_proto::model::{NodeDescription, NodeId, NodeRole};
use skep_volumes::moves::Mover;
use skep_volumes::node::lease::LeaseClient;
use skep_volumes::protection::{Protector, Remembered};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use super::host::{AgentParts, Host, Membership};
use super::manager_role::ManagerRole;
use super::own_manager::ManagerDialer;
use super::saved::SavedMembership;
use super::stand_down::{ANSWER_TIMEOUT, Removed};
use super::{LEAVE_TIMEOUT, READY_TIMEOUT};
use crate::gateway::floating::Floating;

/// For other nodes to start the tasks of one that shuts down, and for its connections to end.
const HANDOVER_TIME: Duration = Duration::from_secs(4);

pub struct Start {
    pub saved: SavedMembership,
    pub credentials: Credentials,
    /// The first records of a cluster that this node creates.
    pub new_cluster: Option<NewCluster>,
    /// Whether the node joins an existing cluster. [`Member::start`] then also waits until a manager is a voter.
    pub joins: bool,
    /// From `docker swarm unlock`.
    pub unlock: Option<UnlockKey>,
}

pub struct Member {
    node: NodeId,
    /// TLS of the Kubernetes API.
    user_tls: Arc<ServerConfig>,
    advertise: SocketAddr,
    role: Arc<ManagerRole>,
    agent: parking_lot::Mutex<Option<Agent>>,
    session: watch::Receiver<SessionStatus>,
    describe: watch::Sender<NodeDescription>,
    stop: CancellationToken,
    parts: parking_lot::Mutex<JoinSet<()>>,
}

impl Member {
    /// Starts the parts, and saves the membership once they run.
    #[boxed]
    pub async fn start(
        root: &Path,
        host: &Arc<dyn Host>,
        managers: &Managers,
        disk: Disk,
        start: Start,
    ) -> anyhow::Result<Self> {
        let Start { saved, credentials, new_cluster, joins, unlock } = start;
        let live = LiveIdentity::new(credentials, Revoked::default(), host.clock());
        let direct = Connector::new(live.clone(), host.dialer());
        let detours = Arc::new(Detours::new(host.dialer(), direct.clone(), host.tunnel()));
        let dialer = ManagerDialer { inlet: Inlet::new(saved.advertise), network: detours.clone() };
        let ways = Ways { direct, inlet: dialer.inlet.clone(), tunnel: host.tunnel() };
        let connector = Connector::new(live, Arc::new(dialer));
        let role = Arc::new(ManagerRole::new(root, connector.clone(), ways, disk.clone(), Arc::clone(host), saved));
        role.resume(new_cluster, unlock).await?;
        // Before the agent starts the stored tasks, whose replacements may run elsewhere.
        if let Some(manager) = role.manager()
            && let Some(by) = manager.membership().find_removal(&*host.dialer(), ANSWER_TIMEOUT).await
        {
            role.stop().await;
            return Err(Removed { by }.into());
        }
        let access = Access { connector, disk, detours: &detours };
        let member = Self::around(Arc::clone(&role), root, host, managers, access, joins).await;
        if member.is_err() {
            // The next attempt needs the manager's port and files.
            role.stop().await;
        }
        member
    }

    /// Starts the parts beside the manager.
    async fn around(
        role: Arc<ManagerRole>,
        root: &Path,
        host: &Arc<dyn Host>,
        managers: &Managers,
        Access { connector, disk, detours }: Access<'_>,
        joins: bool,
    ) -> anyhow::Result<Self> {
        let identity = connector.live().identity();
        let saved = role.saved();
        let described = host.enter_cluster(identity.node, saved.data_path).await?;
        // A node whose disk is full can return if nothing has changed.
        if SavedMembership::load(root)?.as_ref() != Some(&saved) {
            saved.save(root)?;
        }
        let stop = CancellationToken::new();
        let initial = NodeDescription { trust: Some(connector.live().current().trust()), ..described };
        let describe = watch::Sender::new(initial);
        let StartedAgent { agent, mover, protector, leases } =
            start_agent(root, &**host, &connector, &saved, describe.clone(), stop.child_token())?;
        let session = agent.status();
        detours.follow(other_managers(identity.node, &agent));
        managers.set_access(ManagerAccess::Cluster {
            connector: connector.clone(),
            seeds: seeds(&saved),
            session: session.clone(),
        });
        let user_tls = connector.live().user_server_config();
        let mut parts = JoinSet::new();
        parts.spawn(erase(mover.run(stop.clone())));
        parts.spawn(erase(protector.run(leases, stop.clone())));
        let floating = Floating::new(connector.clone(), session.clone(), Arc::clone(agent.desired()));
        parts.spawn(erase(floating.run(stop.clone())));
        parts.spawn(erase(announce_trust(connector.live().clone(), describe.clone(), stop.clone())));
        let live = connector.live().clone();
        let data_path = saved.data_path;
        let inlet = role.inlet();
        let membership = Membership {
            live,
            session: session.clone(),
            describe: describe.clone(),
            data_path,
            inlet,
            stop: stop.clone(),
        };
        Arc::clone(host).accompany(membership, &mut parts);
        parts.spawn(erase(renew(connector, disk, session.clone(), stop.clone())));
        let mut member = Self {
            node: identity.node,
            user_tls,
            advertise: saved.advertise,
            role,
            agent: parking_lot::Mutex::new(Some(agent)),
            session,
            describe,
            stop,
            parts: parking_lot::Mutex::new(parts),
        };
        if joins
            && identity.role == NodeRole::Manager
            && let Err(error) = member.join_managers().await
        {
            member.leave(LEAVE_TIMEOUT).await;
            return Err(error);
        }
        let parts = member.parts.get_mut();
        parts.spawn(erase(Arc::clone(&member.role).run(member.session.clone())));
        Ok(member)
    }

    /// Makes a new node a voter. Its agent must report its release first: the leader admits no manager that would lower
    /// the cluster version.
    async fn join_managers(&self) -> anyhow::Result<()> {
        self.wait_for_session().await?;
        self.role.promote(&self.role.saved().managers).await?;
        let manager = self.role.manager().context("the manager has started")?;
        manager.wait_until_ready(READY_TIMEOUT).await.context("the cluster did not accept this manager")
    }

    pub fn user_tls(&self) -> Arc<ServerConfig> {
        Arc::clone(&self.user_tls)
    }

    /// `None` on a worker.
    pub fn manager(&self) -> Option<Arc<Manager>> {
        self.role.manager()
    }

    /// # Errors
    /// On a worker, and while the manager is stopped.
    pub fn control(&self) -> Result<Arc<dyn ControlPlane>, ControlError> {
        Ok(self.manager().ok_or_else(|| self.role.absence())?.control())
    }

    pub fn saved(&self) -> SavedMembership {
        self.role.saved()
    }

    /// Whether this node is a worker that the cluster has removed after it had no task left.
    pub fn is_retired(&self) -> bool {
        self.session.borrow().is_removed
            && self.saved().raft_id.is_none()
            && self.agent.lock().as_ref().is_some_and(|agent| agent.desired().is_idle())
    }

    /// Fails with the session's last error.
    pub fn wait_for_session(&self) -> impl Future<Output = anyhow::Result<()>> + use<> {
        let mut session = self.session.clone();
        async move {
            let opened = tokio::time::timeout(READY_TIMEOUT, session.wait_for(|status| status.manager.is_some()));
            let is_open = matches!(opened.await, Ok(Ok(_)));
            anyhow::ensure!(is_open, "this node has no session with the leader: {}", session.borrow().error);
            Ok(())
        }
    }

    /// Saves which interfaces have the node's addresses.
    pub fn save_interfaces(&self, noted: &SavedMembership) -> anyhow::Result<()> {
        self.role.update_saved(|saved| {
            saved.advertise_link.clone_from(&noted.advertise_link);
            saved.data_path_link.clone_from(&noted.data_path_link);
        })
    }

    /// The membership as `docker info` shows it.
    pub fn status(&self) -> SwarmStatus {
        let session = self.session.borrow();
        let address: IpAddr = self.advertise.ip();
        let manager = self.manager();
        let managers = match &manager {
            Some(manager) => manager.managers(),
            None => session.managers.iter().map(|m| (m.node, m.address)).collect(),
        };
        SwarmStatus {
            state: LocalState::Active,
            node: Some(self.node),
            address: Some(address),
            is_manager: manager.is_some(),
            error: if session.manager.is_some() { String::new() } else { session.error.clone() },
            managers,
            counts: manager.as_ref().and_then(|manager| manager.counts()),
        }
    }

    /// Checks whether the node may leave, and removes a manager from the Raft group. With `force` it also succeeds
    /// where the other managers lose their quorum or do not answer.
    ///
    /// # Errors
    /// Without `force`, for every manager.
    pub async fn prepare_to_leave(&self, force: bool) -> Result<(), ControlError> {
        let Some(manager) = self.manager() else {
            // The others may count on the vote of a manager that is stopped or starting.
            if !force && self.role.is_manager_by_certificate() {
                let text = "this node is a manager that does not run at present; without it the others may lose their \
                            quorum. Demote it first, or use `--force` to ignore this message.";
                return Err(ControlError::FailedPrecondition(text.into()));
            }
            return Ok(());
        };
        if !force {
            let statuses = manager.membership().statuses().await;
            let reachable = statuses.values().filter(|m| m.reachable).count();
            return Err(ControlError::FailedPrecondition(refusal_to_leave(reachable, statuses.len())));
        }
        if manager.managers().len() > 1
            && let Err(error) = manager.membership().remove_manager(self.node).await
        {
            tracing::warn!(%error, "this manager leaves, but the others still list it as a member");
        }
        Ok(())
    }

    /// Stops the node's tasks, reports that it leaves, and stops all parts.
    pub async fn leave(&self, patience: Duration) {
        // A promotion while the tasks stop would make this node a voter, and the others could lose their quorum.
        self.role.cancel();
        let agent = self.agent.lock().take();
        if let Some(agent) = agent {
            agent.leave(patience).await;
        }
        self.stop().await;
    }

    pub async fn announce(&self, departure: Departure, managers: &Managers) {
        let has_session = self.session.borrow().manager.is_some();
        if self.has_others() && (has_session || departure == Departure::Shutdown) {
            super::departure::announce(departure, &self.describe, managers).await;
        }
    }

    fn has_others(&self) -> bool {
        self.manager().is_none_or(|manager| manager.counts().is_none_or(|counts| counts.nodes > 1))
    }

    /// Clients read a new node's host name right after `init` or `join`. The managers learn it with its first session.
    pub async fn wait_until_described(&self) {
        const PATIENCE: Duration = Duration::from_secs(2);
        let mut session = self.session.clone();
        // The node is a member all the same, and its agent keeps trying.
        _ = tokio::time::timeout(PATIENCE, session.wait_for(|status| status.manager.is_some())).await;
    }

    /// Reports to the managers that this node shuts down, and stops its tasks once other nodes had time to replace
    /// them.
    pub async fn hand_over(&self, longest_grace: Duration) {
        let agent = self.agent.lock().take();
        let Some(agent) = agent else { return };
        agent.hand_over(if self.has_others() { HANDOVER_TIME } else { Duration::ZERO }).await;
        agent.suspend(longest_grace).await;
    }

    /// Stops the parts; the node stays in the cluster, and its containers continue.
    pub async fn stop(&self) {
        self.stop.cancel();
        self.role.cancel();
        let agent = self.agent.lock().take();
        if let Some(agent) = agent {
            agent.stopped().await;
        }
        let mut parts = std::mem::take(&mut *self.parts.lock());
        while parts.join_next().await.is_some() {}
        self.role.stop().await;
    }
}

/// dockerd's words for a manager that wants to leave (daemon/cluster, `Leave`).
fn refusal_to_leave(reachable: usize, managers: usize) -> String {
    let mut text = "You are attempting to leave the swarm on a node that is participating as a manager. ".to_owned();
    let left = reachable.saturating_sub(1);
    if managers <= 1 {
        text +=
            "Removing the last manager erases all current state of the swarm. Use `--force` to ignore this message. ";
        return text;
    }
    if left <= managers / 2 {
        text += &format!(
            "Removing this node leaves {left} managers out of {managers}. Without a Raft quorum your swarm will be inaccessible. "
        );
    }
    text += "The only way to restore a swarm that has lost consensus is to reinitialize it with \
             `--force-new-cluster`. Use `--force` to suppress this message.";
    text
}

/// The managers to contact first: the node's own, then those known when it joined.
fn seeds(saved: &SavedMembership) -> Vec<SocketAddr> {
    let own = saved.raft_id.is_some().then_some(saved.advertise);
    own.into_iter().chain(saved.managers.iter().copied()).collect()
}

/// The managers that the agent knows, without this node's own.
fn other_managers(own: NodeId, agent: &Agent) -> impl Fn() -> Vec<KnownManager> + use<> {
    // Weak, since connectors outlive the membership, and the agent's database must not.
    let session = agent.status();
    let desired = Arc::downgrade(agent.desired());
    move || {
        let view = desired.upgrade().map(|desired| desired.view()).unwrap_or_default();
        let others: Vec<_> = session.borrow().managers.iter().filter(|manager| manager.node != own).cloned().collect();
        let index = |node| view.peers.get(&node).map(|peer| peer.index);
        others.iter().map(|manager| KnownManager { address: manager.address, index: index(manager.node) }).collect()
    }
}

/// How a member reaches other nodes and its stored credentials.
struct Access<'a> {
    connector: Connector,
    disk: Disk,
    detours: &'a Detours,
}

/// The running agent, and the workers for volumes, which do not run yet.
struct StartedAgent {
    agent: Agent,
    mover: Mover,
    protector: Protector,
    leases: Remembered,
}

fn start_agent(
    root: &Path,
    host: &dyn Host,
    connector: &Connector,
    saved: &SavedMembership,
    describe: watch::Sender<NodeDescription>,
    stop: CancellationToken,
) -> anyhow::Result<StartedAgent> {
    let node = connector.live().identity().node;
    let facts = describe.borrow().clone();
    let files = Files::default();
    let AgentParts { executor, network, gateway, streams, volumes, copies, instance, commits } =
        host.agent_parts(node, facts, files.clone());
    let state = state::open(&root.join("state").join("agent.redb"), commits)?;
    let deps = AgentDeps {
        executor: Arc::clone(&executor),
        network,
        transport: Arc::new(Grpc::new(Arc::new(connector.clone()))),
        streams,
        description: describe.subscribe(),
        clock: Arc::clone(connector.live().clock()),
        rng: rand::make_rng::<StdRng>(),
        files,
        instance,
    };
    let mut agent = Agent::start(node, seeds(saved), state, deps, stop);
    agent.keep_gateway(gateway, Arc::clone(&executor), describe.clone());
    let orders = agent.desired().volumes();
    let leader = Arc::new(LeaseClient::new(connector.clone(), agent.status()));
    let mover =
        Mover { store: volumes, executor: Arc::clone(&executor), orders: orders.clone(), describe: describe.clone() };
    let leases = Remembered::load(root.join("state").join("leases"), commits);
    let protector = Protector { store: copies, leader, executor, orders, describe };
    Ok(StartedAgent { agent, mover, protector, leases })
}

/// Reports which root the node's certificate was issued by, each time it is renewed.
async fn announce_trust(live: LiveIdentity, describe: watch::Sender<NodeDescription>, stop: CancellationToken) {
    let mut credentials = live.subscribe();
    loop {
        tokio::select! {
            () = stop.cancelled() => return,
            changed = credentials.changed() => if changed.is_err() { return },
        }
        let trust = credentials.borrow_and_update().trust();
        describe.send_modify(|description| description.trust = Some(trust));
    }
}

/// Renews the certificate by schedule, and at once when a manager reports another role.
async fn renew(connector: Connector, disk: Disk, mut session: watch::Receiver<SessionStatus>, stop: CancellationToken) {
    let addresses = |status: &SessionStatus| status.managers.iter().map(|m| m.address).collect::<Vec<SocketAddr>>();
    let (managers, receiver) = watch::channel(addresses(&session.borrow()));
    let renewer = Renewer::new(connector, disk, receiver);
    let role_changes = async {
        let mut asked = session.borrow().renew;
        while session.changed().await.is_ok() {
            let (list, renew) = {
                let status = session.borrow_and_update();
                (addresses(&status), status.renew)
            };
            managers.send_if_modified(|old| {
                let changed = *old != list;
                *old = list;
                changed
            });
            if renew.0 != asked.0 && renew.1.is_some_and(|role| matches!(role, NodeRole::Worker | NodeRole::Manager)) {
                renewer.renew_now();
            }
            asked = renew;
        }
    };
    tokio::select! {
        () = renewer.run(stop) => {}
        () = role_changes => {}
    }
}
