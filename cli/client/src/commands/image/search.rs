//! `skep search`.

use clap::Args;
use skep_docker_json::types::image::SearchResult;

use crate::client::{Client, credentials, encode, whole};
use crate::commands::{filter_pairs, filters};
use crate::output::format::Format;
use crate::output::table::Table;

/// Characters of a description without `--no-trunc`, as with Docker's client.
const DESCRIPTION: usize = 45;

/// Search Docker Hub for images, or another registry
#[derive(Debug, Args)]
pub struct SearchFlags {
    /// Filter, is-official=true or stars=NUMBER; may be repeated
    #[arg(short, long)]
    filter: Vec<String>,
    /// json, or a text with fields such as {{.Name}}
    #[arg(long)]
    format: Option<String>,
    /// Number of results, at most 100 [default: 25]
    #[arg(long)]
    limit: Option<u32>,
    /// Print complete descriptions
    #[arg(long)]
    no_trunc: bool,
    /// Part of a name, with a registry other than Docker Hub before it: REGISTRY/TEXT
    term: String,
}

pub async fn run(flags: SearchFlags, client: &Client) -> anyhow::Result<()> {
    let format = flags.format.as_deref().map(Format::parse).transpose()?;
    let limit = flags.limit.map(|limit| format!("&limit={limit}")).unwrap_or_default();
    let path = format!(
        "/images/search?term={}{limit}&filters={}",
        encode(&flags.term),
        filters(&filter_pairs(&flags.filter)?)
    );
    let auth = credentials::header_for(&flags.term)?;
    let headers: Vec<(&str, &str)> = auth.iter().map(|auth| ("X-Registry-Auth", auth.as_str())).collect();
    let answer = client.open(http::Method::GET, &path, &headers, whole(bytes::Bytes::new())).await?;
    let found: Vec<SearchResult> = crate::client::parse(&crate::client::collect(answer).await?)?;
    let mut table = Table::new(&["NAME", "DESCRIPTION", "STARS", "OFFICIAL"]);
    for repository in &found {
        let official = if repository.is_official { "[OK]" } else { "" };
        table.row([
            repository.name.clone(),
            shortened(&repository.description.replace(['\n', '\r'], " "), flags.no_trunc),
            repository.star_count.to_string(),
            official.to_owned(),
        ]);
    }
    table.print_as(format.as_ref())
}

fn shortened(description: &str, whole: bool) -> String {
    if whole || description.chars().count() <= DESCRIPTION {
        return description.to_owned();
    }
    description.chars().take(DESCRIPTION - 1).chain(['…']).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_descriptions_are_cut() {
        assert_eq!(shortened(&"é".repeat(45), false), "é".repeat(45));
        assert_eq!(shortened(&"é".repeat(46), false), "é".repeat(44) + "…");
        assert_eq!(shortened(&"é".repeat(46), true), "é".repeat(46));
    }
}
