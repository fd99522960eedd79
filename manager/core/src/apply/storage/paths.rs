//! Places services that mount host paths. skep never moves a host path, so its services run on the node that has it,
//! and stay there.

use std::collections::{BTreeMap, BTreeSet};

use skep_proto::model::mount_source::is_system_path;
use skep_proto::model::service_storage::is_spread;
use skep_proto::model::stack::storage::{Storage, StorageKind};
use skep_proto::model::survey::FoundPath;
use skep_proto::model::{NodeId, ServiceMode, ServiceSpec};
use skep_proto::path::clean_absolute;

use super::{Project, Shared, Tie, below, overlap};
use crate::apply::Beside;

/// A host path, with the mounted paths in it.
#[derive(Default, Clone)]
struct Use {
    paths: BTreeSet<String>,
    users: BTreeSet<usize>,
    is_written: bool,
}

impl Project<'_> {
    pub(super) fn tie_paths(&mut self) -> Vec<Tie> {
        let mut mounted: BTreeSet<(String, usize, bool)> = BTreeSet::new();
        for (position, member) in self.members.iter().enumerate() {
            let imports = member.storage.relative.iter().filter(|own| !own.import.is_empty()).filter(|own| {
                member.spec.mounts().any(|mount| mount.target == own.target && !self.copies.contains_key(&mount.source))
            });
            let imports = imports.map(|own| (own.import.clone(), true));
            mounted.extend(host_paths(&member.spec).chain(imports).map(|(path, writes)| (path, position, writes)));
        }
        self.result.query.paths.extend(mounted.iter().map(|(path, ..)| path.clone()));
        let mut uses: BTreeMap<String, Use> = BTreeMap::new();
        for (path, user, is_written) in mounted {
            if self.facts.surveys.values().any(|survey| survey.paths.get(&path).is_some_and(|found| found.is_special)) {
                continue;
            }
            let root = uses.keys().find(|root| below(root, &path).is_some()).unwrap_or(&path).clone();
            let one = uses.entry(root).or_default();
            one.paths.insert(path);
            one.users.insert(user);
            one.is_written |= is_written;
        }
        uses.iter().flat_map(|(root, one)| self.tie_path(root, one)).collect()
    }

    /// Forgets each recorded path that no existing service mounts and that is empty or gone, so that it no longer
    /// decides placement.
    pub(super) fn forget_missing_paths(&mut self) {
        for entry in std::mem::take(&mut self.known.entries) {
            if !self.is_missing(&entry) {
                self.known.entries.push(entry);
            }
        }
    }

    fn is_missing(&mut self, entry: &Storage) -> bool {
        let StorageKind::NodePath { path, node: Some(node) } = &entry.kind else { return false };
        let has_it = |spec: &ServiceSpec| host_paths(spec).any(|(own, _)| overlap(&own, path));
        let user = self
            .members
            .iter()
            .position(|member| has_it(&member.spec) || member.relative.values().any(|own| overlap(own, &entry.name)));
        let Some(user) = user else { return false };
        if self.existing.iter().any(|service| has_it(&service.spec)) {
            return false;
        }
        self.result.query.paths.insert(path.clone());
        match self.facts.surveys.get(node).map(|survey| survey.paths.get(path)) {
            Some(Some(found)) => return found.is_empty,
            None if self.state.node(*node).is_some() || !entry.is_relative() => return false,
            Some(None) | None => {}
        }
        // A user who applies on that node can see the folder's content, so no loss is reported.
        if entry.is_relative() && self.checkout.node != Some(*node) {
            self.starts_empty(user, &entry.name, Beside::Missing(format!("{path} on {}", self.node_names([node]))));
        }
        true
    }

    /// The nodes on which the stack's services, or only `service`, have been writing to the path. If there are none,
    /// returns the nodes on which the path has been read, but only for a given `service` or for a folder of the
    /// checkout, which exists on one node.
    pub(super) fn recorded_nodes(&self, path: &str, service: Option<&str>) -> BTreeSet<NodeId> {
        let mut writing = BTreeSet::new();
        let mut reading = BTreeSet::new();
        for one in self.existing.iter().filter(|one| service.is_none_or(|name| name == one.spec.annotations.name)) {
            let record = one.spec.storage.as_deref();
            let imports = record.iter().flat_map(|record| &record.relative).map(|own| (own.import.clone(), true));
            let paths = host_paths(&one.spec).chain(imports).filter(|(own, _)| !own.is_empty() && overlap(own, path));
            let Some(writes) = paths.map(|(_, writes)| writes).max() else { continue };
            if is_spread(&one.spec) {
                continue;
            }
            let nodes = if writes { &mut writing } else { &mut reading };
            match record.map(|record| &record.nodes[..]) {
                Some([only]) => nodes.extend([*only]),
                _ => nodes.extend(self.nodes_of(one)),
            }
        }
        if writing.is_empty() {
            let is_of_service =
                |entry: &&Storage| service.is_none_or(|name| entry.mounts.iter().any(|at| at.service == name));
            for entry in self.known.entries.iter().filter(is_of_service) {
                if let StorageKind::NodePath { path: own, node } = &entry.kind
                    && overlap(own, path)
                {
                    writing.extend(*node);
                }
            }
        }
        let is_bound = service.is_some() || self.folders.iter().any(|folder| overlap(folder, path));
        if writing.is_empty() && is_bound { reading } else { writing }
    }

    fn tie_path(&mut self, root: &str, one: &Use) -> Vec<Tie> {
        let having = self.having(one, |_| true);
        let filled = self.having(one, |found| !found.is_empty);
        let is_own = self.folders.iter().any(|folder| overlap(folder, root));
        let is_shared = !having.is_empty() && self.having(one, |found| !found.is_shared).is_empty();
        if is_shared || !(one.is_written || is_own) {
            self.restrict_to_copies(&one.users, if filled.is_empty() || is_shared { &having } else { &filled });
            return Vec::new();
        }
        let needs_several = |user: &usize| is_spread(&self.members[*user].spec);
        let recorded = self.recorded_nodes(root, None);
        let is_apart = one.users.iter().any(needs_several)
            || recorded.len() > 1
            || (recorded.is_empty() && self.exclude_each_other(&one.users));
        if !is_apart {
            return self.tie_to_node(root, one, recorded.first().copied()).into_iter().collect::<Vec<_>>();
        }
        let users: Vec<usize> = one.users.iter().copied().filter(|user| !needs_several(user)).collect();
        let is_known = |spec: &ServiceSpec| spec.storage.is_some() || is_spread(spec);
        if self.is_news(&one.users, is_known) {
            let names = self.service_names(&one.users);
            self.result
                .notes
                .push(format!("each node has its own {root}, because it is used on several nodes by {names}"));
        }
        let mut ties = Vec::new();
        for user in users {
            let own = self.recorded_nodes(root, Some(self.members[user].name()));
            match own.len() {
                0 | 1 => {
                    let alone = Use { users: [user].into(), ..one.clone() };
                    ties.extend(self.tie_to_node(root, &alone, own.first().copied()));
                }
                _ => self.members[user].restrict(&own),
            }
        }
        ties
    }

    /// Restricts the path's users to the nodes that have its data. The placement of the group chooses one of these
    /// nodes.
    fn tie_to_node(&mut self, root: &str, one: &Use, recorded: Option<NodeId>) -> Option<Tie> {
        let suitable = |mut nodes: BTreeSet<NodeId>| {
            nodes.retain(|node| self.suits(&one.users, *node));
            Some(nodes).filter(|nodes| !nodes.is_empty())
        };
        let filled = self.having(one, |found| !found.is_empty);
        let having = self.having(one, |_| true);
        let is_in_checkout = self.folders.iter().any(|folder| overlap(folder, root));
        let own = if is_in_checkout { self.checkout.node } else { None };
        let nodes = suitable(recorded.or(own).into_iter().collect()).or_else(|| suitable(filled.clone()));
        let is_known_empty = |node: &NodeId| self.facts.surveys.contains_key(node) && !filled.contains(node);
        let left = if nodes.is_none() { recorded.filter(|node| !is_known_empty(node)) } else { None };
        let nodes = nodes.or_else(|| suitable(having));
        if let Some(node) = left {
            let beside =
                Beside::OutOfReach { node: self.node_names([&node]), services: self.service_names(&one.users) };
            self.starts_empty(*one.users.first()?, root, beside);
        }
        if recorded.or(own).is_none() {
            let silent = self.nodes.iter().map(|node| &node.id).filter(|node| !self.facts.surveys.contains_key(*node));
            let silent: Vec<_> = silent.filter(|node| self.suits(&one.users, **node)).collect();
            if filled.is_empty() && !silent.is_empty() {
                self.starts_empty(*one.users.first()?, root, Beside::SilentNodes(self.node_names(silent)));
            }
            if filled.len() > 1 || filled.iter().any(|node| !self.suits(&one.users, *node)) {
                self.result.notes.push(format!("{root} has content on {}", self.node_names(&filled)));
            }
        }
        if let Some(nodes) = nodes {
            one.users.iter().for_each(|user| self.members[*user].restrict(&nodes));
        }
        Some(Tie { storage: Shared::Path(root.to_owned()), users: one.users.clone() })
    }

    /// Keeps users off the nodes that lack what they read. That ties them neither to one node nor to each other.
    pub(super) fn restrict_to_copies(&mut self, users: &BTreeSet<usize>, having: &BTreeSet<NodeId>) {
        for user in users {
            let member = &self.members[*user];
            let is_global = matches!(member.spec.mode, ServiceMode::Global | ServiceMode::GlobalJob);
            if is_global || !having.iter().any(|node| self.suits(&[*user].into(), *node)) {
                continue;
            }
            // Nodes with running tasks stay eligible, and so do nodes that were eligible before and do not answer now.
            let mut nodes = having.clone();
            nodes.extend(member.present.iter().flat_map(|present| self.nodes_of(present)));
            let silent = self.nodes.iter().map(|node| node.id).filter(|node| !self.facts.surveys.contains_key(node));
            nodes.extend(
                silent.filter(|node| member.present.is_some() && member.record().is_none_or(|own| own.allows(*node))),
            );
            if self.nodes.iter().any(|node| !nodes.contains(&node.id)) {
                self.members[*user].restrict(&nodes);
            }
        }
    }

    fn having(&self, one: &Use, holds: fn(&FoundPath) -> bool) -> BTreeSet<NodeId> {
        let surveys = self.facts.surveys.iter();
        let having =
            surveys.filter(|(_, survey)| one.paths.iter().any(|path| survey.paths.get(path).is_some_and(holds)));
        having.map(|(node, _)| *node).collect()
    }
}

/// The paths that differ between nodes, and whether the service writes to them.
pub(super) fn host_paths(spec: &ServiceSpec) -> impl Iterator<Item = (String, bool)> + '_ {
    let paths = spec.mounts().filter_map(|mount| Some((mount.host_path()?, mount.read_only)));
    let own = paths.filter(|(path, is_read_only)| {
        path.starts_with('/') && !path.contains("{{") && !is_system_path(path, *is_read_only)
    });
    own.map(|(path, is_read_only)| (clean_absolute(path), !is_read_only))
}
