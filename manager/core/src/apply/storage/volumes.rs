//! Decides which named volumes exist once in the cluster and which once per node, and checks that the nodes' volumes
//! match the file.

use std::collections::{BTreeMap, BTreeSet};

use skep_proto::labels::{PER_NODE_LABEL, STACK_LABEL};
use skep_proto::model::container::{Driver, Mount, MountKind};
use skep_proto::model::service_storage::is_spread;
use skep_proto::model::stack::storage::{Origin, SLOT};
use skep_proto::model::{NodeId, ServiceMode, ServiceSpec};

use super::{Project, Shared, Tie, constraints};
use crate::apply::Beside;

/// The mounts of one volume.
struct Use {
    /// Any one of the mounts. A file gives all mounts of a volume the same options.
    mount: Mount,
    users: BTreeSet<usize>,
}

impl Project<'_> {
    /// An environment does not own a volume with a name of its choice that it has not created, and so never deletes it.
    /// A mount without the stack's label is that of an external volume.
    pub(super) fn disown_found_volumes(&mut self) {
        if self.checkout.production.is_none() {
            return;
        }
        let prefix = format!("{}_", self.stack);
        for mount in self.members.iter_mut().flat_map(|member| member.mounts_mut()) {
            let is_found = match self.known.entries.iter().find(|entry| entry.is_in(&mount.source)) {
                Some(entry) => entry.origin == Origin::External,
                None => !mount.source.starts_with(&prefix) && self.copies.contains_key(&mount.source),
            };
            if is_found && let Some(options) = &mut mount.volume {
                options.labels.remove(STACK_LABEL);
            }
        }
    }

    pub(super) fn tie_volumes(&mut self) -> Vec<Tie> {
        let mut uses: BTreeMap<String, Use> = BTreeMap::new();
        for (position, member) in self.members.iter_mut().enumerate() {
            let is_single = member.spec.mode == ServiceMode::Replicated { replicas: 1 };
            let is_global = matches!(member.spec.mode, ServiceMode::Global | ServiceMode::GlobalJob);
            for mount in member.spec.mounts().filter(|one| one.kind == MountKind::Volume && !one.source.is_empty()) {
                let name = if is_single { mount.source.replace(SLOT, "1") } else { mount.source.clone() };
                if !name.contains("{{") {
                    let new = || Use { mount: mount.clone(), users: BTreeSet::new() };
                    uses.entry(name).or_insert_with(new).users.insert(position);
                } else if member.storage.anonymous.contains(&mount.target) && !is_global {
                    member.storage.volumes.push(mount.source.clone());
                }
            }
        }
        let ties = uses.into_iter().filter_map(|(name, one)| self.tie_volume(name, one)).collect();
        for member in &mut self.members {
            member.storage.volumes.sort();
            member.storage.volumes.dedup();
        }
        ties
    }

    fn tie_volume(&mut self, name: String, Use { mount, mut users }: Use) -> Option<Tie> {
        let first = *users.first()?;
        let is_plain = match self.checkout.external_volumes.contains(&name) {
            true => self.find_external(&name, &users, first),
            false => {
                self.check_options(&name, &mount, first);
                mount.local_volume().is_some()
            }
        };
        users.retain(|user| !self.members[*user].spec.may_start_empty());
        if !is_plain || users.is_empty() {
            let is_memory =
                driver(&mount).is_some_and(|driver| driver.options.get("type").is_some_and(|t| t == "tmpfs"));
            let is_shared = users.len() > 1 && self.why_per_node(&name, &mount, &users).is_none();
            return (is_memory && is_shared).then_some(Tie { storage: Shared::Memory(name), users });
        }
        if let Some(why) = self.why_per_node(&name, &mount, &users) {
            let is_known = |spec: &ServiceSpec| {
                spec.mounts().any(|own| own.source == name)
                    && spec.storage.iter().all(|own| !own.volumes.contains(&name))
            };
            if self.is_news(&users, is_known) {
                self.result.notes.push(format!("each node has its own volume {name}, because {why}"));
            }
            users.iter().for_each(|user| self.check_reach(&name, *user));
            return None;
        }
        for user in &users {
            let member = &mut self.members[*user];
            let own = member.spec.mounts().filter(|own| own.source.replace(SLOT, "1") == name);
            member.storage.volumes.extend(own.map(|own| own.source.clone()));
        }
        Some(Tie { storage: Shared::Volume(name), users })
    }

    /// Reports a loss if new constraints take a service off the nodes that have its per-node volume, which may not move
    /// with it.
    fn check_reach(&mut self, name: &str, user: usize) {
        let member = &self.members[user];
        let alone = [user].into();
        let is_moved = member.present.as_ref().is_some_and(|present| {
            constraints(&present.spec) != constraints(&member.spec)
                && present.spec.mounts().any(|mount| mount.source == name)
        });
        let had = member.present.iter().flat_map(|present| self.nodes_of(present));
        let had: Vec<_> = had.filter(|node| self.copies.get(name).is_some_and(|nodes| nodes.contains(node))).collect();
        if is_moved && !had.is_empty() && !had.iter().any(|node| self.suits(&alone, *node)) {
            let beside = Beside::OutOfReach { node: self.node_names(&had), services: self.service_names(&alone) };
            self.starts_empty(user, name.strip_prefix(&format!("{}_", self.stack)).unwrap_or(name), beside);
        }
    }

    fn why_per_node(&self, name: &str, mount: &Mount, users: &BTreeSet<usize>) -> Option<String> {
        if mount.is_per_node() {
            return Some(format!("of its label {PER_NODE_LABEL}"));
        }
        if let Some(member) = users.iter().map(|user| &self.members[*user]).find(|member| is_spread(&member.spec)) {
            return Some(format!("{} runs on several nodes", member.name()));
        }
        // The scheduler chooses among copies that no task has used. Copies of an external volume count as intended,
        // because the user created them.
        let is_in_use = self.recorded_volumes.contains(name) || self.checkout.external_volumes.contains(name);
        if let Some(nodes) = self.copies.get(name).filter(|nodes| nodes.len() > 1 && is_in_use) {
            return Some(format!("it has copies on {} already", self.node_names(nodes)));
        }
        // A changed constraint does not split what the services have shared so far.
        let was_shared =
            self.existing.iter().flat_map(|one| &one.spec.storage).any(|own| own.volumes.iter().any(|v| v == name));
        (!was_shared && self.exclude_each_other(users))
            .then(|| format!("the constraints of {} exclude each other", self.service_names(users)))
    }

    /// Checks that an external volume exists, and returns whether it is a plain local volume. The users of any other
    /// kind are restricted to the nodes on which it was created.
    fn find_external(&mut self, name: &str, users: &BTreeSet<usize>, first: usize) -> bool {
        let mut nodes = self.copies.get(name).cloned().unwrap_or_default();
        let mut is_plain = !nodes.is_empty();
        if nodes.is_empty() {
            self.result.query.volumes.insert(name.to_owned());
            for (node, survey) in &self.facts.surveys {
                let Some(found) = survey.volumes.get(name) else { continue };
                is_plain = found.driver == "local" && found.options.is_empty();
                nodes.insert(*node);
            }
        }
        let silent: BTreeSet<NodeId> =
            self.nodes.iter().map(|node| node.id).filter(|node| !self.facts.surveys.contains_key(node)).collect();
        let is_mounted = |spec: &ServiceSpec| spec.mounts().any(|mount| mount.source == name);
        if nodes.is_empty() && (silent.is_empty() || self.is_news(users, is_mounted)) {
            let unknown = if silent.is_empty() {
                String::new()
            } else {
                format!(" ({} did not answer)", self.node_names(&silent))
            };
            let text =
                format!("external volume {name:?} not found{unknown}: create it with `skep volume create {name}`");
            self.refuse(first, text);
        } else if !nodes.is_empty() && (nodes.len() > 1 || !is_plain) {
            self.restrict_to_copies(users, &nodes);
        }
        is_plain
    }

    /// A node keeps the driver and the options with which it has created a volume.
    fn check_options(&mut self, name: &str, mount: &Mount, first: usize) {
        let before =
            self.existing.iter().flat_map(|service| service.spec.mounts()).find(|old| old.source == mount.source);
        if before.and_then(driver) == driver(mount) {
            return;
        }
        self.result.query.volumes.insert(name.to_owned());
        let (kind, options) = driver(mount).map_or(("local", BTreeMap::new()), |own| (&*own.name, own.options.clone()));
        let differing = self.facts.surveys.iter().filter(|(_, survey)| {
            survey.volumes.get(name).is_some_and(|found| found.driver != kind || found.options != options)
        });
        let nodes: Vec<NodeId> = differing.map(|(node, _)| *node).collect();
        if !nodes.is_empty() {
            let text = format!(
                "the volume {name} exists on {} with another driver or other options, which cannot change: give it \
                 another name, or remove its services and then the volume",
                self.node_names(&nodes)
            );
            self.refuse(first, text);
        }
    }
}

/// `None` for the default.
fn driver(mount: &Mount) -> Option<&Driver> {
    mount.volume.as_ref()?.driver.as_ref().filter(|driver| driver.name != "local" || !driver.options.is_empty())
}
