//! `skep cp`.

use std::io::{IsTerminal, Read};
use std::os::fd::AsFd;
use std::path::Path;

use anyhow::{Context, bail, ensure};
use clap::Args;
use futures_util::{StreamExt, TryStreamExt};
use http::{Method, Response};
use http_body_util::{BodyExt, StreamBody};
use hyper::body::{Frame, Incoming};
#[cfg(not(target_os = "linux"))]
use skep_archive::unpack::extract_own as extract;
use skep_archive::{self as archive, Extract, FileOwner, Node, Upload, UploadReader};
use skep_docker_json::spec::files::{DIRECTORY, SYMLINK, TYPE, read_stat};
use skep_docker_json::types::files::PathStat;
use skep_proto::model::stack::files::IN_USE_HEADER;
use tokio::fs::File;
use tokio_util::io::ReaderStream;

use super::copy_plan::{Destination, Plan, Side, Source, base, plan};
use crate::client::{Body, Client, encode, output, whole};
use crate::output::human::size;

/// Copy files between a container and this machine
#[derive(Debug, Args)]
pub struct CopyFlags {
    /// Make the container's user own the files, instead of their owner in the source
    #[arg(short, long)]
    archive: bool,
    /// Follow a symbolic link at the end of the source
    #[arg(short = 'L', long)]
    follow_link: bool,
    /// Do not print what was copied
    #[arg(short, long)]
    quiet: bool,
    /// CONTAINER:PATH, a path of this machine, or - for a tar archive from standard input
    source: String,
    /// CONTAINER:PATH, a path of this machine, or - for a tar archive to standard output
    destination: String,
}

pub async fn run(flags: CopyFlags, client: &Client) -> anyhow::Result<()> {
    ensure!(!flags.source.is_empty(), "source can not be empty");
    ensure!(!flags.destination.is_empty(), "destination can not be empty");
    let copied = match (Side::parse(&flags.source), Side::parse(&flags.destination)) {
        (Side::Container { .. }, Side::Container { .. }) => bail!("copying between containers is not supported"),
        (Side::Container { name, path }, to) => from_container(client, &flags, &name, path, to).await?,
        (from, Side::Container { name, path }) => to_container(client, &flags, &name, path, from).await?,
        _ => bail!("must specify at least one container source"),
    };
    if let Some(bytes) = copied
        && !flags.quiet
        && std::io::stdout().is_terminal()
    {
        eprintln!("Successfully copied {} to {}", size(bytes), flags.destination);
    }
    Ok(())
}

fn archive_path(container: &str, path: &str) -> String {
    format!("/containers/{}/archive?path={}", encode(container), encode(path))
}

/// What is at a path in a container; `None` if nothing is.
async fn stat(client: &Client, container: &str, path: &str) -> anyhow::Result<Option<PathStat>> {
    match client.open(Method::HEAD, &archive_path(container, path), &[], whole("")).await {
        Ok(response) => stat_of(&response).map(Some),
        Err(error) if crate::client::is_not_found(&error) => Ok(None),
        Err(error) => Err(error),
    }
}

fn stat_of(response: &Response<Incoming>) -> anyhow::Result<PathStat> {
    let header = response.headers().get("x-docker-container-path-stat").and_then(|value| value.to_str().ok());
    header.and_then(read_stat).context("the daemon's answer does not describe the file")
}

/// Returns the size of the archive, unless it went to standard output.
async fn from_container(
    client: &Client,
    flags: &CopyFlags,
    container: &str,
    mut path: String,
    to: Side,
) -> anyhow::Result<Option<u64>> {
    let mut name = None;
    if flags.follow_link
        && let Some(found) = stat(client, container, &path).await?
        && found.mode & SYMLINK != 0
    {
        name = Some(found.name);
        path = found.link_target;
    }
    let to = match &to {
        Side::Local(to) => Some(to.as_str()),
        Side::Stream | Side::Container { .. } => None,
    };
    download(client, &archive_path(container, &path), name, to, |source, dir, options| extract(source, dir, options))
        .await
}

/// Unpacks the archive of a route, or without `to` prints it. `name` replaces that of a file.
pub async fn download(
    client: &Client,
    route: &str,
    name: Option<String>,
    to: Option<&str>,
    extract: fn(&mut dyn Read, &Path, &Extract) -> Result<(), archive::ArchiveError>,
) -> anyhow::Result<Option<u64>> {
    // Before the daemon reads anything.
    let destination = to.map(local_destination).transpose()?;
    let response = client.open(Method::GET, route, &[], whole("")).await?;
    if response.headers().contains_key(IN_USE_HEADER) {
        eprintln!(
            "warning: a running container can write there, so a copy of a database may be inconsistent: stop it first"
        );
    }
    let Some((to, is_dir)) = destination else {
        output::own()?.copy_body(response).await?;
        return Ok(None);
    };
    let found = stat_of(&response)?;
    let name = if found.name == "." { None } else { name };
    let source = Source { name: name.as_deref().unwrap_or(&found.name), is_dir: found.mode & DIRECTORY != 0 };
    let Plan { dir, name } = plan(source, Destination { path: &to, is_dir })?;
    // Entries begin with the name of the file, unless that is no name.
    let strip = usize::from(!matches!(found.name.as_str(), "." | "/"));
    let target = if matches!(name.as_str(), "." | "/") { Vec::new() } else { name.into_bytes() };
    let uid = rustix::process::geteuid().as_raw();
    let gid = rustix::process::getegid().as_raw();
    let is_content = !target.is_empty();
    let options = Extract { target, owner: Some(FileOwner { uid, gid }), keep_kinds: true, strip, is_content };
    ensure!(Path::new(&dir).is_dir(), "{dir} is no directory");
    let body: Upload = response.into_body().into_data_stream().map_err(std::io::Error::other).boxed();
    let unpack = |reader: UploadReader| {
        skep_io::task::spawn_blocking(move || {
            let mut counted = Counted { inner: reader, bytes: 0 };
            extract(&mut counted, Path::new(&dir), &options)?;
            Ok::<_, archive::ArchiveError>(counted.bytes)
        })
    };
    Ok(Some(archive::feed(body, unpack).await??))
}

/// The destination on this machine with its links followed, and whether it is a directory.
fn local_destination(to: &str) -> anyhow::Result<(String, Option<bool>)> {
    let absolute = absolute(to)?;
    let place = archive::resolve(&root()?, absolute.as_bytes()).with_context(|| to.to_owned())?;
    let is_dir = place.node.map(|node| node.is_dir());
    let mut path = format!("/{}", String::from_utf8(place.path).context("a path of this machine is not UTF-8")?);
    if absolute.ends_with('/') && !path.ends_with('/') {
        path.push('/');
    }
    let parent = Path::new(&path).parent().unwrap_or(Path::new("/"));
    ensure!(is_dir.is_some() || parent.is_dir(), "invalid output path: directory {parent:?} does not exist");
    Ok((path, is_dir))
}

async fn to_container(
    client: &Client,
    flags: &CopyFlags,
    container: &str,
    path: String,
    from: Side,
) -> anyhow::Result<Option<u64>> {
    let mut target = path.clone();
    let mut found = stat(client, container, &target).await?;
    if let Some(link) = found.as_ref().filter(|found| found.mode & SYMLINK != 0) {
        target = link.link_target.clone();
        found = stat(client, container, &target).await?;
    }
    let is_dir = found.as_ref().map(|found| found.mode & DIRECTORY != 0);
    if found.is_some_and(|found| found.mode & TYPE & !DIRECTORY != 0) {
        bail!("destination \"{container}:{path}\" must be a directory or a regular file");
    }
    let (dir, body, bytes) = match from {
        Side::Local(from) => {
            let (node, name) = local_source(&from, flags.follow_link)?;
            let source = Source { name: &name, is_dir: node.is_dir() };
            let Plan { dir, name } = plan(source, Destination { path: &target, is_dir })?;
            let bytes = (!node.is_dir()).then(|| u64::try_from(node.stat().st_size).unwrap_or_default());
            (dir, pack(node, name), bytes)
        }
        Side::Stream | Side::Container { .. } => {
            ensure!(is_dir == Some(true), "destination \"{container}:{path}\" must be a directory");
            let input = File::from_std(std::io::stdin().as_fd().try_clone_to_owned()?.into());
            (target, stream(ReaderStream::new(input).boxed()), None)
        }
    };
    let owner = if flags.archive { "&copyUIDGID=true" } else { "" };
    let request = format!("{}&noOverwriteDirNonDir=true{owner}", archive_path(container, &dir));
    let headers = [("Transfer-Encoding", "chunked")];
    client.open(Method::PUT, &request, &headers, body).await?;
    Ok(bytes)
}

pub fn pack(node: Node, name: String) -> Body {
    stream(archive::produce(move |out| archive::pack_tree(&node, Some(name.as_bytes()), out, &|| Ok(()))))
}

fn stream(chunks: archive::Download) -> Body {
    StreamBody::new(chunks.map_ok(Frame::data)).boxed_unsync()
}

/// The source on this machine, and the name that it has in the archive.
pub fn local_source(from: &str, follow: bool) -> anyhow::Result<(Node, String)> {
    let root = root()?;
    let absolute = absolute(from)?;
    let resolve = if follow { archive::resolve } else { archive::resolve_parent };
    let place = resolve(&root, absolute.as_bytes()).with_context(|| from.to_owned())?;
    let node = place.node.with_context(|| format!("lstat {absolute}: no such file or directory"))?;
    // `..` and `.` have the name of their directory, except at the end of a longer path.
    let name = if from.ends_with("/.") || from == "." { "." } else { base(&absolute) };
    let name = match name {
        ".." => {
            String::from_utf8_lossy(place.path.rsplit(|byte| *byte == b'/').next().unwrap_or_default()).into_owned()
        }
        name => name.to_owned(),
    };
    Ok((node, name))
}

fn absolute(path: &str) -> anyhow::Result<String> {
    if path.starts_with('/') {
        return Ok(path.to_owned());
    }
    let current = std::env::current_dir().context("the current directory")?;
    Ok(format!("{}/{path}", current.to_str().context("the current directory is not UTF-8")?))
}

fn root() -> anyhow::Result<Node> {
    Ok(Node::of_user(Path::new("/"))?)
}

/// It also creates pipes, devices and extended attributes.
#[cfg(target_os = "linux")]
fn extract(source: impl Read, dir: &Path, options: &Extract) -> Result<(), archive::ArchiveError> {
    let limits = archive::Limits { bytes: u64::MAX, entries: u64::MAX };
    archive::extract(source, std::fs::File::open(dir)?.into(), options, &limits, &|| Ok(()))
}

struct Counted<R> {
    inner: R,
    bytes: u64,
}

impl<R: Read> Read for Counted<R> {
    fn read(&mut self, buffer: &mut [u8]) -> std::io::Result<usize> {
        let read = self.inner.read(buffer)?;
        self.bytes += read as u64;
        Ok(read)
    }
}
