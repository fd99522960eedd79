//! A real manager with its log in memory. Its nodes have no agents: [`agents`] runs their tasks on fake engines.

mod absent;
mod agents;
mod swarm;

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};
use std::time::Duration;

use futures_util::StreamExt;
use parking_lot::Mutex;
use skep_control::remote::EngineStreams;
use skep_control::{ControlPlane, Documents};
use skep_core::allocator::Allocator;
use skep_core::reconcile::{Env, Planner};
use skep_docker as docker;
use skep_identity::{Connector, LiveIdentity, Revoked};
use skep_manager::dispatcher::Timing;
use skep_manager::raft::disk::memory::Memory;
use skep_manager::raft::proposer::Limits;
use skep_manager::raft::{self, Proposer};
use skep_manager::rpc::inlet::Inlet;
use skep_manager::store::{Change, Codec, Group, Outcome, Proposals, Propose, State};
use skep_manager::{Config, Manager, ManagerDeps, NewCluster, StackParts, Ways, ca};
use skep_operations::Backend;
use skep_proto::model::cluster::{JoinTokens, RootCa};
use skep_proto::model::node::{ManagerMembership, WireGuard};
use skep_proto::model::task::Platform;
use skep_proto::model::version::CLUSTER_VERSION;
use skep_proto::model::{
    Annotations, Availability, Cluster, ClusterId, ClusterSpec, ContainerId, Meta, Node, NodeDescription, NodeId,
    NodeRole, NodeSpec, NodeState,
};

use self::absent::Absent;
use self::swarm::Handle;
use super::engine::FakeEngine;
use super::{eventually, now};

const CLUSTER: ClusterId = ClusterId(1);

/// Hosts with their engines. The first one is the manager whose API is tested.
pub struct World {
    hosts: Vec<(Node, Arc<FakeEngine>)>,
    identity: LiveIdentity,
    root_ca: RootCa,
    tokens: JoinTokens,
    folder: tempfile::TempDir,
    manager: Mutex<Option<Arc<Manager>>>,
}

impl World {
    /// Hosts with these names, without a cluster.
    pub fn new(names: &[&str]) -> Arc<Self> {
        let life = ClusterSpec::default().cert_expiry;
        let ca::Bootstrap { root, tokens, credentials } =
            ca::bootstrap(CLUSTER, now(), life, &mut rand::make_rng::<rand::rngs::StdRng>()).unwrap();
        let host = |(name, index): (&&str, u8)| {
            let id = if index == 0 { credentials.identity.node } else { NodeId::random(&mut rand::rng()) };
            (node(id, name, index), FakeEngine::new(name))
        };
        let hosts = names.iter().zip(0..).map(host).collect();
        let identity = LiveIdentity::new(credentials, Revoked::default(), Arc::new(now));
        Arc::new(Self {
            hosts,
            identity,
            root_ca: root,
            tokens,
            folder: tempfile::tempdir().unwrap(),
            manager: Mutex::default(),
        })
    }

    /// Hosts in a cluster.
    pub async fn ready(names: &[&str]) -> Arc<Self> {
        let world = Self::new(names);
        world.create_cluster(ClusterSpec::default()).await;
        world
    }

    pub fn control(&self) -> Option<Arc<dyn ControlPlane>> {
        Some(self.manager()?.control())
    }

    pub fn engine(&self, name: &str) -> Arc<FakeEngine> {
        self.hosts.iter().find(|(node, _)| node.description.hostname == name).unwrap().1.clone()
    }

    pub fn router(self: &Arc<Self>) -> axum::Router {
        let last_id = AtomicU8::new(0);
        let host = docker::Host {
            version: "0.1.0".into(),
            git_commit: "abcdef".into(),
            build_time: "2026-11-21T00:00:00Z".into(),
            new_id: Arc::new(move || {
                ContainerId([last_id.fetch_add(1, Ordering::SeqCst).wrapping_mul(37).wrapping_add(1); 32])
            }),
        };
        let shared = Arc::new(Handle(self.clone()));
        let backend = Backend {
            swarm: shared.clone(),
            engine: self.hosts[0].1.clone(),
            remote: Arc::new(docker::HttpEngines::new(shared as Arc<dyn EngineStreams>)),
            clock: Arc::new(now),
            requests: Arc::default(),
            author: None,
            tags: None,
        };
        let world = self.clone();
        // So that the next answer does not depend on how fast the leader is.
        let settled = axum::middleware::map_response(move |response: axum::response::Response| {
            let manager = world.manager();
            async move {
                if let Some(manager) = manager {
                    let mut changes = manager.control().follow().changes;
                    while !is_settled(&manager.state()) {
                        changes.next().await;
                    }
                }
                response
            }
        });
        docker::router(backend.clone(), host, skep_api::router(backend)).layer(settled)
    }

    /// Waits until the cluster has so many running tasks.
    pub async fn until_running(&self, count: usize) {
        let running = || self.manager().unwrap().state().rows().filter(|(_, row)| row.is_running()).count();
        eventually(&format!("{count} tasks run"), async || running() == count).await;
    }

    fn manager(&self) -> Option<Arc<Manager>> {
        self.manager.lock().clone()
    }

    async fn create_cluster(&self, spec: ClusterSpec) {
        let own = self.hosts[0].0.clone();
        let node = own.id;
        let advertise = own.manager.unwrap().address;
        let dir = self.folder.path().to_owned();
        let config = Config { node, cluster: CLUSTER, raft_id: 1, dir, advertise, unlock: None };
        let new = NewCluster { cluster: self.cluster(spec), node: own };
        let manager = Arc::new(Manager::start(config, self.deps(advertise), Some(new)).await.unwrap());
        let codec = Arc::new(Codec { proposer: node });
        let proposer = Proposals(Proposer::start(manager.raft(), codec, Arc::new(now), Limits::default()));
        for (worker, _) in &self.hosts[1..] {
            let outcome = proposer.propose(Group::of(Change::create(worker))).await.unwrap();
            assert!(matches!(outcome, Outcome::Applied { .. }), "{outcome:?}");
        }
        let engines: BTreeMap<_, _> = self.hosts.iter().map(|(node, engine)| (node.id, engine.clone())).collect();
        tokio::spawn(agents::run(Arc::downgrade(&manager), proposer, engines));
        *self.manager.lock() = Some(manager);
    }

    fn deps(&self, address: SocketAddr) -> ManagerDeps {
        let connector = Connector::new(self.identity.clone(), Arc::new(Absent));
        ManagerDeps {
            listener: Box::new(Absent),
            ways: Ways { direct: connector.clone(), inlet: Inlet::new(address), tunnel: Arc::new(Absent) },
            connector,
            clock: Arc::new(now),
            remote: |streams| Arc::new(docker::HttpEngines::new(streams)),
            stacks: StackParts {
                planners: Vec::new(),
                images: Arc::new(Absent),
                duties: None,
                migration: |_, _| Vec::new(),
            },
            repositories: Arc::new(Absent),
            acme: Arc::new(Absent),
            way_in: Arc::new(Absent),
            disk: Arc::new(Memory::default()),
            raft: raft::Config::new(1, CLUSTER.0.to_be_bytes()),
            // The nodes send no heartbeats.
            timing: Timing { missed: 10_000, grace: Duration::from_hours(1), ..Timing::default() },
        }
    }

    fn cluster(&self, spec: ClusterSpec) -> Cluster {
        Cluster {
            id: CLUSTER,
            meta: Meta::default(),
            spec: ClusterSpec { annotations: Annotations { name: "default".into(), ..spec.annotations }, ..spec },
            root_ca: self.root_ca.clone(),
            join_tokens: self.tokens.clone(),
            address_pools: vec!["10.0.0.0/8".parse().unwrap()],
            subnet_size: 24,
            data_path_port: 4789,
            format: 1,
            unlock: None,
            rotation: None,
            ingress_removed: false,
            backup_targets: Vec::new(),
            state_backups: None,
            gateway: None,
            infra: None,
        }
    }
}

/// Whether all objects have their addresses, and the removed ones are gone.
fn is_settled(state: &State) -> bool {
    let mut env = Env { now: now(), rng: &mut rand::rng() };
    Allocator::default().plan(state, (), &mut env).groups.is_empty()
        && state.services().values().all(|service| !service.pending_delete)
        && state.networks().values().all(|network| !network.pending_delete)
}

/// A node like those of the recorded exchanges.
fn node(id: NodeId, name: &str, index: u8) -> Node {
    let address = Ipv4Addr::new(10, 99, 0, index + 1).into();
    let is_manager = index == 0;
    Node {
        id,
        meta: Meta::default(),
        spec: NodeSpec {
            annotations: Annotations::default(),
            role: if is_manager { NodeRole::Manager } else { NodeRole::Worker },
            availability: Availability::Active,
        },
        index: 0,
        description: NodeDescription {
            hostname: name.to_owned(),
            platform: Platform { architecture: "x86_64".into(), os: "linux".into() },
            nano_cpus: 4_000_000_000,
            memory: 25_276_067_840,
            engine_version: "20.10.24+dfsg1".into(),
            plugins: ["awslogs", "fluentd", "gcplogs"].map(|name| ("Log".to_owned(), name.to_owned())).into(),
            data_path: vec![address],
            wireguard: Some(WireGuard { port: 51820, key: [index; 32], next: None }),
            cluster_version: CLUSTER_VERSION,
            ..NodeDescription::default()
        },
        state: NodeState::Ready,
        message: String::new(),
        address: Some(address),
        manager: is_manager.then(|| ManagerMembership { raft_id: 1, address: SocketAddr::new(address, 2377) }),
    }
}
