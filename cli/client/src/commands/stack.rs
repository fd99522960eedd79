//! `skep stack`.

use std::path::PathBuf;

use anyhow::ensure;
use clap::{ArgAction, Args, Subcommand, ValueEnum};
use skep_docker_json::stack::RevisionJson;
use skep_docker_json::types::service::Service;
use skep_io::task::boxed;
use skep_manifest::stack::STACK_LABEL;
use skep_stack::removal::RemovalRequest;
use skep_stack::{CANCELLED, Revision, Rollback};

use super::apply::{ApplyCommand, ApplyOptions, InputFlags, cluster};
use super::history::{Subject, failures, load, logs};
use super::service::print_services;
use super::{TaskFlags, TasksOf, filter_pairs, filters, stack_removal};
use crate::client::Client;
use crate::commands::project::StackName;
use crate::output::format::Format;
use crate::output::table::Table;

/// Create, inspect and remove stacks
#[derive(Debug, Args)]
pub struct StackCommand {
    #[command(subcommand)]
    action: Action,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// Create or change a stack from Compose files, as Docker does; `skep apply` also shows a plan, waits, and accepts
    /// Kubernetes manifests
    #[command(alias = "up")]
    Deploy(DeployFlags),
    /// List stacks
    #[command(alias = "list")]
    Ls {
        /// json, or a text with fields such as {{.Name}}
        #[arg(long)]
        format: Option<String>,
    },
    /// List the tasks of a stack
    Ps {
        #[command(flatten)]
        stack: StackName,
        #[command(flatten)]
        flags: TaskFlags,
    },
    /// List the services of a stack
    Services {
        #[command(flatten)]
        stack: StackName,
        /// Filter, KEY=VALUE; may be repeated
        #[arg(short, long)]
        filter: Vec<String>,
        /// json, or a text with fields such as {{.Name}}
        #[arg(long)]
        format: Option<String>,
        /// Print only ids
        #[arg(short, long)]
        quiet: bool,
    },
    Logs(logs::StackLogsFlags),
    /// List the failures of a stack's present and past tasks, with their causes and last log lines
    Failures {
        #[command(flatten)]
        stack: StackName,
        #[command(flatten)]
        flags: failures::FailureFlags,
    },
    /// Show the CPU and memory that a stack used in the last week
    Metrics {
        #[command(flatten)]
        stack: StackName,
        #[command(flatten)]
        flags: load::LoadFlags,
    },
    /// List and delete a stack's storage, which outlives the stack
    #[command(subcommand)]
    Storage(super::stack_storage::StorageAction),
    /// List, fetch and change the files in a stack's storage, by their paths in the Compose file
    #[command(subcommand)]
    Files(super::stack_files::FilesAction),
    /// Show what `skep apply` would change
    Diff(Box<super::apply::DiffFlags>),
    /// Write a stack as a file; applying it changes nothing
    Export(super::apply::export::ExportFlags),
    /// List the revisions of a stack, which `skep apply` stores
    History {
        #[command(flatten)]
        stack: StackName,
        /// Print complete revisions as JSON
        #[arg(long)]
        json: bool,
    },
    /// Roll a stack back to an earlier revision
    Rollback(Box<RollbackFlags>),
    #[command(flatten)]
    Follow(super::follow::FollowAction),
    #[command(flatten)]
    Protection(Box<super::protection::ProtectionAction>),
    /// Remove stacks
    #[command(aliases = ["remove", "down"])]
    Rm {
        /// The stacks
        #[arg(required = true)]
        stacks: Vec<String>,
    },
}

#[derive(Debug, Args)]
pub struct RollbackFlags {
    #[command(flatten)]
    stack: StackName,
    /// The revision, as `skep stack history` lists it [default: the newest good revision before the last apply]
    revision: Option<u64>,
    /// Only show what would be changed
    #[arg(long)]
    dry_run: bool,
    /// Keep the current secrets also if the last release has changed nothing else
    #[arg(long)]
    keep_secrets: bool,
    #[command(flatten)]
    how: ApplyOptions,
}

/// Create or change a stack from Compose files
#[derive(Debug, Args)]
#[allow(clippy::struct_excessive_bools, reason = "Docker's flags")]
struct DeployFlags {
    /// A Compose file, or - for standard input; may be repeated, later files override earlier ones
    #[arg(short, long, required = true)]
    compose_file: Vec<PathBuf>,
    /// Do not wait until the services run
    #[arg(short, long, default_value_t = true, action = ArgAction::Set, num_args = 0..=1, default_missing_value = "true", require_equals = true)]
    detach: bool,
    /// Remove services that are not in the files
    #[arg(long)]
    prune: bool,
    /// Print only errors
    #[arg(short, long)]
    quiet: bool,
    /// When to look up an image's digest, so that all tasks of a service run the same image
    #[arg(long, value_enum, default_value = "always")]
    resolve_image: ResolveImage,
    /// Send the stored credentials for the images' registries to the nodes that pull them
    #[arg(long)]
    with_registry_auth: bool,
    /// The stack
    stack: String,
}

#[derive(Debug, Clone, Copy, ValueEnum)]
enum ResolveImage {
    /// Of all images
    Always,
    /// Of those that were built or loaded in the cluster, and of new and changed services
    Changed,
    /// Of none
    Never,
}

impl DeployFlags {
    fn apply(self) -> anyhow::Result<ApplyCommand> {
        let Self { prune, with_registry_auth, detach, resolve_image, .. } = self;
        let resolve = match resolve_image {
            ResolveImage::Always => skep_stack::ResolveImage::Always,
            ResolveImage::Changed => skep_stack::ResolveImage::Changed,
            ResolveImage::Never => skep_stack::ResolveImage::Never,
        };
        let how = ApplyOptions::of_deploy(prune, with_registry_auth, detach, resolve).quietly(self.quiet);
        Ok(ApplyCommand::of_deploy(InputFlags::of_stack(self.stack, self.compose_file), how))
    }
}

#[boxed(?Send)]
pub async fn run(command: StackCommand, client: &Client) -> anyhow::Result<()> {
    match command.action {
        Action::Deploy(flags) => super::apply::run(flags.apply()?, client).await?,
        Action::Ls { format } => {
            let services: Vec<Service> =
                client.get(&format!("/services?filters={}", filters(&[("label", &[STACK_LABEL.to_owned()])]))).await?;
            let mut counts = std::collections::BTreeMap::<String, usize>::new();
            for service in &services {
                *counts.entry(service.spec.labels.get(STACK_LABEL).cloned().unwrap_or_default()).or_default() += 1;
            }
            let mut table = Table::new(&["NAME", "SERVICES"]);
            counts.into_iter().for_each(|(name, count)| table.row([name, count.to_string()]));
            table.print_as(format.as_deref().map(Format::parse).transpose()?.as_ref())?;
        }
        Action::Ps { stack, flags } => {
            let services = services_of(client, &stack.get()?, &[]).await?;
            flags.print(client, TasksOf::Stack, services.into_iter().map(|service| service.id).collect()).await?;
        }
        Action::Services { stack, filter, format, quiet } => {
            print_services(&services_of(client, &stack.get()?, &filter).await?, format.as_deref(), quiet)?;
        }
        Action::Logs(flags) => logs::run(flags, client).await?,
        Action::Failures { stack, flags } => failures::run(Subject::Stack(stack.get()?), flags, client).await?,
        Action::Metrics { stack, flags } => load::run(Subject::Stack(stack.get()?), flags, client).await?,
        Action::Storage(action) => super::stack_storage::run(action, client).await?,
        Action::Files(action) => super::stack_files::run(action, client).await?,
        Action::Diff(flags) => super::apply::diff(*flags, client).await?,
        Action::Export(flags) => super::apply::export::run(flags, client).await?,
        Action::History { stack, json } => history(client, &stack.get()?, json).await?,
        Action::Rollback(flags) => roll_back(*flags, client).await?,
        Action::Protection(action) => super::protection::run(*action, client).await?,
        Action::Follow(action) => super::follow::run(action, client).await?,
        Action::Rm { stacks } => {
            for stack in &stacks {
                let plan = stack_removal::plan(client, stack, stack_removal::PlanQuery::default()).await?;
                let answer = stack_removal::remove(client, stack, &plan, &RemovalRequest::default()).await?;
                ensure!(answer.is_found, "nothing found in stack: {stack}");
            }
            super::service::advise_of_kept_logs();
        }
    }
    Ok(())
}

pub async fn roll_back(flags: RollbackFlags, client: &Client) -> anyhow::Result<()> {
    let RollbackFlags { stack, revision, dry_run, keep_secrets, how } = flags;
    let (stack, revision) = stack.with_revision(revision, client).await?;
    let rollback = Rollback { revision, keep_secrets };
    if dry_run {
        return super::apply::show_rollback(client, cluster::rollback(client, &stack, rollback).await?, &how).await;
    }
    how.until_idle(client, &stack).await?;
    super::apply::apply(client, cluster::rollback(client, &stack, rollback).await?, None, &how).await
}

async fn history(client: &Client, stack: &str, json: bool) -> anyhow::Result<()> {
    let apply = cluster::last_apply(client, stack).await?;
    let revisions = revisions_of(client, stack).await;
    match apply {
        Some(apply) if !apply.has_ended => {
            eprintln!("note: release {} is still being written or undone", apply.apply);
        }
        // `skep stack rm` has cancelled it, and removed what it made.
        Some(apply) if revisions.is_err() && apply.failures.iter().any(|failure| failure == CANCELLED) => {}
        Some(apply) => {
            apply.failures.iter().for_each(|failure| eprintln!("note: the last apply is incomplete: {failure}"))
        }
        None => {}
    }
    let mut revisions = revisions?;
    if json {
        // They have the values of secrets that come from variables.
        revisions.iter_mut().for_each(|revision| revision.wanted.sources = None);
        println!("{}", serde_json::to_string_pretty(&revisions.into_iter().map(RevisionJson).collect::<Vec<_>>())?);
        return Ok(());
    }
    let mut table = Table::new(&["REVISION", "APPLIED", "STATUS", "SERVICES", "CHANGES", "FROM"]);
    for revision in revisions.iter().rev() {
        let Revision { number, at, source, summary, changes, is_partly_replaced, wanted, .. } = revision;
        let status = revision.status();
        let status = if *is_partly_replaced { format!("{status}, partly replaced") } else { status.to_owned() };
        table.row([
            number.to_string(),
            at.clone(),
            status,
            wanted.services.len().to_string(),
            if changes.is_empty() { summary.clone() } else { format!("{summary}: {changes}") },
            source.clone(),
        ]);
    }
    table.print();
    if let Some(failure) =
        revisions.last().and_then(|last| last.state.as_ref().filter(|state| !state.is_open())?.failure())
    {
        let lines = [format!("the last release has failed: {failure}")].into_iter().chain(failure.outcome(stack));
        lines.for_each(|line| eprintln!("note: {}", skep_proto::text::printable(&line)));
    }
    Ok(())
}

/// The history of a stack; an error when it has no revision.
async fn revisions_of(client: &Client, stack: &str) -> anyhow::Result<Vec<Revision>> {
    let revisions = cluster::revisions(client, stack).await?;
    if revisions.is_empty() {
        services_of(client, stack, &[]).await?;
        anyhow::bail!("no revision of stack {stack}: only a complete `skep apply` stores one");
    }
    Ok(revisions)
}

/// The services of a stack; an error when it has none.
pub async fn services_of(client: &Client, stack: &str, filter: &[String]) -> anyhow::Result<Vec<Service>> {
    let mut wanted = filter_pairs(filter)?;
    wanted.push(("label".to_owned(), vec![format!("{STACK_LABEL}={stack}")]));
    let services: Vec<Service> = client.get(&format!("/services?status=true&filters={}", filters(&wanted))).await?;
    anyhow::ensure!(!services.is_empty(), "nothing found in stack: {stack}");
    Ok(services)
}
