//! Records the address of each container, and when its node observed its end.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{BufRead, BufReader};
use std::net::Ipv4Addr;
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

use parking_lot::Mutex;
use serde_json::Value;

use super::now;
use crate::api::Api;
use crate::{Lab, docker_program};

/// Between two lists of a node's containers. Every task lives longer.
const POLL: Duration = Duration::from_millis(100);

#[derive(Debug, Clone, Copy, Default)]
pub struct Lifetime {
    pub address: Option<Ipv4Addr>,
    /// Time of the node's event, since 1970.
    pub ended: Option<Duration>,
}

type Lives = Arc<Mutex<BTreeMap<String, Lifetime>>>;

/// Watches the containers of a service on all nodes, until it is dropped.
pub struct ContainerWatcher {
    lives: Lives,
    stop: Arc<AtomicBool>,
    events: Vec<Child>,
    threads: Vec<JoinHandle<()>>,
}

impl ContainerWatcher {
    /// Starts to watch the containers of a service.
    ///
    /// # Panics
    /// When a client cannot be started.
    pub fn begin(lab: &Lab, service: &str, network: &str) -> Self {
        let mut truth = Self { lives: Lives::default(), stop: Arc::default(), events: Vec::new(), threads: Vec::new() };
        let label = format!("label=com.docker.swarm.service.name={service}");
        for node in lab.nodes() {
            let socket = lab.socket(&node).to_owned();
            let mut events = Command::new(docker_program())
                .args(["-H", &format!("unix://{socket}"), "events", "--filter", "type=container", "--filter", &label])
                .args(["--filter", "event=die", "--format", "{{.Actor.ID}} {{.TimeNano}}"])
                .stdout(Stdio::piped())
                .spawn()
                .expect("the docker CLI can be started");
            let lines = BufReader::new(events.stdout.take().expect("it is piped")).lines();
            truth.events.push(events);
            let lives = truth.lives.clone();
            truth.threads.push(std::thread::spawn(move || {
                for line in lines.map_while(Result::ok) {
                    let Some((id, nanos)) = line.split_once(' ') else { continue };
                    let Ok(nanos) = nanos.parse() else { continue };
                    lock(&lives).entry(id.to_owned()).or_default().ended = Some(Duration::from_nanos(nanos));
                }
            }));
            let lives = truth.lives.clone();
            let stop = truth.stop.clone();
            // {"label":["…"]}, percent-encoded.
            let path = format!("/containers/json?filters=%7B%22label%22:%5B%22{}%22%5D%7D", &label["label=".len()..]);
            let network = network.to_owned();
            truth.threads.push(std::thread::spawn(move || {
                let mut api = Api::new(&socket, Duration::from_secs(30));
                while !stop.load(Ordering::Relaxed) {
                    let found = api.get(&path).expect("the daemon answers");
                    for container in found.as_array().into_iter().flatten() {
                        if let (Some(id), Some(address)) = (container["Id"].as_str(), address(container, &network)) {
                            lock(&lives).entry(id.to_owned()).or_default().address = Some(address);
                        }
                    }
                    std::thread::sleep(POLL);
                }
            }));
        }
        truth
    }

    /// Number of containers so far.
    pub fn count(&self) -> usize {
        lock(&self.lives).len()
    }

    /// Ids of containers without a known end.
    pub fn living(&self) -> BTreeSet<String> {
        lock(&self.lives).iter().filter(|(_, life)| life.ended.is_none()).map(|(id, _)| id.clone()).collect()
    }

    /// Stops, and returns all lifetimes. Waits a moment for pending events.
    pub fn end(mut self) -> Vec<Lifetime> {
        let asked = now();
        while !self.living().is_empty() && now() < asked + Duration::from_secs(10) {
            std::thread::sleep(POLL);
        }
        self.halt();
        std::mem::take(&mut *lock(&self.lives)).into_values().collect()
    }

    fn halt(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
        for mut events in self.events.drain(..) {
            let _ = events.kill();
            let _ = events.wait();
        }
        for thread in self.threads.drain(..) {
            let _ = thread.join();
        }
    }
}

impl Drop for ContainerWatcher {
    fn drop(&mut self) {
        self.halt();
    }
}

fn address(container: &Value, network: &str) -> Option<Ipv4Addr> {
    container["NetworkSettings"]["Networks"][network]["IPAddress"].as_str()?.parse().ok()
}

fn lock(lives: &Mutex<BTreeMap<String, Lifetime>>) -> parking_lot::MutexGuard<'_, BTreeMap<String, Lifetime>> {
    lives.lock()
}
