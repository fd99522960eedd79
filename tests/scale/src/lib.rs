//! Shows how a cluster of many nodes behaves, on one machine: real managers in a lab, and workers that are real agents
//! over an executor in memory. `tests/scripts/scale` runs it and prints the table.

mod cluster;
mod dashboard;
mod fleet;
mod light;
mod node;
pub mod placement;
mod real_node;
mod sockets;
mod stopwatch;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use skep_tests::{docker_program, process};

pub use cluster::{Cluster, LIMIT};
pub use fleet::Fleet;
use stopwatch::Stopwatch;

/// Service whose tasks are updated, and its published port.
const UPDATED: &str = "web";
const UPDATED_PORT: u16 = 8080;

#[derive(Debug, Clone)]
pub struct Settings {
    pub managers: u16,
    pub nodes: u16,
    /// Tasks of a node.
    pub density: usize,
    /// How long processor time is measured.
    pub measured: Duration,
    /// Where pictures of the dashboard are saved.
    pub pictures: Option<PathBuf>,
}

/// What was measured, and what went wrong.
#[derive(Debug, Default)]
pub struct Report {
    pub rows: Vec<(String, String)>,
    /// Nodes that were marked down and tasks that were replaced without a reason.
    pub problems: Vec<String>,
}

impl Report {
    fn row(&mut self, name: impl Into<String>, value: impl Into<String>) {
        let name = name.into();
        let value = value.into();
        eprintln!("{name}: {value}");
        self.rows.push((name, value));
    }

    fn time(&mut self, name: impl Into<String>, watch: &Stopwatch) {
        self.row(name, watch.read());
    }
}

/// Runs all steps.
///
/// # Errors
/// When a step does not end.
pub fn run(settings: &Settings) -> anyhow::Result<Report> {
    let mut report = Report::default();
    let mut cluster = Cluster::up(settings.managers)?;
    let access = cluster.access()?;
    let leader = cluster.leader()?;
    let nodes = usize::from(settings.nodes);

    let watch = Stopwatch::start(&mut cluster);
    let mut fleet = Fleet::join(&access, settings.nodes)?;
    cluster.wait_for_nodes(&leader, nodes + cluster.lab.nodes().len())?;
    report.time(format!("{nodes} nodes join and are ready"), &watch);

    let watch = Stopwatch::start(&mut cluster);
    cluster.create_stacks(&leader, nodes * settings.density)?;
    fleet.wait_for_tasks(nodes * settings.density)?;
    let tasks = cluster.wait_for_tasks(&leader)?;
    report.time(format!("{tasks} tasks, create to running"), &watch);

    let replicas = nodes.min(100);
    let watch = Stopwatch::start(&mut cluster);
    cluster.create(&leader, UPDATED, replicas, Some(UPDATED_PORT))?;
    cluster.wait_for_service(&leader, UPDATED, replicas)?;
    report.time(format!("{replicas} tasks behind a published port, create to running"), &watch);

    idle(&mut report, &mut cluster, &leader, settings.measured);
    requests(&mut report, &cluster, &leader)?;

    let watch = Stopwatch::start(&mut cluster);
    cluster.update(&leader, UPDATED)?;
    report.time(format!("rolling update of {replicas} tasks, 10 at a time"), &watch);

    real_node::measure(&mut report, &mut cluster, &leader, settings.measured)?;
    if settings.managers > 1 {
        // It may have changed under the load.
        let leader = cluster.leader()?;
        fail_over(&mut report, &mut cluster, &fleet, &leader)?;
    }
    let leader = cluster.leader()?;
    lose_nodes(&mut report, &mut cluster, &mut fleet, &leader, nodes / 10)?;
    if let Some(dir) = &settings.pictures {
        dashboard::screenshots(&cluster, &leader, dir)?;
    }
    dashboard::measure(&mut report, &mut cluster, &fleet, &leader, settings.measured)?;
    Ok(report)
}

fn idle(report: &mut Report, cluster: &mut Cluster, leader: &str, time: Duration) {
    let managers = cluster.managers();
    let pids: Vec<u64> = managers.iter().map(|name| cluster.lab.pid(name)).collect();
    let before: Vec<f64> = pids.iter().map(|pid| process::cpu(*pid)).collect();
    std::thread::sleep(time);
    for ((name, pid), before) in managers.iter().zip(pids).zip(before) {
        let role = if name == leader { "leader" } else { "another manager" };
        let used = (process::cpu(pid) - before) / time.as_secs_f64().max(f64::EPSILON) * 100.0;
        report.row(format!("{role}, idle for {} s", time.as_secs()), format!("{used:.1} % of a CPU"));
        report.row(format!("{role}, memory"), mebibytes(process::memory(pid)));
    }
}

/// Times what people type, with the time of the client.
fn requests(report: &mut Report, cluster: &Cluster, leader: &str) -> anyhow::Result<()> {
    let socket = cluster.lab.socket(leader).to_owned();
    for words in ["node ls", "service ls", &format!("service ps {UPDATED}")] {
        let mut command = Command::new(docker_program());
        command.args(["-H", &format!("unix://{socket}")]).args(words.split(' ')).stdin(Stdio::null());
        report.row(format!("`docker {words}`"), timed(&mut command)?);
    }
    for words in ["node ls", "top", "doctor"] {
        let mut command = cluster.lab.skep_command(leader, words);
        report.row(format!("`skep {words}`"), timed(&mut command)?);
    }
    let mut api = cluster.api(leader);
    for path in ["/tasks", "/nodes"] {
        let began = Instant::now();
        let answer = api.ask("GET", path, None).map_err(|error| anyhow::anyhow!("{path}: {error:?}"))?;
        ensure!(answer.status == 200, "{path}: {}", answer.message());
        report.row(
            format!("`GET {path}`"),
            format!("{}, {}", seconds(began.elapsed()), mebibytes(answer.body.len() as u64)),
        );
    }
    // Without a change, the answer would be that of `skep top`.
    cluster.create(leader, "changed", 0, None)?;
    let began = Instant::now();
    let metrics = cluster.lab.api(leader, "GET", "/metrics", "")?;
    ensure!(metrics.contains("skep_nodes"), "/metrics: {metrics}");
    let value = format!("{}, {}", seconds(began.elapsed()), mebibytes(metrics.len() as u64));
    report.row("`GET /metrics` after a change", value);
    Ok(())
}

/// The time that a command takes, and how many lines it prints. `skep doctor` ends with 1 when it finds something.
fn timed(command: &mut Command) -> anyhow::Result<String> {
    let began = Instant::now();
    let output = command.output().context("starting a client")?;
    let took = seconds(began.elapsed());
    let lines = output.stdout.iter().filter(|byte| **byte == b'\n').count();
    ensure!(lines > 0, "no output: {}", String::from_utf8_lossy(&output.stderr));
    Ok(format!("{took}, {lines} lines"))
}

/// Kills the leader's daemon.
fn fail_over(report: &mut Report, cluster: &mut Cluster, fleet: &Fleet, leader: &str) -> anyhow::Result<()> {
    let before = cluster.tasks(leader)?;
    let watch = Stopwatch::start(cluster);
    cluster.lab.lab(&["kill", leader])?;
    let mut next = String::new();
    cluster::wait("another manager leads", || {
        next = cluster.leader()?;
        Ok(())
    })?;
    report.time("leader killed: another one leads", &watch);
    cluster.create(&next, "after", 1, None)?;
    cluster.wait_for_service(&next, "after", 1)?;
    report.time("leader killed: a new task runs", &watch);
    fleet.wait_for_sessions(format!("{}:2377", cluster.lab.address(leader)).parse()?, LIMIT)?;
    report.time("leader killed: every node has a session", &watch);
    // A new leader gives nodes 11 s to return: then it marks those down that did not.
    std::thread::sleep(Duration::from_secs(15).saturating_sub(watch.began().elapsed()));
    let down = cluster.nodes(&next)?.into_iter().filter(|(name, state)| state != "ready" && name != leader);
    report.problems.extend(down.map(|(name, state)| format!("{name} is {state} after the leader was killed")));
    let after = cluster.tasks(&next)?;
    let replaced = before.difference(&after).count();
    if replaced > 0 {
        report.problems.push(format!("{replaced} tasks were replaced after the leader was killed"));
    }
    cluster.lab.lab(&["start", leader])?;
    Ok(())
}

/// Has nodes disappear at once.
fn lose_nodes(
    report: &mut Report,
    cluster: &mut Cluster,
    fleet: &mut Fleet,
    leader: &str,
    count: usize,
) -> anyhow::Result<()> {
    let before = cluster.tasks(leader)?;
    let running = fleet.running();
    let watch = Stopwatch::start(cluster);
    let gone = fleet.vanish(count);
    fleet.wait_for_tasks(running).with_context(|| {
        let mut states = BTreeMap::<_, usize>::new();
        cluster.nodes(leader).into_iter().flatten().for_each(|(_, state)| *states.entry(state).or_default() += 1);
        format!("{count} nodes vanished, and the leader has {states:?}")
    })?;
    cluster.wait_for_tasks(leader)?;
    report.time(format!("{count} nodes vanish: their tasks run elsewhere"), &watch);
    let nodes = cluster.nodes(leader)?;
    let down = nodes.values().filter(|state| *state == "down").count();
    if down != gone.len() {
        report.problems.push(format!("{down} nodes are down, {} vanished", gone.len()));
    }
    let after = cluster.tasks(leader)?;
    report.row("tasks that were replaced", before.difference(&after).count().to_string());
    Ok(())
}

fn seconds(time: Duration) -> String {
    let seconds = time.as_secs_f64();
    if seconds < 1.0 { format!("{:.0} ms", seconds * 1e3) } else { format!("{seconds:.1} s") }
}

fn mebibytes(bytes: u64) -> String {
    format!("{:.1} MiB", bytes as f64 / f64::from(1 << 20))
}
