//! `skep down`.

use anyhow::ensure;
use clap::Args;
use skep_proto::model::stack::previews::project_of;
use skep_proto::text::printable;
use skep_stack::removal::RemovalRequest;

use crate::client::Client;
use crate::commands::project::StackName;
use crate::commands::stack_removal::PlanQuery;
use crate::commands::{confirm, stack_removal};
use crate::terminal;

/// Remove the application; its data is kept, except with `--volumes` or for a preview
#[derive(Debug, Args)]
pub struct DownFlags {
    #[command(flatten)]
    stack: StackName,
    /// Also delete its volumes, folders and stored variables; backups, external volumes and paths of nodes stay
    #[arg(short, long)]
    volumes: bool,
    /// Do not ask before the data is deleted
    #[arg(short, long, requires = "volumes")]
    yes: bool,
}

pub async fn run(flags: DownFlags, client: &Client) -> anyhow::Result<()> {
    let is_environment = flags.stack.is_environment();
    let name = flags.stack.get()?;
    if project_of(&name).is_some() && super::previews::remove(client, &name).await? {
        return Ok(());
    }
    let plan = stack_removal::plan(client, &name, PlanQuery { storage: true, is_environment }).await?;
    let data = plan.data.iter().map(|one| printable(&one.name)).collect::<Vec<_>>().join(", ");
    if flags.volumes && !flags.yes && !data.is_empty() {
        ensure!(terminal::can_ask(), "this deletes {data} of {name} for good: add --yes");
        ensure!(confirm(&format!("This removes {name}, and deletes {data} for good."))?, "nothing was changed");
    }
    let request = if flags.volumes { RemovalRequest::with_data_of(&plan) } else { RemovalRequest::default() };
    let request = RemovalRequest { is_environment, ..request };
    let answer = stack_removal::remove(client, &name, &plan, &request).await?;
    for one in plan.shared.iter().map(|one| printable(&one.name)) {
        eprintln!(
            "note: {one} stays, because another stack has it too; `skep stack storage rm {name} {one}` deletes it"
        );
    }
    ensure!(answer.is_found, "nothing found in stack: {name}");
    if !flags.volumes && !data.is_empty() {
        eprintln!("note: {name} keeps {data}, and its stored variables; `skep down --volumes` deletes them");
    }
    if !answer.deleted.is_empty() {
        println!("Deleted {}", printable(&answer.deleted.join(", ")));
    }
    Ok(())
}
