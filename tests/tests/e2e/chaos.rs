//! Random failures under random writes: acknowledged writes persist, the cluster converges, and nothing leaks.
//!
//! A seed determines the run. `SKEP_CHAOS_SEED` sets it, and `SKEP_CHAOS_SECONDS` sets how long faults are injected.
//! With `SKEP_CHAOS_MINUTES` (set by `tests/scripts/chaos`), successive seeds run, each in its own lab.

use std::collections::BTreeMap;
use std::panic::AssertUnwindSafe;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use serde_json::{Value, json};
use skep_tests::chaos::builds::Builds;
use skep_tests::chaos::converge::{self, api};
use skep_tests::chaos::kubectl::KubectlClient;
use skep_tests::chaos::linear::{self, Verdict};
use skep_tests::chaos::residue::{self, Residue};
use skep_tests::chaos::schedule::{self, Fault, SMALL_DISKS};
use skep_tests::chaos::workload::{self, Key, Kind, Record, Workload};
use skep_tests::small_disk::SmallDisk;
use skep_tests::{Lab, eventually, host, images};

use crate::kubectl::kubectl_program;

/// Seconds of failures in the short form.
const SHORT: u64 = 20;
/// Its seed, which fills both disks, and has a slow disk, delay, loss and NAT.
const SHORT_SEED: u64 = 114_694;
const CLIENTS: u64 = 6;
const NETWORK: &str = "chaos";
/// The subnet is small enough for a leaked address to be noticed.
const SUBNET: &str = "10.77.0.0/27";
/// Addresses available to services and tasks: all but the network, broadcast and gateway addresses.
const ADDRESSES: u64 = 29;

fn setting(name: &str) -> Option<u64> {
    std::env::var(name).ok().and_then(|n| n.parse().ok())
}

#[test]
#[ignore = "needs root"]
fn acknowledged_writes_hold_and_the_cluster_converges_under_random_failures() {
    let first = setting("SKEP_CHAOS_SEED").unwrap_or(SHORT_SEED);
    let seconds = setting("SKEP_CHAOS_SECONDS").unwrap_or(SHORT);
    let end = Instant::now() + Duration::from_secs(60 * setting("SKEP_CHAOS_MINUTES").unwrap_or(0));
    let mut failed = Vec::new();
    for seed in first.. {
        // Without a lab there is nothing to try the next seed in.
        let run = Run::new(seed, seconds);
        if std::panic::catch_unwind(AssertUnwindSafe(|| run.all())).is_err() {
            failed.push(seed);
        }
        if Instant::now() >= end {
            break;
        }
    }
    assert!(failed.is_empty(), "seeds {failed:?} failed: each says above how it is run again");
}

/// One seed in one lab. A failed run prints how to reproduce it.
struct Run {
    seed: u64,
    seconds: u64,
    /// Before the lab, so that they are unmounted first.
    disks: BTreeMap<&'static str, SmallDisk>,
    lab: Lab,
}

impl Drop for Run {
    fn drop(&mut self) {
        if !std::thread::panicking() {
            return;
        }
        eprintln!(
            "seed {} failed; again: SKEP_CHAOS_SECONDS={} tests/scripts/chaos 0 {}",
            self.seed, self.seconds, self.seed
        );
        // Dropping the lab deletes its logs.
        let Some(folder) = std::env::var_os("SKEP_CHAOS_LOGS").map(PathBuf::from) else { return };
        for node in self.lab.nodes() {
            let to = folder.join(format!("seed-{}-{node}.log", self.seed));
            if let Err(error) = std::fs::copy(self.lab.root(&node).join("daemon.log"), &to) {
                eprintln!("{}: {error}", to.display());
            }
        }
    }
}

impl Run {
    fn new(seed: u64, seconds: u64) -> Self {
        let options = ["--disks=ext4", "--disk-faults", "--daemon-arg=--kubernetes-addr=0.0.0.0:6443"];
        // The nodes see the host's files, because their small disks are mounted from there.
        let lab = Lab::up_below(&std::env::temp_dir(), 3, 2, &options);
        images::load_busybox(&lab);
        let disks = SMALL_DISKS.map(|node| (node, SmallDisk::for_node(&lab, node).expect("root can mount"))).into();
        eventually("all nodes are back", || converge::check(&lab));
        Self { seed, seconds, disks, lab }
    }

    fn all(mut self) {
        let began = Instant::now();
        let before = residue::settled(&mut self.lab);
        let keys = self.prepare();
        let mut kubectl = KubectlClient::new(&self.lab, kubectl_program()).expect("an untroubled cluster takes it");
        let stop = AtomicBool::new(false);
        let (record, builds) = std::thread::scope(|scope| {
            scope.spawn(|| kubectl.run(self.seed, &stop));
            let builds = scope.spawn(|| Builds::run(&self.lab, self.seed, &stop));
            // The scope waits for the clients, also after a panic.
            let record = std::panic::catch_unwind(AssertUnwindSafe(|| self.fail_and_write(&keys)));
            stop.store(true, Ordering::Relaxed);
            (record.expect("the faults can be caused"), builds.join().expect("it does not panic"))
        });
        let failed = began.elapsed();
        self.judge(&keys, &record);
        let lab = &self.lab;
        eventually("the cluster is as it is wanted", || converge::check(lab));
        for node in lab.nodes() {
            eventually(&format!("{node} answers on the published port"), || lab.http(&node, 8080, "/health").map(drop));
        }
        let converged = began.elapsed();
        eventually("what kubectl has changed holds", || kubectl.check());
        builds.check(lab).expect("built images are whole");
        eventually("the Deployment is removed", || kubectl.remove_all());
        self.remove_all();
        for (node, before) in before {
            let lab = &mut self.lab;
            eventually(&format!("{node} keeps nothing"), || Residue::of(lab, &node)?.ensure_same(&before));
        }
        println!(
            "seed {}: {} requests answered and {} not, {} ConfigMaps, {} builds, converged {:.1} s after the last failure, {:.1} s in all",
            self.seed,
            record.answered,
            record.unanswered,
            kubectl.created.len(),
            builds.0.len(),
            (converged - failed).as_secs_f64(),
            began.elapsed().as_secs_f64()
        );
    }

    fn prepare(&self) -> Vec<Key> {
        let mut m1 = api(&self.lab, "m1");
        let call = |api: &mut skep_tests::api::Api, path: &str, body: Value| {
            api.call("POST", path, Some(&body)).expect("an untroubled cluster takes it")
        };
        self.lab.docker("m1", "swarm update --snapshot-interval 100").expect("a setting");
        let network = json!({"Name": NETWORK, "Driver": "overlay", "IPAM": {"Config": [{"Subnet": SUBNET}]}, "Attachable": false});
        call(&mut m1, "/networks/create", network);
        call(&mut m1, "/services/create", service("web", 4, true));
        self.lab.wait_for_running("m1", "web", 4);
        let nodes = m1.get("/nodes").expect("the nodes");
        let w1 = nodes.as_array().into_iter().flatten().find(|n| n["Description"]["Hostname"] == "w1");
        workload::keys(w1.and_then(|n| n["ID"].as_str()).expect("w1 is a node"))
    }

    fn fail_and_write(&self, keys: &[Key]) -> Record {
        let nodes = self.lab.nodes();
        let sockets: Vec<String> =
            nodes.iter().filter(|n| n.starts_with('m')).map(|n| self.lab.socket(n).to_owned()).collect();
        let plan = schedule::plan(self.seed, &nodes, Duration::from_secs(self.seconds));
        println!("seed {}: {} failures", self.seed, plan.len());
        let workload = Workload::start(self.seed, CLIENTS, &sockets, keys, NETWORK);
        let began = Instant::now();
        for (at, fault) in plan {
            std::thread::sleep(at.saturating_sub(began.elapsed()));
            println!("{:6.2} s: {fault}", began.elapsed().as_secs_f64());
            self.apply(&fault).unwrap_or_else(|error| panic!("{fault}: {error:#}"));
        }
        // Clients also see the cluster come back.
        std::thread::sleep(Duration::from_secs(self.seconds).saturating_sub(began.elapsed()));
        workload.finish()
    }

    fn apply(&self, fault: &Fault) -> anyhow::Result<()> {
        let lab = &self.lab;
        let words: Vec<&str> = match fault {
            Fault::Kill(node) => vec!["kill", node],
            Fault::PowerOff(node) => {
                lab.lab(&["power-off", node])?;
                return self.disks.get(&**node).map_or(Ok(()), |disk| disk.attach(lab, node));
            }
            Fault::Start(node) => vec!["start", node],
            Fault::Cut(node) => vec!["cut", node],
            Fault::Heal(node) => vec!["heal", node],
            Fault::Part(a, b) => vec!["cut", a, b],
            Fault::Join(a, b) => vec!["heal", a, b],
            Fault::Fill(node) => return self.disks[&**node].fill(),
            Fault::Free(node) => return self.disks[&**node].free(),
            Fault::SlowDisk(..) | Fault::Delay(..) | Fault::Loss(..) | Fault::Nat(_) => {
                return lab.lab(&fault.to_string()).map(drop);
            }
            Fault::KillNames(node) => {
                host::name_servers(&lab.daemon_root(node)).into_iter().for_each(host::kill);
                return Ok(());
            }
        };
        lab.lab(&words).map(drop)
    }

    /// Checks that every object's history has a valid sequential order.
    fn judge(&self, keys: &[Key], record: &Record) {
        assert!(record.contradictions.is_empty(), "answers that contradict any state: {:#?}", record.contradictions);
        for (key, history) in keys.iter().zip(&record.histories) {
            let initial = (key.kind == Kind::Node).then(|| (key.name.clone(), 0, 0));
            match linear::check(history, initial, key.versions()) {
                Verdict::Linearizable => {}
                Verdict::TooLong(places) => {
                    println!("{}: undecided after {places} places of {} operations", key.name, history.len());
                }
                Verdict::Broken(left) => {
                    let near = left.iter().take(40).collect::<Vec<_>>();
                    panic!("{}: no order explains these of {} operations: {near:#?}", key.name, history.len());
                }
            }
        }
    }

    /// Removes all created objects, and fills the network in between: an unused address that cannot be allocated has
    /// leaked.
    fn remove_all(&self) {
        let lab = &self.lab;
        eventually("services are removed", || remove(lab, "/services"));
        eventually("tasks and containers are gone", || idle(lab));
        api(lab, "m2")
            .call("POST", "/services/create", Some(&service("fill", ADDRESSES - 1, false)))
            .expect("an untroubled cluster takes it");
        lab.wait_for_running("m2", "fill", usize::try_from(ADDRESSES - 1).expect("it fits"));
        for folder in ["/services", "/configs"] {
            eventually(&format!("{folder} are removed"), || remove(lab, folder));
        }
        eventually("tasks and containers are gone", || idle(lab));
        eventually("the network is removed", || {
            api(lab, "m3").call("DELETE", &format!("/networks/{NETWORK}"), None).map(drop)
        });
    }
}

fn service(name: &str, replicas: u64, is_published: bool) -> Value {
    let ports = if is_published { json!([{"PublishedPort": 8080, "TargetPort": 80}]) } else { json!([]) };
    json!({
        "Name": name,
        "TaskTemplate": {
            "ContainerSpec": {"Image": "skep/whoami:latest", "StopGracePeriod": 1_000_000_000},
            "RestartPolicy": {"Condition": "any", "Delay": 200_000_000},
            "Networks": [{"Target": NETWORK}],
        },
        "Mode": {"Replicated": {"Replicas": replicas}},
        "EndpointSpec": {"Ports": ports},
    })
}

/// Removes all objects of a kind.
fn remove(lab: &Lab, folder: &str) -> anyhow::Result<()> {
    let mut m1 = api(lab, "m1");
    let objects = m1.get(folder)?;
    for object in objects.as_array().context("a list")? {
        m1.call("DELETE", &format!("{folder}/{}", object["ID"].as_str().unwrap_or_default()), None)?;
    }
    Ok(())
}

/// No task is left, and no container on any node.
fn idle(lab: &Lab) -> anyhow::Result<()> {
    let tasks = api(lab, "m1").get("/tasks")?;
    ensure!(tasks == json!([]), "{tasks}");
    for node in lab.nodes() {
        let containers = api(lab, &node).get("/containers/json?all=true")?;
        ensure!(containers == json!([]), "{node} has {containers}");
    }
    Ok(())
}
