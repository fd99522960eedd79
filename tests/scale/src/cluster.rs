//! The managers, which are real daemons in a lab, and what is asked of them.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};
use serde_json::{Value, json};
use skep_tests::Lab;
use skep_tests::api::Api;

use crate::node::Access;
use crate::sockets::Sockets;

/// Limit for one step of the test.
pub const LIMIT: Duration = Duration::from_secs(600);
/// Time between two looks at the cluster, or four times that of the last look: looking costs CPU time too.
const POLL: Duration = Duration::from_millis(50);
/// Clients that create stacks at the same time.
pub const CLIENTS: usize = 16;
const IMAGE: &str = "skep/whoami:latest";
/// The default range has addresses for 4,063 nodes.
const INFRA: &str = "--daemon-arg=--infra-subnet=240.0.0.0/8";
const PORT: u16 = 2377;
/// Tasks of a service in a stack, and services in a stack.
const REPLICAS: usize = 20;
const SERVICES: usize = 5;

pub struct Cluster {
    pub lab: Lab,
}

impl Cluster {
    /// Starts the managers and one real worker, all drained.
    ///
    /// # Errors
    /// When a node cannot be drained.
    pub fn up(managers: u16) -> anyhow::Result<Self> {
        let cluster = Self { lab: Lab::up_below(&std::env::temp_dir(), managers, 1, &[INFRA]) };
        for name in cluster.lab.nodes() {
            cluster.lab.docker("m1", &format!("node update --availability drain {name}"))?;
        }
        Ok(cluster)
    }

    pub fn managers(&self) -> Vec<String> {
        self.lab.nodes().into_iter().filter(|name| name.starts_with('m')).collect()
    }

    /// How workers join.
    ///
    /// # Errors
    /// When a manager does not answer.
    pub fn access(&self) -> anyhow::Result<Access> {
        let token = self.lab.docker("m1", "swarm join-token -q worker")?;
        let nodes = self.managers();
        let addresses = nodes.iter().map(|name| Ok(self.lab.address(name).parse()?));
        let addresses: Vec<IpAddr> = addresses.collect::<anyhow::Result<_>>()?;
        let namespaces: Vec<PathBuf> = nodes.iter().map(|name| self.lab.namespace(name)).collect();
        Ok(Access {
            token: token.trim().parse().context("the join token")?,
            managers: addresses.iter().map(|address| SocketAddr::new(*address, PORT)).collect(),
            sockets: Sockets::new(addresses.iter().copied().zip(namespaces.iter().map(PathBuf::as_path))),
        })
    }

    pub fn api(&self, manager: &str) -> Api {
        Api::new(self.lab.socket(manager), LIMIT)
    }

    /// The manager that leads, if one does, as another manager sees it.
    ///
    /// # Errors
    /// When no manager answers.
    pub fn leader(&self) -> anyhow::Result<String> {
        let mut last = None;
        for manager in self.managers() {
            match self.api(&manager).get(&format!("/nodes?{}", filter("role", "manager"))) {
                Ok(nodes) => {
                    let nodes = nodes.as_array().map(Vec::as_slice).unwrap_or_default();
                    let leader = nodes.iter().find(|node| node["ManagerStatus"]["Leader"] == true);
                    let name = leader.and_then(|node| node["Description"]["Hostname"].as_str());
                    if let Some(name) = name.filter(|name| self.is_alive(name)) {
                        return Ok(name.to_owned());
                    }
                }
                Err(error) => last = Some(error),
            }
        }
        Err(last.unwrap_or_else(|| anyhow::anyhow!("the managers know no leader")))
    }

    fn is_alive(&self, manager: &str) -> bool {
        std::os::unix::net::UnixStream::connect(self.lab.socket(manager)).is_ok()
    }

    /// The state of each node by its name.
    ///
    /// # Errors
    /// When the manager does not answer.
    pub fn nodes(&self, manager: &str) -> anyhow::Result<BTreeMap<String, String>> {
        let nodes = self.api(manager).get("/nodes")?;
        let text = |node: &Value, pointer: &str| node.pointer(pointer).and_then(Value::as_str).map(str::to_owned);
        let nodes = nodes.as_array().into_iter().flatten();
        Ok(nodes
            .filter_map(|node| Some((text(node, "/Description/Hostname")?, text(node, "/Status/State")?)))
            .collect())
    }

    /// Waits until so many nodes are ready.
    ///
    /// # Errors
    /// After [`LIMIT`].
    pub fn wait_for_nodes(&self, manager: &str, count: usize) -> anyhow::Result<()> {
        wait("all nodes are ready", || {
            let ready = self.nodes(manager)?.values().filter(|state| *state == "ready").count();
            ensure!(ready == count, "{ready} of {count} are");
            Ok(())
        })
    }

    /// Creates stacks of services on a network of their own, with `tasks` tasks in all.
    ///
    /// # Errors
    /// When one of them is refused.
    pub fn create_stacks(&self, manager: &str, tasks: usize) -> anyhow::Result<()> {
        let stacks = tasks.div_ceil(REPLICAS * SERVICES);
        std::thread::scope(|scope| {
            let client = |first| {
                let api = self.api(manager);
                scope.spawn(move || Self::create_each(api, (first..=stacks).step_by(CLIENTS)))
            };
            let clients: Vec<_> = (1..=CLIENTS).map(client).collect();
            clients.into_iter().try_for_each(|client| client.join().expect("a client does not panic"))
        })
    }

    fn create_each(mut api: Api, stacks: impl Iterator<Item = usize>) -> anyhow::Result<()> {
        for stack in stacks {
            let labels = json!({"com.docker.stack.namespace": format!("stack{stack}")});
            let network = json!({"Name": format!("stack{stack}_default"), "Driver": "overlay", "Labels": labels});
            let network = api.call("POST", "/networks/create", Some(&network))?["Id"].clone();
            for service in 1..=SERVICES {
                let mut spec = spec(&format!("stack{stack}_service{service}"), REPLICAS);
                spec["Labels"] = labels.clone();
                spec["TaskTemplate"]["Networks"] = json!([{"Target": network}]);
                api.call("POST", "/services/create", Some(&spec))?;
            }
        }
        Ok(())
    }

    /// Waits until every service has its tasks. Returns how many there are.
    ///
    /// # Errors
    /// After [`LIMIT`].
    pub fn wait_for_tasks(&self, manager: &str) -> anyhow::Result<u64> {
        let mut api = self.api(manager);
        let mut sum = 0;
        wait("all tasks run", || {
            let services = api.get("/services?status=true")?;
            let services = services.as_array().map(Vec::as_slice).unwrap_or_default();
            let count = |field: &str| services.iter().filter_map(|s| s["ServiceStatus"][field].as_u64()).sum::<u64>();
            let is_whole = |s: &Value| s["ServiceStatus"]["RunningTasks"] == s["ServiceStatus"]["DesiredTasks"];
            let running = count("RunningTasks");
            let desired = count("DesiredTasks");
            ensure!(services.iter().all(is_whole), "{running} of {desired} do");
            sum = running;
            Ok(())
        })?;
        Ok(sum)
    }

    /// Waits until a service has so many running tasks.
    ///
    /// # Errors
    /// After [`LIMIT`].
    pub fn wait_for_service(&self, manager: &str, name: &str, count: usize) -> anyhow::Result<()> {
        let mut api = self.api(manager);
        wait("its tasks run", || {
            let tasks = api.get(&format!("/tasks?{}", filter("service", name)))?;
            let running = tasks.as_array().into_iter().flatten().filter(|task| task["Status"]["State"] == "running");
            ensure!(running.count() == count, "{name} does not have {count} yet");
            Ok(())
        })
    }

    /// The tasks that run and are to run, with their nodes.
    ///
    /// # Errors
    /// When the manager does not answer.
    pub fn tasks(&self, manager: &str) -> anyhow::Result<BTreeSet<(String, String)>> {
        let tasks = self.api(manager).get("/tasks")?;
        let runs = |task: &&Value| task["Status"]["State"] == "running" && task["DesiredState"] == "running";
        let text = |task: &Value, field: &str| task[field].as_str().unwrap_or_default().to_owned();
        let tasks = tasks.as_array().into_iter().flatten().filter(runs);
        Ok(tasks.map(|task| (text(task, "ID"), text(task, "NodeID"))).collect())
    }

    /// Creates a service, with a published port if one is given.
    ///
    /// # Errors
    /// When it is refused.
    pub fn create(&self, manager: &str, name: &str, replicas: usize, port: Option<u16>) -> anyhow::Result<()> {
        let mut spec = spec(name, replicas);
        if let Some(port) = port {
            spec["EndpointSpec"] = json!({"Ports": [{"Protocol": "tcp", "TargetPort": 80, "PublishedPort": port}]});
        }
        self.api(manager).call("POST", "/services/create", Some(&spec)).map(drop)
    }

    /// Changes a variable of a service, and waits until all tasks have it.
    ///
    /// # Errors
    /// After [`LIMIT`].
    pub fn update(&self, manager: &str, name: &str) -> anyhow::Result<()> {
        let mut api = self.api(manager);
        let path = format!("/services/{name}");
        let mut now = api.get(&path)?;
        now["Spec"]["TaskTemplate"]["ContainerSpec"]["Env"] = json!(["CHANGED=yes"]);
        api.call("POST", &format!("{path}/update?version={}", now["Version"]["Index"]), Some(&now["Spec"]))?;
        wait("the update is complete", || {
            let state = api.get(&path)?["UpdateStatus"]["State"].clone();
            ensure!(state == "completed", "it is {state}");
            Ok(())
        })
    }
}

fn filter(key: &str, value: &str) -> String {
    format!("filters=%7B%22{key}%22%3A%5B%22{value}%22%5D%7D")
}

pub fn spec(name: &str, replicas: usize) -> Value {
    json!({
        "Name": name,
        "TaskTemplate": {
            "ContainerSpec": {"Image": IMAGE},
            "Resources": {"Reservations": {"NanoCPUs": 50_000_000, "MemoryBytes": 64 << 20}},
        },
        "Mode": {"Replicated": {"Replicas": replicas}},
        // A monitoring period of 0 would stand for five seconds.
        "UpdateConfig": {"Parallelism": 10, "Delay": 0, "Monitor": 1, "Order": "stop-first"},
    })
}

/// Waits until `check` succeeds.
///
/// # Errors
/// The last failure, after [`LIMIT`].
pub fn wait(what: &str, mut check: impl FnMut() -> anyhow::Result<()>) -> anyhow::Result<()> {
    let began = Instant::now();
    loop {
        let look = Instant::now();
        match check() {
            Ok(()) => return Ok(()),
            Err(error) if began.elapsed() > LIMIT => bail!("not in {} s: {what}: {error:#}", LIMIT.as_secs()),
            Err(_) => std::thread::sleep(POLL.max(look.elapsed() * 4)),
        }
    }
}
