//! The harness of the end-to-end tests: a lab of real daemons, with the stock docker CLI as its client.
//!
//! `deploy/test` builds the programs and names them: `$SKEP` (else `skep` beside the test's target folder),
//! `$SKEP_SHIM` for the shim, and `$DOCKER` (else `docker`).

pub mod answers;
pub mod api;
pub mod arguments;
pub mod capture;
pub mod chaos;
pub mod chromium;
pub mod churn;
pub mod dashboard;
pub mod git;
pub mod host;
pub mod images;
pub mod knot;
pub mod kubernetes;
pub mod load;
pub mod pebble;
pub mod process;
pub mod registry;
pub mod s3;
pub mod session;
pub mod sharing;
pub mod small_disk;
pub mod stand_ins;
pub mod state;
pub mod terminal;

use std::ffi::OsStr;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};
use serde_json::Value;

use arguments::Arguments;
use skep_test_support::programs::built;

/// For a cluster to reach an expected state. Generous, because machines that run tests are shared.
pub const TIMEOUT: Duration = Duration::from_secs(90);
/// Shortest and longest pause between two checks. Some checks start a client, whose CPU time the cluster then lacks.
const POLL: (Duration, Duration) = (Duration::from_millis(100), Duration::from_millis(500));

/// The programs of one version of skep.
#[derive(Debug, Clone)]
pub struct Programs {
    pub skep: PathBuf,
    /// `None` for the shim that `skep` finds itself.
    pub shim: Option<PathBuf>,
}

impl Programs {
    /// The programs under test.
    pub fn current() -> Self {
        let skep = std::env::var_os("SKEP").map_or_else(|| built().join("skep"), PathBuf::from);
        Self { skep, shim: std::env::var_os("SKEP_SHIM").map(PathBuf::from) }
    }

    fn command(&self) -> Command {
        let mut command = Command::new(&self.skep);
        command.envs(self.shim.iter().map(|shim| ("SKEP_SHIM", shim)));
        command
    }
}

/// A lab of `skep lab`, removed with its folder when this is dropped.
pub struct Lab {
    dir: PathBuf,
    programs: Programs,
    status: Value,
}

/// The docker CLI.
pub fn docker_program() -> PathBuf {
    std::env::var_os("DOCKER").map_or_else(|| "docker".into(), PathBuf::from)
}

/// The only folder of the host that all nodes see. It has the programs that tests run on them.
fn cache() -> String {
    let cache = std::env::var("SKEP_CACHE").unwrap_or_else(|_| "/var/cache/skep-dev".into());
    std::fs::create_dir_all(&cache).expect("root can create the cache");
    cache
}

/// A temporary directory that the test and all nodes see: for a daemon's settings, or for what tasks report.
pub fn shared_folder() -> tempfile::TempDir {
    tempfile::tempdir_in(cache()).expect("a temporary directory")
}

impl Lab {
    /// Starts a lab whose nodes have separate file systems, and in which a slow node is not taken for a lost one.
    /// `more` are additional arguments of `skep lab up`.
    ///
    /// # Panics
    /// When the lab does not start.
    pub fn up(managers: u16, workers: u16, more: &[&str]) -> Self {
        Self::up_on_host_files(managers, workers, &[&["--separate-files", "--share", &cache()], more].concat())
    }

    /// Like [`Self::up`], but all nodes see the host's files. That hides misplaced data, so a test says why it needs it.
    ///
    /// # Panics
    /// As [`Self::up`].
    pub fn up_on_host_files(managers: u16, workers: u16, more: &[&str]) -> Self {
        let lab = Self::up_below(&std::env::temp_dir(), managers, workers, more);
        if !more.contains(&"--no-cluster") {
            lab.tolerate_silence();
        }
        lab
    }

    /// Like [`Self::up_on_host_files`], with the product's default timeouts and the lab's files below `parent`.
    ///
    /// # Panics
    /// As [`Self::up`].
    pub fn up_below(parent: &Path, managers: u16, workers: u16, more: &[&str]) -> Self {
        Self::up_with(Programs::current(), parent, managers, workers, more)
    }

    /// Like [`Self::up_below`], with another version of skep. Earlier releases have no `--share`.
    ///
    /// # Panics
    /// As [`Self::up`].
    pub fn up_with(programs: Programs, parent: &Path, managers: u16, workers: u16, more: &[&str]) -> Self {
        let temporary = tempfile::Builder::new().prefix("skep-e2e-").tempdir_in(parent).expect("a temporary directory");
        let dir = temporary.path().to_owned();
        let output = programs
            .command()
            .args(["lab", "up", "--managers", &managers.to_string(), "--workers", &workers.to_string()])
            .arg("--dir")
            .arg(&dir)
            .args(more)
            .output()
            .expect("skep can be started");
        assert!(output.status.success(), "the lab does not start: {}", String::from_utf8_lossy(&output.stderr));
        let mut lab = Self { dir: temporary.keep(), programs, status: Value::Null };
        lab.refresh();
        lab
    }

    /// A node is down only after a minute of silence, which no busy machine causes.
    pub fn tolerate_silence(&self) {
        // Docker's client fails if the leader changes the cluster's record between its read and its write.
        eventually("m1 takes the heartbeat", || self.docker("m1", "swarm update --dispatcher-heartbeat 20s").map(drop));
    }

    /// Restores the default heartbeat, for a test that waits until a node is down.
    pub fn detect_failures(&self) {
        self.docker("m1", "swarm update --dispatcher-heartbeat 2s").expect("m1 is a manager");
    }

    /// Starts a lab from its files, as after a reboot of the machine.
    ///
    /// # Panics
    pub fn boot(programs: Programs, dir: &Path) -> Self {
        let mut lab = Self { dir: dir.to_owned(), programs, status: Value::Null };
        lab.lab(&["start"]).expect("the lab starts");
        lab.refresh();
        lab
    }

    /// Stops daemons as systemd does, and starts them with the programs of another version, which the lab then keeps
    /// using.
    ///
    /// # Panics
    /// When a daemon does not stop or start.
    pub fn restart_with(&mut self, programs: &Programs, nodes: &[&str]) {
        self.stop(nodes);
        self.start_with(programs, nodes);
    }

    /// The first half of [`Self::restart_with`].
    pub fn stop(&mut self, nodes: &[&str]) {
        self.end_daemons(nodes, host::terminate);
    }

    /// Ends daemons with SIGKILL.
    pub fn kill_daemons(&mut self, nodes: &[&str]) {
        self.end_daemons(nodes, host::kill);
    }

    /// Stops all daemons as `skep cluster upgrade` does: the managers first.
    pub fn stop_all(&mut self) {
        let nodes = self.nodes();
        let (managers, workers): (Vec<&str>, Vec<&str>) =
            nodes.iter().map(String::as_str).partition(|node| node.starts_with('m'));
        self.stop(&managers);
        self.stop(&workers);
    }

    /// Starts the daemons after [`Self::stop_all`]: the workers, and then all managers together.
    pub fn start_all_with(&mut self, programs: &Programs) {
        let nodes = self.nodes();
        let workers: Vec<&str> = nodes.iter().map(String::as_str).filter(|node| node.starts_with('w')).collect();
        self.start_with(programs, &workers);
        self.lab(&["start"]).expect("the managers start");
        self.refresh();
    }

    fn end_daemons(&mut self, nodes: &[&str], signal: fn(u64)) {
        let pids: Vec<u64> = nodes.iter().map(|node| self.pid(node)).collect();
        pids.iter().copied().for_each(signal);
        eventually("the daemons have ended", || {
            ensure!(pids.iter().all(|pid| !Path::new(&format!("/proc/{pid}")).exists()), "a daemon still runs");
            Ok(())
        });
    }

    /// The second half of [`Self::restart_with`].
    pub fn start_with(&mut self, programs: &Programs, nodes: &[&str]) {
        self.programs = programs.clone();
        for node in nodes {
            self.lab(&["start", node]).expect("the daemon starts");
        }
        self.refresh();
    }

    fn refresh(&mut self) {
        let text = self.lab(&["status", "--json"]).expect("the lab has a status");
        self.status = serde_json::from_str(&text).expect("the status is JSON");
    }

    /// Runs `skep lab …` on this lab.
    ///
    /// # Errors
    /// What the command writes to standard error.
    pub fn lab(&self, arguments: impl Arguments) -> anyhow::Result<String> {
        let words = arguments.words();
        let (verb, rest) = words.split_first().context("a verb")?;
        run(self.programs.command().args(["lab", verb.as_str(), "--dir"]).arg(&self.dir).args(rest))
    }

    /// Names of the nodes, managers first.
    pub fn nodes(&self) -> Vec<String> {
        let nodes = self.status["nodes"].as_array().map(Vec::as_slice).unwrap_or_default();
        nodes.iter().filter_map(|n| n["name"].as_str().map(str::to_owned)).collect()
    }

    fn field(&self, node: &str, field: &str) -> &Value {
        let nodes = self.status["nodes"].as_array().map(Vec::as_slice).unwrap_or_default();
        nodes.iter().find(|n| n["name"] == node).map_or(&Value::Null, |n| &n[field])
    }

    pub fn address(&self, node: &str) -> String {
        self.field(node, "address").as_str().expect("every node has an address").to_owned()
    }

    pub fn address6(&self, node: &str) -> String {
        self.field(node, "address6")
            .as_str()
            .expect("every node has an IPv6 address where the kernel has IPv6")
            .to_owned()
    }

    pub fn socket(&self, node: &str) -> &str {
        self.field(node, "socket").as_str().expect("every node has a socket")
    }

    /// Address of the host in the lab's network.
    pub fn gateway(&self) -> String {
        let address = self.address("m1");
        format!("{}.1", address.rsplit_once('.').map_or("", |(subnet, _)| subnet))
    }

    /// The lab's cgroup, relative to the root of each hierarchy.
    pub fn cgroup(&self) -> String {
        let text = std::fs::read(self.dir.join("lab.json")).expect("the lab has its file");
        let state: Value = serde_json::from_slice(&text).expect("lab.json is JSON");
        format!("skep-lab-{}", state["id"].as_str().expect("a lab has an id"))
    }

    /// The `--root` of a node's daemon.
    pub fn daemon_root(&self, node: &str) -> PathBuf {
        self.root(node).join("root")
    }

    /// Changes the address of a node whose daemon is stopped; the daemon gets the new one at its next start.
    pub fn move_node(&mut self, node: &str, address: &str) {
        let old = self.address(node);
        self.lab(&["exec", node, "--", "ip", "address", "del", &format!("{old}/24"), "dev", "eth0"])
            .expect("the old address can be removed");
        self.lab(&["exec", node, "--", "ip", "address", "add", &format!("{address}/24"), "dev", "eth0"])
            .expect("the new address can be added");
        let file = self.dir.join("lab.json");
        let text = std::fs::read_to_string(&file).expect("the lab has its file");
        std::fs::write(&file, text.replace(&format!("\"{old}\""), &format!("\"{address}\"")))
            .expect("the file is ours");
        self.refresh();
    }

    /// The network namespace of a node, or that of the `bridge`.
    pub fn namespace(&self, name: &str) -> PathBuf {
        self.dir.join("netns").join(name)
    }

    /// The directory of a node: its daemon's root, sockets and log.
    pub fn root(&self, node: &str) -> PathBuf {
        self.dir.join(node)
    }

    /// Where the host finds an absolute path of a node.
    pub fn node_path(&self, node: &str, path: &str) -> PathBuf {
        self.root(node).join("files").join(path.trim_start_matches('/'))
    }

    pub fn pid(&mut self, node: &str) -> u64 {
        self.refresh();
        self.field(node, "pid").as_u64().expect("every node has a pid")
    }

    /// Runs the docker CLI against a node.
    ///
    /// # Errors
    /// What the CLI writes to standard error.
    pub fn docker(&self, node: &str, arguments: impl Arguments) -> anyhow::Result<String> {
        run(&mut self.docker_command(node, arguments))
    }

    /// One object as the API shows it: `lab.inspect("m1", "service", "web")`.
    ///
    /// # Errors
    /// What the CLI writes to standard error.
    pub fn inspect(&self, node: &str, kind: &str, name: &str) -> anyhow::Result<Value> {
        let shown = self.docker(node, &[kind, "inspect", name])?;
        let mut objects: Vec<Value> = serde_json::from_str(&shown)?;
        objects.pop().context("one object")
    }

    /// Like [`Self::docker`], with a text as standard input.
    ///
    /// # Errors
    /// What the CLI writes to standard error.
    pub fn docker_with_input(&self, node: &str, arguments: impl Arguments, input: &str) -> anyhow::Result<String> {
        let mut command = self.docker_command(node, arguments);
        let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()?;
        child.stdin.take().context("the input is a pipe")?.write_all(input.as_bytes())?;
        let output = child.wait_with_output()?;
        if !output.status.success() {
            bail!("{}", String::from_utf8_lossy(&output.stderr).trim());
        }
        Ok(String::from_utf8_lossy(&output.stdout).into_owned())
    }

    /// Creates a config with the docker CLI.
    ///
    /// # Errors
    /// What the CLI writes to standard error.
    pub fn create_config(&self, node: &str, name: &str, content: &[u8]) -> anyhow::Result<()> {
        let mut command = self.docker_command(node, &["config", "create", name, "-"]);
        let mut child = command.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::piped()).spawn()?;
        // A refused client may end before it has read everything; its output is checked below.
        let _ = child.stdin.take().context("it has a standard input")?.write_all(content);
        let output = child.wait_with_output()?;
        ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr).trim());
        Ok(())
    }

    /// Like [`Self::docker`], but returns the complete output and the exit status.
    pub fn docker_output(&self, node: &str, arguments: impl Arguments) -> Output {
        self.docker_command(node, arguments).output().expect("the docker CLI can be started")
    }

    fn docker_command(&self, node: &str, arguments: impl Arguments) -> Command {
        self.client_command(docker_program(), node, arguments)
    }

    /// A command of a docker CLI, `program`, not started yet.
    pub fn client_command(&self, program: impl AsRef<OsStr>, node: &str, arguments: impl Arguments) -> Command {
        let socket = self.socket(node);
        let mut command = Command::new(program);
        command.arg("-H").arg(format!("unix://{socket}")).args(arguments.words()).stdin(Stdio::null());
        // The user's own settings must not change what a test sees.
        command
            .env("DOCKER_CONFIG", self.dir.join("docker-config"))
            .env_remove("DOCKER_HOST")
            .env_remove("DOCKER_CONTEXT");
        command
    }

    /// Runs skep's client against a node.
    ///
    /// # Errors
    /// What the client writes to standard error.
    pub fn skep(&self, node: &str, arguments: impl Arguments) -> anyhow::Result<String> {
        run(&mut self.skep_command(node, arguments))
    }

    /// A command of skep's client, not started yet.
    pub fn skep_command(&self, node: &str, arguments: impl Arguments) -> Command {
        let socket = self.field(node, "socket").as_str().expect("every node has a socket");
        let mut command = self.programs.command();
        command.arg("-H").arg(format!("unix://{socket}")).args(arguments.words()).stdin(Stdio::null());
        command.env("DOCKER_CONFIG", self.dir.join("docker-config"));
        command
    }

    /// Requests a path from a published port of a node, from the host.
    ///
    /// # Errors
    /// When there is no answer.
    pub fn http(&self, node: &str, port: u16, path: &str) -> anyhow::Result<String> {
        http(&format!("{}:{port}", self.address(node)), path)
    }

    /// Requests a URL from a node's gateway with curl, whatever its host resolves to.
    ///
    /// # Errors
    /// When there is no answer, or its status is 400 or more.
    pub fn curl(&self, node: &str, arguments: impl Arguments) -> anyhow::Result<String> {
        let mut command = Command::new("curl");
        command.args(["-q", "-fsS", "--max-time", "60", "--noproxy", "*", "--connect-to"]);
        run(command.arg(format!("::{}:", self.address(node))).args(arguments.words()))
    }

    /// Sends one request to a node's socket, with a JSON body unless it is empty. Returns the body of the response.
    ///
    /// # Errors
    /// When there is no answer.
    pub fn api(&self, node: &str, method: &str, path: &str, body: &str) -> anyhow::Result<String> {
        let mut stream = UnixStream::connect(self.socket(node)).context("connecting")?;
        stream.set_read_timeout(Some(TIMEOUT))?;
        let length = body.len();
        write!(
            stream,
            "{method} {path} HTTP/1.0\r\nHost: d\r\nContent-Type: application/json\r\nContent-Length: {length}\r\n\r\n{body}"
        )?;
        let mut answer = Vec::new();
        stream.read_to_end(&mut answer)?;
        let answer = String::from_utf8_lossy(&answer);
        answer.split_once("\r\n\r\n").map(|(_, body)| body.to_owned()).context("no HTTP answer")
    }

    /// The last lines of every daemon's log, for a failing test.
    pub fn logs(&self) -> String {
        let tail = |node: &String| {
            let text = std::fs::read_to_string(self.dir.join(node).join("daemon.log")).unwrap_or_default();
            let lines: Vec<&str> = text.lines().collect();
            format!("--- {node}\n{}\n", lines[lines.len().saturating_sub(40)..].join("\n"))
        };
        self.nodes().iter().map(tail).collect()
    }

    /// Copies the daemons' logs to `target/failed-labs/TEST/LAB`, and returns that folder.
    fn keep_logs(&self) -> anyhow::Result<PathBuf> {
        let test = std::thread::current().name().unwrap_or("unnamed").replace("::", ".");
        let folder =
            built().with_file_name("failed-labs").join(test).join(self.dir.file_name().context("a lab has a folder")?);
        std::fs::create_dir_all(&folder)?;
        for node in self.nodes() {
            std::fs::copy(self.root(&node).join("daemon.log"), folder.join(format!("{node}.log")))?;
        }
        Ok(folder)
    }
}

impl Drop for Lab {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("{}", self.logs());
            match self.keep_logs() {
                Ok(folder) => eprintln!("the whole logs are in {}", folder.display()),
                Err(error) => eprintln!("the logs cannot be kept: {error:#}"),
            }
        }
        if let Err(error) = self.lab(&["down"]) {
            // A second panic would abort the run.
            assert!(std::thread::panicking(), "the lab cannot be removed: {error:#}");
            eprintln!("the lab cannot be removed: {error:#}");
        }
        // What the test has put there.
        let _ = std::fs::remove_dir_all(&self.dir);
    }
}

fn run(command: &mut Command) -> anyhow::Result<String> {
    let output = command.output().with_context(|| format!("starting {}", command.get_program().to_string_lossy()))?;
    if !output.status.success() {
        bail!("{}", String::from_utf8_lossy(&output.stderr).trim());
    }
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

/// Sends an HTTP/1.0 request. Returns the body of the response.
///
/// # Errors
/// When the connection is not accepted within two seconds, which tests of closed ports wait for, or gets no answer.
pub fn http(address: &str, path: &str) -> anyhow::Result<String> {
    let address: SocketAddr = address.parse()?;
    let mut stream = TcpStream::connect_timeout(&address, Duration::from_secs(2))?;
    stream.set_read_timeout(Some(TIMEOUT / 3))?;
    write!(stream, "GET {path} HTTP/1.0\r\nHost: test\r\n\r\n")?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer)?;
    answer.split_once("\r\n\r\n").map(|(_, body)| body.to_owned()).context("no HTTP answer")
}

/// Waits until `check` succeeds.
///
/// # Panics
/// With the last failure, when `check` does not succeed within [`TIMEOUT`].
pub fn eventually(what: &str, check: impl FnMut() -> anyhow::Result<()>) {
    eventually_within(TIMEOUT, what, check);
}

/// For what also waits for a clock.
///
/// # Panics
/// As [`eventually`].
pub fn eventually_within(limit: Duration, what: &str, mut check: impl FnMut() -> anyhow::Result<()>) {
    let began = Instant::now();
    loop {
        match check() {
            Ok(()) => return,
            Err(error) if began.elapsed() > limit => panic!("not in {} s: {what}: {error:#}", limit.as_secs()),
            Err(_) => std::thread::sleep((began.elapsed() / 4).clamp(POLL.0, POLL.1)),
        }
    }
}
