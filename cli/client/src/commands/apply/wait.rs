//! Waits until services have converged, and shows their progress.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::{Context, bail};
use bytes::Bytes;
use futures_util::TryStreamExt;
use http::Method;
use indicatif::{MultiProgress, ProgressBar, ProgressDrawTarget, ProgressStyle};
use serde::Serialize;
use skep_docker_json::types::service::Service;
use skep_docker_json::types::task::Task;
use skep_manifest::stack::STACK_LABEL;
use skep_proto::labels::DEPENDS_ON_LABEL;
use skep_proto::model::finding::Subject;
use skep_proto::model::top::Top;
use skep_proto::model::{dependency, route};
use skep_proto::text::printable;
use tokio::time::Instant;

use super::interrupt::Interrupt;
use crate::client::output;
use crate::client::{Client, whole};
use crate::commands::filters;
use crate::commands::service::outcome;

pub const POLL: Duration = Duration::from_millis(200);
/// How long a service must stay converged, as with Docker's client.
const STABLE: Duration = Duration::from_secs(5);
/// Services named in one request: the request line may have 64 KiB, and each service takes 40 bytes.
const SERVICES_PER_REQUEST: usize = 500;
/// How long the cluster may be unreachable.
pub const UNREACHABLE_TIMEOUT: Duration = Duration::from_secs(20);
/// Lines shown of the log of a failed task.
const LOG_LINES: usize = 10;

/// Characters shown of the last log line, while waiting.
const MAX_LINE_CHARS: usize = 200;
/// Tasks whose logs are fetched while waiting.
const MAX_LOGS: usize = 100;

/// How progress is shown.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Show {
    /// Bars on a terminal, else lines.
    Text,
    /// JSON lines on standard output.
    Json,
    Nothing,
}

/// The state of one service.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ServiceProgress {
    name: String,
    wanted: usize,
    ready: usize,
    is_job: bool,
    /// A job with a schedule, which decides when it runs: it is not waited for.
    is_scheduled: bool,
    /// State of the update: `updating`, `paused`…
    update: String,
    update_message: String,
    /// The error of a task, or what the service waits for.
    trouble: String,
    /// Id of the task that failed last, unless another one runs in its slot.
    failed: String,
    /// After this time without a new task, the restart policy allows no further attempt.
    given_up: Option<Duration>,
    /// Tasks exit successfully, and are started again.
    restarts_after_success: bool,
    /// The names of the services that it depends on.
    dependencies: Vec<String>,
}

impl ServiceProgress {
    /// From the API's view of a service, and its tasks of the current spec.
    fn of(service: &Service, tasks: &[&Task]) -> Self {
        let is_job = service.spec.mode.is_job();
        let is_done = |task: &Task| task.status.state == "complete" && task.desired_state != "remove";
        let is_up = |task: &Task| task.desired_state == "running" && task.status.state == "running";
        let is_live = |task: &&&Task| ["running", "ready", "complete"].contains(&task.desired_state.as_str());
        let live: Vec<&&Task> = tasks.iter().filter(is_live).collect();
        // A task that has completed counts, too.
        let ready = tasks.iter().filter(|task| is_done(task) || (!is_job && is_up(task)));
        let slots: BTreeSet<_> = ready.map(|task| (task.slot, (task.slot == 0).then_some(&task.node_id))).collect();
        let failed = outcome::failed(tasks);
        let error = live.iter().rev().map(|task| task.status.err.clone()).find(|error| !error.is_empty());
        let waits =
            service.spec.labels.get(DEPENDS_ON_LABEL).filter(|_| live.iter().any(|task| task.desired_state == "ready"));
        let waits = waits.map(|others| format!("waits for {}", others.replace(',', ", ")));
        let update = service.update_status.as_ref().filter(|update| update.state == "updating");
        // Before its first task, an update waits for dependencies or runs its pre-deploy steps.
        let held = update.filter(|_| tasks.is_empty()).map(|update| update.message.clone());
        let starts = live.iter().any(|task| task.status.state == "starting");
        let route = route::of(&service.spec.labels).into_iter().find(|route| starts && route.redirect_to.is_empty());
        let unready = route.map(|route| format!("waits until it is healthy or listens on port {}", route.port));
        let dependencies = dependency::read(&service.spec.labels).unwrap_or_default();
        Self {
            dependencies: dependencies.into_iter().map(|dependency| dependency.service).collect(),
            name: service.spec.name.clone(),
            wanted: outcome::wanted(service, live.len()),
            ready: slots.len(),
            is_job,
            is_scheduled: outcome::is_scheduled(service),
            update: service.update_status.as_ref().map(|update| update.state.clone()).unwrap_or_default(),
            update_message: service.update_status.as_ref().map(|update| update.message.clone()).unwrap_or_default(),
            trouble: failed.map(outcome::end_of).or(error).or(waits).or(held).or(unready).unwrap_or_default(),
            failed: failed.map(|task| task.id.clone()).unwrap_or_default(),
            given_up: outcome::given_up(service, tasks),
            restarts_after_success: outcome::restarts_after_success(service, tasks),
        }
    }

    fn is_ready(&self) -> bool {
        if self.is_scheduled {
            return true;
        }
        self.ready >= self.wanted && !matches!(self.update.as_str(), "updating" | "rollback_started")
    }

    /// How its update failed, if it did.
    fn failure(&self) -> Option<String> {
        match self.update.as_str() {
            "paused" => Some(format!("the update is paused: {}", self.update_message)),
            "rollback_paused" => Some(format!("the update failed, and so did its rollback: {}", self.update_message)),
            "rollback_completed" => Some("the update failed and was rolled back".to_owned()),
            _ => None,
        }
    }

    fn line(&self) -> String {
        if self.is_scheduled {
            return format!("{}: {}", self.name, self.update_message);
        }
        let what = if self.is_job { "completed" } else { "running" };
        let trouble = if self.trouble.is_empty() { String::new() } else { format!(", {}", self.trouble) };
        format!("{}: {}/{} tasks {what}{trouble}", self.name, self.ready, self.wanted)
    }

    fn json(&self) -> String {
        #[derive(Serialize)]
        struct Line<'a> {
            message: &'a str,
            ready: usize,
            service: &'a str,
            update: &'a str,
            wanted: usize,
        }
        let Self { name, ready, wanted, update, trouble, .. } = self;
        let line = Line { message: trouble, ready: *ready, service: name, update, wanted: *wanted };
        serde_json::to_string(&line).expect("texts and numbers can be encoded")
    }
}

/// Waits until all services have been ready for five seconds. The inner error is an update that was paused or rolled back,
/// or the time limit, both with the error of the failed task; or a cluster that is unreachable for long.
///
/// # Errors
/// A signal.
pub async fn wait(
    client: &Client,
    stack: &str,
    services: &BTreeSet<String>,
    timeout: Duration,
    show: Show,
    interrupt: &mut Interrupt,
) -> anyhow::Result<anyhow::Result<()>> {
    let mut progress = Progress::new(show);
    let waited = async { Ok(until_ready(client, stack, services, timeout, &mut progress).await) };
    let stopped = || "stopped waiting; the cluster has all changes, and continues to apply them".to_owned();
    let ended = interrupt.or(waited, stopped).await;
    progress.end();
    ended
}

async fn until_ready(
    client: &Client,
    stack: &str,
    services: &BTreeSet<String>,
    timeout: Duration,
    progress: &mut Progress,
) -> anyhow::Result<()> {
    let (start, mut since) = (Instant::now(), BTreeMap::<String, Instant>::new());
    let (mut over, mut failure_logs) = (BTreeMap::<String, Instant>::new(), FailureLogs::default());
    let mut seen = start;
    loop {
        let began = Instant::now();
        let mut states = match fetch_progress(client, stack, services).await {
            Ok(states) => states,
            // An election or a restart of the daemon is short, and the cluster continues meanwhile.
            Err(_) if seen.elapsed() < UNREACHABLE_TIMEOUT => {
                tokio::time::sleep(POLL).await;
                continue;
            }
            Err(error) => return Err(error.context("the cluster has all changes, but cannot be reached")),
        };
        seen = Instant::now();
        // A removed service will never be ready.
        let present: BTreeSet<&String> = states.values().map(|state| &state.name).collect();
        if let Some(gone) = services.iter().find(|name| !present.contains(name)) {
            bail!("the service {gone} was removed while waiting for it");
        }
        failure_logs.add(client, &mut states).await;
        for (id, state) in &states {
            progress.report(state);
            match state.given_up.filter(|_| !state.is_ready()) {
                Some(time) if over.entry(id.clone()).or_insert_with(Instant::now).elapsed() >= time => {
                    let report = failure(client, id, &state.name).await;
                    bail!("service {}; its restart policy allows no further attempt{report}", state.line());
                }
                Some(_) => {}
                None => drop(over.remove(id)),
            }
            if let Some(how) = state.failure() {
                let is_cause = |other: &ServiceProgress| {
                    state.dependencies.contains(&other.name) && !other.failed.is_empty() && !other.is_ready()
                };
                match states.iter().find(|(_, other)| is_cause(other)) {
                    Some((id, other)) => {
                        let report = failure(client, id, &other.name).await;
                        bail!("service {}: {how}\nservice {}{report}", state.name, other.line());
                    }
                    None => bail!("service {}: {how}{}", state.name, failure(client, id, &state.name).await),
                }
            }
            // The time in which the cluster monitors an update counts.
            if state.is_ready() || (state.update == "updating" && state.ready >= state.wanted) {
                since.entry(id.clone()).or_insert_with(Instant::now);
            } else {
                since.remove(id);
            }
        }
        // A completed job stays complete.
        let is_stable = |(id, state): (&String, &ServiceProgress)| {
            state.is_ready() && since.get(id).is_some_and(|at| state.is_job || at.elapsed() >= STABLE)
        };
        if states.iter().all(is_stable) {
            progress.advise(states.values().filter(|state| state.restarts_after_success));
            return Ok(());
        }
        if !timeout.is_zero() && start.elapsed() >= timeout {
            let mut message = format!("not done after {} s; the cluster continues", timeout.as_secs());
            for (id, state) in states.iter().filter(|(_, state)| !state.is_ready()) {
                message.push_str(&format!("\nservice {}", state.line()));
                message.push_str(&failure(client, id, &state.name).await);
            }
            bail!("{message}");
        }
        // Reading a large stack costs the managers time: leave most of it for their work.
        tokio::time::sleep(POLL.max(began.elapsed() * 4)).await;
    }
}

/// The last log line of each failed task, fetched once.
#[derive(Default)]
struct FailureLogs(BTreeMap<String, String>);

impl FailureLogs {
    async fn add(&mut self, client: &Client, states: &mut BTreeMap<String, ServiceProgress>) {
        let of_failed = states.values_mut().filter(|state| !state.failed.is_empty() && !state.is_ready());
        for state in of_failed {
            if !self.0.contains_key(&state.failed) {
                // Do not wait for the logs of a large stack that fails as a whole.
                let asked = if self.0.len() < MAX_LOGS { log(client, &state.failed, 1).await } else { Ok(Vec::new()) };
                let line = asked.unwrap_or_default().pop().unwrap_or_default();
                self.0.insert(state.failed.clone(), line.trim().chars().take(MAX_LINE_CHARS).collect());
            }
            let line = self.0.get(&state.failed).filter(|line| !line.is_empty());
            state.trouble.extend(line.map(|line| format!(": {line}")));
        }
    }
}

/// The states of the services with these names, by id.
async fn fetch_progress(
    client: &Client,
    stack: &str,
    names: &BTreeSet<String>,
) -> anyhow::Result<BTreeMap<String, ServiceProgress>> {
    let query = filters(&[("label", &[format!("{STACK_LABEL}={stack}")])]);
    let mut found: Vec<Service> = client.get(&format!("/services?filters={query}")).await?;
    found.retain(|service| names.contains(&service.spec.name));
    let mut states = BTreeMap::new();
    for services in found.chunks(SERVICES_PER_REQUEST) {
        let ids: Vec<String> = services.iter().map(|service| service.id.clone()).collect();
        let query = filters(&[("service", &ids[..]), ("_up-to-date", &["true".to_owned()])]);
        let tasks: Vec<Task> = client.get(&format!("/tasks?filters={query}")).await?;
        let mut of_service: BTreeMap<&str, Vec<&Task>> = BTreeMap::new();
        tasks.iter().for_each(|task| of_service.entry(&task.service_id).or_default().push(task));
        for service in services {
            let tasks = of_service.get(service.id.as_str()).map(Vec::as_slice).unwrap_or_default();
            states.insert(service.id.clone(), ServiceProgress::of(service, tasks));
        }
    }
    Ok(states)
}

/// The error of the newest failed task, the last lines of its log, and what may help; empty when none failed.
async fn failure(client: &Client, service: &str, name: &str) -> String {
    let report = report(client, service).await.ok().flatten().unwrap_or_default();
    report + &advice(client, name).await.unwrap_or_default()
}

/// The commands that the dashboard suggests for a service.
async fn advice(client: &Client, name: &str) -> anyhow::Result<String> {
    let top: Top = client.clone().with_version(None).get("/skep/top").await?;
    let subject = Subject::Service(name.to_owned());
    let advice = top.findings.into_iter().filter(|finding| finding.subject == subject).flat_map(|f| f.advice);
    let with_command = advice.filter(|advice| !advice.command.is_empty());
    Ok(with_command.map(|advice| format!("\n  {}: {}", advice.text, advice.command)).collect())
}

async fn report(client: &Client, service: &str) -> anyhow::Result<Option<String>> {
    let query = filters(&[("service", &[service.to_owned()])]);
    let tasks: Vec<Task> = client.get(&format!("/tasks?filters={query}")).await?;
    let Some(Task { id, status, .. }) = outcome::newest_failed(tasks.iter()) else { return Ok(None) };
    let mut report = format!("\n  task {id} {}: {}", status.state, status.err);
    if let Ok(lines) = log(client, id, LOG_LINES).await
        && !lines.is_empty()
    {
        report.push_str("\n  the last lines of its log:");
        lines.iter().for_each(|line| report.push_str(&format!("\n    {line}")));
    }
    Ok(Some(report))
}

/// The last lines of a task's log. With a time limit, because its node may be down.
async fn log(client: &Client, task: &str, limit: usize) -> anyhow::Result<Vec<String>> {
    let read = async {
        let path = format!("/tasks/{task}/logs?stdout=true&stderr=true&tail={limit}");
        let response = client.open(Method::GET, &path, &[], whole(Bytes::new())).await?;
        let pieces = output::of_body(response).map_ok(|piece| piece.bytes.to_vec());
        let bytes = pieces.try_concat().await.context("reading the log")?;
        let text = String::from_utf8_lossy(&bytes);
        let lines: Vec<String> = text.lines().map(str::to_owned).collect();
        Ok(lines[lines.len().saturating_sub(limit)..].to_vec())
    };
    tokio::time::timeout(Duration::from_secs(5), read).await.context("the node does not answer")?
}

/// Shows the state of each service when it changes.
struct Progress {
    show: Show,
    /// `None` without a terminal that supports bars.
    bars: Option<(MultiProgress, BTreeMap<String, ProgressBar>)>,
    reported: BTreeMap<String, String>,
}

impl Progress {
    fn new(show: Show) -> Self {
        // A terminal without cursor control (`TERM` is `dumb` or not set) gets lines.
        let live = show == Show::Text && !ProgressDrawTarget::stderr().is_hidden();
        Self { show, bars: live.then(|| (MultiProgress::new(), BTreeMap::new())), reported: BTreeMap::new() }
    }

    fn report(&mut self, state: &ServiceProgress) {
        let line = if self.show == Show::Json { state.json() } else { printable(&state.line()).into_owned() };
        if self.reported.get(&state.name) == Some(&line) {
            return;
        }
        if let Some((all, bars)) = &mut self.bars {
            let bar = bars.entry(state.name.clone()).or_insert_with(|| {
                let style = ProgressStyle::with_template("{prefix} [{bar:30}] {pos}/{len} {msg}")
                    .expect("the template is ours");
                all.add(ProgressBar::new(1)).with_style(style).with_prefix(state.name.clone())
            });
            bar.set_length(state.wanted as u64);
            bar.set_position(state.ready as u64);
            bar.set_message(printable(&state.trouble).into_owned());
        } else if self.show == Show::Json {
            println!("{line}");
        } else if self.show == Show::Text {
            eprintln!("{line}");
        }
        self.reported.insert(state.name.clone(), line);
    }

    /// Prints hints on services that run as specified, but probably not as intended.
    fn advise<'a>(&mut self, states: impl Iterator<Item = &'a ServiceProgress>) {
        self.end();
        for ServiceProgress { name, .. } in states.filter(|_| self.show == Show::Text) {
            eprintln!(
                "note: {name} exits by itself, and is started again each time; use restart: \"no\" to run it once"
            );
        }
    }

    fn end(&mut self) {
        if let Some((_, bars)) = &self.bars {
            bars.values().for_each(ProgressBar::abandon);
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;

    fn task(desired: &str, state: &str, slot: u64, error: &str) -> Task {
        from_value(json!({"DesiredState": desired, "Slot": slot, "Status": {"State": state, "Err": error}})).unwrap()
    }

    macro_rules! service {
        ($($json:tt)+) => { from_value::<Service>(json!($($json)+)).unwrap() };
    }

    #[test]
    fn a_service_is_ready_when_all_its_tasks_run_or_have_completed() {
        let service = service!({"Spec": {"Name": "web", "Mode": {"Replicated": {"Replicas": 2}}}});
        let (up, done) = (task("running", "running", 1, ""), task("running", "complete", 2, ""));
        let failed = task("shutdown", "failed", 2, "no such file");
        assert!(ServiceProgress::of(&service, &[&up, &done]).is_ready());
        let half = ServiceProgress::of(&service, &[&up, &failed, &task("running", "starting", 2, "")]);
        assert_eq!((half.is_ready(), half.line().as_str()), (false, "web: 1/2 tasks running, no such file"));
        let updating = service!({"Spec": service.spec, "UpdateStatus": {"State": "updating"}});
        assert!(!ServiceProgress::of(&updating, &[&up, &done]).is_ready());
        let job = service!({"Spec": {"Name": "job", "Mode": {"ReplicatedJob": {"TotalCompletions": 1}}}});
        assert!(!ServiceProgress::of(&job, &[&up]).is_ready() && ServiceProgress::of(&job, &[&done]).is_ready());
    }

    #[test]
    fn a_job_with_a_schedule_is_not_waited_for() {
        let spec = json!({"Name": "night", "Mode": {"ReplicatedJob": {"TotalCompletions": 1}}, "Labels": {"skep.schedule": "@daily"}});
        let update = json!({"State": "completed", "Message": "runs by its schedule, next at 2026-11-22T00:00:00Z"});
        let state = ServiceProgress::of(&service!({"Spec": spec, "UpdateStatus": update}), &[]);
        assert!(state.is_ready() && state.failure().is_none());
        assert_eq!(state.line(), "night: runs by its schedule, next at 2026-11-22T00:00:00Z");
    }

    #[test]
    fn the_dependencies_that_a_service_waits_for_are_shown() {
        let spec = json!({"Name": "web", "Mode": {"Replicated": {"Replicas": 1}}, "Labels": {"skep.depends-on": "db:service_healthy"}});
        let state = ServiceProgress::of(&service!({"Spec": spec}), &[&task("ready", "ready", 1, "")]);
        assert_eq!(state.line(), "web: 0/1 tasks running, waits for db:service_healthy");
    }
}
