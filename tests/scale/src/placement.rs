//! Places the same tasks on the same imitated nodes, with skep and with kube-scheduler.
//!
//! The first wave fits, and is timed. The second one asks for more than is left, and its placed tasks are counted.
//! skep's time includes creating the tasks and starting them on the agents. kube-scheduler finds its pods created, and
//! only binds them.

use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use rand::SeedableRng;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use serde_json::{Value, json};
use skep_tests::kubernetes::{Apiserver, JSON, Server};

use crate::cluster::{self, CLIENTS, Cluster};
use crate::fleet::Fleet;

const REPLICAS: usize = 20;
const POLL: Duration = Duration::from_millis(250);
/// The metrics of kube-apiserver are large.
const PEER_POLL: Duration = Duration::from_secs(2);
/// A scheduler that has placed nothing for this time has no room left.
const QUIET: Duration = Duration::from_secs(20);

const USUAL_SIZES: [Size; 5] =
    [Size::new(50, 64), Size::new(100, 512), Size::new(250, 256), Size::new(500, 2048), Size::new(1000, 4096)];
const LARGE_SIZES: [Size; 4] =
    [Size::new(500, 8192), Size::new(1000, 2048), Size::new(2000, 8192), Size::new(4000, 4096)];

/// What each task of a service reserves. A node has 16 CPUs and 64 GiB.
#[derive(Clone, Copy)]
struct Size {
    milli_cpus: u64,
    mebibytes: u64,
}

/// The services that are created together.
struct Wave {
    name: &'static str,
    sizes: Vec<Size>,
}

struct Progress {
    placed: usize,
    /// When the last of them was seen.
    at: Instant,
}

/// Prints a table.
///
/// # Errors
/// If a cluster cannot be started, or does not place the first wave.
pub fn compare(nodes: u16) -> anyhow::Result<()> {
    let mut rng = StdRng::seed_from_u64(1);
    let mut wave = |name, tasks: usize, choices: &[Size]| Wave {
        name,
        sizes: (0..tasks / REPLICAS).filter_map(|_| choices.choose(&mut rng).copied()).collect(),
    };
    let usual = wave("usual", usize::from(nodes) * 30, &USUAL_SIZES);
    let large = wave("large", usize::from(nodes) * 4, &LARGE_SIZES);
    println!("| {nodes} nodes | {} tasks | a second | placed of {} more |", usual.tasks(), large.tasks());
    println!("|---|---|---|---|");
    with_skep(nodes, &usual, &large)?;
    with_kubernetes(nodes, &usual, &large)
}

fn with_skep(nodes: u16, usual: &Wave, large: &Wave) -> anyhow::Result<()> {
    let cluster = Cluster::up(1)?;
    let fleet = Fleet::join(&cluster.access()?, nodes)?;
    cluster.wait_for_nodes("m1", usize::from(nodes) + cluster.lab.nodes().len())?;
    let create = |wave: &Wave| {
        in_parallel(|first| {
            let mut api = cluster.api("m1");
            for (number, size) in wave.sizes.iter().enumerate().skip(first).step_by(CLIENTS) {
                let mut spec = cluster::spec(&format!("{}-{number}", wave.name), REPLICAS);
                spec["TaskTemplate"]["Resources"]["Reservations"] =
                    json!({"NanoCPUs": size.milli_cpus * 1_000_000, "MemoryBytes": size.mebibytes << 20});
                api.call("POST", "/services/create", Some(&spec))?;
            }
            Ok(())
        })
    };
    let began = Instant::now();
    create(usual)?;
    let first = follow(usual.tasks(), POLL, || Ok(fleet.running()))?;
    create(large)?;
    let second = follow(usual.tasks() + large.tasks(), POLL, || Ok(fleet.running()))?;
    print_row("skep", usual, began, &first, &second)
}

fn with_kubernetes(nodes: u16, usual: &Wave, large: &Wave) -> anyhow::Result<()> {
    let mut peer = Apiserver::start(&std::env::temp_dir())?;
    let room = json!({"cpu": "16", "memory": "64Gi", "pods": "110"});
    let node =
        |number| json!({"metadata": {"name": format!("n{number}")}, "status": {"capacity": room, "allocatable": room}});
    post_all(&peer.server, "/api/v1/nodes", &(0..nodes).map(node).collect::<Vec<_>>())?;
    post_all(&peer.server, "/api/v1/namespaces/default/serviceaccounts", &[json!({"metadata": {"name": "default"}})])?;
    let pods = "/api/v1/namespaces/default/pods";
    post_all(&peer.server, pods, &usual.pods())?;
    peer.schedule()?;
    let bound = || bindings(&peer.server);
    // Until then it reads the nodes and the pods.
    cluster::wait("kube-scheduler binds a pod", || (bound()? > 0).then_some(()).context("it has bound none"))?;
    let began = Instant::now();
    let first = follow(usual.tasks(), PEER_POLL, bound)?;
    post_all(&peer.server, pods, &large.pods())?;
    let second = follow(usual.tasks() + large.tasks(), PEER_POLL, bound)?;
    print_row("kube-scheduler", usual, began, &first, &second)
}

fn post_all(server: &Server, collection: &str, objects: &[Value]) -> anyhow::Result<()> {
    in_parallel(|first| {
        let mut client = server.connect()?;
        objects
            .iter()
            .skip(first)
            .step_by(CLIENTS)
            .try_for_each(|one| client.call("POST", collection, JSON, one).map(drop))
    })
}

/// The number of pods that have a node.
fn bindings(server: &Server) -> anyhow::Result<usize> {
    let answer = server.connect()?.ask("GET", "/metrics", JSON, &Value::Null)?;
    let is_count = |line: &&str| {
        line.starts_with(r#"apiserver_request_total{code="201""#) && line.contains(r#"subresource="binding""#)
    };
    let count = str::from_utf8(&answer.body)?.lines().find(is_count).and_then(|line| line.rsplit_once(' '));
    Ok(count.map_or(Ok(0), |(_, number)| number.parse())?)
}

/// Runs `client` once for each number below [`CLIENTS`].
fn in_parallel(client: impl Fn(usize) -> anyhow::Result<()> + Sync) -> anyhow::Result<()> {
    let client = &client;
    std::thread::scope(|scope| {
        let threads: Vec<_> = (0..CLIENTS).map(|first| scope.spawn(move || client(first))).collect();
        threads.into_iter().try_for_each(|thread| thread.join().expect("a client does not panic"))
    })
}

/// Waits until `goal` tasks are placed, or no further one is.
fn follow(goal: usize, pause: Duration, count: impl Fn() -> anyhow::Result<usize>) -> anyhow::Result<Progress> {
    let mut progress = Progress { placed: 0, at: Instant::now() };
    while progress.placed < goal && progress.at.elapsed() < QUIET {
        std::thread::sleep(pause);
        let placed = count()?;
        if placed > progress.placed {
            progress = Progress { placed, at: Instant::now() };
        }
    }
    Ok(progress)
}

fn print_row(name: &str, usual: &Wave, began: Instant, first: &Progress, second: &Progress) -> anyhow::Result<()> {
    ensure!(first.placed == usual.tasks(), "{name} has placed {} of {} tasks", first.placed, usual.tasks());
    let seconds = (first.at - began).as_secs_f64();
    let rate = first.placed as f64 / seconds;
    println!("| {name} | {seconds:.1} s | {rate:.0} | {} |", second.placed - first.placed);
    Ok(())
}

impl Size {
    const fn new(milli_cpus: u64, mebibytes: u64) -> Self {
        Self { milli_cpus, mebibytes }
    }
}

impl Wave {
    fn tasks(&self) -> usize {
        self.sizes.len() * REPLICAS
    }

    /// They tolerate the taint of a node that has no kubelet.
    fn pods(&self) -> Vec<Value> {
        let mut pods = Vec::new();
        for (number, Size { milli_cpus, mebibytes }) in self.sizes.iter().enumerate() {
            let requests = json!({"cpu": format!("{milli_cpus}m"), "memory": format!("{mebibytes}Mi")});
            let container = json!({"name": "main", "image": "none", "resources": {"requests": requests}});
            let tolerations = json!([{"operator": "Exists"}]);
            let spec =
                json!({"containers": [container], "tolerations": tolerations, "automountServiceAccountToken": false});
            let pod =
                |replica| json!({"metadata": {"name": format!("{}-{number}-{replica}", self.name)}, "spec": spec});
            pods.extend((0..REPLICAS).map(pod));
        }
        pods
    }
}
