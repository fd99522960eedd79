//! Docker's commands for containers, with and without the noun `container`: plain containers of this node, and those of
//! tasks on any node.

pub mod attach;
mod changes;
pub mod copy;
mod copy_plan;
pub mod exec;
mod flags;
mod isolation;
mod lifecycle;
mod list;
mod logs;
mod ports;
mod resources;
mod run;
mod show;
mod stats;
mod update;

use std::process::ExitCode;

use anyhow::bail;
use clap::{Args, Subcommand};
use serde_json::Value;
use skep_io::task::boxed;

use super::inspect;
use crate::client::{Client, encode};
use crate::commands::prune::{PruneFlags, Unused};

pub use logs::{LogFlags, api_time};

/// Run and inspect containers
#[derive(Debug, Args)]
pub struct ContainerCommand {
    #[command(subcommand)]
    action: Action,
}

#[derive(Debug, Subcommand)]
enum Action {
    #[command(flatten)]
    Verb(Verb),
    /// List containers of this node
    #[command(visible_alias = "list")]
    Ls(list::PsCommand),
    /// Show containers in full, as JSON
    Inspect(inspect::KindFlags),
    /// Remove all stopped containers
    Prune(PruneFlags),
}

/// Commands that Docker also has without the noun.
#[derive(Debug, Subcommand)]
pub enum Verb {
    /// Create a container and run it
    #[command(disable_help_flag = true)]
    Run(Box<run::RunFlags>),
    /// Create a container
    #[command(disable_help_flag = true)]
    Create(Box<flags::ContainerFlags>),
    /// Run a command in a service of the application, or in a container
    Exec(exec::ExecFlags),
    /// Start containers
    Start(attach::StartFlags),
    /// Stop containers
    Stop(lifecycle::StopFlags),
    /// Restart the application, some of its services, or containers
    Restart(lifecycle::RestartFlags),
    /// Send a signal to containers
    Kill(lifecycle::KillFlags),
    /// Remove containers
    #[command(visible_alias = "remove")]
    Rm(lifecycle::RmFlags),
    /// Pause all processes of containers
    Pause(lifecycle::Names),
    /// Resume paused containers
    Unpause(lifecycle::Names),
    /// Wait until containers stop, and print their exit codes
    Wait(lifecycle::Names),
    /// Connect to a container's input and output
    Attach(attach::AttachFlags),
    /// Print the logs of the application, of one of its services, or of a container
    Logs(logs::LogsCommand),
    /// List a container's processes; without a container, show the cluster
    Top(show::TopFlags),
    /// Show the resource usage of running containers
    Stats(stats::StatsFlags),
    /// Change limits and the restart policy of containers
    Update(Box<update::UpdateFlags>),
    /// Rename a container
    Rename(lifecycle::RenameFlags),
    /// List a container's published ports
    Port(show::PortFlags),
    /// Copy files between a container and this machine
    Cp(copy::CopyFlags),
    /// List what a container changed in the files of its image
    Diff(changes::DiffFlags),
    /// Write a container's files as a tar archive
    Export(changes::ExportFlags),
    /// Create an image from a container
    Commit(changes::CommitFlags),
    /// List containers of this node
    Ps(list::PsCommand),
}

pub async fn run(command: ContainerCommand, client: &Client) -> anyhow::Result<ExitCode> {
    match command.action {
        Action::Verb(verb) => return run_verb(verb, client).await,
        Action::Ls(command) => list::list(command, client).await?,
        Action::Inspect(flags) => return inspect::run_kind(inspect::Kind::Container, flags, client).await,
        Action::Prune(flags) => flags.run(client, &[Unused::Containers]).await?,
    }
    Ok(ExitCode::SUCCESS)
}

/// When the missing container is a service or a task, adds to the error which command is meant.
pub async fn with_hint<T>(result: anyhow::Result<T>, client: &Client) -> anyhow::Result<T> {
    let Err(error) = result else { return result };
    let message = crate::output::chain(&error);
    let missing = message.lines().find_map(|line| line.split_once("No such container: ")).map(|(_, name)| name.trim());
    let Some(name) = missing else { return Err(error) };
    for (path, hint) in [
        (
            "services",
            "is a service: use `skep service logs` or `rm`; its containers are named SERVICE.SLOT.TASK, with the ID from `skep service ps --no-trunc`",
        ),
        ("tasks", "is a task: use `skep service logs` or `skep inspect`"),
    ] {
        if client.get::<Value>(&format!("/{path}/{}", encode(name))).await.is_ok() {
            bail!("{message}; {name} {hint}");
        }
    }
    Err(error)
}

#[boxed(?Send)]
pub async fn run_verb(verb: Verb, client: &Client) -> anyhow::Result<ExitCode> {
    match verb {
        Verb::Run(flags) => return run::run(*flags, client).await,
        Verb::Create(flags) => run::create_only(*flags, client).await?,
        Verb::Exec(flags) => return exec::run(flags, client).await,
        Verb::Start(flags) => return attach::start(flags, client).await,
        Verb::Attach(flags) => return attach::run(flags, client).await,
        Verb::Stop(flags) => lifecycle::stop(flags, "stop", client).await?,
        Verb::Restart(flags) => lifecycle::restart(flags, client).await?,
        Verb::Kill(flags) => lifecycle::kill(flags, client).await?,
        Verb::Rm(flags) => lifecycle::rm(flags, client).await?,
        Verb::Pause(names) => lifecycle::plain(names, "pause", client).await?,
        Verb::Unpause(names) => lifecycle::plain(names, "unpause", client).await?,
        Verb::Wait(names) => lifecycle::wait(names, client).await?,
        Verb::Logs(command) => logs::run(command, client).await?,
        Verb::Top(flags) => show::top(flags, client).await?,
        Verb::Stats(flags) => stats::run(flags, client).await?,
        Verb::Update(flags) => update::run(*flags, client).await?,
        Verb::Rename(flags) => lifecycle::rename(flags, client).await?,
        Verb::Port(flags) => show::port(flags, client).await?,
        Verb::Cp(flags) => copy::run(flags, client).await?,
        Verb::Diff(flags) => changes::diff(flags, client).await?,
        Verb::Export(flags) => changes::export(flags, client).await?,
        Verb::Commit(flags) => changes::commit(flags, client).await?,
        Verb::Ps(command) => list::list(command, client).await?,
    }
    Ok(ExitCode::SUCCESS)
}
