//! `skep save`.

use std::fs;
use std::io::IsTerminal;
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use bytes::Bytes;
use clap::Args;
use http::{Method, Response};
use http_body_util::BodyExt;
use hyper::body::Incoming;
use tokio::io::{AsyncWrite, AsyncWriteExt};

use super::platform_query;
use crate::client::{Client, encode, whole};

/// Save images to an archive that `load` reads
#[derive(Debug, Args)]
pub struct SaveFlags {
    /// The archive [default: standard output]
    #[arg(short, long)]
    output: Option<PathBuf>,
    /// Refuse images for another platform than this one, like linux/amd64
    #[arg(long)]
    platform: Option<String>,
    /// The images; a repository without a tag stands for all its tags
    #[arg(required = true)]
    images: Vec<String>,
}

pub async fn run(flags: SaveFlags, client: &Client) -> anyhow::Result<()> {
    ensure!(
        flags.output.is_some() || !std::io::stdout().is_terminal(),
        "cowardly refusing to save to a terminal. Use the -o flag or redirect"
    );
    let names: Vec<String> = flags.images.iter().map(|name| format!("names={}", encode(name))).collect();
    let path = format!("/images/get?{}{}", names.join("&"), platform_query(flags.platform.as_deref())?);
    let answer = client.open(Method::GET, &path, &[], whole(Bytes::new())).await?;
    match &flags.output {
        None => {
            let output = std::io::stdout().as_fd().try_clone_to_owned()?;
            copy(answer, &mut tokio::fs::File::from_std(output.into())).await
        }
        // A device or pipe cannot be replaced.
        Some(output) if fs::metadata(output).is_ok_and(|found| !found.is_file()) => {
            let mut file = tokio::fs::OpenOptions::new().write(true).open(output).await;
            copy(answer, file.as_mut().map_err(|e| anyhow::anyhow!("open {}: {e}", output.display()))?).await
        }
        Some(output) => replace(answer, output).await,
    }
}

/// Writes a file that appears under its name only when it is complete.
async fn replace(answer: Response<Incoming>, output: &Path) -> anyhow::Result<()> {
    let name = output.file_name().with_context(|| format!("{} is not the name of a file", output.display()))?;
    let partial = output.with_file_name(format!(".{}.{}", name.to_string_lossy(), std::process::id()));
    let written = async {
        let mut file =
            tokio::fs::File::create(&partial).await.with_context(|| format!("create {}", partial.display()))?;
        copy(answer, &mut file).await?;
        file.sync_all().await.with_context(|| format!("flush {}", partial.display()))?;
        fs::rename(&partial, output).with_context(|| format!("rename to {}", output.display()))
    };
    let written = written.await;
    if written.is_err() {
        // Fails if the file could not be created.
        let _ = fs::remove_file(&partial);
    }
    written
}

async fn copy(answer: Response<Incoming>, output: &mut (impl AsyncWrite + Unpin)) -> anyhow::Result<()> {
    let mut body = answer.into_body();
    while let Some(frame) = body.frame().await {
        let Ok(data) = frame.context("the daemon ended the archive early")?.into_data() else { continue };
        output.write_all(&data).await.context("writing the archive")?;
    }
    output.flush().await.context("writing the archive")
}
