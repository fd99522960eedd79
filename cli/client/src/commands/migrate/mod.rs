//! `skep import docker`: takes images, volumes, networks and containers from a Docker daemon on the same host. It only
//! reads there. What exists here by the same name is left as it is, so an interrupted run is continued by another one.
//!
//! Docker's objects stay untyped here: a key that skep does not know must reach the daemon, which refuses it by name.

mod containers;
mod images;
mod networks;
mod swarm;
mod volumes;

use std::path::PathBuf;

use anyhow::{Context, bail, ensure};
use bytes::Bytes;
use clap::{Args, Subcommand};
use http::Method;
use serde_json::Value;
use skep_io::task::boxed;

use super::confirm;
use crate::client::{API_VERSION, Client, Endpoint};
use crate::output::chain;
use crate::output::table::Table;

#[derive(Debug, Subcommand)]
pub enum From {
    /// Take images, volumes and containers from Docker on this host
    Docker(DockerFlags),
    Swarm(swarm::SwarmFlags),
}

/// Take images, volumes and containers from Docker on this host. Containers are created, not started; nothing of Docker's
/// is changed. A file with the name docker is imported as ./docker
#[derive(Debug, Args)]
pub struct DockerFlags {
    /// Docker's socket
    #[arg(long, value_name = "PATH", default_value = "/var/run/docker.sock")]
    socket: PathBuf,
    /// Do not ask for confirmation
    #[arg(short, long)]
    yes: bool,
}

/// One thing that is taken, or the reason why not.
struct Item {
    kind: &'static str,
    name: String,
    /// What the plan says about it.
    about: String,
    work: Work,
}

enum Work {
    Image(images::Image),
    Volume(volumes::Volume),
    Network(networks::Network),
    Container(containers::Container),
    /// Needs something of the user first.
    Left,
}

#[boxed(?Send)]
pub async fn run(from: From, client: &Client) -> anyhow::Result<()> {
    match from {
        From::Docker(flags) => from_docker(flags, client).await,
        From::Swarm(flags) => swarm::run(flags, client).await,
    }
}

async fn from_docker(flags: DockerFlags, client: &Client) -> anyhow::Result<()> {
    ensure!(client.is_local(), "images and volumes are copied between folders: run this on the host, on skep's socket");
    ensure!(rustix::process::geteuid().is_root(), "files of volumes are copied with their owners: run this as root");
    let docker = connect(Endpoint::Unix(flags.socket.clone())).await?;
    let theirs: Value = docker.get("/info").await?;
    let ours: Value = client.get("/info").await?;
    ensure!(
        theirs["DockerRootDir"] != ours["DockerRootDir"],
        "{} is served by skep itself, not by Docker: name Docker's with --socket",
        flags.socket.display()
    );
    let items = plan(&docker, client).await?;
    let takes = items.iter().filter(|item| !matches!(item.work, Work::Left)).count();
    if items.is_empty() {
        println!("Everything that Docker has is here already.");
        return Ok(());
    }
    let mut table = Table::new(&["TAKE", "NAME", ""]);
    for item in &items {
        let kind = if matches!(item.work, Work::Left) { format!("({})", item.kind) } else { item.kind.to_owned() };
        table.row([kind, item.name.clone(), item.about.clone()]);
    }
    table.print();
    let warning = "Docker keeps all of it. Containers are created, but not started; what they changed in their own files is \
                   not taken.";
    if takes > 0 && !flags.yes && !confirm(&format!("\n{warning}"))? {
        bail!("nothing was changed");
    }
    take(items, &docker, client).await
}

/// A client that uses a version of the API that Docker has.
async fn connect(endpoint: Endpoint) -> anyhow::Result<Client> {
    let docker = Client::of(endpoint.clone()).with_version(None);
    let version: Value = docker
        .get("/version")
        .await
        .with_context(|| format!("Docker must run: skep asks its API on {endpoint} what to import"))?;
    let number = |text: &str| text.split_once('.').and_then(|(_, minor)| minor.parse::<u32>().ok()).unwrap_or(0);
    let theirs = version["ApiVersion"].as_str().unwrap_or_default();
    let version = if number(theirs) < number(API_VERSION) { format!("v{theirs}") } else { API_VERSION.to_owned() };
    Ok(docker.with_version(Some(version)))
}

async fn plan(docker: &Client, client: &Client) -> anyhow::Result<Vec<Item>> {
    let list: Vec<Value> = docker.get("/containers/json?all=1").await?;
    let mut found = Vec::with_capacity(list.len());
    for container in &list {
        let id = container["Id"].as_str().context("a container has an id")?;
        found.push(docker.get::<Value>(&format!("/containers/{id}/json")).await?);
    }
    let mut items = images::plan(docker, client, &found).await?;
    let volumes = volumes::plan(docker, client, &found).await?;
    let waiting: Vec<String> =
        volumes.iter().filter(|item| matches!(item.work, Work::Left)).map(|item| item.name.clone()).collect();
    items.extend(volumes);
    let containers = containers::plan(client, &found, &waiting).await?;
    items.extend(networks::plan(docker, client, &containers).await?);
    items.extend(containers);
    Ok(items)
}

async fn take(items: Vec<Item>, docker: &Client, client: &Client) -> anyhow::Result<()> {
    let mut left: Vec<String> = Vec::new();
    let mut failed_volumes: Vec<String> = Vec::new();
    let mut created = Vec::new();
    let mut late = Vec::new();
    for Item { kind, name, about, work } in items {
        let result = match work {
            Work::Image(image) => image.take(docker, client).await,
            Work::Volume(volume) => {
                let result = volume.take(client).await;
                if result.is_err() {
                    failed_volumes.push(name.clone());
                }
                result
            }
            Work::Network(network) => network.take(client).await,
            Work::Container(container) => match container.missing(&failed_volumes) {
                Some(volume) => Err(anyhow::anyhow!("its volume {volume} was not copied")),
                None if container.needs_another() => {
                    late.push((name, container));
                    continue;
                }
                None => container.take(client).await.map(|()| created.push(container)),
            },
            Work::Left => Err(anyhow::anyhow!(about)),
        };
        report(kind, &name, result, &mut left);
    }
    // Those that share namespaces with other containers, which exist by now.
    for (name, container) in late {
        let result = container.take(client).await.map(|()| created.push(container));
        report("container", &name, result, &mut left);
    }
    let wanted: Vec<&str> = created.iter().filter(|container| container.is_wanted).map(|c| c.name.as_str()).collect();
    if !wanted.is_empty() {
        println!("\nWhen Docker is stopped, start them here: skep start {}", wanted.join(" "));
    }
    ensure!(left.is_empty(), "not taken; run this again when the reason is gone:\n{}", left.join("\n"));
    Ok(())
}

fn report(kind: &str, name: &str, result: anyhow::Result<()>, left: &mut Vec<String>) {
    match result {
        Ok(()) => println!("{kind} {name}: done"),
        Err(error) => left.push(format!("  {kind} {name}: {}", chain(&error))),
    }
}

/// Names of the objects of a list.
async fn names(client: &Client, path: &str, read: impl Fn(&Value) -> Vec<Value>) -> anyhow::Result<Vec<String>> {
    let answer: Value = client.get(path).await?;
    Ok(read(&answer).iter().filter_map(|name| name.as_str().map(str::to_owned)).collect())
}

impl Client {
    fn is_local(&self) -> bool {
        matches!(self.endpoint(), Endpoint::Unix(_))
    }
}

/// POST of a JSON value whose answer does not matter.
async fn create(client: &Client, path: &str, body: &Value) -> anyhow::Result<()> {
    client.call(Method::POST, path, Some(Bytes::from(serde_json::to_vec(body)?))).await.map(drop)
}
