//! The cluster and the client that the tests of storage use.

use std::collections::BTreeMap;

use skep_core::apply::Facts;
use skep_core::store::{Change, Group, Reference};
use skep_core::world::World;
use skep_manifest::reader::Isolated;
use skep_manifest::{Input, Options};
use skep_proto::model::node::ManagerMembership;
use skep_proto::model::stack::plan::{How, Prune};
use skep_proto::model::stack::wanted::checkout::{ImportSource, PathKind};
use skep_proto::model::survey::FoundPath;
use skep_proto::model::version::CLUSTER_VERSION;
use skep_proto::model::{Node, NodeId, ServiceSpec, TaskId, TaskState};

use crate::Request;
use crate::testing::{Cluster, STACK};

pub const NODES: [&str; 3] = ["m1", "w1", "w2"];

/// A cluster, and a client with a checkout.
pub struct Site {
    pub cluster: Cluster,
    pub facts: Facts,
    pub directory: &'static str,
    /// The node that sees the directory.
    pub client_node: Option<NodeId>,
    pub is_swarm: bool,
    pub imports: Vec<&'static str>,
    pub import_sources: BTreeMap<String, ImportSource>,
    pub how: How,
    /// Of the last apply.
    pub text: String,
    pub notes: Vec<String>,
    pub changes: usize,
}

pub fn id(node: &str) -> NodeId {
    NodeId(NODES.iter().position(|name| *name == node).unwrap() as u128 + 1)
}

impl Site {
    pub fn new() -> Self {
        let mut world = World::new();
        // The tests place the tasks themselves.
        world.paused = vec!["orchestrator", "scheduler", "volumes"];
        world.agents_run = false;
        // Of equal nodes, new data goes to the one that has joined first.
        for name in NODES.into_iter().rev() {
            world.add_node(name, |node| {
                node.id = id(name);
                node.description.cluster_version = CLUSTER_VERSION;
                let membership = ManagerMembership { raft_id: 1, address: ([192, 0, 2, 1], 2377).into() };
                node.manager = (name == NODES[0]).then_some(membership);
            });
        }
        let cluster = Cluster::of(world);
        let surveys = NODES.iter().map(|node| (id(node), Default::default())).collect();
        let facts = Facts { surveys, ..Facts::default() };
        let imports = Vec::new();
        let notes = Vec::new();
        Self {
            cluster,
            facts,
            directory: "/laptop/demo",
            client_node: None,
            is_swarm: false,
            imports,
            import_sources: BTreeMap::new(),
            how: How { force: false, prune: Prune::Owned },
            text: String::new(),
            notes,
            changes: 0,
        }
    }

    /// `services` are `KEY: SETTINGS`, without the image.
    pub fn apply(&mut self, services: &[&str], volumes: &str) -> Result<(), String> {
        let line = |service: &&str| format!("  {}}}\n", service.replacen(": ", ": {image: x, ", 1));
        let text = format!("services:\n{}volumes: {{{volumes}}}\n", services.iter().map(line).collect::<String>());
        let input = Input { name: "compose.yml".into(), text, directory: self.directory.into() };
        let options = Options {
            stack: Some(STACK.into()),
            directory: self.directory.into(),
            env_files: Some(Vec::new()),
            is_swarm: self.is_swarm,
            ..Options::default()
        };
        let stack = skep_manifest::read(&[input], &options, &Isolated).unwrap_or_else(|problems| panic!("{problems}"));
        let mut request = Request::of(&stack, "test".into(), self.cluster.history().last());
        if let Some(checkout) = &mut request.wanted.checkout {
            checkout.node = self.client_node;
            checkout.imports = self.imports.iter().map(|path| (*path).to_owned()).collect();
            checkout.import_sources.clone_from(&self.import_sources);
            checkout.paths.values_mut().for_each(|path| path.kind = PathKind::Directory);
        }
        self.run(request)
    }

    pub fn run(&mut self, mut request: Request) -> Result<(), String> {
        let mut facts = self.facts.clone();
        for name in request.wanted.services.keys().filter(|name| self.cluster.state().service_named(name).is_none()) {
            facts.replaced.entry(name.clone()).or_default();
        }
        let resolved = skep_core::apply::resolve_storage(
            &skep_core::apply::Proposal { how: self.how, ..request.proposal() },
            &self.cluster.history(),
            &facts,
            &self.cluster.state(),
        );
        if let Some(start) = resolved.empty_starts.first() {
            return Err(start.text());
        }
        if let Some(writer) = resolved.second_writers.first() {
            return Err(writer.text.clone());
        }
        if let Some(refusal) = resolved.refusals.first() {
            return Err(refusal.message.clone());
        }
        request.wanted.services.extend(resolved.services);
        let answer = self.cluster.run(Request { how: self.how, ..request });
        if let Some(refusal) = answer.refusals.first() {
            return Err(refusal.message.clone());
        }
        self.text = answer.text;
        self.notes = [resolved.notes, resolved.warnings].concat();
        self.changes = answer.plan.changes.len();
        Ok(())
    }

    pub fn spec(&self, key: &str) -> ServiceSpec {
        self.cluster.service(&format!("{STACK}_{key}")).spec.clone()
    }

    /// `TARGET=SOURCE[/SUBPATH]`, without the checksums in names.
    pub fn mounts(&self, key: &str) -> Vec<String> {
        let show = |mount: &skep_proto::model::container::Mount| {
            let is_sum = |end: &str| end.len() == 8 && end.bytes().all(|byte| byte.is_ascii_hexdigit());
            let source =
                mount.source.rsplit_once('-').filter(|(_, end)| is_sum(end)).map_or(&*mount.source, |(name, _)| name);
            let subpath =
                mount.volume.iter().filter(|own| !own.subpath.is_empty()).map(|own| format!("/{}", own.subpath));
            format!("{}={source}{}", mount.target, subpath.into_iter().collect::<String>())
        };
        let mut all: Vec<_> = self.spec(key).mounts().map(show).collect();
        all.sort();
        all
    }

    pub fn nodes(&self, key: &str) -> Vec<NodeId> {
        self.spec(key).storage.iter().flat_map(|storage| storage.nodes.clone()).collect()
    }

    pub fn once(&self, key: &str) -> Vec<String> {
        self.spec(key).storage.iter().flat_map(|storage| storage.volumes.clone()).collect()
    }

    pub fn put_path(&mut self, node: &str, path: &str, found: FoundPath) {
        self.facts.surveys.get_mut(&id(node)).unwrap().paths.insert(path.into(), found);
    }

    pub fn change_node(&mut self, node: &str, change: impl FnOnce(&mut Node)) {
        self.cluster.world.update_node(id(node), change);
    }

    pub fn put_volume(&mut self, node: &str, name: &str) {
        self.change_node(node, |node| node.description.local_volumes.push(name.into()));
    }

    /// Gives the service a task that its node has not accepted yet.
    pub fn assign(&mut self, key: &str, node: &str) -> TaskId {
        let own = self.cluster.service(&format!("{STACK}_{key}"));
        let world = &mut self.cluster.world;
        let state = world.view();
        let task = TaskId(state.index().into());
        let service = state.services().reference(own.id).unwrap();
        world.apply(Change::CreateTask {
            id: task,
            service,
            spec_version: own.spec_version,
            slot: 1,
            node: None,
            desired: TaskState::Running,
            start_ms: 0,
            restarts: Vec::new(),
            after: state.newest_in_slot(service, 1),
        });
        world.settle();
        let state = world.view();
        let reference = world.view().reference(task).unwrap();
        let if_version = state.row_at(reference.handle()).unwrap().version;
        let node = state.nodes().reference(id(node)).unwrap();
        world.apply(Change::Assign { task: reference, if_version, node });
        task
    }

    pub fn report(&mut self, task: TaskId, state: TaskState) {
        let world = &mut self.cluster.world;
        let task = world.view().reference(task).unwrap();
        world.propose(vec![Group::of(Change::Status { task, state, at_ms: world.now.0, exit: None })]);
    }

    pub fn start(&mut self, key: &str, node: &str) -> TaskId {
        let task = self.assign(key, node);
        self.report(task, TaskState::Running);
        task
    }

    pub fn tasks(&self) -> Vec<skep_proto::model::TaskSpec> {
        self.cluster.services().iter().map(|service| service.spec.task.clone()).collect()
    }
}
