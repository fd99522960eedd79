//! Decides what the mounts of a Compose file become, so that they mean in a cluster what they mean on one host. The
//! manual is `docs/reference/storage.md`.
//!
//! [`resolve`] rewrites the wanted specs in these steps, and the result is planned like any other spec:
//!
//! | step | decides |
//! |---|---|
//! | `implied` | names for anonymous volumes and those of images; the mounts of `volumes_from` |
//! | `relative` | whether a relative path is a folder of a node, storage of the stack, or files to copy |
//! | `volumes` | which volumes exist once |
//! | `paths` | which nodes have the host paths |
//! | `devices` | which nodes have the GPUs |
//! | `groups` | which services run together, and where |
//! | `containers` | which containers of `docker compose up` are taken over |
//! | `empty_start` | which storage would start empty beside data |
//!
//! Earlier decisions are read from the stack's record, and are kept. The API asks nodes and registries for the
//! [`Facts`].

mod ambiguous;
mod containers;
mod devices;
mod empty_start;
mod groups;
mod home;
mod implied;
mod imports;
mod paths;
mod relative;
mod volumes;

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::path::Path;
use std::sync::Arc;

use skep_proto::model::constraint::{self, Constraint};
use skep_proto::model::container::Mount;
use skep_proto::model::document::Unreadable;
use skep_proto::model::service_storage::{Rewrite, ServiceStorage};
use skep_proto::model::stack::plan::{How, Loss, LossKind, Prune, Refusal};
use skep_proto::model::stack::storage::{Origin, StackStorage, StorageKind, slug};
use skep_proto::model::stack::wanted::Wanted;
use skep_proto::model::stack::wanted::checkout::Checkout;
use skep_proto::model::task::Placement;
use skep_proto::model::{Dialect, Node, NodeId, Service, ServiceSpec, TaskState};
use skep_proto::path::{below, overlap};
use skep_proto::text::listed;

use crate::admission::ports::has_ports_only_on;
use crate::apply::{Facts, Resolved};
use crate::stack_storage::known;
use crate::view::View;

/// `last` is the stack at the last apply.
pub fn resolve(wanted: &Wanted, last: Option<&Wanted>, state: &View, facts: &Facts, how: How) -> Resolved {
    let Some(checkout) = &wanted.checkout else { return inherit(wanted, state) };
    let mut project = Project { last, ..Project::of(wanted, checkout, state, facts) };
    project.name_anonymous_volumes();
    project.inherit_mounts();
    project.disown_found_volumes();
    project.forget_missing_paths();
    project.add_import_sources();
    project.adopt_storage();
    project.place_relative_paths(how.prune == Prune::Labelled);
    let mut ties = project.tie_volumes();
    ties.extend(project.tie_paths());
    project.follow_devices();
    ties.extend(project.tie_host_network());
    project.place_groups(ties);
    let internal = internal_networks(wanted, state);
    for member in &mut project.members {
        // With Swarm's life cycle and its own `update_config`, only the record shows that a service is of a Compose
        // file, whose internal networks close its ports.
        let needs_dialect = member.spec.dialect() == Dialect::Swarm
            && has_ports_only_on(&member.spec, |network| internal.contains(network));
        // A spec without a record would keep the present one.
        let needs_record = member.record().is_some() || member.storage != ServiceStorage::default() || needs_dialect;
        member.spec.storage = needs_record.then(|| Box::new(member.storage.clone()));
    }
    project.take_over_containers(how, &wanted.directives.inactive);
    project.find_data_left_behind(wanted);
    let services = project.members.into_iter().map(|member| (member.name().to_owned(), member.spec)).collect();
    Resolved { services, ..project.result }
}

/// The names of the networks that the files or the cluster have as internal.
fn internal_networks(wanted: &Wanted, state: &View) -> BTreeSet<String> {
    let present = state.networks();
    let specs = present.iter().map(|network| &network.spec).chain(wanted.networks.values());
    specs.filter(|spec| spec.internal).map(|spec| spec.annotations.name.clone()).collect()
}

/// Keeps the storage decisions of the present services. Used for rollbacks, `skep stack deploy` and clients of earlier
/// releases, which send no checkout.
fn inherit(wanted: &Wanted, state: &View) -> Resolved {
    let mut result = Resolved::default();
    // A path ties its whole group to a node.
    let has_no_paths = wanted.services.values().flat_map(|spec| spec.mounts()).all(|mount| mount.host_path().is_none());
    for (name, spec) in &wanted.services {
        let Some(present) = state.service_named(name) else { continue };
        let spec = result.services.entry(name.clone()).or_insert_with(|| spec.clone());
        let ran_anywhere = spec.storage.as_ref().is_some_and(|storage| storage.nodes.is_empty());
        let unsent = spec.inherit_storage(&present.spec, Rewrite::Deploy);
        if wanted.is_rollback {
            spec.inherit_storage(&present.spec, Rewrite::Rollback);
            if ran_anywhere && spec.mounts().all(|mount| mount.host_path().is_none()) && has_no_paths {
                spec.storage.iter_mut().for_each(|storage| storage.nodes.clear());
            }
        } else if !unsent.is_empty() {
            let paths = listed(&unsent, "and");
            result
                .notes
                .push(format!("service {name} keeps its present files of {paths}: only `skep apply` sends files"));
        }
    }
    result
}

/// The services of the Compose files, while their storage is decided.
struct Project<'a> {
    stack: &'a str,
    checkout: &'a Checkout,
    /// The stack at the last apply.
    last: Option<&'a Wanted>,
    state: &'a View,
    facts: &'a Facts,
    /// Sorted by name. The steps refer to members by their position.
    members: Vec<Member>,
    /// The services that the stack has now, also those of other files.
    existing: Vec<Arc<Service>>,
    /// The storage of the existing services, and the storage that removed services have left.
    known: StackStorage,
    nodes: Vec<Arc<Node>>,
    /// The nodes that have each volume, according to the volume's records or, without a record, to the nodes' reports.
    copies: BTreeMap<String, BTreeSet<NodeId>>,
    recorded_volumes: BTreeSet<String>,
    /// The host paths that relative paths have become. New ones are on [`Checkout::node`].
    folders: BTreeSet<String>,
    result: Resolved,
}

struct Member {
    spec: ServiceSpec,
    storage: ServiceStorage,
    present: Option<Arc<Service>>,
    /// The relative paths of its mounts, by target.
    relative: BTreeMap<String, String>,
    /// The nodes that satisfy the service's constraints and allow its privileges; `None` if it has neither.
    suitable: Option<BTreeSet<NodeId>>,
    /// The nodes that have its host paths; `None` for all.
    allowed: Option<BTreeSet<NodeId>>,
}

/// Storage that keeps its users on one node.
struct Tie {
    storage: Shared,
    users: BTreeSet<usize>,
}

/// Only a volume on a disk can move.
enum Shared {
    Volume(String),
    /// A volume that is a tmpfs.
    Memory(String),
    Path(String),
    HostNetwork,
}

impl Tie {
    fn movable(&self) -> Option<&String> {
        match &self.storage {
            Shared::Volume(name) => Some(name),
            Shared::Memory(_) | Shared::Path(_) | Shared::HostNetwork => None,
        }
    }
}

impl<'a> Project<'a> {
    fn of(wanted: &'a Wanted, checkout: &'a Checkout, state: &'a View, facts: &'a Facts) -> Self {
        let mut existing = state.services();
        existing.retain(|service| service.spec.annotations.is_of(&wanted.name));
        let by_name: BTreeMap<&String, _> = existing.iter().map(|one| (&one.spec.annotations.name, one)).collect();
        let nodes = state.nodes();
        let suitable = |placement: &Placement, needs: &[skep_proto::model::node::Allowance]| {
            let granting = nodes.iter().filter(|node| needs.iter().all(|what| node.grants(*what)));
            granting.filter(|node| placement.allows(node)).map(|node| node.id).collect()
        };
        let member = |(name, mounts): (&String, &skep_proto::model::stack::wanted::checkout::ServiceMounts)| {
            let spec = wanted.services.get(name)?.clone();
            let constraints = &spec.task.placement.constraints;
            // If no node allows the privileges, placement ignores them, and the plan names the node that should allow
            // them. It also ignores new privileges of a service with data, so that data does not move for an allowance.
            let has_data = by_name.get(name).is_some_and(|present| present.spec.task.written().next().is_some());
            let mut needs = spec.task.allowances();
            let is_new = by_name.get(name).is_some_and(|present| present.spec.task.allowances() != needs);
            if (has_data && is_new) || !nodes.iter().any(|node| needs.iter().all(|what| node.grants(*what))) {
                needs.clear();
            }
            (spec.annotations.name == *name && !spec.task.containers.is_empty()).then_some(())?;
            Some(Member {
                suitable: (!constraints.is_empty() || !needs.is_empty())
                    .then(|| suitable(&spec.task.placement, &needs)),
                spec,
                storage: ServiceStorage::default(),
                present: by_name.get(name).map(|service| Arc::clone(service)),
                relative: mounts.relative.clone(),
                allowed: None,
            })
        };
        let members = checkout.services.iter().filter_map(member).collect();
        let mut copies: BTreeMap<String, BTreeSet<NodeId>> = BTreeMap::new();
        for record in state.volumes() {
            copies.entry(record.name().to_owned()).or_default().insert(record.owner);
        }
        let recorded_volumes: BTreeSet<String> = copies.keys().cloned().collect();
        for node in &nodes {
            let reported = node.description.volumes.iter().chain(&node.description.local_volumes);
            for name in reported.filter(|name| !recorded_volumes.contains(*name)) {
                copies.entry(name.clone()).or_default().insert(node.id);
            }
        }
        let stack = wanted.name.as_str();
        let folders = BTreeSet::new();
        let result = Resolved::default();
        // The plan refuses a stack whose document cannot be read.
        let known = known(state, stack).unwrap_or_default();
        Self {
            stack,
            checkout,
            last: None,
            state,
            facts,
            members,
            existing,
            known,
            nodes,
            copies,
            recorded_volumes,
            folders,
            result,
        }
    }

    fn refuse(&mut self, member: usize, message: String) {
        self.result.refusals.push(Refusal { about: self.members[member].name().to_owned(), message });
    }

    /// The member would write beside another writer, which the user can accept by `name`.
    fn add_second_writer(&mut self, member: usize, name: &str, text: String) {
        let loss = Loss::new(LossKind::Data, name, self.members[member].name(), text);
        self.result.second_writers.push(loss);
    }

    /// Whether the constraints of all these members allow the node.
    fn suits(&self, users: &BTreeSet<usize>, node: NodeId) -> bool {
        let allows = |user: &usize| self.members[*user].suitable.as_ref().is_none_or(|nodes| nodes.contains(&node));
        self.state.node(node).is_some() && users.iter().all(allows)
    }

    /// Whether each of these members has a node, but no node suits all.
    fn exclude_each_other(&self, users: &BTreeSet<usize>) -> bool {
        let has_node = |user: &usize| self.members[*user].suitable.as_ref().is_none_or(|nodes| !nodes.is_empty());
        !self.nodes.is_empty()
            && users.iter().all(has_node)
            && !self.nodes.iter().any(|node| self.suits(users, node.id))
    }

    /// The nodes on which the service's tasks run, or else the one on which it ran last.
    fn nodes_of(&self, service: &Service) -> BTreeSet<NodeId> {
        let mut tasks = self.state.tasks_of(service.id);
        tasks.retain(|task| task.status.state >= TaskState::Starting && task.status.state != TaskState::Rejected);
        let live = tasks.iter().filter(|task| task.status.state <= TaskState::Running).filter_map(|task| task.node);
        let live: BTreeSet<NodeId> = live.collect();
        let last = tasks.iter().filter(|task| task.node.is_some()).max_by_key(|task| task.meta.created_at);
        if live.is_empty() { last.and_then(|task| task.node).into_iter().collect() } else { live }
    }

    /// `node w1`, `nodes w1 and w2`.
    fn node_names<'n>(&self, nodes: impl IntoIterator<Item = &'n NodeId>) -> String {
        let name =
            |id: &NodeId| self.state.node(*id).map_or_else(|| id.to_string(), |n| n.description.hostname.clone());
        let mut names: Vec<String> = nodes.into_iter().map(name).collect();
        names.sort();
        format!("{} {}", if names.len() == 1 { "node" } else { "nodes" }, listed(&names, "and"))
    }

    fn service_names(&self, users: &BTreeSet<usize>) -> String {
        listed(&users.iter().map(|user| self.members[*user].name().to_owned()).collect::<Vec<_>>(), "and")
    }

    /// Whether one of these members is new, or gets another record than it has.
    fn is_news(&self, users: &BTreeSet<usize>, is_known: impl Fn(&ServiceSpec) -> bool) -> bool {
        users.iter().any(|user| !self.members[*user].present.as_ref().is_some_and(|present| is_known(&present.spec)))
    }
}

impl Member {
    fn name(&self) -> &str {
        &self.spec.annotations.name
    }

    /// A service of a Compose file has one container.
    fn mounts_mut(&mut self) -> &mut Vec<Mount> {
        &mut self.spec.task.containers[0].mounts
    }

    /// The record that it has in the cluster.
    fn record(&self) -> Option<&ServiceStorage> {
        self.present.as_ref()?.spec.storage.as_deref()
    }

    fn present_mount(&self, target: &str) -> Option<&Mount> {
        self.present.as_ref()?.spec.mounts().find(|mount| mount.target == target)
    }

    fn restrict(&mut self, nodes: &BTreeSet<NodeId>) {
        self.allowed = Some(self.allowed.take().map_or_else(|| nodes.clone(), |allowed| &allowed & nodes));
    }
}

/// Parses the constraints, so that a comparison ignores spacing and order. Invalid constraints are skipped, because
/// admission refuses them.
fn constraints(spec: &ServiceSpec) -> HashSet<Constraint> {
    spec.task.placement.constraints.iter().filter_map(|text| constraint::parse(text).ok()).collect()
}

/// The stack's record of its storage after an apply.
pub fn record_after(wanted: &Wanted, state: &View) -> Result<StackStorage, Unreadable> {
    let mut storage = known(state, &wanted.name)?;
    let is_placed = |spec: &&ServiceSpec| {
        spec.storage.is_some()
            || wanted.checkout.iter().any(|checkout| checkout.services.contains_key(&spec.annotations.name))
    };
    storage.record(wanted.services.values().filter(is_placed));
    for entry in storage.entries.iter_mut().filter(|entry| entry.is_relative()) {
        if let (StorageKind::NodePath { path, node: Some(node) }, Some(checkout)) = (&entry.kind, &wanted.checkout)
            && checkout.node == Some(*node)
            && Path::new(path).starts_with(&checkout.directory)
        {
            entry.origin = Origin::Project(checkout.directory.clone());
        }
    }
    Ok(storage)
}
