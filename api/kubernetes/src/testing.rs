//! The managers' real core in memory, with one node whose tasks run at once.

use std::sync::Arc;
use std::time::Duration;

use serde_json::Value;
use skep_core::stacks::Draft;
use skep_core::store::Change;
use skep_proto::model::kube::namespace::POD_NETWORK;
use skep_proto::model::node::ManagerMembership;
use skep_proto::model::secret::SecretData;
use skep_proto::model::service::{PortConfig, Protocol, PublishMode};
use skep_proto::model::version::CLUSTER_VERSION;
use skep_proto::model::{Document, Service, ServiceSpec, TaskState};

use crate::Collector;
use crate::kinds::known;
use crate::planner::{Inputs, Step, plan};
use crate::view::World;
use crate::webhook::Caller;
use crate::webhook::config::ClientConfig;

pub struct Cluster {
    pub core: skep_core::world::World,
}

impl Default for Cluster {
    fn default() -> Self {
        let mut core = skep_core::world::World::new();
        core.add_node("m1", |node| {
            node.address = Some([10, 0, 0, 1].into());
            node.manager = Some(ManagerMembership { raft_id: 1, address: ([10, 0, 0, 1], 2377).into() });
            node.description.cluster_version = CLUSTER_VERSION;
        });
        Self { core }
    }
}

impl Clone for Cluster {
    fn clone(&self) -> Self {
        Self { core: self.core.under_new_leader() }
    }
}

impl Cluster {
    /// A user's network has the name of the network of pods, so workloads get the Docker model.
    pub fn without_pod_network() -> Self {
        let mut cluster = Self::default();
        cluster.core.add_network(POD_NETWORK);
        cluster
    }

    /// Removes that user's network.
    pub fn allow_pod_network(&mut self) {
        let networks = self.world().0.networks();
        let network = networks.iter().find(|network| network.spec.annotations.name == POD_NETWORK);
        self.apply(Step::RemoveNetwork(network.expect("it exists").id));
        self.settle();
    }

    pub fn world(&self) -> World {
        World(self.core.cluster_state())
    }

    /// Stores an object in the namespace `shop`, with the next generation.
    pub fn put(&mut self, mut object: Value) {
        let path = path(object["kind"].as_str().expect("a kind"), object["metadata"]["name"].as_str().expect("a name"));
        object["metadata"]["namespace"] = "shop".into();
        object["metadata"]["generation"] = self.core.view().index().into();
        let earlier = self.world().0.document(&path);
        self.apply(Step::Put(Draft::new(earlier.as_deref(), path, SecretData(object.to_string().into()))));
    }

    pub fn remove(&mut self, kind: &str, name: &str) {
        self.remove_together(kind, &[name]);
    }

    /// In one entry of the log, and so with one version.
    pub fn remove_together(&mut self, kind: &str, names: &[&str]) {
        let documents = names.iter().filter_map(|name| self.world().0.document(&path(kind, name)));
        let removals: Vec<_> = documents.map(|document| Change::delete(&*document)).collect();
        self.core.propose(vec![removals.into()]);
    }

    pub fn service(&self, name: &str) -> Option<Arc<Service>> {
        self.world().0.service_named(name)
    }

    /// Changes a service past the API, as a Docker client does.
    pub fn update(&mut self, name: &str, change: impl FnOnce(&mut ServiceSpec)) {
        self.core.update_service(self.service(name).expect("it exists").id, |service| change(&mut service.spec));
    }

    /// Gives a service a published port, as the allocator would.
    pub fn publish(&mut self, name: &str, target: u16, published: u16) {
        let protocol = Protocol::Tcp;
        let mode = PublishMode::Ingress;
        let published = Some(published);
        let port = PortConfig { name: String::new(), protocol, target, published, mode, address: None };
        self.core
            .update_service(self.service(name).expect("it exists").id, |service| service.endpoint.ports.push(port));
    }

    /// Plans `shop` and its neighbour `team`, and executes until the plans are empty; returns the number of steps.
    pub fn settle(&mut self) -> usize {
        let mut count = 0;
        for _ in 0..20 {
            self.core.settle();
            let world = self.world();
            let collected: Vec<_> = Collector::default().collect(&world, self.core.now).steps.into_values().collect();
            let planned = || ["shop", "team"].into_iter().flat_map(|name| plan(&Inputs::of(&world, name)).steps);
            let steps = if collected.is_empty() { planned().collect() } else { collected };
            if steps.is_empty() {
                return count;
            }
            // As on the leader, a refused step may succeed after the others.
            let outcomes: Vec<_> = steps.into_iter().map(|step| self.core.execute(step.into())).collect();
            assert!(outcomes.iter().any(Result::is_ok), "{outcomes:?}");
            count += outcomes.len();
        }
        panic!("the plans do not end");
    }

    /// Objects of different writes have an order of age.
    fn tick(&mut self) {
        self.core.now = self.core.now.after(Duration::from_secs(1));
    }

    #[track_caller]
    pub fn apply(&mut self, step: Step) {
        self.tick();
        self.core.execute(step.into()).expect("the step is admitted");
    }

    /// Ends the running tasks of a service.
    pub fn crash(&mut self, name: &str) {
        self.tick();
        for task in self.core.running(self.service(name).expect("it exists").id) {
            self.core.end(&task, TaskState::Failed, "task: non-zero exit (1)");
        }
        self.core.settle();
    }
}

fn path(kind: &str, name: &str) -> String {
    Document::path(&known(kind).resource(), "shop", name)
}

/// Each webhook is down.
pub struct Unreachable;

#[async_trait::async_trait]
impl Caller for Unreachable {
    async fn post(&self, _: &World, _: &ClientConfig, _: &Value, _: Duration) -> Result<Value, String> {
        Err("connection refused".into())
    }
}
