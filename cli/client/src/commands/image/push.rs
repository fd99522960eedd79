//! `skep push`: to a registry, or to nodes of the cluster.

use anyhow::{bail, ensure};
use bytes::Bytes;
use clap::Args;
use http::Method;
use skep_docker_json::types::extensions::Deliver;
use skep_proto::model::image_transfer::DeliveredImage;
use skep_proto::reference::{qualified, with_default_tag};

use super::platform_query;
use super::pull::{Show, follow};
use crate::client::{Client, credentials, encode, for_each_line, whole};

/// Push an image to its registry, or to nodes of the cluster
#[derive(Debug, Args)]
pub struct PushFlags {
    /// Push all tags of the repository
    #[arg(short, long)]
    all_tags: bool,
    /// Refuse images for another platform than this one, like linux/amd64
    #[arg(long)]
    platform: Option<String>,
    /// Print only the image's name
    #[arg(short, long)]
    quiet: bool,
    /// The image, with its registry: REGISTRY/NAME[:TAG]
    image: String,
    /// Copy the image to these nodes instead of pushing it; they fetch it from the nodes that have it
    #[arg(conflicts_with_all = ["all_tags", "platform"])]
    nodes: Vec<String>,
}

pub async fn run(flags: PushFlags, client: &Client) -> anyhow::Result<()> {
    if !flags.nodes.is_empty() {
        return deliver(&flags, client).await;
    }
    let full = with_default_tag(&flags.image);
    let has_tag = full == flags.image;
    ensure!(!(flags.all_tags && has_tag), "tag can't be used with --all-tags/-a");
    if !flags.all_tags && !has_tag && !flags.quiet {
        println!("Using default tag: latest");
    }
    // A digest stays in the name: the daemon refuses it.
    let tagged = if full.contains('@') { None } else { full.rsplit_once(':') };
    let (name, tag) = match tagged {
        Some((name, _)) if flags.all_tags => (name, String::new()),
        Some((name, tag)) => (name, format!("tag={}", encode(tag))),
        None => (full.as_str(), String::new()),
    };
    // The client has always to send the header.
    let auth = credentials::header_for(&flags.image)?.unwrap_or_else(|| "e30=".to_owned());
    let path = format!("/images/{name}/push?{tag}{}", platform_query(flags.platform.as_deref())?);
    let answer = client.open(Method::POST, &path, &[("X-Registry-Auth", &auth)], whole(Bytes::new())).await?;
    follow(answer, if flags.quiet { Show::Nothing } else { Show::StandardOutput }).await?;
    if flags.quiet {
        println!("{}", qualified(if flags.all_tags { name } else { &full }));
    }
    Ok(())
}

/// Prints a line for each node as soon as it is done.
async fn deliver(flags: &PushFlags, client: &Client) -> anyhow::Result<()> {
    let request = serde_json::to_vec(&Deliver { image: flags.image.clone(), nodes: flags.nodes.clone() })?;
    let headers = [("Content-Type", "application/json")];
    let answer = client.open(Method::POST, "/skep/images/deliver", &headers, whole(request)).await?;
    let mut failed = 0;
    for_each_line(answer, |line| {
        let DeliveredImage { node, error } = serde_json::from_slice(line)?;
        if !error.is_empty() {
            failed += 1;
            eprintln!("{node}: {error}");
        } else if !flags.quiet {
            println!("{node}: has {}", flags.image);
        }
        Ok(())
    })
    .await?;
    if failed > 0 {
        bail!("{failed} of {} nodes did not get the image", flags.nodes.len());
    }
    if flags.quiet {
        println!("{}", flags.image);
    }
    Ok(())
}
