//! Services that share storage or a network namespace, directly or through others, are placed as a whole.

use std::collections::{BTreeMap, BTreeSet};

use skep_proto::model::service_storage::is_spread;
use skep_proto::model::stack::storage::SLOT;
use skep_proto::model::{Availability, NodeId, NodeState, ServiceSpec};
use skep_proto::text::listed;

use super::devices::devices;
use super::{Project, Shared, Tie, constraints};
use crate::placement::groups::{GroupFit, ServiceGroup};

#[derive(Default)]
struct Group {
    members: BTreeSet<usize>,
    /// The members that share a network namespace.
    linked: BTreeSet<usize>,
    ties: Vec<Tie>,
    /// The nodes that have the host paths of all members; `None` for all.
    allowed: Option<BTreeSet<NodeId>>,
    /// The nodes that have its volumes.
    owners: BTreeSet<NodeId>,
    needs_manager: bool,
}

impl Group {
    /// Whether it has storage that cannot move.
    fn is_fixed(&self) -> bool {
        self.ties.iter().any(|tie| tie.movable().is_none())
    }

    /// `the volumes a and b, and the path /c`.
    fn storage(&self) -> String {
        let mut volumes = Vec::new();
        let mut paths = Vec::new();
        let mut network = None;
        for tie in &self.ties {
            match &tie.storage {
                Shared::Volume(name) | Shared::Memory(name) => volumes.push(name.clone()),
                Shared::Path(path) => paths.push(path.clone()),
                Shared::HostNetwork => network = Some("the host's network".to_owned()),
            }
        }
        let kinds = [("volume", volumes), ("path", paths)].into_iter().filter(|(_, names)| !names.is_empty());
        let plural = |names: &[String]| if names.len() == 1 { "" } else { "s" };
        let phrases = kinds.map(|(kind, names)| format!("the {kind}{} {}", plural(&names), listed(&names, "and")));
        phrases.chain(network).collect::<Vec<_>>().join(", and ")
    }
}

impl Project<'_> {
    pub(super) fn place_groups(&mut self, ties: Vec<Tie>) {
        let mut open = Vec::new();
        let mut questions = Vec::new();
        let mut placed = Vec::new();
        for group in self.groups(ties) {
            let first = group.members.first().copied().unwrap_or_default();
            if group.allowed.as_ref().is_some_and(BTreeSet::is_empty) {
                let names = self.service_names(&group.members);
                self.refuse(
                    first,
                    format!(
                        "no node has all {} that {names} must have together: put them all on one node",
                        self.needs(&group)
                    ),
                );
                continue;
            }
            let place = self.present_place(&group);
            placed.extend(place);
            let takes_tasks = |node: NodeId| {
                let node = self.state.node(node);
                node.is_some_and(|node| {
                    node.state == NodeState::Ready && node.spec.availability == Availability::Active
                })
            };
            // A group whose node takes no tasks is not refused. It waits, and a finding explains why.
            if group.ties.is_empty() || place.is_some_and(|node| !takes_tasks(node) || self.is_unchanged(&group)) {
                self.record(&group, place);
                continue;
            }
            let nodes = place.map_or_else(|| group.allowed.iter().flatten().copied().collect(), |node| vec![node]);
            let services = group.members.iter().map(|member| self.members[*member].spec.clone()).collect();
            let home = group.members.iter().find_map(|member| self.members[*member].record()?.home);
            // A renamed service may have created the volume so recently that no node has reported it.
            let home = home.or_else(|| {
                let records = self.existing.iter().flat_map(|service| &service.spec.storage);
                let is_needed = |name: &String| group.ties.iter().any(|tie| tie.movable() == Some(name));
                records.filter(|record| record.volumes.iter().any(is_needed)).find_map(|record| record.home)
            });
            let preferred = home.filter(|home| group.owners.is_empty() || group.owners.contains(home));
            questions.push(ServiceGroup { services, nodes, preferred: preferred.or(group.owners.first().copied()) });
            open.push((group, place, first));
        }
        self.prefer_home(&mut questions, placed);
        for (question, _) in questions.iter_mut().zip(&open).filter(|(_, (group, ..))| group.is_fixed()) {
            self.drop_forbidden(question);
        }
        let mut answers = self.state.fit(&questions).into_iter();
        for (group, place, first) in open {
            let names = self.service_names(&group.members);
            let storage = group.storage();
            match (answers.next(), place) {
                (Some(GroupFit::Node(node)), _) => self.record(&group, Some(node)),
                (Some(GroupFit::NoNodeFor(name, why)), None) if group.is_fixed() => {
                    self.refuse(first, format!("{name} needs a node for {storage}, and finds {why}"));
                }
                // The group's tasks stay pending, like those of a service without storage.
                (Some(GroupFit::NoNodeFor(..)) | None, _) => self.record(&group, place),
                (Some(GroupFit::NotTogether(why)), Some(node)) => {
                    let node = self.node_names([&node]);
                    let advice = if group.is_fixed() { "" } else { ", or move the volumes with `skep volume move`" };
                    let text = format!("{names} must run on {node} because of {storage}: {why}; make room there{advice}");
                    self.refuse(first, text);
                }
                (Some(GroupFit::NotTogether(why)), None) => self.refuse(
                    first,
                    format!("{names} must run on one node because of {storage}: {why}; lower their reservations, or align their constraints"),
                ),
            }
        }
    }

    /// Removes the group's privileges if none of its nodes allows them. Placement then still finds a node, and the plan
    /// asks for the allowance on that node.
    fn drop_forbidden(&self, group: &mut ServiceGroup) {
        let needs: Vec<_> = group.services.iter().flat_map(|spec| spec.task.allowances()).collect();
        let mut nodes = self.nodes.iter().filter(|node| group.nodes.is_empty() || group.nodes.contains(&node.id));
        if !nodes.any(|node| needs.iter().all(|what| node.grants(*what))) {
            for container in group.services.iter_mut().flat_map(|spec| &mut spec.task.containers) {
                container.privileges = None;
                container.host_options = None;
                container.mounts.retain(|mount| !mount.is_docker_socket());
            }
        }
    }

    fn groups(&self, ties: Vec<Tie>) -> Vec<Group> {
        let link = |(position, member): (usize, &super::Member)| {
            let owner = member.spec.task.shared_network()?;
            let owner = self.members.binary_search_by(|other| other.name().cmp(owner)).ok()?;
            [position, owner]
                .iter()
                .all(|one| !is_spread(&self.members[*one].spec))
                .then(|| BTreeSet::from([position, owner]))
        };
        let links: Vec<BTreeSet<usize>> = self.members.iter().enumerate().filter_map(link).collect();
        // Union-find: each member points towards the first one of its group.
        let mut parents: Vec<usize> = (0..self.members.len()).collect();
        for users in ties.iter().map(|tie| &tie.users).chain(&links) {
            let roots: BTreeSet<usize> = users.iter().map(|user| root(&mut parents, *user)).collect();
            roots.iter().for_each(|one| parents[*one] = roots.first().copied().unwrap_or(*one));
        }
        let mut groups: BTreeMap<usize, Group> = BTreeMap::new();
        for (position, member) in self.members.iter().enumerate() {
            let group = groups.entry(root(&mut parents, position)).or_default();
            group.members.insert(position);
            if let Some(own) = &member.allowed {
                group.allowed = Some(group.allowed.take().map_or_else(|| own.clone(), |all| &all & own));
            }
        }
        for member in links.into_iter().flatten() {
            groups.entry(root(&mut parents, member)).or_default().linked.insert(member);
        }
        for tie in ties {
            let Some(user) = tie.users.first() else { continue };
            let group = groups.entry(root(&mut parents, *user)).or_default();
            let copies = tie.movable().and_then(|name| self.copies.get(name));
            group.owners.extend(copies.filter(|nodes| nodes.len() == 1).into_iter().flatten());
            group.ties.push(tie);
        }
        for group in groups.values_mut() {
            let mut managers = self.managers_for_socket(&group.members);
            managers.retain(|node| group.allowed.as_ref().is_none_or(|allowed| allowed.contains(node)));
            if !managers.is_empty() {
                group.allowed = Some(managers);
                group.needs_manager = true;
            }
        }
        groups.into_values().collect()
    }

    /// The node on which the group must run because its data is there, if there is one.
    fn present_place(&self, group: &Group) -> Option<NodeId> {
        let only = |nodes: &BTreeSet<NodeId>| if nodes.len() == 1 { nodes.first().copied() } else { None };
        let is_allowed = |node: &NodeId| group.allowed.as_ref().is_none_or(|nodes| nodes.contains(node));
        let is_gone = |node: &NodeId| self.state.node(*node).is_none();
        let fixed = if group.is_fixed() { group.allowed.as_ref().and_then(only) } else { None };
        fixed.or_else(|| {
            only(&group.owners).filter(|node| is_allowed(node) && (is_gone(node) || self.suits(&group.members, *node)))
        })
    }

    /// Whether the members keep their modes, reservations and constraints, and their volumes are on at most one node.
    fn is_unchanged(&self, group: &Group) -> bool {
        group.owners.len() <= 1
            && group.members.iter().map(|member| &self.members[*member]).all(|member| {
                let needs = |spec: &ServiceSpec| {
                    (spec.mode, spec.task.resources.reservations.clone().unwrap_or_default(), constraints(spec))
                };
                member.present.as_ref().is_some_and(|present| needs(&present.spec) == needs(&member.spec))
            })
    }

    fn record(&mut self, group: &Group, node: Option<NodeId>) {
        let volumes: Vec<&String> = group.ties.iter().filter_map(|tie| tie.movable()).collect();
        // A home node that is no longer needed stays in the record, so that moving a volume does not change the
        // services' specs.
        let is_at_home =
            |name: &&String| self.copies.get(*name).is_some_and(|nodes| nodes.iter().all(|one| Some(*one) == node));
        let needs_home = !volumes.iter().all(is_at_home) && !self.is_left_to_scheduler(group);
        let mut is_news = false;
        for position in &group.members {
            let member = &mut self.members[*position];
            member.storage.nodes = match node {
                Some(node) if group.is_fixed() => vec![node],
                _ => group.allowed.iter().flatten().copied().collect(),
            };
            member.storage.home = if needs_home { node } else { member.record().and_then(|record| record.home) };
            if group.linked.contains(position) {
                let is_own = |name: &str| member.storage.volumes.iter().any(|own| own.replace(SLOT, "1") == name);
                let beside = volumes.iter().filter(|name| !is_own(name)).map(|name| (*name).clone()).collect();
                member.storage.beside = beside;
            }
            is_news |= member.record().cloned().unwrap_or_default() != member.storage;
        }
        if is_news {
            self.result.notes.extend(self.describe(group, node));
        }
    }

    /// Whether a deployed group has just one volume, of which several nodes report copies. The scheduler chooses among
    /// them without regard to a home.
    fn is_left_to_scheduler(&self, group: &Group) -> bool {
        let [Tie { storage: Shared::Volume(name), users }] = &group.ties[..] else { return false };
        let has_it = |user: &usize| self.members[*user].record().is_some_and(|record| record.volumes.contains(name));
        group.allowed.is_none()
            && self.copies.get(name).is_some_and(|nodes| nodes.len() > 1)
            && users.iter().all(has_it)
            && self.is_unchanged(group)
    }

    /// Names what restricts the group's nodes, for a message.
    fn needs(&self, group: &Group) -> &'static str {
        let has_devices = group.members.iter().any(|member| !devices(&self.members[*member].spec).is_empty());
        if has_devices { "devices and host paths" } else { "host paths" }
    }

    fn describe(&self, group: &Group, node: Option<NodeId>) -> Option<String> {
        let names = self.service_names(&group.members);
        let is_one = group.members.len() == 1;
        let runs = if is_one { "runs" } else { "run together" };
        if group.ties.is_empty() {
            let nodes = self.node_names(group.allowed.as_ref()?);
            if group.needs_manager {
                return Some(format!("{names} {runs} only where the socket shows the whole cluster: on {nodes}"));
            }
            return Some(format!("{names} {runs} only where the {} are: on {nodes}", self.needs(group)));
        }
        let place = node.map_or_else(|| "one node".to_owned(), |node| self.node_names([&node]));
        let others: Vec<&NodeId> =
            group.owners.iter().filter(|owner| node.is_some_and(|node| node != **owner)).collect();
        let moves = if others.is_empty() {
            String::new()
        } else {
            format!("; volumes move there from {}", self.node_names(others))
        };
        let stays = if group.is_fixed() { ", even when that node is drained" } else { "" };
        Some(format!("{names} {runs} on {place}{stays}, with {}{moves}", group.storage()))
    }
}

fn root(parents: &mut [usize], mut member: usize) -> usize {
    while parents[member] != member {
        parents[member] = parents[parents[member]];
        member = parents[member];
    }
    member
}
