//! Carries out a plan: first all that needs no downtime, then service by service.

use std::collections::{BTreeMap, BTreeSet};
use std::io::Read;

use anyhow::{Context, ensure};
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use http::Method;
use http_body_util::BodyExt;
use serde_json::{Value, json};
use skep_io::task::boxed;
use skep_proto::reference::without_digest;
use tokio::time::{Instant, sleep, timeout};

use super::plan::{Move, Plan};
use super::source::{FOLDER, POLL, Source, TASK_TIMEOUT};
use super::spec::{list, list_mut, volume_mounts};
use crate::client::{Client, encode, for_each_line, is_not_found, parse};
use crate::commands::service::wait_until_converged;
use crate::commands::{filters, text};

/// The service through which a volume is written on its node.
const RECEIVER: &str = "skep-import";
const CHUNKED: [(&str, &str); 1] = [("Transfer-Encoding", "chunked")];

#[boxed(?Send)]
pub async fn all(plan: &Plan, source: &Source, client: &Client) -> anyhow::Result<()> {
    label_nodes(plan, source, client).await?;
    let mut specs = BTreeMap::new();
    let mut images = BTreeMap::new();
    for one in &plan.moves {
        eprintln!("{}: copying its networks, secrets, configs and image", one.name);
        let prepared = prepare(one, plan, source, client, &mut images).await;
        specs.insert(
            &one.name,
            prepared.with_context(|| format!("preparing {}; the Swarm's services are unchanged", one.name))?,
        );
    }
    let mut waiting: Vec<_> = plan.moves.iter().collect();
    while !waiting.is_empty() {
        // Those that share volumes move together.
        let mut group = vec![waiting.remove(0)];
        let shares = |a: &Move, b: &Move| a.found.volumes.keys().any(|volume| b.found.volumes.contains_key(volume));
        while let Some(at) = waiting.iter().position(|other| group.iter().any(|one| shares(one, other))) {
            group.push(waiting.remove(at));
        }
        let names = group.iter().map(|one| one.name.as_str()).collect::<Vec<_>>().join(" ");
        let began = Instant::now();
        let moved = switch(&group, &specs, plan, source, client).await;
        moved.with_context(|| format!("{names} may be down: run this again, or skep import swarm --back {names}"))?;
        println!("{names}: runs here, after {:.1} s", began.elapsed().as_secs_f64());
    }
    for one in &plan.moves {
        let stays_up = timeout(TASK_TIMEOUT, wait_until_converged(client, &one.name)).await;
        stays_up.with_context(|| format!("{0} keeps failing: see skep service ps {0}, or go --back", one.name))??;
    }
    Ok(())
}

async fn switch(
    group: &[&Move],
    specs: &BTreeMap<&String, Value>,
    plan: &Plan,
    source: &Source,
    client: &Client,
) -> anyhow::Result<()> {
    for one in group {
        source.stop(&one.service, &one.found).await?;
    }
    for one in group {
        source.wait_until_stopped(&one.service, &one.found).await?;
    }
    // After an interruption, another service of the group may write to them already.
    let services: Vec<Value> = client.get("/services").await?;
    let users = services.iter().filter(|service| plan.done.contains(&text(&service["Spec"]["Name"])));
    let mut copied: BTreeSet<String> =
        users.flat_map(|one| volume_mounts(&one["Spec"])).map(|mount| text(&mount["Source"])).collect();
    for (volume, node) in group.iter().flat_map(|one| &one.found.volumes) {
        if copied.insert(volume.clone()) {
            let copy = copy_volume(volume, node, &plan.targets[node], source, client).await;
            copy.with_context(|| format!("copying the volume {volume}"))?;
        }
    }
    for one in group {
        client.post("/services/create", &specs[&one.name]).await?;
    }
    for one in group {
        wait_until_running(client, &one.name).await?;
    }
    Ok(())
}

/// It does not watch whether the tasks stay up: the next service may be waiting for its neighbour.
async fn wait_until_running(client: &Client, name: &str) -> anyhow::Result<()> {
    let path = format!("/services?status=true&filters={}", filters(&[("name", [name.to_owned()])]));
    let end = Instant::now() + TASK_TIMEOUT;
    loop {
        sleep(POLL).await;
        let services: Vec<Value> = client.get(&path).await?;
        let service = services.iter().find(|service| service["Spec"]["Name"] == name).context("it was removed")?;
        let [running, desired] = ["RunningTasks", "DesiredTasks"].map(|key| service["ServiceStatus"][key].as_u64());
        if running >= desired {
            return Ok(());
        }
        ensure!(Instant::now() < end, "its tasks do not start: see skep service ps --no-trunc {name}");
    }
}

/// Labels that a node has here stay.
async fn label_nodes(plan: &Plan, source: &Source, client: &Client) -> anyhow::Result<()> {
    for (theirs, ours) in source.nodes.iter().filter_map(|(id, node)| Some((node, plan.targets.get(id)?))) {
        let node: Value = client.get(&format!("/nodes/{}", encode(ours))).await?;
        let mut spec = node["Spec"].clone();
        for (key, value) in
            theirs.labels.as_object().into_iter().flatten().filter(|(key, _)| node["Spec"]["Labels"][key].is_null())
        {
            spec["Labels"][key] = value.clone();
        }
        if spec != node["Spec"] {
            client
                .post(&format!("/nodes/{}/update?version={}", text(&node["ID"]), node["Version"]["Index"]), &spec)
                .await?;
        }
    }
    Ok(())
}

async fn find(client: &Client, kind: &str, name: &str) -> anyhow::Result<Option<Value>> {
    match client.get(&format!("/{kind}/{}", encode(name))).await {
        Err(error) if is_not_found(&error) => Ok(None),
        found => found.map(Some),
    }
}

/// Creates what the service uses, and returns its spec. `images` has the ids here by those in the Swarm.
async fn prepare(
    one: &Move,
    plan: &Plan,
    source: &Source,
    client: &Client,
    images: &mut BTreeMap<String, String>,
) -> anyhow::Result<Value> {
    let mut spec = one.spec.clone();
    for name in list(&spec, "/TaskTemplate/Networks").iter().map(|network| text(&network["Target"])) {
        if let (None, Some(theirs)) = (find(client, "networks", &name).await?, plan.networks.get(&name)) {
            let mut request = json!({"Name": name});
            ["Driver", "Labels", "Internal", "Attachable", "EnableIPv6"]
                .iter()
                .for_each(|key| request[key] = theirs[key].clone());
            client.post("/networks/create", &request).await?;
        }
    }
    for (kind, word) in [("secrets", "Secret"), ("configs", "Config")] {
        for used in list_mut(&mut spec, &format!("/TaskTemplate/ContainerSpec/{word}s")) {
            let name = text(&used[format!("{word}Name")]);
            let id = text(&used[format!("{word}ID")]);
            let ours = match find(client, kind, &name).await?.filter(|found| found["Spec"]["Name"] == name) {
                Some(ours) => ours,
                None => {
                    let mut theirs = source.manager.get::<Value>(&format!("/{kind}/{id}")).await?["Spec"].take();
                    if kind == "secrets" {
                        theirs["Data"] = json!(BASE64_STANDARD.encode(read_secret(one, &id, source).await?));
                    }
                    parse(&client.post(&format!("/{kind}/create"), &theirs).await?)?
                }
            };
            used[format!("{word}ID")] = ours["ID"].clone();
        }
    }
    // The Swarm does not show its credentials for registries, and the image may be in none.
    if let Some(super::source::NodeImage { node, id }) = &one.found.image {
        if !images.contains_key(id) {
            images.insert(id.clone(), load_image(source.image(node, id).await?, client).await?);
        }
        let image = &mut spec["TaskTemplate"]["ContainerSpec"]["Image"];
        let name = without_digest(&text(image)).to_owned();
        client.call(Method::POST, &format!("/images/{}/tag?repo={}", images[id], encode(&name)), None).await?;
        let digests: Value = parse(&client.post("/skep/images/local", &[&name]).await?)?;
        *image = json!(digests[&name].as_str().map_or_else(|| name.clone(), |digest| format!("{name}@{digest}")));
    }
    Ok(spec)
}

async fn load_image(archive: crate::client::Body, client: &Client) -> anyhow::Result<String> {
    let answer = client.open(Method::POST, "/images/load?quiet=1", &CHUNKED, archive).await?;
    let mut loaded = None;
    for_each_line(answer, |line| {
        let line: Value = parse(line)?;
        ensure!(line["error"].is_null(), "loading its image: {}", text(&line["error"]));
        loaded = text(&line["stream"]).split_once(": ").map(|(_, name)| name.trim().to_owned()).or(loaded.take());
        Ok(())
    })
    .await?;
    loaded.context("no image was loaded")
}

/// Docker keeps a task's secrets in memory, below the folder of its container.
async fn read_secret(one: &Move, id: &str, source: &Source) -> anyhow::Result<Vec<u8>> {
    let (node, container) = one.task.as_ref().context("no task shows its secrets")?;
    let root = text(&source.docker(node).await?.get::<Value>("/info").await?["DockerRootDir"]);
    let mount =
        json!({"Type": "bind", "Source": format!("{root}/containers/{}/mounts/secrets/{id}", text(&container["Id"]))});
    let archive =
        source.read(node, &text(&container["Image"]), mount, async |body| Ok(body.collect().await?.to_bytes())).await?;
    let mut archive = tar::Archive::new(&archive[..]);
    let mut content = Vec::new();
    archive.entries()?.next().context("Docker has sent an empty archive")??.read_to_end(&mut content)?;
    Ok(content)
}

async fn copy_volume(name: &str, from: &str, to: &str, source: &Source, client: &Client) -> anyhow::Result<()> {
    let volume: Value = source.docker(from).await?.get(&format!("/volumes/{}", encode(name))).await?;
    let mut mount = json!({"Type": "volume", "Source": name, "Target": FOLDER, "VolumeOptions": {"NoCopy": true}});
    let theirs = mount.clone();
    mount["VolumeOptions"]["Labels"] = volume["Labels"].clone();
    remove_service(client, RECEIVER).await?;
    let receiver = json!({"Name": RECEIVER, "TaskTemplate": {"Placement": {"Constraints": [format!("node.hostname=={to}")]},
        "ContainerSpec": {"Image": "skep/whoami", "Mounts": [mount], "StopGracePeriod": 0}}});
    client.post("/services/create", &receiver).await?;
    wait_until_running(client, RECEIVER).await?;
    let tasks = tasks_of(client, RECEIVER).await?;
    let task =
        tasks.iter().find(|task| task["Status"]["State"] == "running").context("the receiving task has ended")?;
    let path = format!("/containers/{}/archive?path=/", text(&task["Status"]["ContainerStatus"]["ContainerID"]));
    let write = async |archive| client.open(Method::PUT, &path, &CHUNKED, archive).await.map(drop);
    source.read(from, &source.any_image(from).await?, theirs, write).await?;
    remove_service(client, RECEIVER).await
}

async fn tasks_of(client: &Client, service: &str) -> anyhow::Result<Vec<Value>> {
    client.get(&format!("/tasks?filters={}", filters(&[("service", [service.to_owned()])]))).await
}

/// Removes the service that was made from one of the Swarm, and what an interrupted copy has left.
pub async fn remove(client: &Client, name: &str) -> anyhow::Result<()> {
    remove_service(client, RECEIVER).await?;
    remove_service(client, name).await
}

/// Returns when its tasks have ended.
async fn remove_service(client: &Client, name: &str) -> anyhow::Result<()> {
    let Some(service) = find(client, "services", name).await? else { return Ok(()) };
    let id = text(&service["ID"]);
    let end = Instant::now() + TASK_TIMEOUT;
    let tasks = tasks_of(client, &id).await?;
    client.call(Method::DELETE, &format!("/services/{id}"), None).await?;
    for task in tasks {
        while find(client, "tasks", &text(&task["ID"])).await?.is_some_and(|task| task["Status"]["State"] == "running")
        {
            ensure!(Instant::now() < end, "the tasks of {name} do not stop here");
            sleep(POLL).await;
        }
    }
    Ok(())
}
