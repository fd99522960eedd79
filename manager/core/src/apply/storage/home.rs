//! Chooses the home node, which plays the role of a Compose project's single host. New groups go there if they fit.
//! Running services are never moved.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use skep_proto::model::container::Mount;
use skep_proto::model::node::Allowance;
use skep_proto::model::service_storage::is_spread;
use skep_proto::model::stack::storage::SLOT;
use skep_proto::model::{Availability, Node, NodeId, ServiceMode, ServiceSpec};

use super::paths::host_paths;
use super::{Project, Shared, Tie};
use crate::placement::groups::{GroupFit, ServiceGroup};

impl Project<'_> {
    /// Services on the host's network find each other on its loopback address.
    pub(super) fn tie_host_network(&mut self) -> Vec<Tie> {
        let mut ties = Vec::new();
        for position in 0..self.members.len() {
            let member = &self.members[position];
            let users = [position].into();
            if !is_on_host_network(&member.spec) || member.spec.mode != (ServiceMode::Replicated { replicas: 1 }) {
                continue;
            }
            match member
                .present
                .as_ref()
                .filter(|present| is_on_host_network(&present.spec))
                .map(|present| fixed_node(&present.spec))
            {
                // The service was placed without a fixed node.
                Some(None) => continue,
                Some(Some(node)) if member.allowed.is_none() && self.suits(&users, node) => {
                    self.members[position].restrict(&[node].into());
                }
                Some(Some(_)) | None => {}
            }
            ties.push(Tie { storage: Shared::HostNetwork, users });
        }
        ties
    }

    /// The managers to which a group is bound because it mounts Docker's socket. A worker's socket shows only its own
    /// containers, so a proxy that a drain moved there would find no site. Returns no node if the binding would move
    /// data or running tasks off a worker.
    pub(super) fn managers_for_socket(&self, members: &BTreeSet<usize>) -> BTreeSet<NodeId> {
        let mut all = members.iter().map(|member| &self.members[*member]);
        let Some(member) = all.find(|member| has_socket(&member.spec) && !is_spread(&member.spec)) else {
            return BTreeSet::new();
        };
        let suits = |node: &&Arc<Node>| {
            let is_recorded = member.record().is_some_and(|record| record.nodes.contains(&node.id));
            node.manager.is_some()
                && node.grants(Allowance::Socket)
                && (node.spec.availability == Availability::Active || is_recorded)
                && self.suits(members, node.id)
        };
        let managers: BTreeSet<_> = self.nodes.iter().filter(suits).map(|node| node.id).collect();
        let is_settled_elsewhere = member.present.as_ref().is_some_and(|present| {
            let is_unbound =
                !present.spec.task.restarts_in_place && member.record().is_none_or(|own| own.nodes.is_empty());
            has_socket(&present.spec) && (is_unbound || !self.nodes_of(present).is_subset(&managers))
        });
        // Its constraints or the allowances may keep it off the workers already.
        let may_leave = self.nodes.iter().any(|node| node.manager.is_none() && self.suits(members, node.id));
        let mut volumes = members
            .iter()
            .flat_map(|one| self.members[*one].spec.mounts())
            .filter_map(|mount| self.copies.get(&mount.source.replace(SLOT, "1")));
        if may_leave && !is_settled_elsewhere && volumes.all(|nodes| nodes.is_subset(&managers)) {
            managers
        } else {
            BTreeSet::new()
        }
    }

    /// Chooses a preferred node for each group that has none. `placed` are the nodes of the stack's other groups.
    pub(super) fn prefer_home(&self, groups: &mut [ServiceGroup], placed: Vec<NodeId>) {
        if groups.iter().all(|group| group.preferred.is_some()) {
            return;
        }
        let is_of_host = |group: &ServiceGroup| group.services.iter().any(means_this_host);
        let of_hosts = self.state.services().into_iter().filter(|service| means_this_host(&service.spec));
        let decided =
            groups.iter().filter(|group| is_of_host(group) && group.nodes.len() == 1).map(|group| group.nodes[0]);
        let of_host = most_frequent(of_hosts.filter_map(|service| fixed_node(&service.spec)).chain(decided));
        // Only a manager's socket shows the cluster.
        let managers = self.nodes.iter().filter(|node| node.manager.is_some());
        let manager = managers.max_by_key(|node| (node.grants(Allowance::Socket), Some(node.id) == of_host));
        for group in groups.iter_mut().filter(|group| group.preferred.is_none()) {
            if group.services.iter().any(has_socket) {
                group.preferred = manager.map(|node| node.id);
            }
        }
        let of_stack = most_frequent(placed.into_iter().chain(groups.iter().filter_map(|group| group.preferred)))
            .or_else(|| {
                let services = groups.iter().flat_map(|group| group.services.clone()).collect();
                let preferred = if groups.iter().any(is_of_host) { of_host } else { None };
                match self.state.fit(&[ServiceGroup { services, nodes: Vec::new(), preferred }]).pop()? {
                    GroupFit::Node(node) => Some(node),
                    GroupFit::NoNodeFor(..) | GroupFit::NotTogether(_) => preferred,
                }
            });
        for group in groups.iter_mut().filter(|group| group.preferred.is_none()) {
            group.preferred = if is_of_host(group) { of_host.or(of_stack) } else { of_stack };
        }
    }
}

fn has_socket(spec: &ServiceSpec) -> bool {
    spec.mounts().any(Mount::is_docker_socket)
}

fn is_on_host_network(spec: &ServiceSpec) -> bool {
    spec.task.networks.iter().any(|network| network.target == "host")
}

fn means_this_host(spec: &ServiceSpec) -> bool {
    is_on_host_network(spec) || host_paths(spec).any(|(_, is_written)| is_written)
}

fn fixed_node(spec: &ServiceSpec) -> Option<NodeId> {
    match spec.storage.as_ref()?.nodes[..] {
        [only] => Some(only),
        _ => None,
    }
}

fn most_frequent(nodes: impl Iterator<Item = NodeId>) -> Option<NodeId> {
    let mut counts = BTreeMap::<NodeId, usize>::new();
    nodes.for_each(|node| *counts.entry(node).or_default() += 1);
    counts.into_iter().max_by_key(|(_, count)| *count).map(|(node, _)| node)
}
