//! `skep down`.

use std::time::Duration;

use anyhow::ensure;
use clap::Args;
use http::Method;
use skep_proto::model::stack::previews::project_of;
use skep_proto::model::stack::storage::{Origin, Storage, StorageKind};
use skep_proto::text::printable;
use skep_stack::inventory::Listed;
use tokio::time::{Instant, sleep};

use crate::client::{Client, encode};
use crate::commands::project::StackName;
use crate::commands::{confirm, follow, stack};
use crate::terminal;

/// How long the containers may take to let go of their volumes.
const IN_USE_TIMEOUT: Duration = Duration::from_secs(120);
const POLL: Duration = Duration::from_millis(200);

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
    let name = flags.stack.clone().get()?;
    if project_of(&name).is_some() && super::previews::remove(client, &name).await? {
        return Ok(());
    }
    let name = flags.stack.for_change(client).await?;
    let route = format!("/skep/stacks/{}/storage", encode(&name));
    let is_own = |one: &Storage| {
        one.origin != Origin::External && !matches!(one.kind, StorageKind::NodePath { .. } | StorageKind::Copy)
    };
    let all = client.get::<Vec<Listed>>(&route).await?.into_iter();
    let (shared, storage): (Vec<_>, Vec<_>) = all.partition(|one| one.is_shared && is_own(&one.storage));
    let storage: Vec<_> = storage.into_iter().map(|one| one.storage).collect();
    let data = storage.iter().filter(|one| is_own(one)).map(|one| printable(&one.name)).collect::<Vec<_>>().join(", ");
    if flags.volumes && !flags.yes && !data.is_empty() {
        ensure!(terminal::can_ask(), "this deletes {data} of {name} for good: add --yes");
        ensure!(confirm(&format!("This removes {name}, and deletes {data} for good."))?, "nothing was changed");
    }
    let has_removed = stack::remove(client, &name).await?;
    for one in shared.iter().map(|one| printable(&one.storage.name)) {
        eprintln!(
            "note: {one} stays, because another stack has it too; `skep stack storage rm {name} {one}` deletes it"
        );
    }
    ensure!(has_removed || (flags.volumes && !storage.is_empty()), "nothing found in stack: {name}");
    if !flags.volumes {
        if !data.is_empty() {
            eprintln!("note: {name} keeps {data}, and its stored variables; `skep down --volumes` deletes them");
        }
        return Ok(());
    }
    let deadline = Instant::now() + IN_USE_TIMEOUT;
    for one in &storage {
        let path = format!("{route}?storage={}", encode(one.key()));
        while let Err(error) = client.call(Method::DELETE, &path, None).await {
            if !error.to_string().contains("in use") || Instant::now() > deadline {
                return Err(error.context("the stack is removed, but not all its data: run this again"));
            }
            sleep(POLL).await;
        }
    }
    follow::forget(client, &name).await?;
    if !data.is_empty() {
        println!("Deleted {data}");
    }
    Ok(())
}
