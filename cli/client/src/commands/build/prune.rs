//! `skep builder prune`.

use clap::{Args, Subcommand};
use http::Method;
use skep_docker_json::types::system::BuildsPruned;

use crate::client::{Client, parse};
use crate::commands::service::values::bytes;
use crate::commands::{confirm, filter_pairs, filters};
use crate::output::human::size;

/// Manage the build cache
#[derive(Debug, Args)]
pub struct BuilderCommand {
    #[command(subcommand)]
    verb: Verb,
}

#[derive(Debug, Subcommand)]
enum Verb {
    Prune(PruneFlags),
}

/// Remove the build cache
#[derive(Debug, Args)]
struct PruneFlags {
    /// Also remove cached layers that images use
    #[arg(short, long)]
    all: bool,
    /// Only some records: until=24h, id=ID or type=TYPE; may be repeated
    #[arg(long)]
    filter: Vec<String>,
    /// Do not ask
    #[arg(short, long, visible_alias = "yes", short_alias = 'y')]
    force: bool,
    /// Keep the most recently used records, up to this size
    #[arg(long)]
    keep_storage: Option<String>,
}

pub async fn run_builder(command: BuilderCommand, client: &Client) -> anyhow::Result<()> {
    let Verb::Prune(flags) = command.verb;
    let warning = match flags.all {
        true => "WARNING! This will remove all build cache.",
        false => "WARNING! This will remove all dangling build cache.",
    };
    if !flags.force && !confirm(warning)? {
        return Ok(());
    }
    let keep = bytes("--keep-storage", flags.keep_storage.as_ref())?.unwrap_or(0);
    let wanted = filters(&filter_pairs(&flags.filter)?);
    let path = format!("/build/prune?all={}&keep-storage={keep}&filters={wanted}", u8::from(flags.all));
    let pruned: BuildsPruned = parse(&client.call(Method::POST, &path, None).await?)?;
    let deleted = pruned.caches_deleted.unwrap_or_default();
    if !deleted.is_empty() {
        println!("Deleted build cache objects:");
        deleted.iter().for_each(|id| println!("{id}"));
        println!();
    }
    println!("Total reclaimed space: {}", size(pruned.space_reclaimed));
    Ok(())
}
