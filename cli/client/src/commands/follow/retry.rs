//! Asks for a deployment, and watches it.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, bail};
use clap::Args;
use skep_proto::model::follow::{ApplyFlags, Cause, Deployment, Phase, Retry};
use skep_proto::model::stack::rights::Right;
use skep_proto::text::printable;
use skep_proto::units::parse_lenient_duration;
use skep_stack::follow::Following;
use skep_stack::settings::SettingsChange;
use tokio::time::Instant;

use super::{settings, show};
use crate::client::Client;
use crate::commands::consent::Consent;

const POLL: Duration = Duration::from_millis(200);
/// Longer than an election.
const UNREACHABLE_TIMEOUT: Duration = Duration::from_secs(20);

#[derive(Debug, Args)]
#[allow(clippy::struct_excessive_bools, reason = "each is a flag")]
pub struct DeployFlags {
    /// Replace the stack's stored variables with the variables of this file; may be repeated
    #[arg(long, value_name = "FILE")]
    env_file: Vec<PathBuf>,
    /// Approve a right for this and all later commits, like port:8080; may be repeated
    #[arg(long, value_name = "RIGHT")]
    allow: Vec<Right>,
    /// This time, accept the loss that the plan lists under this name
    #[arg(long, value_name = "NAME")]
    accept_loss: Vec<String>,
    /// This time, send the changes to this mounted path even if containers have changed files there
    #[arg(long, value_name = "PATH")]
    send_files: Vec<String>,
    /// Keep this mounted path as it is in the cluster, and send no more files to it
    #[arg(long, value_name = "PATH")]
    keep_data: Vec<String>,
    /// From now on, keep this mounted path's files that git did not track
    #[arg(long, value_name = "PATH")]
    keep_files: Vec<String>,
    /// Copy this relative path's folder on a node into the stack's storage
    #[arg(long, value_name = "PATH")]
    import: Vec<String>,
    /// This time, also undo manual changes
    #[arg(long)]
    force: bool,
    /// This time, remove everything of the stack that is not in the files
    #[arg(long)]
    prune: bool,
    /// This time, remove nothing
    #[arg(long, conflicts_with = "prune")]
    no_prune: bool,
    /// This time, look up all image tags in their registries again
    #[arg(long)]
    pull: bool,
    /// This time, also build images whose inputs are unchanged, on the newest base images
    #[arg(long)]
    rebuild: bool,
    /// Time limit for the services to converge in this deployment, like 90s or 30m
    #[arg(long)]
    timeout: Option<String>,
    /// Do not wait for the deployment
    #[arg(short, long)]
    pub detach: bool,
    /// Answer each question with yes: approve the rights that the commit needs, and accept its losses
    #[arg(short, long, conflicts_with = "detach")]
    pub yes: bool,
}

impl DeployFlags {
    /// What is stored with the stack.
    pub fn settings(&self) -> anyhow::Result<SettingsChange> {
        let allow = self.allow.iter().cloned().collect();
        Ok(SettingsChange { variables: settings::of_files(&self.env_file)?, allow, ..SettingsChange::default() })
    }

    pub fn once(&self) -> anyhow::Result<ApplyFlags> {
        if let Some(text) = &self.timeout {
            parse_lenient_duration(text)
                .with_context(|| format!("--timeout {text}: write a duration like 90s or 5m"))?;
        }
        Ok(ApplyFlags {
            accept_loss: self.accept_loss.clone(),
            send_files: self.send_files.clone(),
            keep_data: self.keep_data.clone(),
            keep_files: self.keep_files.clone(),
            import: self.import.clone(),
            force: self.force,
            prune: self.prune,
            no_prune: self.no_prune,
            pull: self.pull,
            rebuild: self.rebuild,
            timeout: self.timeout.clone(),
        })
    }
}

pub async fn run(stack: &str, flags: &DeployFlags, client: &Client) -> anyhow::Result<()> {
    let Following { last, current, .. } = super::find(client, stack).await?;
    let commit = last.or(current).map(|seen| seen.commit.id).unwrap_or_default();
    ask(stack, &flags.settings()?, &Retry { commit, flags: flags.once()? }, client).await?;
    if flags.detach { Ok(()) } else { watch(stack, flags.yes, client).await }
}

async fn ask(stack: &str, change: &SettingsChange, retry: &Retry, client: &Client) -> anyhow::Result<()> {
    settings::change(stack, change, client).await?;
    client.post(&format!("{}/retry", super::path(stack)), retry).await.map(drop)
}

/// Prints the plan and waits for the result. A terminal is asked about rights and losses.
pub async fn watch(stack: &str, yes: bool, client: &Client) -> anyhow::Result<()> {
    let mut answered = None;
    loop {
        let last = until_ended(stack, client).await?;
        let Some(failure) = &last.failure else {
            let verb = if last.phase == Phase::Held { "Held back" } else { "Deployed" };
            println!("{verb} {}", printable(&show::commit(&last)));
            return Ok(());
        };
        let mut change = SettingsChange::default();
        let mut flags = last.flags.clone().unwrap_or_default();
        // A cause that outlasts its answer must not be answered for ever.
        let consent = if last.cause == answered { Consent::Missing } else { Consent::of(yes, true) };
        answered.clone_from(&last.cause);
        let agrees = |to: &str| consent.agrees(&format!("{failure}\n{to}"));
        match &last.cause {
            Some(Cause::Rights { rights }) if agrees("Whoever can push gets these rights.")? => {
                change.allow.clone_from(rights)
            }
            Some(Cause::Losses { names }) if agrees("Continuing accepts these losses.")? => {
                flags.accept_loss.extend(names.clone())
            }
            cause => {
                let cause =
                    cause.as_ref().map(|cause| format!(": {}", printable(&cause.to_string()))).unwrap_or_default();
                bail!(
                    "commit {} was not deployed{cause}\n{failure}\n{}",
                    last.commit.short_id(),
                    show::next(stack, &last)
                );
            }
        }
        ask(stack, &change, &Retry { commit: last.commit.id, flags }, client).await?;
    }
}

async fn until_ended(stack: &str, client: &Client) -> anyhow::Result<Deployment> {
    let mut answered = Instant::now();
    let mut printed = None;
    let mut print = |one: &Deployment| {
        if printed.replace(one.number) != Some(one.number) {
            one.plan.lines().for_each(|line| println!("{line}"));
            one.warnings.iter().for_each(|warning| eprintln!("warning: {warning}"));
        }
    };
    loop {
        match super::list(client).await {
            Ok(all) => match super::pick(all, stack)? {
                Following { is_pending: true, current, .. } => {
                    answered = Instant::now();
                    current.iter().filter(|current| current.phase == Phase::Releasing).for_each(&mut print);
                }
                Following { unreachable: Some(why), url, .. } => {
                    bail!("{url} cannot be read: {why}\nthe cluster keeps trying")
                }
                Following { last, .. } => return last.inspect(print).context("the cluster has recorded no deployment"),
            },
            Err(error) if answered.elapsed() > UNREACHABLE_TIMEOUT => return Err(error),
            Err(_) => {}
        }
        tokio::time::sleep(POLL).await;
    }
}
