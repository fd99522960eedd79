//! Images of this node: `skep image …`, and the commands that Docker also has without the noun.

mod history;
mod import;
mod places;
pub mod pull;
mod push;
mod save;
mod search;

use std::os::fd::AsFd;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::{Context, bail, ensure};
use clap::{Args, Subcommand};
use futures_util::TryStreamExt;
use http::Method;
use http_body_util::{BodyExt, StreamBody};
use hyper::body::Frame;
use jiff::Timestamp;
use serde_json::json;
use skep_docker_json::types::image::{ImageDeleted, ImageSummary};
use skep_io::task::boxed;
use skep_proto::reference::with_default_tag;
use tokio::fs::File;
use tokio_util::io::ReaderStream;

use super::{each, filter_pairs, filters, inspect};
use crate::client::{Body, Client, encode, is_not_found, parse};
use crate::commands::prune::{PruneFlags, Unused};
use crate::output::format::Format;
use crate::output::human::{duration, short_id, size};
use crate::output::table::Table;

/// Pull, inspect and remove images of this node
#[derive(Debug, Args)]
pub struct ImageCommand {
    #[command(subcommand)]
    action: Action,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// List images
    #[command(visible_alias = "list")]
    Ls(ListFlags),
    /// Remove images
    #[command(visible_alias = "remove")]
    Rm(RmFlags),
    /// Pull an image
    Pull(pull::PullFlags),
    /// Push an image to its registry
    Push(push::PushFlags),
    /// Load images from an archive
    Load(LoadFlags),
    /// Save images to an archive
    Save(save::SaveFlags),
    /// Create an image from the archive of a root file system
    Import(import::ImportFlags),
    /// Show how an image was built
    History(history::HistoryFlags),
    /// Add a name to an image
    Tag(TagFlags),
    /// Show images in full, as JSON
    Inspect(inspect::KindFlags),
    /// Remove unused images
    Prune {
        /// Also remove images with a name
        #[arg(short, long)]
        all: bool,
        #[command(flatten)]
        flags: PruneFlags,
    },
}

/// Commands that Docker also has without the noun.
#[derive(Debug, Subcommand)]
pub enum Verb {
    /// List images of this node
    Images(ListFlags),
    /// Remove images
    Rmi(RmFlags),
    /// Pull an image to this node
    Pull(pull::PullFlags),
    /// Push an image to its registry
    Push(push::PushFlags),
    /// Load images from an archive
    Load(LoadFlags),
    /// Save images to an archive
    Save(save::SaveFlags),
    /// Create an image from the archive of a root file system
    Import(import::ImportFlags),
    /// Show how an image was built
    History(history::HistoryFlags),
    /// Search Docker Hub for images, or another registry
    Search(search::SearchFlags),
    /// Add a name to an image
    Tag(TagFlags),
}

/// List images of this node
#[derive(Debug, Args)]
#[allow(clippy::struct_excessive_bools, reason = "Docker's flags")]
pub struct ListFlags {
    /// No effect: skep has no intermediate images
    #[arg(short, long)]
    all: bool,
    /// List the images of all nodes, with the nodes that have them
    #[arg(long, conflicts_with_all = ["digests", "filter"])]
    cluster: bool,
    /// Print digests
    #[arg(long)]
    digests: bool,
    /// Filter, KEY=VALUE; may be repeated
    #[arg(short, long)]
    filter: Vec<String>,
    /// json, or a text with fields such as {{.Repository}}
    #[arg(long)]
    format: Option<String>,
    /// Print complete ids
    #[arg(long)]
    no_trunc: bool,
    /// Print only ids
    #[arg(short, long)]
    quiet: bool,
    /// Only images of this repository, with an optional :TAG
    repository: Option<String>,
}

/// Remove images
#[derive(Debug, Args)]
pub struct RmFlags {
    /// Also remove images that containers use
    #[arg(short, long)]
    force: bool,
    /// No effect: skep has no untagged parents
    #[arg(long)]
    no_prune: bool,
    /// The images
    #[arg(required = true)]
    images: Vec<String>,
}

/// Load images from an archive
#[derive(Debug, Args)]
pub struct LoadFlags {
    /// The archive [default: standard input]
    #[arg(short, long)]
    input: Option<PathBuf>,
    /// Platform to load from a multi-platform image, like linux/amd64
    #[arg(long)]
    platform: Option<String>,
    /// Print only the names of the images
    #[arg(short, long)]
    quiet: bool,
}

/// Add a name to an image
#[derive(Debug, Args)]
pub struct TagFlags {
    /// The image
    source: String,
    /// The new name
    target: String,
}

pub async fn run(command: ImageCommand, client: &Client) -> anyhow::Result<ExitCode> {
    match command.action {
        Action::Ls(flags) => list(flags, client).await?,
        Action::Rm(flags) => rm(flags, client).await?,
        Action::Pull(flags) => pull::run(flags, client).await?,
        Action::Push(flags) => push::run(flags, client).await?,
        Action::Load(flags) => load(flags, client).await?,
        Action::Save(flags) => save::run(flags, client).await?,
        Action::Import(flags) => import::run(flags, client).await?,
        Action::History(flags) => history::run(flags, client).await?,
        Action::Tag(flags) => tag(flags, client).await?,
        Action::Inspect(flags) => return inspect::run_kind(inspect::Kind::Image, flags, client).await,
        Action::Prune { all, flags } => flags.run(client, &[Unused::Images { all }]).await?,
    }
    Ok(ExitCode::SUCCESS)
}

#[boxed(?Send)]
pub async fn run_verb(verb: Verb, client: &Client) -> anyhow::Result<()> {
    match verb {
        Verb::Images(flags) => list(flags, client).await,
        Verb::Rmi(flags) => rm(flags, client).await,
        Verb::Pull(flags) => pull::run(flags, client).await,
        Verb::Push(flags) => push::run(flags, client).await,
        Verb::Load(flags) => load(flags, client).await,
        Verb::Save(flags) => save::run(flags, client).await,
        Verb::Import(flags) => import::run(flags, client).await,
        Verb::History(flags) => history::run(flags, client).await,
        Verb::Search(flags) => search::run(flags, client).await,
        Verb::Tag(flags) => tag(flags, client).await,
    }
}

async fn list(flags: ListFlags, client: &Client) -> anyhow::Result<()> {
    let format = flags.format.as_deref().map(Format::parse).transpose()?;
    if flags.cluster {
        let repository = flags.repository.as_deref();
        let has_long_ids = flags.no_trunc;
        let only_ids = flags.quiet;
        return places::list(client, places::Show { repository, format, has_long_ids, only_ids }).await;
    }
    let mut wanted = filter_pairs(&flags.filter)?;
    if let Some(repository) = &flags.repository {
        wanted.push(("reference".to_owned(), vec![repository.clone()]));
    }
    let path = format!("/images/json?all={}&filters={}", u8::from(flags.all), filters(&wanted));
    let images: Vec<ImageSummary> = client.get(&path).await?;
    let now = Timestamp::now().as_second();
    let mut headings = vec!["REPOSITORY", "TAG", "IMAGE ID", "CREATED", "SIZE"];
    if flags.digests {
        headings.insert(2, "DIGEST");
    }
    let mut table = Table::new(&headings);
    for image in &images {
        let id = short_id(&image.id, flags.no_trunc);
        for ImageName { repository, tag, digest } in names_of(image) {
            let created = format!("{} ago", duration(now - image.created));
            let size = size(image.size);
            if flags.quiet {
                println!("{id}");
            } else if let Some(format) = &format {
                let fields = json!({
                    "Repository": repository, "Tag": tag, "Digest": digest, "ID": id, "CreatedSince": created, "Size": size,
                });
                println!("{}", format.render(&fields)?);
            } else {
                let digest = flags.digests.then_some(digest);
                table.row([repository, tag].into_iter().chain(digest).chain([id.clone(), created, size]));
            }
        }
    }
    if !flags.quiet && format.is_none() {
        table.print();
    }
    Ok(())
}

struct ImageName {
    repository: String,
    tag: String,
    digest: String,
}

fn names_of(image: &ImageSummary) -> Vec<ImageName> {
    let tagged = &image.repo_tags;
    let digests = &image.repo_digests;
    let digest_of = |repository: &str| {
        let found = digests.iter().filter_map(|d| d.split_once('@')).find(|(name, _)| *name == repository);
        found.map_or("<none>".to_owned(), |(_, digest)| digest.to_owned())
    };
    let names = tagged.iter().filter_map(|t| t.rsplit_once(':')).map(|(repository, tag)| ImageName {
        repository: repository.to_owned(),
        tag: tag.to_owned(),
        digest: digest_of(repository),
    });
    let names: Vec<_> = names.collect();
    if !names.is_empty() {
        return names;
    }
    let untagged = digests.iter().filter_map(|d| d.split_once('@'));
    let untagged: Vec<_> = untagged
        .map(|(name, digest)| ImageName {
            repository: name.to_owned(),
            tag: "<none>".to_owned(),
            digest: digest.to_owned(),
        })
        .collect();
    let none = || "<none>".to_owned();
    if untagged.is_empty() { vec![ImageName { repository: none(), tag: none(), digest: none() }] } else { untagged }
}

async fn rm(flags: RmFlags, client: &Client) -> anyhow::Result<()> {
    each(&flags.images, async |name| {
        let path = format!("/images/{name}?force={}&noprune={}", u8::from(flags.force), u8::from(flags.no_prune));
        let lines = match client.call(Method::DELETE, &path, None).await {
            Err(error) if flags.force && is_not_found(&error) => {
                eprintln!("{error}");
                return Ok(());
            }
            result => result?,
        };
        for line in parse::<Vec<ImageDeleted>>(&lines)? {
            match line {
                ImageDeleted::Untagged(name) => println!("Untagged: {name}"),
                ImageDeleted::Deleted(id) => println!("Deleted: {id}"),
            }
        }
        Ok(())
    })
    .await
}

async fn tag(flags: TagFlags, client: &Client) -> anyhow::Result<()> {
    let full = with_default_tag(&flags.target);
    let (repository, tag) = full.rsplit_once(':').context("a reference has a tag")?;
    let path = format!("/images/{}/tag?repo={}&tag={}", flags.source, encode(repository), encode(tag));
    client.call(Method::POST, &path, None).await.map(drop)
}

async fn load(flags: LoadFlags, client: &Client) -> anyhow::Result<()> {
    let path = format!("/images/load?quiet={}{}", u8::from(flags.quiet), platform_query(flags.platform.as_deref())?);
    let headers = [("Transfer-Encoding", "chunked")];
    let answer = client.open(Method::POST, &path, &headers, upload(flags.input.as_deref()).await?).await?;
    pull::follow(answer, pull::Show::StandardOutput).await
}

/// A file as the body of a request, or standard input.
async fn upload(path: Option<&Path>) -> anyhow::Result<Body> {
    let archive = match path {
        Some(path) => File::open(path).await.with_context(|| format!("open {}", path.display()))?,
        None => {
            ensure!(
                !crate::terminal::is_input_a_terminal(),
                "requested load from stdin, but stdin is empty: name an archive with --input"
            );
            File::from_std(std::io::stdin().as_fd().try_clone_to_owned()?.into())
        }
    };
    Ok(StreamBody::new(ReaderStream::new(archive).map_ok(Frame::data)).boxed_unsync())
}

/// `&platform=…` with the JSON that the Engine API takes; empty without a platform.
fn platform_query(platform: Option<&str>) -> anyhow::Result<String> {
    let Some(platform) = platform else { return Ok(String::new()) };
    let parts: Vec<&str> = platform.split('/').collect();
    let json = match parts[..] {
        [os, architecture] => json!({"os": os, "architecture": architecture}),
        [os, architecture, variant] => json!({"os": os, "architecture": architecture, "variant": variant}),
        _ => bail!("invalid platform {platform:?}: write OS/ARCH or OS/ARCH/VARIANT"),
    };
    Ok(format!("&platform={}", encode(&json.to_string())))
}
