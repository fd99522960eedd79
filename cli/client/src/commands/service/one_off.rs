//! `skep service exec` and `skep service run`: a command in one of a service's tasks, or in a new one like them.

use std::process::ExitCode;
use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};
use bytes::Bytes;
use clap::Args;
use http::Method;
use serde_json::{Value, json};
use skep_docker_json::types::CreatedId;
use skep_docker_json::types::task::Task;
use skep_proto::model::ContainerId;
use skep_proto::model::status::Reason;
use tokio::signal::unix::{SignalKind, signal};

use super::{POLL, get};
use crate::client::output::Printed;
use crate::client::{Client, encode, is_not_found, parse, whole};
use crate::commands::apply::for_run::Edits;
use crate::commands::container::attach;
use crate::commands::container::exec::{ProcessFlags, execute};
use crate::commands::{filters, text};
use crate::output::{Status, broken_pipe, chain};
use crate::terminal::{self, session::End};

/// The label of a one-off's service, with the name of the original.
const LABEL: &str = skep_proto::labels::RUN_OF_LABEL;
/// Characters of the original's name that are kept.
const NAME: usize = 50;
/// How long the output of a command that has ended is asked for again.
const OUTPUT_TIMEOUT: Duration = Duration::from_secs(60);

/// Flags that choose a task of a service
#[derive(Debug, Default, Args)]
pub struct TaskChoice {
    /// The slot of the task [default: the lowest]
    #[arg(long)]
    slot: Option<u32>,
    /// The node of the task
    #[arg(long)]
    node: Option<String>,
}

/// Run a command in a running task of a service, on whichever node it is
#[derive(Debug, Args)]
pub struct ExecFlags {
    #[command(flatten)]
    task: TaskChoice,
    #[command(flatten)]
    pub(super) process: ProcessFlags,
    /// The service, and the command
    #[arg(required = true, num_args = 2.., trailing_var_arg = true, value_names = ["SERVICE", "COMMAND"])]
    pub(super) service_and_command: Vec<String>,
}

/// Run a command once, with the image, variables, secrets, volumes and networks of a service
///
/// In the directory of a Compose file, these settings come from the file as it is now. The command receives none of the
/// service's traffic. skep prints the command's output, and exits with the command's exit code.
#[derive(Debug, Args)]
pub struct RunFlags {
    /// Use the service as it is deployed, whatever the Compose file says
    #[arg(long)]
    pub(super) deployed: bool,
    /// Program to run instead of the entry point
    #[arg(long)]
    entrypoint: Option<String>,
    /// A variable as NAME=VALUE or NAME, or an environment of the project such as staging; may be repeated
    #[arg(short, long)]
    pub(super) env: Vec<String>,
    /// Connect standard input
    #[arg(short, long)]
    interactive: bool,
    /// Allocate a terminal
    #[arg(short, long)]
    tty: bool,
    /// User, by name or id, with an optional :GROUP
    #[arg(short, long)]
    user: Option<String>,
    /// The service, and the command [default: the service's]
    #[arg(required = true, num_args = 1.., trailing_var_arg = true, value_names = ["SERVICE", "COMMAND"])]
    pub(super) service_and_command: Vec<String>,
}

pub async fn exec(flags: ExecFlags, client: &Client) -> anyhow::Result<ExitCode> {
    let (name, command) = split(&flags.service_and_command)?;
    ensure!(!command.is_empty(), "a command is required");
    let is_connected = flags.process.interactive;
    let code = execute(flags.process, &flags.task.container(client, name).await?, command, client).await?;
    warn_of_input(is_connected);
    Ok(code)
}

/// Compose connects the input without a flag. This is asked at the end, when a pipe has had time to fill.
fn warn_of_input(is_connected: bool) {
    if !is_connected && terminal::has_unread_input() {
        eprintln!("warning: the command has not got your input: add -i");
    }
}

impl TaskChoice {
    /// The id of the task's container.
    pub async fn container(&self, client: &Client, name: &str) -> anyhow::Result<String> {
        let mut wanted = vec![("service", [get(client, name).await?.id]), ("desired-state", ["running".to_owned()])];
        wanted.extend(self.node.clone().map(|node| ("node", [node])));
        let mut tasks: Vec<Task> = client.get(&format!("/tasks?filters={}", filters(&wanted))).await?;
        tasks.retain(|task| self.slot.is_none_or(|slot| slot == task.slot));
        // One that is not healthy yet can be entered too.
        let is_step = |task: &Task| {
            task.spec.container_spec.iter().any(|own| own.labels.contains_key(skep_proto::labels::PRE_DEPLOY_LABEL))
        };
        tasks.sort_by_key(|task| (is_step(task), task.status.state != "running", task.slot));
        let mut live = tasks.iter().filter(|task| ["running", "starting"].contains(&task.status.state.as_str()));
        let container = live.find_map(container_of).map(str::to_owned);
        container.with_context(|| format!("no such task runs: see skep service ps {name}"))
    }
}

/// The service and the command, between which users of kubectl put `--`.
fn split(words: &[String]) -> anyhow::Result<(&String, &[String])> {
    let (service, command) = words.split_first().context("a service is required")?;
    Ok((service, command.strip_prefix(&["--".to_owned()]).unwrap_or(command)))
}

fn container_of(task: &Task) -> Option<&str> {
    task.status.container_status.as_ref().map(|status| status.container_id.as_str()).filter(|id| !id.is_empty())
}

pub async fn run(flags: RunFlags, edits: Edits, client: &Client) -> anyhow::Result<ExitCode> {
    let (name, command) = split(&flags.service_and_command)?;
    ensure!(
        !(flags.tty && flags.interactive) || terminal::is_input_a_terminal(),
        "the input device is not a TTY: -t needs one"
    );
    // Untyped, so that settings of a later release are kept.
    let mut original: Value = client.get(&format!("/services/{}", encode(name))).await?;
    edits.apply(&mut original["Spec"]["TaskTemplate"]["ContainerSpec"]);
    let spec = one_off(&original["Spec"], command, &flags)?;
    let signals = [SignalKind::interrupt(), SignalKind::terminate(), SignalKind::hangup()];
    let mut signals = signals.map(signal).into_iter().collect::<Result<Vec<_>, _>>()?;
    let id = parse::<CreatedId>(&client.post("/services/create", &spec).await?)?.id;
    let result = tokio::select! {
        result = follow(client, &id, &flags) => result,
        _ = futures_util::future::select_all(signals.iter_mut().map(|signal| Box::pin(signal.recv()))) => {
            Err(Status { code: 130, message: "the command was stopped".into() }.into())
        }
    };
    let removed = client.call(Method::DELETE, &format!("/services/{id}"), None).await;
    removed.with_context(|| format!("the service {} is left: remove it", text(&spec["Name"])))?;
    warn_of_input(flags.interactive);
    result
}

/// A job of one attempt, without ports, names and routes.
fn one_off(original: &Value, command: &[String], flags: &RunFlags) -> anyhow::Result<Value> {
    let name = text(&original["Name"]);
    ensure!(original["Labels"]["skep.kubernetes"].is_null(), "{name} has pods: use kubectl debug --copy-to");
    let mut task = original["TaskTemplate"].clone();
    task["RestartPolicy"] = json!({"Condition": "none"});
    // The output is read from the log, which therefore keeps every byte.
    task["LogDriver"] = json!({"Name": "local", "Options": {"max-size": "-1", "compress": "false"}});
    for network in task.get_mut("Networks").and_then(Value::as_array_mut).into_iter().flatten() {
        network["Aliases"] = Value::Null;
    }
    let container = &mut task["ContainerSpec"];
    container["Healthcheck"] = json!({"Test": ["NONE"]});
    container["OpenStdin"] = json!(flags.interactive);
    container["TTY"] = json!(flags.tty);
    if !command.is_empty() || flags.entrypoint.is_some() {
        container["Args"] = json!(command);
    }
    if let Some(program) = &flags.entrypoint {
        container["Command"] = json!([program]);
    }
    if let Some(user) = &flags.user {
        container["User"] = json!(user);
    }
    let key = |line: &str| line.split('=').next().map(str::to_owned);
    let mut env: Vec<_> = container["Env"].as_array().into_iter().flatten().map(text).collect();
    env.retain(|line| flags.env.iter().all(|own| key(own) != key(line)));
    container["Env"] = json!([env, flags.env.clone()].concat());
    let own = format!("{name:.NAME$}-run-{:06x}", rand::random::<u32>() >> 8);
    Ok(json!({"Name": own, "Labels": {LABEL: name}, "TaskTemplate": task, "Mode": {"ReplicatedJob": {}}}))
}

/// Prints the output of the job's task until it has ended.
async fn follow(client: &Client, service: &str, flags: &RunFlags) -> anyhow::Result<ExitCode> {
    let path = format!("/tasks?filters={}", filters(&[("service", [service.to_owned()])]));
    let mut output = Output::default();
    let mut reported = String::new();
    loop {
        if let Some(task) = client.get::<Vec<Task>>(&path).await?.first() {
            let status = &task.status;
            if (flags.interactive || flags.tty) && status.state == "starting" && !output.is_over {
                output.is_over = converse(client, task, flags).await?;
            }
            let has_run = ["running", "complete", "failed"].contains(&status.state.as_str());
            if let Some(container) = container_of(task)
                && has_run
            {
                output.print(client, container).await;
            }
            match (status.state.as_str(), status.reason()) {
                ("complete" | "failed", _) if output.is_retried() => {}
                ("complete", _) => return output.finish(0),
                ("failed", Some(Reason::Exited { exit_code: code @ 1..=255, .. })) => {
                    return output.finish(code.try_into()?);
                }
                // As `docker run`: the program cannot be executed, or does not exist.
                ("failed", Some(Reason::StartFailed { exit_code: code @ (126 | 127), .. })) => {
                    eprintln!("skep: {}", skep_proto::text::printable(&status.err));
                    return Ok(u8::try_from(code)?.into());
                }
                (state, _) if task.has_ended() => bail!("the task has ended as {state}: {}", status.err),
                _ if status.err != reported && !status.err.is_empty() => {
                    eprintln!("skep: waiting: {}", skep_proto::text::printable(&status.err));
                    reported.clone_from(&status.err);
                }
                _ => {}
            }
        }
        tokio::time::sleep(POLL).await;
    }
}

/// Connects to the task's container, whose start waits for that, until its output ends. Returns false while the container
/// does not exist.
async fn converse(client: &Client, task: &Task, flags: &RunFlags) -> anyhow::Result<bool> {
    let path = format!("/containers/{}", ContainerId::of_task(task.id.parse()?, 0));
    let session = attach::session(&path, flags.tty, flags.interactive, "");
    let streams = format!("{path}/attach?stream=1&stdout=1&stderr=1&stdin={}", u8::from(flags.interactive));
    let connection = match client.hijack(&streams, Bytes::new()).await {
        Err(error) if is_not_found(&error) => return Ok(false),
        connection => connection?,
    };
    // A container that cannot start never closes its streams.
    let failed = async {
        while !client.get::<Task>(&format!("/tasks/{}", task.id)).await.is_ok_and(|task| has_not_started(&task)) {
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
    };
    tokio::select! {
        end = session.run(client, connection) => ensure!(end? == End::Output, "read escape sequence: the command is stopped"),
        () = failed => {}
    }
    Ok(true)
}

fn has_not_started(task: &Task) -> bool {
    task.has_ended() && task.status.state != "complete" && !matches!(task.status.reason(), Some(Reason::Exited { .. }))
}

/// The command is not stopped for the sake of its output, which is resumed when its node can be reached again.
#[derive(Default)]
struct Output {
    printed: Printed,
    is_over: bool,
    failure: Option<anyhow::Error>,
    /// When the command was first seen to have ended.
    ended: Option<Instant>,
}

impl Output {
    async fn print(&mut self, client: &Client, container: &str) {
        if self.is_over {
            return;
        }
        let logs = format!("/containers/{container}/logs?stdout=1&stderr=1&follow=1");
        let read =
            async { self.printed.resume(client.open(Method::GET, &logs, &[], whole(Bytes::new())).await?).await };
        let read = read.await;
        self.is_over = read.is_ok();
        self.failure = read.and_then(|written| Ok(written?)).err().filter(|error| !broken_pipe::is_cause(error));
    }

    fn is_retried(&mut self) -> bool {
        !self.is_over
            && self.failure.is_some()
            && self.ended.get_or_insert_with(Instant::now).elapsed() < OUTPUT_TIMEOUT
    }

    fn finish(self, code: u8) -> anyhow::Result<ExitCode> {
        match self.failure {
            Some(error) => bail!("the command has ended with {code}, but its output is incomplete: {}", chain(&error)),
            None => Ok(code.into()),
        }
    }
}
