//! Which node has a container or an exec session, or is meant by a client.

use skep_backend::EngineError;
use skep_control::ContainerLocation;
use skep_proto::ControlError;
use skep_proto::model::compose::PROJECT_LABEL;
use skep_proto::model::{Availability, ContainerId, Node, NodeId, NodeState};

use crate::Backend;

pub enum Location {
    /// This node. Also when no node has the object, so that this node's engine answers that it does not exist.
    Here,
    /// Another node, reached through this manager.
    Node(NodeId),
}

impl Backend {
    /// Finds a container by id, unique prefix of one, or name.
    ///
    /// # Errors
    /// Those of [`skep_control::ControlPlane::locate_container`].
    pub async fn locate_container(&self, reference: &str) -> Result<Location, ControlError> {
        match self.engine.container(reference).await {
            Err(EngineError::NoSuchContainer(_)) => self.locate_elsewhere(reference).await,
            Ok(_) | Err(_) => Ok(Location::Here),
        }
    }

    /// Finds the container of the service that has this `container_name`, unless this node has a container of that name.
    /// One that a stack has taken over from Compose does not count, so that no command reaches it by mistake.
    ///
    /// # Errors
    /// When several services have the name.
    pub async fn locate_named(&self, name: &str) -> Result<Option<ContainerLocation>, ControlError> {
        match (self.engine.container(name).await, self.control()) {
            (Err(EngineError::NoSuchContainer(_)), Ok(control)) => crate::container_names::find(&control.state(), name),
            // The container that has the name now may be on another node.
            (Ok(own), Ok(control))
                if own.config.identity.as_ref().is_some_and(|own| own.name == name.trim_start_matches('/')) =>
            {
                crate::container_names::find(&control.state(), name)
            }
            (Ok(own), Ok(control)) if own.state.pid == 0 && own.config.spec.labels.contains_key(PROJECT_LABEL) => {
                crate::container_names::find_successor(&control.state(), name, &own)
            }
            _ => Ok(None),
        }
    }

    /// Finds a container by anything that names it, for a request that its node reads as it is.
    ///
    /// # Errors
    /// Those of [`Self::locate_container`] and [`Self::locate_named`].
    pub async fn locate_any(&self, reference: &str) -> Result<Location, ControlError> {
        match self.locate_named(reference).await? {
            Some(found) if self.node() == Some(found.node) => Ok(Location::Here),
            Some(found) => Ok(Location::Node(found.node)),
            None => self.locate_container(reference).await,
        }
    }

    /// Finds an exec session by its id, which starts with its container's id.
    ///
    /// # Errors
    /// Those of [`skep_control::ControlPlane::locate_container`].
    pub async fn locate_exec(&self, id: &str) -> Result<Location, ControlError> {
        match (self.engine.exec(id).await, ContainerId::prefix_of_exec(id)) {
            (Err(EngineError::NoSuchExec(_)), Some(container)) => self.locate_elsewhere(container).await,
            _ => Ok(Location::Here),
        }
    }

    /// Finds a node by id, unique prefix, name, or a label `KEY=VALUE` of it or of its daemon. Of several nodes with the
    /// label it is always the same one, whose build cache then helps.
    ///
    /// # Errors
    /// Those of [`skep_control::ControlPlane::node`]; also when no node with the label is ready for work.
    pub async fn locate_node(&self, reference: &str) -> Result<Location, ControlError> {
        let control = self.control()?;
        let id = match reference.split_once('=') {
            None => control.node(reference).await?.node.id,
            Some((key, value)) => {
                let nodes = control.nodes().await?.into_iter().map(|status| status.node);
                let is_labelled = |node: &Node| {
                    let labels = [&node.spec.annotations.labels, &node.description.engine_labels];
                    labels.iter().any(|labels| labels.get(key).is_some_and(|known| known == value))
                };
                let is_ready =
                    |node: &Node| node.state == NodeState::Ready && node.spec.availability == Availability::Active;
                let found = nodes
                    .filter(|node| is_labelled(node) && is_ready(node))
                    .min_by(|a, b| (&a.description.hostname, a.id).cmp(&(&b.description.hostname, b.id)));
                let kind = "active node with the label";
                found.ok_or_else(|| ControlError::NotFound { kind, reference: reference.into() })?.id
            }
        };
        Ok(if self.node() == Some(id) { Location::Here } else { Location::Node(id) })
    }

    async fn locate_elsewhere(&self, container: &str) -> Result<Location, ControlError> {
        // Only managers know the containers of other nodes.
        let Ok(control) = self.control() else { return Ok(Location::Here) };
        match control.locate_container(container).await? {
            Some(found) if self.node() != Some(found.node) => Ok(Location::Node(found.node)),
            _ => Ok(Location::Here),
        }
    }
}
