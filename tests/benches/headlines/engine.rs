//! The two engines. Once started, both are a socket and a group of processes, and the same code measures them.

use std::fs::{self, File};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::thread::sleep;
use std::time::{Duration, Instant};

use serde_json::{Value, json};
use skep_tests::api::Api;
use skep_tests::registry::LAB_SUBNETS;
use skep_tests::{Lab, docker_program, images};

use crate::group::Group;

/// skep asks no registry for names of this kind, Docker none at all (see `start_docker`).
pub const IMAGE: &str = "skep/busybox:test";
/// A busy machine with Docker takes minutes for 100 replicas.
const TIMEOUT: Duration = Duration::from_secs(300);

/// Starts dockerd as the lab starts skep: in a network of its own, on the same disk. What it writes outside its directories is
/// caught in layers above /etc, /run and /opt.
const START_DOCKER: &str = r#"
mkdir etc etc-work
mount -t overlay overlay -o lowerdir=/etc,upperdir="$PWD/etc",workdir="$PWD/etc-work" /etc
mount -t tmpfs tmpfs /run
mount -t tmpfs tmpfs /opt
ip link set lo up
ip link add eth0 type veth peer name wire netns 1
ip address add 10.77.0.1/24 dev eth0
nsenter --target 1 --net sh -c 'ip address add 10.77.0.2/24 dev wire && ip link set wire up'
ip link set eth0 up
exec dockerd --data-root "$PWD/root" --exec-root "$PWD/exec" --pidfile "$PWD/pid" --host "unix://$PWD/docker.sock" \
  --cgroup-parent "$CGROUP" --exec-opt native.cgroupdriver=cgroupfs --storage-driver overlay2 \
  --insecure-registry 10.77.0.0/24
"#;

pub struct Engine {
    pub group: Group,
    socket: String,
    names: usize,
    lab: Option<Lab>,
}

/// A service that was started.
pub struct Service {
    id: String,
}

impl Engine {
    /// A lab of one manager.
    pub fn skep(dir: &Path) -> Self {
        let (group, lab) = Group::around(&format!("{}/skep", cgroup(dir)), || {
            Lab::up_below(dir, 1, 0, &["--insecure-registry", LAB_SUBNETS])
        });
        let socket = lab.socket("m1").to_owned();
        Self::new(group, socket, Some(lab))
    }

    /// A swarm of one manager.
    ///
    /// # Panics
    /// With the end of its log, when it does not answer.
    pub fn docker(dir: &Path) -> Self {
        let home = dir.join("docker");
        fs::create_dir(&home).unwrap();
        let log = home.join("log");
        let (group, mut daemon) = Group::around(&format!("{}/docker", cgroup(dir)), || start_docker(dir, &home, &log));
        let socket = home.join("docker.sock").to_str().unwrap().to_owned();
        let engine = Self::new(group, socket, None);
        let swarm = json!({"ListenAddr": "10.77.0.1:2377", "AdvertiseAddr": "10.77.0.1"});
        let began = Instant::now();
        while let Err(error) = engine.api().call("POST", "/swarm/init", Some(&swarm)) {
            let has_ended = daemon.try_wait().unwrap().is_some();
            if has_ended || began.elapsed() > TIMEOUT / 5 {
                let text = fs::read_to_string(&log).unwrap_or_default();
                let lines: Vec<&str> = text.lines().collect();
                panic!(
                    "dockerd does not start here: {error:#}\n{}",
                    lines[lines.len().saturating_sub(15)..].join("\n")
                );
            }
            sleep(Duration::from_millis(100));
        }
        engine
    }

    fn new(group: Group, socket: String, lab: Option<Lab>) -> Self {
        Self { group, socket, names: 0, lab }
    }

    pub fn is_skep(&self) -> bool {
        self.lab.is_some()
    }

    pub fn host(&self) -> String {
        format!("unix://{}", self.socket)
    }

    /// Of its published ports.
    pub fn address(&self) -> String {
        self.lab.as_ref().map_or_else(|| "10.77.0.1".into(), |lab| lab.address("m1"))
    }

    /// Where it reaches this program.
    pub fn gateway(&self) -> String {
        self.lab.as_ref().map_or_else(|| "10.77.0.2".into(), Lab::gateway)
    }

    pub fn new_name(&mut self) -> String {
        self.names += 1;
        format!("bench-{}", self.names)
    }

    /// A new connection: an engine may close one that was idle.
    pub fn api(&self) -> Api {
        Api::new(&self.socket, TIMEOUT)
    }

    /// Loads the image and starts a first container of each kind.
    pub fn warm_up(&mut self) {
        let dir = tempfile::tempdir().unwrap();
        let archive = images::busybox_layer(dir.path());
        self.docker_cli(&["import", archive.to_str().unwrap(), IMAGE]);
        self.run_once();
        let (service, _) = self.start(1);
        self.remove(&service);
    }

    /// Runs the docker CLI; the seconds that it takes.
    pub fn docker_cli(&self, arguments: &[&str]) -> f64 {
        self.docker_cli_reading(Stdio::null(), arguments)
    }

    fn docker_cli_reading(&self, input: Stdio, arguments: &[&str]) -> f64 {
        let mut command = Command::new(docker_program());
        command.args(["--host", &self.host()]).args(arguments);
        // Builds are BuildKit's with a CLI that asks.
        command.env("DOCKER_BUILDKIT", "1");
        let began = Instant::now();
        let output = command.stdin(input).stdout(Stdio::null()).output().expect("the docker CLI can be started");
        let took = began.elapsed().as_secs_f64();
        assert!(output.status.success(), "{arguments:?}: {}", String::from_utf8_lossy(&output.stderr));
        took
    }

    /// The seconds for so many MiB into an exec session, and out of one.
    pub fn exec_streams(&mut self, mebibytes: u64) -> [f64; 2] {
        self.docker_cli(&["run", "-d", "--name", "streams", IMAGE, "/bin/sleep", "1000"]);
        let zeros = tempfile::tempfile().unwrap();
        zeros.set_len(mebibytes << 20).unwrap();
        let dd = ["exec", "-i", "streams", "/bin/busybox", "dd", "bs=1M"];
        let input = self.docker_cli_reading(zeros.into(), &[&dd[..], &["of=/dev/null"]].concat());
        let output = self.docker_cli(&[&dd[..], &["if=/dev/zero", &format!("count={mebibytes}")]].concat());
        self.docker_cli(&["rm", "-f", "streams"]);
        [input, output]
    }

    pub fn run_once(&mut self) -> f64 {
        self.docker_cli(&["run", "--rm", IMAGE, "/bin/true"])
    }

    /// A service description under a new name.
    pub fn spec(&mut self, replicas: usize, constraints: &[&str]) -> Value {
        json!({
            "Name": self.new_name(),
            "TaskTemplate": {
                // As pid 1 sleep ignores SIGTERM: the grace period would be measured.
                "ContainerSpec": {"Image": IMAGE, "Command": ["/bin/sleep", "1000000"], "StopSignal": "SIGKILL"},
                "Placement": {"Constraints": constraints},
            },
            "Mode": {"Replicated": {"Replicas": replicas}},
            "UpdateConfig": {"Parallelism": 1, "Delay": 0, "Monitor": 0, "Order": "stop-first"},
        })
    }

    /// Starts a service; the seconds until all replicas run.
    pub fn start(&mut self, replicas: usize) -> (Service, f64) {
        let spec = self.spec(replicas, &[]);
        let began = Instant::now();
        let made = self.api().call("POST", "/services/create", Some(&spec)).unwrap();
        let service = Service { id: made["ID"].as_str().unwrap().to_owned() };
        self.wait_for_running(&service, replicas, |_| true);
        (service, began.elapsed().as_secs_f64())
    }

    /// Removes a service; the seconds until its containers are gone.
    pub fn remove(&mut self, service: &Service) -> f64 {
        self.remove_all(std::slice::from_ref(service))
    }

    pub fn remove_all(&mut self, services: &[Service]) -> f64 {
        let began = Instant::now();
        let mut api = self.api();
        for service in services {
            api.call("DELETE", &format!("/services/{}", service.id), None).unwrap();
        }
        until("all containers are gone", Duration::from_millis(20), || {
            let left = api.get("/containers/json?all=1").unwrap();
            if left.as_array().unwrap().is_empty() { Ok(()) } else { Err(format!("{} still has {left}", self.socket)) }
        });
        began.elapsed().as_secs_f64()
    }

    /// Starts a service and changes a variable of it; the seconds until all replicas are new.
    pub fn rolling_update(&mut self, replicas: usize) -> f64 {
        let (service, _) = self.start(replicas);
        let path = format!("/services/{}", service.id);
        let mut now = self.api().get(&path).unwrap();
        let variables = json!(["CHANGED=yes"]);
        now["Spec"]["TaskTemplate"]["ContainerSpec"]["Env"] = variables.clone();
        let began = Instant::now();
        let update = format!("{path}/update?version={}", now["Version"]["Index"]);
        self.api().call("POST", &update, Some(&now["Spec"])).unwrap();
        self.wait_for_running(&service, replicas, |task| task["Spec"]["ContainerSpec"]["Env"] == variables);
        let took = began.elapsed().as_secs_f64();
        self.remove(&service);
        took
    }

    fn wait_for_running(&mut self, service: &Service, replicas: usize, is_wanted: impl Fn(&Value) -> bool) {
        let runs = |task: &&Value| {
            task["Status"]["State"] == "running" && task["DesiredState"] == "running" && is_wanted(task)
        };
        // To list many tasks takes the engine time that it needs to start them.
        let pause = Duration::from_millis(if replicas > 10 { 50 } else { 5 });
        let mut api = self.api();
        // {"service":["ID"]}
        let tasks = format!("/tasks?filters=%7B%22service%22%3A%5B%22{}%22%5D%7D", service.id);
        until("all replicas run", pause, || {
            let running = api.get(&tasks).unwrap().as_array().unwrap().iter().filter(runs).count();
            if running == replicas { Ok(()) } else { Err(format!("{} runs {running}", self.socket)) }
        });
    }
}

/// Parent of all cgroups of this run, by which `tests/scripts/bench` finds and removes them.
pub fn cgroup(dir: &Path) -> &str {
    dir.file_name().and_then(|name| name.to_str()).expect("the directory has a name")
}

fn start_docker(dir: &Path, home: &Path, log: &Path) -> Child {
    let output = File::create(log).unwrap();
    Command::new("unshare")
        .args(["--net", "--mount", "sh", "-euc", START_DOCKER])
        .current_dir(home)
        .env("CGROUP", format!("/{}/containers", cgroup(dir)))
        // Else each task first asks a registry for its image.
        .env("DOCKER_SERVICE_PREFER_OFFLINE_IMAGE", "1")
        .stdin(Stdio::null())
        .stdout(output.try_clone().unwrap())
        .stderr(output)
        .spawn()
        .expect("unshare can be started")
}

pub fn until(what: &str, pause: Duration, mut look: impl FnMut() -> Result<(), String>) {
    let began = Instant::now();
    while let Err(seen) = look() {
        assert!(began.elapsed() < TIMEOUT, "not in {} s: {what}: {seen}", TIMEOUT.as_secs());
        sleep(pause);
    }
}
