//! The short commands that mean the application in the current directory.

mod down;
mod init;
mod previews;
mod status;
mod variables;

use std::io::IsTerminal;
use std::process::{Command, ExitCode, Stdio};

use anyhow::{Context, ensure};
use clap::Subcommand;
use futures_util::future::try_join_all;
use skep_io::task::boxed;

use super::apply::{cluster, hints};
use super::project::StackName;
use super::{Connection, service, stack};
use crate::client::Client;

#[derive(Debug, Subcommand)]
pub enum Verb {
    Init(init::InitFlags),
    /// Show the application's health, addresses, release, protection and slowest pages
    Status(StackName),
    Env(variables::EnvCommand),
    /// Roll the application back to an earlier release
    Rollback(Box<stack::RollbackFlags>),
    /// Print the application's address, and open it in a browser
    Open(StackName),
    Preview(previews::PreviewCommand),
    Down(down::DownFlags),
}

#[boxed(?Send)]
pub async fn run(verb: Verb, connection: &Connection) -> anyhow::Result<ExitCode> {
    let client = || connection.client();
    match verb {
        Verb::Init(flags) => init::run(&flags)?,
        Verb::Status(stack) => return status::run(&stack.get()?, &client()?).await,
        Verb::Env(command) => variables::run(command, &client()?).await?,
        Verb::Rollback(flags) => stack::roll_back(*flags, &client()?).await?,
        Verb::Open(stack) => open(&stack.get()?, &client()?).await?,
        Verb::Preview(command) => previews::run(command, &client()?).await?,
        Verb::Down(flags) => down::run(flags, &client()?).await?,
    }
    Ok(ExitCode::SUCCESS)
}

async fn open(stack: &str, client: &Client) -> anyhow::Result<()> {
    let last = cluster::last_revision(client, stack).await?;
    let wanted = last.with_context(|| format!("the stack {stack} has no release: run `skep apply`"))?.wanted;
    let url = wanted.services.values().flat_map(hints::urls).filter(|url| !url.contains('*')).min_by_key(String::len);
    let url =
        url.with_context(|| format!("no route of {stack} names a host; `skep status` shows its other addresses"))?;
    println!("{url}");
    if std::io::stdout().is_terminal() {
        // A machine without a browser has the printed address.
        let opener = if cfg!(target_os = "macos") { "open" } else { "xdg-open" };
        _ = Command::new(opener).arg(&url).stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null()).spawn();
    }
    Ok(())
}

/// A one-off that has ended is not among them, so that a restart does not run a migration again.
pub async fn running_services(client: &Client, stack: &str) -> anyhow::Result<Vec<String>> {
    let mut services = stack::services_of(client, stack, &[]).await?;
    services.retain(|one| {
        let is_job = one.spec.mode.replicated.is_none() && one.spec.mode.global.is_none();
        !is_job && one.service_status.as_ref().is_some_and(|status| status.running_tasks > 0)
    });
    ensure!(!services.is_empty(), "no service of {stack} runs: `skep status` says why");
    Ok(services.into_iter().map(|one| one.spec.name).collect())
}

pub async fn restart(client: &Client, services: &[String]) -> anyhow::Result<()> {
    for name in services {
        service::replace_tasks(client, name).await?;
        println!("{name}");
    }
    try_join_all(services.iter().map(|name| service::wait_until_converged(client, name))).await.map(drop)
}
