//! `skep service exec` and `skep service run`: a command in one of a service's tasks, or in a new one like them.

use std::process::ExitCode;

use anyhow::{Context, bail, ensure};
use bytes::Bytes;
use clap::Args;
use http::Method;
use serde_json::{Value, json};
use skep_docker_json::types::CreatedId;
use skep_docker_json::types::task::Task;
use tokio::signal::unix::{SignalKind, signal};

use super::{POLL, get};
use crate::client::{Client, encode, output, parse, whole};
use crate::commands::container::exec::{ProcessFlags, execute};
use crate::commands::{filters, text};
use crate::output::Status;

/// The label of a one-off's service, with the name of the original.
const LABEL: &str = "skep.run-of";
/// Characters of the original's name that are kept.
const NAME: usize = 50;

/// Run a command in a running task of a service, on whichever node it is
#[derive(Debug, Args)]
pub struct ExecFlags {
    /// The slot of the task [default: the lowest]
    #[arg(long)]
    slot: Option<u32>,
    /// The node of the task
    #[arg(long)]
    node: Option<String>,
    #[command(flatten)]
    process: ProcessFlags,
    /// The service, and the command
    #[arg(required = true, num_args = 2.., trailing_var_arg = true, value_names = ["SERVICE", "COMMAND"])]
    service_and_command: Vec<String>,
}

/// Run a command once, with the image, variables, secrets, volumes and networks of a service
///
/// It gets none of the service's connections, and no input. Its output is printed, and its exit code is this command's.
#[derive(Debug, Args)]
pub struct RunFlags {
    /// Program to run instead of the entry point
    #[arg(long)]
    entrypoint: Option<String>,
    /// Environment variable, NAME=VALUE; may be repeated
    #[arg(short, long)]
    env: Vec<String>,
    /// User, by name or id, with an optional :GROUP
    #[arg(short, long)]
    user: Option<String>,
    /// The service, and the command [default: the service's]
    #[arg(required = true, num_args = 1.., trailing_var_arg = true, value_names = ["SERVICE", "COMMAND"])]
    service_and_command: Vec<String>,
}

pub async fn exec(flags: ExecFlags, client: &Client) -> anyhow::Result<ExitCode> {
    let [name, command @ ..] = flags.service_and_command.as_slice() else { bail!("a service is required") };
    let mut wanted = vec![("service", [get(client, name).await?.id]), ("desired-state", ["running".to_owned()])];
    wanted.extend(flags.node.map(|node| ("node", [node])));
    let mut tasks: Vec<Task> = client.get(&format!("/tasks?filters={}", filters(&wanted))).await?;
    tasks.retain(|task| flags.slot.is_none_or(|slot| slot == task.slot));
    // One that is not healthy yet can be entered too.
    tasks.sort_by_key(|task| (task.status.state != "running", task.slot));
    let mut live = tasks.iter().filter(|task| ["running", "starting"].contains(&task.status.state.as_str()));
    let container = live.find_map(container_of);
    let container = container.with_context(|| format!("no such task runs: see skep service ps {name}"))?;
    execute(flags.process, container, command, client).await
}

fn container_of(task: &Task) -> Option<&str> {
    task.status.container_status.as_ref().map(|status| status.container_id.as_str()).filter(|id| !id.is_empty())
}

pub async fn run(flags: RunFlags, client: &Client) -> anyhow::Result<ExitCode> {
    let name = flags.service_and_command.first().context("a service is required")?;
    // Untyped, so that settings of a later release are kept.
    let original: Value = client.get(&format!("/services/{}", encode(name))).await?;
    let spec = one_off(&original["Spec"], &flags)?;
    let signals = [SignalKind::interrupt(), SignalKind::terminate(), SignalKind::hangup()];
    let mut signals = signals.map(signal).into_iter().collect::<Result<Vec<_>, _>>()?;
    let id = parse::<CreatedId>(&client.post("/services/create", &spec).await?)?.id;
    let result = tokio::select! {
        result = follow(client, &id) => result,
        _ = futures_util::future::select_all(signals.iter_mut().map(|signal| Box::pin(signal.recv()))) => {
            Err(Status { code: 130, message: "the command was stopped".into() }.into())
        }
    };
    let removed = client.call(Method::DELETE, &format!("/services/{id}"), None).await;
    removed.with_context(|| format!("the service {} is left: remove it", text(&spec["Name"])))?;
    result
}

/// A job of one attempt, without ports, names and routes.
fn one_off(original: &Value, flags: &RunFlags) -> anyhow::Result<Value> {
    let name = text(&original["Name"]);
    ensure!(original["Labels"]["skep.kubernetes"].is_null(), "{name} has pods: use kubectl debug --copy-to");
    let mut task = original["TaskTemplate"].clone();
    task["RestartPolicy"] = json!({"Condition": "none"});
    for network in task.get_mut("Networks").and_then(Value::as_array_mut).into_iter().flatten() {
        network["Aliases"] = Value::Null;
    }
    let container = &mut task["ContainerSpec"];
    container["Healthcheck"] = json!({"Test": ["NONE"]});
    container["OpenStdin"] = json!(false);
    let command = &flags.service_and_command[1..];
    if !command.is_empty() || flags.entrypoint.is_some() {
        container["Args"] = json!(command);
    }
    flags.entrypoint.iter().for_each(|program| container["Command"] = json!([program]));
    flags.user.iter().for_each(|user| container["User"] = json!(user));
    let key = |line: &str| line.split('=').next().map(str::to_owned);
    let mut env = Vec::from_iter(container["Env"].as_array().into_iter().flatten().map(text));
    env.retain(|line| flags.env.iter().all(|own| key(own) != key(line)));
    container["Env"] = json!([env, flags.env.clone()].concat());
    let own = format!("{name:.NAME$}-run-{:06x}", rand::random::<u32>() >> 8);
    Ok(json!({"Name": own, "Labels": {LABEL: name}, "TaskTemplate": task, "Mode": {"ReplicatedJob": {}}}))
}

/// Prints the output of the job's task until it has ended.
async fn follow(client: &Client, service: &str) -> anyhow::Result<ExitCode> {
    let path = format!("/tasks?filters={}", filters(&[("service", [service.to_owned()])]));
    let (mut is_printed, mut reported) = (false, String::new());
    loop {
        if let Some(task) = client.get::<Vec<Task>>(&path).await?.first() {
            let status = &task.status;
            let has_run = ["running", "complete", "failed"].contains(&status.state.as_str());
            if let Some(container) = container_of(task).filter(|_| has_run && !is_printed) {
                let logs = format!("/containers/{container}/logs?stdout=1&stderr=1&follow=1");
                // The command is not stopped for the sake of its output.
                let printed =
                    async { output::print(client.open(Method::GET, &logs, &[], whole(Bytes::new())).await?).await };
                if let Err(error) = printed.await {
                    eprintln!("skep: the output is incomplete: {}", crate::output::chain(&error));
                }
                is_printed = true;
            }
            let code = status.container_status.as_ref().and_then(|status| u8::try_from(status.exit_code).ok());
            match (status.state.as_str(), code) {
                ("complete", _) => return Ok(ExitCode::SUCCESS),
                ("failed", Some(code @ 1..)) if status.err.contains("non-zero exit") => return Ok(code.into()),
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
