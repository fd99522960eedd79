//! The sending half of a session: compares the view with what was sent, and sends the differences.

use std::sync::Arc;

use skep_proto::model::node::NodeTrust;
use skep_proto::model::session::{AssignmentChange, ManagerMessage, ManagerPeer, Welcome};
use skep_proto::model::{Cluster, Node, NodeId, NodeRole, TaskId, Version};
use skep_wire::convert::into_parts;
use tokio::sync::Notify;
use tokio::time::Instant;

use super::assignments::{AssignmentSet, Outgoing};
use super::dirty::{DirtyCell, DirtyKeys};
use super::transport::Outbound;
use super::{AgentSession, Ended, send, send_parts};
use crate::ca::trust;
use crate::dispatcher::directory::Directory;
use crate::dispatcher::nodes::drain::Draining;
use crate::dispatcher::router::SessionStep;
use crate::store::State;

/// The sending half of a session: what was sent, and what it is compared with.
pub(super) struct Writer<'a> {
    session: &'a AgentSession,
    assignments: Box<AssignmentSet>,
    managers: Vec<ManagerPeer>,
    role: NodeRole,
    welcome: Welcome,
    trust: Trust,
    /// Notified when the node's record changed, because it may say that the node is down.
    recheck: &'a Notify,
    pub(super) draining: Draining,
    /// The node's next WireGuard key, once the node was notified that all others know it.
    key_known: Option<[u8; 32]>,
    /// When changes were last compared.
    pub(super) last_step: Instant,
}

/// The roots that the node should trust, and the issuer that its certificate should have.
#[derive(Default)]
struct Trust {
    /// Version of the cluster's record that `wanted` was read from.
    cluster_version: Version,
    wanted: Option<NodeTrust>,
    /// What the node was last asked to renew its certificate for.
    requested: Option<NodeTrust>,
}

impl Trust {
    /// Whether the node must be asked to renew its certificate.
    fn needs_renewal(&mut self, cluster: &Cluster, node: &Node) -> bool {
        if self.cluster_version != cluster.meta.version {
            self.cluster_version = cluster.meta.version;
            self.wanted = trust::wanted(cluster);
        }
        // A node that reports no trust has not renewed its certificate since the rotation began.
        let differs = match &node.description.trust {
            Some(own) => self.wanted.as_ref().is_some_and(|wanted| wanted != own),
            None => cluster.rotation.is_some(),
        };
        if !differs || self.requested == self.wanted {
            return false;
        }
        self.requested.clone_from(&self.wanted);
        true
    }
}

impl<'a> Writer<'a> {
    /// A writer that has sent `welcome` and nothing else.
    pub(super) fn new(
        session: &'a AgentSession,
        assignments: Box<AssignmentSet>,
        welcome: Welcome,
        recheck: &'a Notify,
    ) -> Self {
        Self {
            session,
            assignments,
            managers: Vec::new(),
            role: session.peer.role,
            welcome,
            trust: Trust::default(),
            recheck,
            draining: Draining::default(),
            key_known: None,
            last_step: Instant::now(),
        }
    }

    pub(super) async fn send_changes(
        &mut self,
        outbound: &mut dyn Outbound,
        cell: &Arc<DirtyCell>,
    ) -> Result<(), Ended> {
        let serving = &self.session.serving;
        let node = self.session.peer.node;
        let session = (node, self.session.id);
        serving.turns.wait(cell).await;
        self.last_step = Instant::now();
        let SessionStep { directory, dirty, subscriptions, serial } =
            serving.router.lock().begin_step(session, cell, &mut self.assignments);
        self.send_changed_nodes(outbound, &directory, &dirty).await?;
        if dirty.cluster || dirty.all {
            let welcome = self.session.welcome(self.welcome.index);
            if welcome != self.welcome {
                self.welcome = welcome.clone();
                send(serving, outbound, ManagerMessage::Welcome(welcome)).await?;
            }
        }
        let limit = Instant::now() + serving.timing.drain;
        let mut drains = |task, handle| {
            self.draining.must_wait(task, handle, limit, || serving.router.lock().wait(task, node, handle))
        };
        let outgoing = self.assignments.diff(&directory, &dirty, &subscriptions, &mut drains);
        serving.router.lock().record_step(session, serial, outgoing.as_ref().map(|outgoing| outgoing.set.index));
        let Some(Outgoing { encoded, set }) = outgoing else { return Ok(()) };
        let gone: Vec<TaskId> = set
            .changes
            .iter()
            .filter_map(|change| if let AssignmentChange::RemoveTask(id) = change { Some(*id) } else { None })
            .collect();
        if !gone.is_empty() {
            serving.drop_vitals(node, self.session.id, &gone);
        }
        send_parts(serving, outbound, into_parts(&set, encoded)).await?;
        while let Some(files) = self.assignments.remaining_files(&directory.view) {
            // Agents count every set.
            serving.router.lock().record_step(session, serial, Some(files.index));
            send(serving, outbound, ManagerMessage::Assignments(files)).await?;
        }
        Ok(())
    }

    /// Sends what follows from records of nodes, apart from the assignments.
    async fn send_changed_nodes(
        &mut self,
        outbound: &mut dyn Outbound,
        directory: &Directory,
        dirty: &DirtyKeys,
    ) -> Result<(), Ended> {
        let view = &*directory.view;
        let is_manager = |id: &NodeId| {
            self.managers.iter().any(|manager| manager.node == *id)
                || view.nodes().get(*id).is_some_and(|node| node.manager.is_some())
        };
        let has_manager_changed = dirty.all || dirty.nodes.iter().any(is_manager);
        if has_manager_changed {
            self.send_managers(outbound, directory.peers.managers()).await?;
        }
        let has_changed = dirty.all || dirty.nodes.contains(&self.session.peer.node);
        if has_changed || dirty.cluster {
            self.request_renewal(outbound, view).await?;
        }
        if dirty.all || !dirty.nodes.is_empty() {
            self.send_known_key(outbound, view).await?;
        }
        // With the upgrade of the last manager, more of the node's description can be stored.
        if has_changed || has_manager_changed {
            self.recheck.notify_one();
        }
        Ok(())
    }

    async fn send_managers(&mut self, outbound: &mut dyn Outbound, managers: Vec<ManagerPeer>) -> Result<(), Ended> {
        if managers != self.managers {
            self.managers.clone_from(&managers);
            send(&self.session.serving, outbound, ManagerMessage::Managers(managers)).await?;
        }
        Ok(())
    }

    /// Has the node renew its certificate if its role or the cluster's roots have changed.
    async fn request_renewal(&mut self, outbound: &mut dyn Outbound, view: &State) -> Result<(), Ended> {
        let serving = &self.session.serving;
        let role = view.nodes().get(self.session.peer.node).map_or(self.role, |node| trust::certificate_role(node));
        let node = view.nodes().get(self.session.peer.node);
        let needs_renewal =
            view.cluster().zip(node).is_some_and(|(cluster, node)| self.trust.needs_renewal(cluster, node));
        if role != self.role || needs_renewal {
            self.role = role;
            send(serving, outbound, ManagerMessage::RenewCertificate { role }).await?;
        }
        Ok(())
    }

    /// Informs the node when all others know its next WireGuard key.
    async fn send_known_key(&mut self, outbound: &mut dyn Outbound, view: &State) -> Result<(), Ended> {
        let serving = &self.session.serving;
        let id = self.session.peer.node;
        let own = view.nodes().get(id).and_then(|node| node.description.wireguard.clone());
        let Some(next) = own.and_then(|own| own.next).filter(|next| self.key_known.as_ref() != Some(next)) else {
            return Ok(());
        };
        if serving.is_key_known(id, next) {
            self.key_known = Some(next);
            send(serving, outbound, ManagerMessage::KeyKnown { key: next }).await?;
        }
        Ok(())
    }
}
