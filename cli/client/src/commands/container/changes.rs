//! `skep diff`, `skep export` and `skep commit`.

use std::io::IsTerminal;
use std::path::PathBuf;

use anyhow::{Context, ensure};
use clap::Args;
use http::Method;
use skep_docker_json::types::container::ContainerCreated;
use skep_docker_json::types::files::FilesystemChange;
use tokio::fs::File;

use crate::client::{Client, encode, output, parse, whole};

/// List what a container changed in the files of its image
#[derive(Debug, Args)]
pub struct DiffFlags {
    /// The container
    container: String,
}

/// Write a container's files as a tar archive
#[derive(Debug, Args)]
pub struct ExportFlags {
    /// The archive [default: standard output]
    #[arg(short, long)]
    output: Option<PathBuf>,
    /// The container
    container: String,
}

/// Create an image from a container
#[derive(Debug, Args)]
pub struct CommitFlags {
    /// Author, such as "Ann <ann@example.com>"
    #[arg(short, long, default_value = "")]
    author: String,
    /// Dockerfile instruction that changes the image's configuration; may be repeated
    #[arg(short, long)]
    change: Vec<String>,
    /// Message in the image's history
    #[arg(short, long, default_value = "")]
    message: String,
    /// Pause the container during the commit
    #[arg(short, long, default_value_t = true, action = clap::ArgAction::Set, num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pause: bool,
    /// Do not pause the container during the commit
    #[arg(long, conflicts_with = "pause")]
    no_pause: bool,
    /// The container
    container: String,
    /// Name of the image, REPOSITORY[:TAG]
    name: Option<String>,
}

pub async fn diff(flags: DiffFlags, client: &Client) -> anyhow::Result<()> {
    let path = format!("/containers/{}/changes", encode(&flags.container));
    let changes: Option<Vec<FilesystemChange>> = client.get(&path).await?;
    for FilesystemChange { path, kind } in changes.unwrap_or_default() {
        println!("{} {path}", ["C", "A", "D"].get(usize::from(kind)).unwrap_or(&"?"));
    }
    Ok(())
}

pub async fn export(flags: ExportFlags, client: &Client) -> anyhow::Result<()> {
    ensure!(
        flags.output.is_some() || !std::io::stdout().is_terminal(),
        "cowardly refusing to save to a terminal. Use the -o flag or redirect"
    );
    let path = format!("/containers/{}/export", encode(&flags.container));
    let response = client.open(Method::GET, &path, &[], whole("")).await?;
    let mut sinks = output::own()?;
    if let Some(path) = &flags.output {
        sinks.out = File::create(path).await.with_context(|| format!("create {}", path.display()))?;
    }
    sinks.copy_body(response).await
}

pub async fn commit(flags: CommitFlags, client: &Client) -> anyhow::Result<()> {
    let name = flags.name.unwrap_or_default();
    // A colon before the last slash is that of a port.
    let (repository, tag) = match name.rsplit_once(':') {
        Some((repository, tag)) if !tag.contains('/') => (repository, tag),
        _ => (name.as_str(), ""),
    };
    let pause = flags.pause && !flags.no_pause;
    let mut path = format!(
        "/commit?container={}&repo={}&tag={}&author={}&comment={}&pause={}",
        encode(&flags.container),
        encode(repository),
        encode(tag),
        encode(&flags.author),
        encode(&flags.message),
        u8::from(pause)
    );
    for change in &flags.change {
        path += &format!("&changes={}", encode(change));
    }
    let made: ContainerCreated = parse(&client.call(Method::POST, &path, None).await?)?;
    println!("{}", made.id);
    Ok(())
}
