//! Watches a release until the leader gives its verdict, and shows the progress of its services.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context, bail};
use bytes::Bytes;
use futures_util::TryStreamExt;
use http::Method;
use indicatif::{MultiProgress, ProgressBar, ProgressDrawTarget, ProgressStyle};
use serde_json::json;
use skep_docker_json::types::task::Task;
use skep_proto::model::finding::Subject;
use skep_proto::model::history::Failures;
use skep_proto::model::stack::release::State;
use skep_proto::model::stack::wanted::Wanted;
use skep_proto::model::top::Top;
use skep_proto::text::printable;
use skep_stack::release::{ReleaseStatus, ServiceStatus};
use tokio::time::Instant;

use super::{cluster, hints};
use crate::client::{Client, encode, output, whole};

pub const POLL: Duration = Duration::from_millis(200);
/// The pause between two requests is a tenth of the time so far, from this to [`POLL`].
const FIRST_POLL: Duration = Duration::from_millis(20);
/// How long the cluster may be unreachable.
pub const UNREACHABLE_TIMEOUT: Duration = Duration::from_secs(20);
/// Lines shown of the log of a failed task.
const LOG_LINES: usize = 10;

/// Characters shown of the last log line, while waiting.
const MAX_LINE_CHARS: usize = 200;
/// Services whose logs are fetched while waiting.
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

/// What `--wait` waits for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum Until {
    /// The verdict on the release
    #[value(name = "true")]
    Verdict,
    /// The new version serves; the cluster still watches it
    Ready,
    /// The services are written
    #[value(name = "false")]
    Written,
}

/// # Errors
/// A release that has failed or is superseded, the time limit, and a cluster that is unreachable for long.
pub async fn wait(
    client: &Client,
    wanted: &Wanted,
    mut number: u64,
    until: Until,
    timeout: Duration,
    show: Show,
) -> anyhow::Result<()> {
    let stack = &wanted.name;
    let mut progress = Progress::new(show);
    let mut logs = FailureLogs { wanted, by_task: BTreeMap::new() };
    let start = Instant::now();
    let mut was_serving = false;
    let mut answered = start;
    loop {
        let began = Instant::now();
        let ReleaseStatus { state, is_serving, mut services } = match cluster::release(client, stack, number).await {
            Ok(status) => status,
            // An election or a restart of the daemon is short.
            Err(_) if answered.elapsed() < UNREACHABLE_TIMEOUT => {
                tokio::time::sleep(POLL).await;
                continue;
            }
            Err(error) => return Err(error.context("the cluster has all changes, but cannot be reached")),
        };
        answered = Instant::now();
        logs.add(client, &mut services).await;
        if matches!(state, State::Running | State::Succeeded | State::Failed(_)) {
            services.iter().for_each(|service| progress.report(service));
        }
        match state {
            State::Running if is_serving && until == Until::Ready => {
                progress.say(&format!(
                    "stack {stack}: the new version serves; `skep stack history {stack}` will have the verdict"
                ));
                return Ok(());
            }
            State::Running if is_serving && !was_serving && !services.is_empty() => {
                progress.say(&format!("stack {stack}: the new version serves; watching that it stays up"));
                was_serving = true;
            }
            State::Running => {}
            State::Undoing(failure) => {
                // Now, since the undo may remove the task.
                logs.report(client, failure.task.as_deref()).await;
                progress.say(&format!("stack {stack}: undoing the release: {}", printable(&failure.to_string())));
            }
            State::Succeeded => {
                for ServiceStatus { name, .. } in services.iter().filter(|service| service.restarts_after_success) {
                    progress.say(&format!("note: {name} exits by itself, and is started again each time; use restart: \"no\" to run it once"));
                }
                progress.finish();
                progress.say(&format!("stack {stack}: the release has succeeded"));
                hints::addresses(wanted).iter().for_each(|line| progress.say(&format!("  {}", printable(line))));
                return Ok(());
            }
            // The later release has the stored variables too.
            State::Superseded { by_revision, .. } if wanted.is_amendment && by_revision > number => {
                number = by_revision
            }
            State::Superseded { by_revision, .. } => {
                bail!("another apply (revision {by_revision}) replaced this release while waiting for it")
            }
            State::Undone(failure) | State::Failed(failure) => {
                let mut report = logs.report(client, failure.task.as_deref()).await;
                if report.lines.is_empty()
                    && let Some(task) = &failure.task
                {
                    report.lines = recorded_lines(client, &failure.service, task).await.unwrap_or_default();
                    report = report.without_stored_values(wanted);
                }
                let advice = advice(client, &failure.service).await.unwrap_or_default();
                let advice = hints::about_owners(wanted, &failure.service, &report.lines).unwrap_or_default() + &advice;
                let undo: String = failure.outcome(stack).iter().map(|line| format!("\n{line}")).collect();
                bail!("{failure}{report}{advice}{undo}");
            }
        }
        if !timeout.is_zero() && start.elapsed() >= timeout {
            let mut message = format!("not done after {} s; the cluster continues", timeout.as_secs());
            for service in services.iter().filter(|service| !service.is_ready()) {
                let report = logs.report(client, service.failed.as_deref()).await;
                let advice = advice(client, &service.name).await.unwrap_or_default();
                message.push_str(&format!("\nservice {}: {}{report}{advice}", service.name, service.summary()));
            }
            bail!("{message}");
        }
        // Reading a large stack costs the managers time: leave most of it for their work.
        tokio::time::sleep((start.elapsed() / 10).clamp(FIRST_POLL, POLL).max((answered - began) * 4)).await;
    }
}

/// How a task has ended, and the last lines of its log.
#[derive(Clone, Default)]
struct Report {
    end: Option<String>,
    lines: Vec<String>,
}

impl Report {
    fn without_stored_values(mut self, wanted: &Wanted) -> Self {
        for text in self.end.iter_mut().chain(&mut self.lines) {
            *text = skep_stack::without_stored_values(text, wanted);
        }
        self
    }
}

impl std::fmt::Display for Report {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        if let Some(end) = &self.end {
            write!(f, "\n  {end}")?;
        }
        if !self.lines.is_empty() {
            f.write_str("\n  the last lines of its log:")?;
        }
        self.lines.iter().try_for_each(|line| write!(f, "\n    {line}"))
    }
}

/// The reports of failed tasks, each fetched once.
struct FailureLogs<'a> {
    wanted: &'a Wanted,
    by_task: BTreeMap<String, Report>,
}

impl FailureLogs<'_> {
    async fn add(&mut self, client: &Client, services: &mut [ServiceStatus]) {
        // Do not wait for the logs of a large stack that fails as a whole.
        for service in
            services.iter_mut().filter(|service| service.failed.is_some() && !service.is_ready()).take(MAX_LOGS)
        {
            let report = self.report(client, service.failed.as_deref()).await;
            if let Some(line) = report.lines.last().map(|line| line.trim()).filter(|line| !line.is_empty()) {
                service.trouble.extend(": ".chars().chain(line.chars().take(MAX_LINE_CHARS)));
            }
        }
    }

    async fn report(&mut self, client: &Client, task: Option<&str>) -> Report {
        let Some(id) = task else { return Report::default() };
        if !self.by_task.contains_key(id) {
            let task = client.get::<Task>(&format!("/tasks/{id}")).await.ok();
            let end = task.map(|Task { status, .. }| format!("task {id} {}: {}", status.state, status.err));
            let lines = log(client, id, LOG_LINES).await.unwrap_or_default();
            let report = Report { end, lines }.without_stored_values(self.wanted);
            self.by_task.insert(id.to_owned(), report);
        }
        self.by_task[id].clone()
    }
}

/// What nodes have kept of the last failure of a task, which an undo may have removed.
async fn recorded_lines(client: &Client, service: &str, task: &str) -> anyhow::Result<Vec<String>> {
    let found: Failures =
        client.clone().with_version(None).get(&format!("/skep/failures?service={}", encode(service))).await?;
    let own = found.failures.into_iter().filter(|failure| failure.origin.task_id == task);
    let lines = own.max_by_key(|failure| failure.at).map(|failure| failure.lines).unwrap_or_default();
    Ok(lines[lines.len().saturating_sub(LOG_LINES)..].iter().map(|line| line.trim_end().to_owned()).collect())
}

/// The commands that the dashboard suggests for a service.
async fn advice(client: &Client, name: &str) -> anyhow::Result<String> {
    let top: Top = client.clone().with_version(None).get("/skep/top").await?;
    let subject = Subject::Service(name.to_owned());
    let advice = top.findings.into_iter().filter(|finding| finding.subject == subject).flat_map(|f| f.advice);
    let mut said = std::collections::BTreeSet::new();
    let with_command = advice.filter(|advice| !advice.command.is_empty() && said.insert(advice.command.clone()));
    Ok(with_command.map(|advice| format!("\n  {}: {}", advice.text, advice.command)).collect())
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
    last_said: String,
}

impl Progress {
    fn new(show: Show) -> Self {
        // A terminal without cursor control (`TERM` is `dumb` or not set) gets lines.
        let live = show == Show::Text && !ProgressDrawTarget::stderr().is_hidden();
        Self {
            show,
            bars: live.then(|| (MultiProgress::new(), BTreeMap::new())),
            reported: BTreeMap::new(),
            last_said: String::new(),
        }
    }

    fn report(&mut self, state: &ServiceStatus) {
        let ServiceStatus { name, ready, wanted, update, trouble, .. } = state;
        let line = match self.show {
            Show::Json => {
                json!({"message": trouble, "ready": ready, "service": name, "update": update, "wanted": wanted})
                    .to_string()
            }
            Show::Text | Show::Nothing => printable(&format!("{name}: {}", state.summary())).into_owned(),
        };
        if self.reported.get(&state.name) == Some(&line) {
            return;
        }
        if let Some((all, bars)) = &mut self.bars {
            let bar = bars.entry(state.name.clone()).or_insert_with(|| {
                let style = ProgressStyle::with_template("{prefix} [{bar:30}] {pos}/{len} {msg}")
                    .expect("the template is ours");
                all.add(ProgressBar::new(1)).with_style(style).with_prefix(state.name.clone())
            });
            bar.set_length(state.wanted);
            bar.set_position(state.ready);
            bar.set_message(printable(&state.trouble).into_owned());
        } else if self.show == Show::Json {
            println!("{line}");
        } else if self.show == Show::Text {
            eprintln!("{line}");
        }
        self.reported.insert(state.name.clone(), line);
    }

    /// Leaves the bars as they are, so that further lines come below them.
    fn finish(&mut self) {
        let Some((_, bars)) = self.bars.take() else { return };
        bars.values().for_each(ProgressBar::abandon);
        if !bars.is_empty() {
            // The cursor is at the end of the last bar.
            eprintln!();
        }
    }

    /// Prints a line for people, but not twice in a row.
    fn say(&mut self, line: &str) {
        if self.show != Show::Text || self.last_said == line {
            return;
        }
        line.clone_into(&mut self.last_said);
        match &self.bars {
            Some((all, _)) => all.suspend(|| eprintln!("{line}")),
            None => eprintln!("{line}"),
        }
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        self.finish();
    }
}
