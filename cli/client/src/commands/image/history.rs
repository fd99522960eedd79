//! `skep history`.

use clap::Args;
use jiff::Timestamp;
use skep_docker_json::types::image::HistoryItem;

use super::platform_query;
use crate::client::Client;
use crate::output::format::Format;
use crate::output::human::{duration, short_id, size};
use crate::output::table::Table;

/// Characters of a build step without `--no-trunc`, as with Docker's client.
const STEP: usize = 45;

/// Show how an image was built
#[derive(Debug, Args)]
pub struct HistoryFlags {
    /// json, or a text with fields such as {{.Size}}
    #[arg(long)]
    format: Option<String>,
    /// Print sizes and dates in human-readable form; `--human=false` prints exact values
    #[arg(long, default_value_t = true, action = clap::ArgAction::Set, num_args = 0..=1,
        default_missing_value = "true", require_equals = true)]
    human: bool,
    /// Print complete ids and build steps
    #[arg(long)]
    no_trunc: bool,
    /// Refuse an image for another platform than this one, like linux/amd64
    #[arg(long)]
    platform: Option<String>,
    /// Print only ids
    #[arg(short, long)]
    quiet: bool,
    /// The image
    image: String,
}

pub async fn run(flags: HistoryFlags, client: &Client) -> anyhow::Result<()> {
    let format = flags.format.as_deref().map(Format::parse).transpose()?;
    let path = format!("/images/{}/history?{}", flags.image, platform_query(flags.platform.as_deref())?);
    let steps: Vec<HistoryItem> = client.get(&path).await?;
    let now = Timestamp::now().as_second();
    let created = if flags.human { "CREATED" } else { "CREATED AT" };
    let mut table = Table::new(&["IMAGE", created, "CREATED BY", "SIZE", "COMMENT"]);
    for step in &steps {
        let at = step.created;
        let bytes = step.size;
        let id = short_id(&step.id, flags.no_trunc);
        if flags.quiet {
            println!("{id}");
            continue;
        }
        let date = Timestamp::from_second(at).map(|at| at.to_string()).unwrap_or_default();
        table.row([
            id,
            if flags.human { format!("{} ago", duration(now - at)) } else { date },
            shortened(&step.created_by.replace('\t', " "), flags.no_trunc),
            if flags.human { size(bytes) } else { bytes.to_string() },
            step.comment.clone(),
        ]);
    }
    if flags.quiet { Ok(()) } else { table.print_as(format.as_ref()) }
}

fn shortened(step: &str, whole: bool) -> String {
    if whole || step.chars().count() <= STEP {
        return step.to_owned();
    }
    step.chars().take(STEP - 1).chain(['…']).collect()
}
