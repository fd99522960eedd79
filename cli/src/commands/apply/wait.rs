//! Waits until services have converged, and shows their progress.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context, bail};
use bytes::Bytes;
use http::Method;
use indicatif::{MultiProgress, ProgressBar, ProgressDrawTarget, ProgressStyle};
use serde_json::{Value, json};
use skep_proto::labels::{DEPENDS_ON_LABEL, SCHEDULE_LABEL};
use skep_proto::model::finding::Subject;
use skep_proto::model::top::Top;
use skep_proto::text::printable;
use tokio::time::Instant;

use super::interrupt::Interrupt;
use crate::client::output::Demultiplexer;
use crate::client::{Client, collect, whole};
use crate::commands::service::outcome;
use crate::commands::{filters, text};

const POLL: Duration = Duration::from_millis(200);
/// How long a service must stay converged, as with Docker's client.
const STABLE: Duration = Duration::from_secs(5);
/// Services named in one request: the request line may have 64 KiB, and each service takes 40 bytes.
const SERVICES_PER_REQUEST: usize = 500;
/// How long the cluster may be unreachable.
const UNREACHABLE_TIMEOUT: Duration = Duration::from_secs(20);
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
}

impl ServiceProgress {
    /// From the API's view of a service, and its tasks of the current spec.
    fn of(service: &Value, tasks: &[&Value]) -> Self {
        let mode = &service["Spec"]["Mode"];
        let is_job = mode["ReplicatedJob"].is_object() || mode["GlobalJob"].is_object();
        let is_scheduled = is_job && service["Spec"]["Labels"][SCHEDULE_LABEL].is_string();
        let is_done = |t: &&&Value| t["Status"]["State"] == "complete" && t["DesiredState"] != "remove";
        let is_up = |t: &&&Value| t["DesiredState"] == "running" && t["Status"]["State"] == "running";
        let live: Vec<&&Value> = tasks
            .iter()
            .filter(|t| ["running", "ready", "complete"].contains(&t["DesiredState"].as_str().unwrap_or_default()))
            .collect();
        let counted = mode["Replicated"]["Replicas"].as_u64().or(mode["ReplicatedJob"]["TotalCompletions"].as_u64());
        // A task that has completed counts, too.
        let slots: std::collections::BTreeSet<String> = tasks
            .iter()
            .filter(|t| is_done(t) || (!is_job && is_up(t)))
            .map(|t| format!("{}/{}", t["Slot"], if t["Slot"].is_null() { text(&t["NodeID"]) } else { String::new() }))
            .collect();
        let error_of = |t: &&&Value| t["Status"]["Err"].as_str().filter(|e| !e.is_empty()).map(str::to_owned);
        let failed = outcome::failed(tasks);
        let error = live.iter().rev().find_map(error_of).filter(|_| failed.is_none());
        let error = error.or_else(|| failed.map(outcome::end_of));
        let waits = text(&service["Spec"]["Labels"][DEPENDS_ON_LABEL]);
        let is_waiting = !waits.is_empty() && live.iter().any(|t| t["DesiredState"] == "ready");
        let waits = is_waiting.then(|| format!("waits for {}", waits.replace(',', ", ")));
        Self {
            name: text(&service["Spec"]["Name"]),
            wanted: counted.map_or(live.len().max(1), |n| usize::try_from(n).unwrap_or(usize::MAX)),
            ready: slots.len(),
            is_job,
            is_scheduled,
            update: text(&service["UpdateStatus"]["State"]),
            update_message: text(&service["UpdateStatus"]["Message"]),
            trouble: error.or(waits).unwrap_or_default(),
            failed: failed.map(|task| text(&task["ID"])).unwrap_or_default(),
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

    fn json(&self) -> Value {
        json!({
            "service": self.name, "ready": self.ready, "wanted": self.wanted, "update": self.update, "message": self.trouble,
        })
    }
}

/// Waits until all services have been ready for five seconds. The inner error is an update that was paused or rolled back,
/// or the time limit, both with the error of the failed task; or a cluster that is unreachable for long.
///
/// # Errors
/// A signal.
pub async fn wait(
    client: &Client,
    services: &[String],
    timeout: Duration,
    show: Show,
    interrupt: &mut Interrupt,
) -> anyhow::Result<anyhow::Result<()>> {
    let mut progress = Progress::new(show);
    let waited = async { Ok(until_ready(client, services, timeout, &mut progress).await) };
    let stopped = || "stopped waiting; the cluster has all changes, and continues to apply them".to_owned();
    let ended = interrupt.or(waited, stopped).await;
    progress.end();
    ended
}

async fn until_ready(
    client: &Client,
    services: &[String],
    timeout: Duration,
    progress: &mut Progress,
) -> anyhow::Result<()> {
    let (start, mut since) = (Instant::now(), BTreeMap::<String, Instant>::new());
    let (mut over, mut failure_logs) = (BTreeMap::<String, Instant>::new(), FailureLogs::default());
    let mut seen = start;
    loop {
        let began = Instant::now();
        let mut states = match fetch_progress(client, services).await {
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
        if let Some(gone) = services.iter().find(|id| !states.contains_key(*id)) {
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
                bail!("service {}: {how}{}", state.name, failure(client, id, &state.name).await);
            }
            if state.is_ready() {
                since.entry(id.clone()).or_insert_with(Instant::now);
            } else {
                since.remove(id);
            }
        }
        // A completed job stays complete.
        let is_stable = |(id, state): (&String, &ServiceProgress)| {
            since.get(id).is_some_and(|at| state.is_job || at.elapsed() >= STABLE)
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

async fn fetch_progress(client: &Client, services: &[String]) -> anyhow::Result<BTreeMap<String, ServiceProgress>> {
    let mut states = BTreeMap::new();
    for services in services.chunks(SERVICES_PER_REQUEST) {
        let found: Vec<Value> = client.get(&format!("/services?filters={}", filters(&[("id", services)]))).await?;
        let query = filters(&[("service", services), ("_up-to-date", &["true".to_owned()])]);
        let tasks: Vec<Value> = client.get(&format!("/tasks?filters={query}")).await?;
        let mut of_service: BTreeMap<&str, Vec<&Value>> = BTreeMap::new();
        for task in &tasks {
            of_service.entry(task["ServiceID"].as_str().unwrap_or_default()).or_default().push(task);
        }
        for service in &found {
            let id = text(&service["ID"]);
            let tasks = of_service.get(id.as_str()).map(Vec::as_slice).unwrap_or_default();
            let state = ServiceProgress::of(service, tasks);
            states.insert(id, state);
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
    let tasks: Vec<Value> = client.get(&format!("/tasks?filters={query}")).await?;
    let has_failed = |t: &&Value| ["failed", "rejected"].contains(&t["Status"]["State"].as_str().unwrap_or_default());
    let Some(task) = tasks.iter().filter(has_failed).max_by_key(|t| text(&t["Status"]["Timestamp"])) else {
        return Ok(None);
    };
    let id = text(&task["ID"]);
    let mut report = format!("\n  task {} {}: {}", id, text(&task["Status"]["State"]), text(&task["Status"]["Err"]));
    if let Ok(lines) = log(client, &id, LOG_LINES).await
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
        let mut streams = Demultiplexer::of(&response);
        let body = collect(response).await.context("reading the log")?;
        let pieces = streams.feed(&body)?;
        let bytes: Vec<u8> = pieces.into_iter().flat_map(|(_, piece)| piece).collect();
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
        let line =
            if self.show == Show::Json { state.json().to_string() } else { printable(&state.line()).into_owned() };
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
    use super::*;

    fn task(desired: &str, state: &str, slot: u64, error: &str) -> Value {
        json!({"DesiredState": desired, "Slot": slot, "Status": {"State": state, "Err": error}})
    }

    #[test]
    fn a_service_is_ready_when_all_its_tasks_run_or_have_completed() {
        let service = json!({"Spec": {"Name": "web", "Mode": {"Replicated": {"Replicas": 2}}}});
        let (up, done) = (task("running", "running", 1, ""), task("running", "complete", 2, ""));
        let failed = task("shutdown", "failed", 2, "no such file");
        assert!(ServiceProgress::of(&service, &[&up, &done]).is_ready());
        let half = ServiceProgress::of(&service, &[&up, &failed, &task("running", "starting", 2, "")]);
        assert_eq!((half.is_ready(), half.line().as_str()), (false, "web: 1/2 tasks running, no such file"));
        let updating = json!({"Spec": service["Spec"], "UpdateStatus": {"State": "updating"}});
        assert!(!ServiceProgress::of(&updating, &[&up, &done]).is_ready());
        let job = json!({"Spec": {"Name": "job", "Mode": {"ReplicatedJob": {"TotalCompletions": 1}}}});
        assert!(!ServiceProgress::of(&job, &[&up]).is_ready() && ServiceProgress::of(&job, &[&done]).is_ready());
    }

    #[test]
    fn a_job_with_a_schedule_is_not_waited_for() {
        let spec = json!({"Name": "night", "Mode": {"ReplicatedJob": {"TotalCompletions": 1}}, "Labels": {"skep.schedule": "@daily"}});
        let update = json!({"State": "completed", "Message": "runs by its schedule, next at 2026-11-22T00:00:00Z"});
        let state = ServiceProgress::of(&json!({"Spec": spec, "UpdateStatus": update}), &[]);
        assert!(state.is_ready() && state.failure().is_none());
        assert_eq!(state.line(), "night: runs by its schedule, next at 2026-11-22T00:00:00Z");
    }

    #[test]
    fn the_dependencies_that_a_service_waits_for_are_shown() {
        let spec = json!({"Name": "web", "Mode": {"Replicated": {"Replicas": 1}}, "Labels": {"skep.depends-on": "db:service_healthy"}});
        let state = ServiceProgress::of(&json!({"Spec": spec}), &[&task("ready", "ready", 1, "")]);
        assert_eq!(state.line(), "web: 0/1 tasks running, waits for db:service_healthy");
    }
}
