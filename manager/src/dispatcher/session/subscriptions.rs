//! Which parts of the directory one node needs. Pure.

use std::collections::{BTreeMap, BTreeSet};

use skep_core::assignments::TaskFacts;
use skep_proto::model::{NetworkId, NodeId, ServiceId};

use super::derive;
use super::dirty::DirtyKeys;
use crate::dispatcher::directory::Directory;
use crate::dispatcher::nodes::routing::Topic;

#[derive(Debug, Default)]
pub struct Subscriptions {
    /// The service and the networks of each own task that has not ended, by position.
    tasks: BTreeMap<u32, (Option<ServiceId>, Vec<NetworkId>)>,
    pub networks: BTreeSet<NetworkId>,
    /// Services that the node resolves or publishes, including those being removed while their tasks drain.
    pub services: BTreeSet<ServiceId>,
    /// Whether it is a peer of every node.
    pub is_hub: bool,
    /// The topics that are no service or network.
    general: BTreeSet<Topic>,
}

#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct SubscriptionChanges {
    pub added: Vec<Topic>,
    pub removed: Vec<Topic>,
    /// The node's networks changed, or every key is checked.
    pub networks_changed: bool,
}

impl Subscriptions {
    /// `copies_volumes`: the node's orders about volumes depend on other nodes and on services.
    pub fn update(
        &mut self,
        node: NodeId,
        directory: &Directory,
        dirty: &DirtyKeys,
        copies_volumes: bool,
    ) -> SubscriptionChanges {
        let mut changes = SubscriptionChanges::default();
        if dirty.all || !dirty.own.is_empty() {
            self.update_tasks(node, directory, dirty);
            let networks = self.tasks.values().flat_map(|(_, networks)| networks).copied().collect();
            changes.networks_changed = changes.replace(&mut self.networks, networks, Topic::Network) || dirty.all;
        }
        if changes.networks_changed {
            changes.replace(&mut self.services, directory.visible(&self.networks), Topic::of_service);
        } else {
            for &id in &dirty.services {
                if directory.view.services().get(id).is_some_and(|service| derive::is_visible(service, &self.networks))
                {
                    if self.services.insert(id) {
                        changes.added.push(Topic::of_service(id));
                    }
                } else {
                    if self.services.remove(&id) {
                        changes.removed.push(Topic::of_service(id));
                    }
                }
            }
        }
        let mut services = self.tasks.values().filter_map(|(service, _)| service.as_ref());
        self.is_hub = directory.peers.is_full_mesh()
            || directory.peers.anchors.contains_key(&node)
            || services.any(|id| directory.in_mesh.contains(id));
        let general = [
            (Topic::Endpoints(None), true),
            (Topic::Nodes, self.is_hub || copies_volumes),
            (Topic::Services, copies_volumes),
        ];
        let general = general.into_iter().filter_map(|(topic, is_needed)| is_needed.then_some(topic));
        changes.replace(&mut self.general, general.collect(), |topic| topic);
        changes
    }

    fn update_tasks(&mut self, node: NodeId, directory: &Directory, dirty: &DirtyKeys) {
        let tasks = if dirty.all {
            self.tasks.clear();
            TaskFacts::on_node(&directory.view, node)
        } else {
            dirty.own.iter().for_each(|handle| drop(self.tasks.remove(handle)));
            dirty.own.iter().filter_map(|handle| TaskFacts::at(&directory.view, *handle)).collect()
        };
        for task in tasks.iter().filter(|task| derive::is_placed(task, node)) {
            let networks = task.attachments.iter().map(|attachment| attachment.network);
            self.tasks.insert(task.handle, (task.service, networks.collect()));
        }
    }
}

impl SubscriptionChanges {
    /// Returns whether the sets differ.
    fn replace<T: Ord + Copy>(&mut self, old: &mut BTreeSet<T>, new: BTreeSet<T>, topic: fn(T) -> Topic) -> bool {
        if *old == new {
            return false;
        }
        self.added.extend(new.difference(old).copied().map(topic));
        self.removed.extend(old.difference(&new).copied().map(topic));
        *old = new;
        true
    }
}
