//! `skep changes`.

use clap::Args;
use skep_observe::changes::{Changes, RecordedChange};

use super::{TimeFlags, get, local_time};
use crate::client::{Client, encode};
use crate::output::table::Table;

/// List who changed what in the last 90 days
#[derive(Debug, Args)]
pub struct ChangesFlags {
    #[command(flatten)]
    times: TimeFlags,
    /// Print JSON
    #[arg(long)]
    json: bool,
    /// Only objects whose names begin with this, such as the name of a stack
    name: Option<String>,
}

pub async fn run(flags: ChangesFlags, client: &Client) -> anyhow::Result<()> {
    let path = format!("/skep/changes?name={}&{}", encode(&flags.name.unwrap_or_default()), flags.times.query()?);
    let found: Changes = get(client, &path).await?;
    if found.is_cut {
        eprintln!("warning: only the last {} changes are listed: --until shows earlier ones", found.changes.len());
    }
    if flags.json {
        println!("{}", serde_json::to_string_pretty(&found)?);
        return Ok(());
    }
    let mut table = Table::new(&["TIME", "AUTHOR", "ACTION", "KIND", "NAME", "DETAILS"]);
    // Each apply stores its revision in configs.
    let is_revision = |change: &RecordedChange| change.kind == "config" && change.name.contains(".revision.");
    for change in found.changes.into_iter().filter(|change| !is_revision(change)) {
        let details = change.details();
        table.row([local_time(change.at.0), change.author, change.action, change.kind, change.name, details]);
    }
    table.print();
    Ok(())
}
