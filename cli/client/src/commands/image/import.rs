//! `skep import`.

use bytes::Bytes;
use clap::Args;
use http::Method;

use super::pull::{Show, follow};
use super::upload;
use crate::client::{Client, encode, whole};
use crate::commands::migrate;

/// Create an image from the archive of a root file system
#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true, subcommand_negates_reqs = true, disable_help_subcommand = true)]
pub struct ImportFlags {
    /// Dockerfile instruction for the image, like "CMD /bin/sh"; may be repeated
    #[arg(short, long)]
    change: Vec<String>,
    /// Comment in the image's history
    #[arg(short, long, default_value = "")]
    message: String,
    /// The archive: a file, an http:// or https:// address, or - for standard input
    #[arg(required = true)]
    source: Option<String>,
    /// Name of the image
    name: Option<String>,
    #[command(subcommand)]
    from: Option<migrate::From>,
}

pub async fn run(flags: ImportFlags, client: &Client) -> anyhow::Result<()> {
    if let Some(from) = flags.from {
        return migrate::run(from, client).await;
    }
    let given = flags.source.unwrap_or_default();
    let is_remote = given.starts_with("http://") || given.starts_with("https://");
    let source = if is_remote { given.as_str() } else { "-" };
    let mut path = format!("/images/create?fromSrc={}&message={}", encode(source), encode(&flags.message));
    if let Some(name) = &flags.name {
        path.push_str(&format!("&repo={}", encode(name)));
    }
    for change in &flags.change {
        path.push_str(&format!("&changes={}", encode(change)));
    }
    let body = match given.as_str() {
        _ if is_remote => whole(Bytes::new()),
        "-" => upload(None).await?,
        file => upload(Some(file.as_ref())).await?,
    };
    let headers: &[_] = if is_remote { &[] } else { &[("Transfer-Encoding", "chunked")] };
    follow(client.open(Method::POST, &path, headers, body).await?, Show::StandardOutput).await
}
