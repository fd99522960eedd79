//! A cluster that a test describes object by object, to test what is computed from a state. No planner runs, so a
//! sample can represent any moment of a [`World`](super::World).

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;

use skep_proto::model::node::{ManagerMembership, NodeState};
use skep_proto::model::service::{Endpoint, PreviousSpec};
use skep_proto::model::status::{Filter, FilterCount, Reason, Rejections};
use skep_proto::model::version::CLUSTER_VERSION;
use skep_proto::model::{
    Annotations, Availability, ContainerSpec, Document, Meta, Network, Node, NodeDescription, NodeId, NodeRole,
    NodeSpec, Service, ServiceId, ServiceMode, ServiceSpec, Task, TaskId, TaskSpec, TaskState, TaskStatus, Timestamp,
    Version,
};

use crate::store::State;
use crate::view::View;

#[derive(Clone)]
pub struct Sample {
    pub now: Timestamp,
    pub nodes: Vec<Node>,
    pub services: Vec<Service>,
    pub tasks: Vec<Task>,
    pub networks: Vec<Network>,
    /// Managers that do not answer.
    pub unreachable: Vec<NodeId>,
    pub documents: Vec<Arc<Document>>,
}

impl Sample {
    /// Nodes whose name begins with `m` are managers; the first one leads.
    pub fn new(nodes: &[&str]) -> Self {
        let node = |(i, name): (usize, &&str)| {
            let id = NodeId(i as u128 + 1);
            let index = u16::try_from(i).expect("few nodes");
            // From 10.0.0.1 on.
            let address = SocketAddr::from((Ipv4Addr::from(0x0a00_0001 + u32::from(index)), 2377));
            let is_manager = name.starts_with('m');
            Node {
                id,
                meta: Meta::default(),
                spec: NodeSpec {
                    annotations: Annotations::default(),
                    role: if is_manager { NodeRole::Manager } else { NodeRole::Worker },
                    availability: Availability::Active,
                },
                index,
                description: NodeDescription {
                    hostname: (*name).to_owned(),
                    nano_cpus: 4_000_000_000,
                    memory: 8 << 30,
                    cluster_version: CLUSTER_VERSION,
                    ..NodeDescription::default()
                },
                state: NodeState::Ready,
                message: String::new(),
                address: Some(address.ip()),
                manager: is_manager.then_some(ManagerMembership { raft_id: i as u64 + 1, address }),
            }
        };
        Self {
            now: Timestamp(1_800_000_000_000),
            nodes: nodes.iter().enumerate().map(node).collect(),
            services: Vec::new(),
            tasks: Vec::new(),
            networks: Vec::new(),
            unreachable: Vec::new(),
            documents: Vec::new(),
        }
    }

    /// The real store with these objects.
    pub fn state(&self) -> View {
        View(Arc::new(State::of_sample(self)))
    }

    pub fn node(&mut self, name: &str) -> &mut Node {
        self.nodes.iter_mut().find(|n| n.description.hostname == name).expect("the node exists")
    }

    pub fn add_service(&mut self, name: &str, replicas: u64) -> ServiceBuilder<'_> {
        let id = ServiceId(self.services.len() as u128 + 1);
        let container = ContainerSpec { image: format!("{name}:1"), ..ContainerSpec::default() };
        self.services.push(Service {
            id,
            meta: Meta { version: Version(1), created_at: self.now, updated_at: self.now },
            spec: ServiceSpec {
                annotations: Annotations { name: name.to_owned(), ..Annotations::default() },
                task: TaskSpec { containers: vec![container], ..TaskSpec::default() },
                mode: ServiceMode::Replicated { replicas },
                update: None,
                rollback: None,
                endpoint: None,
                order: None,
                storage: None,
            },
            spec_version: 1,
            previous: None,
            endpoint: Endpoint::default(),
            update_status: None,
            pending_delete: false,
            runs: None,
            canary: None,
            decision: None,
            clearance: None,
        });
        ServiceBuilder { sample: self }
    }
}

/// Adds to the newest service.
pub struct ServiceBuilder<'a> {
    sample: &'a mut Sample,
}

impl ServiceBuilder<'_> {
    pub fn spec(&mut self) -> &mut Service {
        self.sample.services.last_mut().expect("there is a service")
    }

    pub fn stack(mut self, name: &str) -> Self {
        self.spec().spec.annotations.labels.insert("com.docker.stack.namespace".into(), name.into());
        self
    }

    pub fn with(mut self, change: impl FnOnce(&mut Service)) -> Self {
        change(self.spec());
        self
    }

    /// Remembers the present spec as the previous one, then changes it.
    pub fn updated(mut self, change: impl FnOnce(&mut ServiceSpec)) -> Self {
        let service = self.spec();
        service.previous =
            Some(Box::new(PreviousSpec { spec: service.spec.clone(), spec_version: service.spec_version }));
        change(&mut service.spec);
        self
    }

    /// Adds a task. If `node` is empty, the task has no node.
    pub fn task(self, slot: u32, node: &str, state: TaskState) -> Self {
        self.add(slot, node, state, 0, |_| {})
    }

    pub fn waiting(self, slot: u32, reason: &Reason) -> Self {
        self.add(slot, "", TaskState::Pending, 60, |status| status.reason = Some(reason.clone()))
    }

    /// A task that failed some seconds ago.
    pub fn failed(self, slot: u32, node: &str, code: i32, seconds: u64) -> Self {
        self.add(slot, node, TaskState::Failed, seconds, |status| {
            status.exit_code = Some(code);
            status.reason = Some(Reason::Exited { exit_code: code, is_out_of_memory: false, detail: String::new() });
        })
    }

    pub fn rejected(self, slot: u32, node: &str, reason: &Reason, seconds: u64) -> Self {
        self.add(slot, node, TaskState::Rejected, seconds, |status| status.reason = Some(reason.clone()))
    }

    fn add(self, slot: u32, node: &str, state: TaskState, ago: u64, more: impl FnOnce(&mut TaskStatus)) -> Self {
        let sample = self.sample;
        let service = sample.services.last().expect("there is a service");
        let at = Timestamp(sample.now.0 - ago * 1000);
        let mut status = TaskStatus::new(state, at);
        more(&mut status);
        sample.tasks.push(Task {
            id: TaskId(sample.tasks.len() as u128 + 1),
            meta: Meta { version: Version(1), created_at: at, updated_at: at },
            service: Some(service.id),
            service_name: service.spec.annotations.name.clone(),
            service_labels: service.spec.annotations.labels.to_labels(),
            slot,
            node: sample.nodes.iter().find(|n| n.description.hostname == node).map(|n| n.id),
            spec: Arc::new(service.spec.task.clone()),
            spec_version: service.spec_version,
            desired: if state.is_terminal() { TaskState::Shutdown } else { TaskState::Running },
            status,
            attachments: Vec::new(),
            ports: Vec::new(),
            restart: None,
        });
        Self { sample }
    }
}

/// The reason of a task whose filter has refused this many nodes.
pub fn no_suitable_node(filter: Filter, nodes: u64) -> Reason {
    let counts = vec![FilterCount { filter, nodes, drivers: Vec::new() }];
    Reason::NoSuitableNode { rejections: Rejections { counts } }
}
