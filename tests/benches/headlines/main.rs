//! The headline figures of skep beside those of Docker in swarm mode, as rows of a Markdown table.
//!
//! `tests/scripts/bench` starts it as `headlines DIR [--quick | --density]`, in namespaces of its own: the kernel then ends what is left running.
//! Both engines run at the same time and are asked in turn, so that a busy minute hits both alike.

mod builds;
mod density;
mod engine;
mod floor;
mod group;
mod pulls;
mod requests;
mod stacks;
mod table;

use std::path::Path;
use std::thread::sleep;
use std::time::{Duration, Instant};

use builds::Project;
use engine::{Engine, Service};
use floor::Floor;
use table::{Row, Unit};

/// For what a removal leaves to the kernel, which works on after the engine has answered.
const PAUSE: Duration = Duration::from_secs(2);
/// After the last start, until memory is read.
const SETTLE: Duration = Duration::from_secs(10);

/// For large services that come and go. A busy machine has fewer rounds in it, and the whole run still ends in 15 minutes.
const ROUNDS: Duration = Duration::from_secs(420);

/// How much is measured.
struct Plan {
    /// Replicas of a large service, and how often it comes and goes.
    large: usize,
    rounds: usize,
    /// Runs of what takes a second or less.
    runs: usize,
    updates: usize,
    idle: Duration,
    services: usize,
    tasks: usize,
    /// Files of a large build, and a stream.
    mebibytes: u64,
    /// Megabytes of a pulled image.
    pulled: usize,
}

const FULL: Plan = Plan {
    large: 100,
    rounds: 10,
    runs: 10,
    updates: 3,
    idle: Duration::from_secs(60),
    services: 1000,
    tasks: 5000,
    mebibytes: 1024,
    pulled: 600,
};
const QUICK: Plan = Plan {
    large: 20,
    rounds: 1,
    runs: 2,
    updates: 1,
    idle: Duration::from_secs(5),
    services: 100,
    tasks: 500,
    mebibytes: 64,
    pulled: 40,
};

/// What was measured of skep and of Docker.
type Pair<T = f64> = [Vec<T>; 2];

fn main() {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let dir = arguments.iter().find(|a| a.starts_with('/')).expect("tests/scripts/bench names a directory");
    if arguments.iter().any(|a| a == "--density") {
        return density::measure(Path::new(dir));
    }
    let plan = if arguments.iter().any(|a| a == "--quick") { QUICK } else { FULL };
    let Plan { large, rounds, runs, updates, idle, services, tasks, mebibytes, pulled } = plan;

    say("starting skep and Docker");
    let mut engines = [Engine::skep(Path::new(dir)), Engine::docker(Path::new(dir))];
    engines.iter_mut().for_each(Engine::warm_up);

    say("idle");
    sleep(SETTLE);
    let idle_cpu = cpu_while(&engines, idle);
    let idle_memory = memory(&engines);
    let idle_anonymous = anonymous_memory(&engines);

    say("one replica, ten replicas, docker run");
    let one = starts(&mut engines, 1, runs);
    let ten = starts(&mut engines, 10, runs.div_ceil(2));
    let run = in_turn(&mut engines, runs, Engine::run_once);
    let client = in_turn(&mut engines, runs, |engine| engine.docker_cli(&["ps"]));
    let floor = Floor::new(Path::new(dir));
    let floor_of = |count| (0..runs.div_ceil(2)).map(|_| after_pause(|| floor.start(count))).collect::<Vec<_>>();
    let floors = [floor_of(1), floor_of(10), floor_of(large), (0..runs).map(|_| floor.run_once()).collect()];
    let [floor_one, floor_ten, floor_large, floor_run] = floors;
    say("a Compose project");
    let [deployed, redeployed] = apart(&in_turn(&mut engines, runs.div_ceil(2), stacks::deploy_and_change));
    let rebuilt = in_turn(&mut engines, runs.div_ceil(2), stacks::change_a_line);
    say("rolling updates");
    let update = in_turn(&mut engines, updates, |engine| engine.rolling_update(10));

    let mut churn = Churn::default();
    let began = Instant::now();
    while churn.rounds() < rounds && began.elapsed() < ROUNDS {
        say(&format!("{large} replicas, round {} of {rounds}", churn.rounds() + 1));
        churn.round(&mut engines, large);
    }
    say("after the tasks");
    sleep(idle);
    let memory_after = memory(&engines);
    let anonymous_after = anonymous_memory(&engines);

    say("requests");
    let create = in_turn(&mut engines, 1, |engine| requests::create(engine, services / 2)).map(|times| times.concat());
    let create_many = in_turn(&mut engines, updates, |engine| requests::create_by_16(engine, services));
    engines.iter_mut().for_each(|engine| requests::add_pending_tasks(engine, tasks));
    let list = in_turn(&mut engines, runs, requests::list_tasks);

    say("streams");
    let streams = in_turn(&mut engines, runs.div_ceil(2), |engine| engine.exec_streams(mebibytes));
    let [input, output] = apart(&streams);

    say("pulls and builds");
    let [pull, load] = pulls::measure(&mut engines, updates, pulled);
    let mut steps = Project::of_steps();
    let cold = steps.build(&mut engines, updates, Some("0"));
    let cached = steps.build(&mut engines, runs, None);
    let changed = steps.build(&mut engines, runs, Some("9"));
    let mut large_folder = Project::large(mebibytes << 20);
    let first_large = large_folder.build(&mut engines, 1, None);
    let changed_large = large_folder.build(&mut engines, updates, Some("small"));
    let commit = in_turn(&mut engines, updates, builds::commit);

    let seconds = idle.as_secs();
    let gone = large * churn.rounds();
    table::print(&[
        Row::new("five new services, until the site answers", Unit::Seconds, deployed),
        Row::new("one changed service, until it answers", Unit::Seconds, redeployed),
        Row::new("a changed line of two built services, until the site answers", Unit::Seconds, rebuilt),
        Row::new(format!("pull of {pulled} MB, until it has run"), Unit::Seconds, pull),
        Row::new(format!("`docker load` of {pulled} MB"), Unit::Seconds, load),
        Row::new("1 replica, create to running", Unit::Seconds, one).above(floor_one),
        Row::new("10 replicas, create to running", Unit::Seconds, ten).above(floor_ten),
        Row::new(format!("{large} replicas, create to running"), Unit::Seconds, churn.up).above(floor_large),
        Row::new(format!("{large} replicas, removed"), Unit::Seconds, churn.removed),
        Row::new(format!("CPU a replica, in a start of {large}"), Unit::Seconds, churn.cpu),
        Row::new("`docker run --rm`", Unit::Seconds, run).above(floor_run),
        Row::new("`docker ps`, no containers", Unit::Seconds, client),
        Row::new(format!("{mebibytes} MiB into `docker exec`"), Unit::Seconds, input),
        Row::new(format!("{mebibytes} MiB out of `docker exec`"), Unit::Seconds, output),
        Row::new("rolling update of 10 replicas, one at a time", Unit::Seconds, update),
        Row::new("`POST /services/create`, one client", Unit::Seconds, create),
        Row::new(format!("{services} times `POST /services/create`, 16 clients"), Unit::Seconds, create_many),
        Row::new(format!("`GET /tasks`, {tasks} tasks"), Unit::Seconds, list),
        Row::new("build of 20 steps", Unit::Seconds, cold),
        Row::new("the same, nothing changed", Unit::Seconds, cached),
        Row::new("the same, the last file changed", Unit::Seconds, changed),
        Row::new(format!("build with {mebibytes} MiB of files"), Unit::Seconds, first_large),
        Row::new("the same, one small file changed", Unit::Seconds, changed_large),
        Row::new(format!("`docker commit` of {mebibytes} MiB"), Unit::Seconds, commit),
        Row::new("memory, idle", Unit::Bytes, idle_memory),
        Row::new("of that anonymous", Unit::Bytes, idle_anonymous),
        Row::new(format!("memory, {large} tasks"), Unit::Bytes, churn.memory),
        Row::new(format!("memory, {seconds} s after {gone} tasks came and went"), Unit::Bytes, memory_after),
        Row::new("of that anonymous", Unit::Bytes, anonymous_after),
        Row::new(format!("CPU of an idle manager in {seconds} s"), Unit::Seconds, idle_cpu),
    ]);
}

/// Progress, beside the table on standard output.
fn say(what: &str) {
    eprintln!("{what}");
}

/// Measures one engine after the other, so many times.
fn in_turn<T>(engines: &mut [Engine; 2], runs: usize, mut measure: impl FnMut(&mut Engine) -> T) -> Pair<T> {
    let mut values = [Vec::new(), Vec::new()];
    for _ in 0..runs {
        for (engine, values) in engines.iter_mut().zip(&mut values) {
            values.push(measure(engine));
        }
    }
    values
}

/// Separates the two figures that each run has measured.
fn apart(both: &Pair<[f64; 2]>) -> [Pair; 2] {
    [0, 1].map(|figure| both.each_ref().map(|runs| runs.iter().map(|run| run[figure]).collect()))
}

fn starts(engines: &mut [Engine; 2], replicas: usize, runs: usize) -> Pair {
    in_turn(engines, runs, |engine| {
        let (service, took) = engine.start(replicas);
        engine.remove(&service);
        sleep(PAUSE / 4);
        took
    })
}

fn after_pause(measure: impl FnOnce() -> f64) -> f64 {
    sleep(PAUSE / 4);
    measure()
}

fn memory(engines: &[Engine; 2]) -> Pair {
    engines.each_ref().map(|engine| vec![engine.group.memory()])
}

fn anonymous_memory(engines: &[Engine; 2]) -> Pair {
    engines.each_ref().map(|engine| vec![engine.group.anonymous_memory()])
}

/// Seconds of processor time that both take while nobody asks them anything.
fn cpu_while(engines: &[Engine; 2], time: Duration) -> Pair {
    let before = engines.each_ref().map(|engine| engine.group.cpu());
    sleep(time);
    let after = engines.each_ref().map(|engine| engine.group.cpu());
    [vec![after[0] - before[0]], vec![after[1] - before[1]]]
}

/// Large services that come and go.
#[derive(Default)]
struct Churn {
    up: Pair,
    cpu: Pair,
    memory: Pair,
    removed: Pair,
}

impl Churn {
    fn rounds(&self) -> usize {
        self.up[0].len()
    }

    fn round(&mut self, engines: &mut [Engine; 2], replicas: usize) {
        let mut services: Vec<Service> = Vec::new();
        for (side, engine) in engines.iter_mut().enumerate() {
            let before = engine.group.cpu();
            let (service, took) = engine.start(replicas);
            self.cpu[side].push((engine.group.cpu() - before) / replicas as f64);
            self.up[side].push(took);
            services.push(service);
            sleep(PAUSE);
        }
        if self.memory[0].is_empty() {
            sleep(SETTLE);
            self.memory = memory(engines);
        }
        for (side, engine) in engines.iter_mut().enumerate() {
            self.removed[side].push(engine.remove(&services[side]));
            sleep(PAUSE);
        }
    }
}
