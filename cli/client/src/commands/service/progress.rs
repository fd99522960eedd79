//! Waits until a service has converged, and shows its progress.

use std::io::IsTerminal;
use std::time::Duration;

use anyhow::bail;
use clap::Args;
use indicatif::{ProgressBar, ProgressStyle};
use skep_docker_json::types::service::Service;
use skep_docker_json::types::task::Task;
use tokio::time::Instant;

use crate::client::Client;
use crate::commands::filters;

use super::outcome;

const POLL: Duration = Duration::from_millis(100);
/// How long a service must stay converged, as with Docker's client.
const STABLE: Duration = Duration::from_secs(5);
const FAILED_UPDATE: [&str; 3] = ["paused", "rollback_paused", "rollback_completed"];
const FAILED_ROLLBACK: [&str; 2] = ["paused", "rollback_paused"];

/// Flags for waiting until a service has converged.
#[derive(Debug, Default, Args)]
pub struct WaitFlags {
    /// Do not wait until the service has converged
    #[arg(short, long)]
    detach: bool,
    /// Show no progress
    #[arg(short, long)]
    quiet: bool,
}

impl WaitFlags {
    /// Waits, unless `--detach` is given.
    ///
    /// # Errors
    /// As [`wait_until_converged`].
    pub async fn until_converged(&self, client: &Client, service: &str) -> anyhow::Result<()> {
        self.wait(client, service, &FAILED_UPDATE).await
    }

    pub async fn until_rolled_back(&self, client: &Client, service: &str) -> anyhow::Result<()> {
        self.wait(client, service, &FAILED_ROLLBACK).await
    }

    async fn wait(&self, client: &Client, service: &str, failures: &[&str]) -> anyhow::Result<()> {
        if self.detach {
            return Ok(());
        }
        wait(client, service, failures, !self.quiet && std::io::stderr().is_terminal()).await
    }
}

struct ServiceProgress {
    name: String,
    wanted: usize,
    running: usize,
    /// The error of a task.
    trouble: Option<String>,
    update: Option<String>,
    is_job: bool,
    /// After this time without a new task, the restart policy allows no further attempt.
    given_up: Option<Duration>,
    /// Message of a job with a schedule, which decides when it runs: it is not waited for.
    schedule: Option<String>,
}

/// Waits until the desired number of tasks of the current spec have been running for five seconds, or, for a job, have
/// completed. Does not wait for a job with a schedule.
///
/// # Errors
/// When the update was paused or rolled back, or the restart policy allows no further attempt.
pub async fn wait_until_converged(client: &Client, service: &str) -> anyhow::Result<()> {
    wait(client, service, &FAILED_UPDATE, std::io::stderr().is_terminal()).await
}

async fn wait(client: &Client, service: &str, failures: &[&str], shown: bool) -> anyhow::Result<()> {
    let bar = if shown { ProgressBar::new(1) } else { ProgressBar::hidden() };
    bar.set_style(ProgressStyle::with_template("{prefix} [{bar:30}] {pos}/{len} {msg}").expect("the template is ours"));
    let mut since: Option<Instant> = None;
    let mut over: Option<Instant> = None;
    let mut last_line = String::new();
    loop {
        let progress = fetch_progress(client, service).await?;
        if let Some(schedule) = progress.schedule {
            bar.finish_and_clear();
            eprintln!("{}: {schedule}", progress.name);
            return Ok(());
        }
        bar.set_prefix(progress.name.clone());
        bar.set_length(progress.wanted as u64);
        bar.set_position(progress.running as u64);
        bar.set_message(progress.trouble.clone().unwrap_or_default());
        if bar.is_hidden() {
            let line = format!(
                "{}: {}/{} tasks {} {}",
                progress.name,
                progress.running,
                progress.wanted,
                if progress.is_job { "completed" } else { "running" },
                progress.trouble.clone().unwrap_or_default()
            );
            if line != last_line {
                eprintln!("{}", line.trim_end());
                last_line = line;
            }
        }
        if let Some(state) = progress.update.as_deref().filter(|state| failures.contains(state)) {
            bar.abandon();
            bail!(
                "{}: the update is {}: {}",
                progress.name,
                state.replace('_', " "),
                progress.trouble.unwrap_or_default()
            );
        }
        let given_up = if progress.running < progress.wanted { progress.given_up } else { None };
        match given_up {
            Some(time) if over.get_or_insert_with(Instant::now).elapsed() >= time => {
                bar.abandon();
                let why = progress.trouble.unwrap_or_default();
                bail!(
                    "{}: {why}; its restart policy allows no further attempt: `skep service logs {}` shows more",
                    progress.name,
                    progress.name
                );
            }
            Some(_) => {}
            None => over = None,
        }
        let is_converged = progress.running >= progress.wanted
            && !matches!(progress.update.as_deref(), Some("updating" | "rollback_started"));
        since = if is_converged { since.or_else(|| Some(Instant::now())) } else { None };
        // A completed job stays complete.
        let stable = if progress.is_job { Duration::ZERO } else { STABLE };
        if since.is_some_and(|at| at.elapsed() >= stable) {
            bar.finish_and_clear();
            eprintln!("{}: converged", progress.name);
            return Ok(());
        }
        tokio::time::sleep(POLL).await;
    }
}

async fn fetch_progress(client: &Client, service: &str) -> anyhow::Result<ServiceProgress> {
    let found: Service = client.get(&format!("/services/{service}")).await?;
    let query = filters(&[("service", std::slice::from_ref(&found.id)), ("_up-to-date", &["true".to_owned()])]);
    let tasks: Vec<Task> = client.get(&format!("/tasks?filters={query}")).await?;
    let goal = if found.spec.mode.is_job() { "complete" } else { "running" };
    let all: Vec<&Task> = tasks.iter().collect();
    let live: Vec<&Task> = tasks.iter().filter(|task| task.desired_state == goal).collect();
    let error_of = |task: &&Task| Some(outcome::end_of(task)).filter(|error| !error.is_empty());
    let update = found.update_status.as_ref();
    Ok(ServiceProgress {
        name: found.spec.name.clone(),
        wanted: outcome::wanted(&found, live.len()),
        running: live.iter().filter(|task| [goal, "complete"].contains(&&*task.status.state)).count(),
        trouble: live
            .iter()
            .find_map(error_of)
            .or_else(|| outcome::failed(&all).map(outcome::end_of))
            .or_else(|| outcome::early_exit(&found, &all)),
        given_up: outcome::given_up(&found, &all),
        update: update.map(|update| update.state.clone()),
        is_job: found.spec.mode.is_job(),
        schedule: outcome::is_scheduled(&found)
            .then(|| update.map(|update| update.message.clone()).unwrap_or_default()),
    })
}
