//! `skep pull`, and the progress of pulling, pushing and loading.

use std::collections::BTreeMap;

use anyhow::bail;
use bytes::Bytes;
use clap::Args;
use http::{Method, Response};
use hyper::body::Incoming;
use indicatif::{MultiProgress, ProgressBar, ProgressDrawTarget, ProgressStyle};
use skep_docker_json::types::image::Progress as Line;
use skep_proto::reference::{qualified, with_default_tag};

use crate::client::{Client, credentials, encode, for_each_line, parse, whole};

/// Pull an image to this node
#[derive(Debug, Args)]
pub struct PullFlags {
    /// Platform, like linux/amd64
    #[arg(long, env = "DOCKER_DEFAULT_PLATFORM")]
    platform: Option<String>,
    /// Print only the image's name
    #[arg(short, long)]
    quiet: bool,
    /// The image
    image: String,
}

/// Where to print progress.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Show {
    Nothing,
    /// When progress is the main output.
    StandardOutput,
    /// When standard output belongs to the container.
    StandardError,
}

pub async fn run(flags: PullFlags, client: &Client) -> anyhow::Result<()> {
    let full = with_default_tag(&flags.image);
    if full != flags.image && !flags.quiet {
        println!("Using default tag: latest");
    }
    let show = if flags.quiet { Show::Nothing } else { Show::StandardOutput };
    pull(client, &flags.image, flags.platform.as_deref(), show).await?;
    println!("{}", qualified(&full));
    Ok(())
}

/// Pulls an image with the stored credentials for its registry.
pub async fn pull(client: &Client, image: &str, platform: Option<&str>, show: Show) -> anyhow::Result<()> {
    let auth = credentials::header_for(image)?;
    let headers: Vec<(&str, &str)> = auth.iter().map(|a| ("X-Registry-Auth", a.as_str())).collect();
    let path = format!(
        "/images/create?fromImage={}&platform={}",
        encode(&with_default_tag(image)),
        encode(platform.unwrap_or_default())
    );
    let answer = client.open(Method::POST, &path, &headers, whole(Bytes::new())).await?;
    follow(answer, show).await
}

/// Shows progress from the lines of a response: a bar for each layer on a terminal, else only changes of state.
///
/// # Errors
/// The error that the daemon reports.
pub async fn follow(answer: Response<Incoming>, show: Show) -> anyhow::Result<()> {
    let mut progress = Progress::new(show);
    for_each_line(answer, |line| progress.line(&parse(line)?)).await
}

struct Progress {
    show: Show,
    /// Bars by layer; `None` without a terminal that supports them.
    bars: Option<(MultiProgress, BTreeMap<String, ProgressBar>)>,
}

impl Progress {
    fn new(show: Show) -> Self {
        let target = match show {
            Show::StandardOutput => Some(ProgressDrawTarget::stdout()),
            Show::StandardError => Some(ProgressDrawTarget::stderr()),
            Show::Nothing => None,
        };
        let target = target.filter(|target| !target.is_hidden());
        Self { show, bars: target.map(|target| (MultiProgress::with_draw_target(target), BTreeMap::new())) }
    }

    fn line(&mut self, line: &Line) -> anyhow::Result<()> {
        if !line.error.is_empty() {
            bail!("{}", line.error);
        }
        // For programs; the line before it says the same.
        if line.aux.is_some() {
            return Ok(());
        }
        let Line { id, status, stream, .. } = line;
        let line_text = match (stream.is_empty(), id.is_empty()) {
            (false, _) => stream.trim_end().to_owned(),
            (true, true) => status.clone(),
            (true, false) => format!("{id}: {status}"),
        };
        let counts = line.progress_detail.as_ref().map(|detail| (detail.current, detail.total));
        if let Some((all, bars)) = &mut self.bars
            && !id.is_empty()
            && !status.starts_with("Pulling from")
        {
            let bar = bars.entry(id.clone()).or_insert_with(|| all.add(ProgressBar::new(0).with_style(plain())));
            match counts.filter(|(_, total)| *total > 0) {
                Some((current, total)) => {
                    bar.set_style(counting());
                    bar.set_length(total);
                    bar.set_position(current);
                }
                None => bar.set_style(plain()),
            }
            bar.set_message(line_text);
            let ends = ["Already exists", "Layer already exists", "Mounted from", "Pushed"];
            if status.ends_with("complete") || ends.iter().any(|end| status.starts_with(end)) {
                bar.abandon();
            }
            return Ok(());
        }
        // Only bars show the number of bytes.
        if counts.is_some_and(|(_, total)| total > 0) {
            return Ok(());
        }
        match (&self.bars, self.show) {
            (_, Show::Nothing) => {}
            (Some((all, _)), _) => all.println(line_text)?,
            (None, Show::StandardOutput) => println!("{line_text}"),
            (None, Show::StandardError) => eprintln!("{line_text}"),
        }
        Ok(())
    }
}

fn plain() -> ProgressStyle {
    ProgressStyle::with_template("{msg}").expect("the template is ours")
}

fn counting() -> ProgressStyle {
    ProgressStyle::with_template("{msg} [{bar:50}] {decimal_bytes}/{decimal_total_bytes}")
        .expect("the template is ours")
}
