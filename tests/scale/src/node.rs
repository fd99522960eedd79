//! A worker that runs nothing: the real agent over an executor in memory.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use async_trait::async_trait;
use hyper::body::Incoming;
use hyper::{Request, Response};
use rand::SeedableRng;
use rand::rngs::StdRng;
use skep_agent::executor::fake::FakeNode;
use skep_agent::executor::files::Files;
use skep_agent::executor::{Executor, Exit};
use skep_agent::network::{Network, NetworkError};
use skep_agent::session::SessionStatus;
use skep_agent::session::grpc::Grpc;
use skep_agent::session::streams::Http;
use skep_agent::session::transport::Transport;
use skep_agent::state;
use skep_agent::{Agent, AgentDeps};
use skep_identity::{Connector, JoinRequest, JoinToken, LiveIdentity, NodeKey, Revoked};
use skep_proto::model::doctor::Report;
use skep_proto::model::load::{LoadPoint, LoadReport};
use skep_proto::model::node::WireGuard;
use skep_proto::model::task::Platform;
use skep_proto::model::version::CLUSTER_VERSION;
use skep_proto::model::view::NetworkView;
use skep_proto::model::{Availability, NodeDescription};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::light::Light;
use crate::sockets::Sockets;

/// Time that each step of a task takes: image, sandbox, containers, start.
const STEP: Duration = Duration::from_millis(10);
/// Attempts to join: a manager refuses some while many nodes join at once.
const TRIES: u32 = 100;
const RETRY: Duration = Duration::from_millis(100);
/// Nodes that keep their view of the network. The others are light.
pub const FULL: u16 = 100;
const GIB: i64 = 1 << 30;

/// How nodes reach the cluster.
#[derive(Clone)]
pub struct Access {
    pub token: JoinToken,
    pub managers: Vec<SocketAddr>,
    pub sockets: Sockets,
}

/// A running node.
pub struct SimulatedNode {
    pub name: String,
    agent: Agent,
    cancel: CancellationToken,
    executor: Arc<FakeNode>,
    /// The description can change while it exists.
    _described: watch::Sender<NodeDescription>,
}

impl SimulatedNode {
    /// Joins the cluster as a daemon does, and starts the agent.
    ///
    /// # Errors
    /// When no manager accepts the node.
    pub async fn join(number: u16, access: &Access) -> anyhow::Result<Self> {
        let [high, low] = number.to_be_bytes();
        let address = Ipv4Addr::new(127, 1, high, low);
        let dialer = Arc::new(access.sockets.from(address));
        let clock = Arc::new(skep_identity::clock::now);
        let request =
            JoinRequest { token: access.token, availability: Availability::Active, key: NodeKey::generate()? };
        let mut tries = 0;
        let credentials = loop {
            let manager = access.managers[(usize::from(number) + tries as usize) % access.managers.len()];
            match skep_identity::join(manager, &request, dialer.clone(), clock.clone()).await {
                Ok(credentials) => break credentials,
                Err(error) if error.is_temporary() && tries < TRIES => tries += 1,
                Err(error) => return Err(error).with_context(|| format!("node {number} cannot join at {manager}")),
            }
            tokio::time::sleep(RETRY).await;
        };
        let live = LiveIdentity::new(credentials, Revoked::default(), clock.clone());
        let node = live.identity().node;
        let name = format!("n{number:05}");
        let description =
            NodeDescription { trust: Some(live.current().trust()), ..description(&name, address, node.0) };
        let (described, description) = watch::channel(description);
        let executor = FakeNode::with_mesh(STEP, Some(address.into()));
        let connector = Arc::new(Connector::new(live, dialer));
        let transport: Arc<dyn Transport> =
            if number <= FULL { Arc::new(Grpc::new(connector)) } else { Arc::new(Light(connector)) };
        let deps = AgentDeps {
            executor: executor.clone(),
            network: Arc::new(NoNetwork),
            transport,
            streams: Arc::new(Http(tower::service_fn(answer))),
            description,
            clock,
            rng: StdRng::seed_from_u64(number.into()),
            files: Files::default(),
            instance: 1,
        };
        let cancel = CancellationToken::new();
        let agent = Agent::start(node, access.managers.clone(), state::forgotten(), deps, cancel.clone());
        Ok(Self { name, agent, cancel, executor, _described: described })
    }

    /// The node's session with the managers.
    pub fn session(&self) -> watch::Receiver<SessionStatus> {
        self.agent.status()
    }

    pub async fn running(&self) -> usize {
        let tasks = self.executor.tasks().await.unwrap_or_default();
        tasks.iter().filter(|task| self.executor.is_running(task.0)).count()
    }

    /// Has the process of one task end with an error. `false` when none runs.
    pub async fn fail_task(&self) -> bool {
        let tasks = self.executor.tasks().await.unwrap_or_default();
        let running = tasks.into_iter().find(|task| self.executor.is_running(task.0));
        if let Some(task) = running {
            self.executor.end(task, Exit { code: 1, ..Exit::default() });
        }
        running.is_some()
    }

    /// Ends the node as a power failure does: no manager is informed.
    pub async fn vanish(self) {
        self.cancel.cancel();
        self.agent.stopped().await;
    }
}

fn description(name: &str, address: Ipv4Addr, id: u128) -> NodeDescription {
    let networks = ["bridge", "host", "null", "overlay"].map(|driver| ("Network", driver));
    let plugins = networks.into_iter().chain([("Volume", "local"), ("Log", "json-file")]);
    let half = id.to_be_bytes();
    let key = <[u8; 32]>::try_from([half, half].concat()).expect("two halves of 16 bytes");
    NodeDescription {
        hostname: name.to_owned(),
        platform: Platform { architecture: std::env::consts::ARCH.into(), os: "linux".into() },
        nano_cpus: 16_000_000_000,
        memory: 64 * GIB,
        engine_version: env!("CARGO_PKG_VERSION").into(),
        plugins: plugins.map(|(kind, name)| (kind.to_owned(), name.to_owned())).collect(),
        data_path: vec![address.into()],
        wireguard: Some(WireGuard { port: 51820, key, next: None }),
        ipv4_only: true,
        cluster_version: CLUSTER_VERSION,
        ..NodeDescription::default()
    }
}

/// A network that matches every view at once.
struct NoNetwork;

#[async_trait]
impl Network for NoNetwork {
    async fn apply(&self, _: Arc<NetworkView>) -> Result<(), NetworkError> {
        Ok(())
    }
}

/// Answers what managers ask all nodes: their load for the dashboard, and their checks, of which there are none.
async fn answer(request: Request<Incoming>) -> Result<Response<String>, !> {
    let load = LoadReport { node: vec![LoadPoint { cpu: 500, memory: 8 << 30 }], containers: Vec::new() };
    let now = skep_identity::clock::now().0;
    let body = match request.uri().path().rsplit_once("/skep/").map(|(_, path)| path) {
        Some("load/node") => serde_json::to_string(&load),
        Some("doctor/node") => serde_json::to_string(&Report { began: now, ended: now, ..Report::default() }),
        _ => Ok(String::new()),
    };
    let mut response = Response::new(body.unwrap_or_default());
    if response.body().is_empty() {
        *response.status_mut() = hyper::StatusCode::NOT_IMPLEMENTED;
    }
    Ok(response)
}
