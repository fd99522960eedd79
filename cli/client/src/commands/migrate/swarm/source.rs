//! The Swarm: its nodes' daemons, the files that they have, and stopping and starting its services.

use std::collections::BTreeMap;
use std::io;
use std::time::Duration;

use anyhow::{Context, ensure};
use bytes::Bytes;
use http::Method;
use http_body_util::BodyExt;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tokio::sync::OnceCell;
use tokio::time::{Instant, sleep};

use crate::client::{Body, Client, Endpoint, encode, parse, whole};
use crate::commands::migrate::connect;
use crate::commands::{filters, text};

/// The label of a service that was stopped for its move, with a [`Found`].
const LABEL: &str = skep_proto::labels::MOVED_LABEL;
/// Where a mount is read and written, and the first part of the paths in its archive.
pub const FOLDER: &str = "/skep-import";
pub const POLL: Duration = Duration::from_millis(100);
/// How long tasks may take to stop or to start.
pub const TASK_TIMEOUT: Duration = Duration::from_secs(300);

pub struct PlacedContainer {
    pub node: String,
    pub id: String,
}

/// What a service's tasks showed while they ran. Nodes are named by their ids.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct Found {
    pub image: Option<NodeImage>,
    /// The node of each volume.
    pub volumes: BTreeMap<String, String>,
}

/// A label stores it as the list of its fields, which the derived reader accepts too.
#[derive(Debug, Clone, Deserialize)]
pub struct NodeImage {
    pub node: String,
    /// That of the image on this node.
    pub id: String,
}

impl Serialize for NodeImage {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_seq([&self.node, &self.id])
    }
}

pub fn record_of(service: &Value) -> Option<Found> {
    serde_json::from_str(service["Spec"]["Labels"][LABEL].as_str()?).ok()
}

/// The spec that a service had before it was stopped for its move.
pub fn original(service: &Value) -> &Value {
    &service[if record_of(service).is_some() { "PreviousSpec" } else { "Spec" }]
}

pub struct Source {
    pub manager: Client,
    /// By id.
    pub nodes: BTreeMap<String, SourceNode>,
}

pub struct SourceNode {
    pub name: String,
    pub labels: Value,
    address: String,
    client: OnceCell<Client>,
}

async fn reach(address: &str) -> anyhow::Result<Client> {
    let path = || Ok(Endpoint::Unix(address.trim_prefix("unix://").into()));
    connect(if address.starts_with("ssh://") { Endpoint::ssh(address, "docker") } else { path() }?).await
}

impl Source {
    /// `addresses` are those of Docker on nodes, by host name.
    pub async fn connect(from: &str, addresses: &BTreeMap<String, String>) -> anyhow::Result<Self> {
        let manager = reach(from).await?;
        let own = manager.get::<Value>("/info").await?["Swarm"]["NodeID"].clone();
        let read = |node: &Value| {
            let name = text(&node["Description"]["Hostname"]);
            let default = if node["ID"] == own {
                from.to_owned()
            } else {
                format!("ssh://root@{}", text(&node["Status"]["Addr"]))
            };
            let address = addresses.get(&name).cloned().unwrap_or(default);
            let labels = node["Spec"]["Labels"].clone();
            (text(&node["ID"]), SourceNode { name, labels, address, client: OnceCell::new() })
        };
        let nodes: BTreeMap<_, _> = manager.get::<Vec<Value>>("/nodes").await?.iter().map(read).collect();
        let unknown = addresses.keys().find(|name| nodes.values().all(|node| node.name != **name));
        ensure!(unknown.is_none(), "--docker: the Swarm has no node {}", unknown.map_or("", String::as_str));
        Ok(Self { manager, nodes })
    }

    /// Docker on a node.
    pub async fn docker(&self, id: &str) -> anyhow::Result<&Client> {
        let node = self.nodes.get(id).with_context(|| format!("the Swarm has no node {id}"))?;
        let connect = || async {
            let docker = reach(&node.address).await?;
            ensure!(docker.get::<Value>("/info").await?["Swarm"]["NodeID"] == id, "{} is another node", node.address);
            anyhow::Ok(docker)
        };
        node.client
            .get_or_try_init(connect)
            .await
            .with_context(|| format!("name its Docker with --docker {}=ADDRESS", node.name))
    }

    /// The containers of the tasks that may be running.
    pub async fn containers(&self, service: &Value) -> anyhow::Result<Vec<PlacedContainer>> {
        let path = format!("/tasks?filters={}", filters(&[("service", [text(&service["ID"])])]));
        let mut tasks: Vec<Value> = self.manager.get(&path).await?;
        tasks.retain(|task| task["Status"]["State"] == "running" || task["Status"]["State"] == "starting");
        let place = |task: &Value| {
            let id = task["Status"]["ContainerStatus"]["ContainerID"].as_str()?.to_owned();
            Some(PlacedContainer { node: text(&task["NodeID"]), id })
        };
        Ok(tasks.iter().filter_map(place).collect())
    }

    /// Gives `take` a tar archive of a mount on a node. It is read through a container that never runs.
    pub async fn read<T>(
        &self,
        node: &str,
        image: &str,
        mut mount: Value,
        take: impl AsyncFnOnce(Body) -> anyhow::Result<T>,
    ) -> anyhow::Result<T> {
        let docker = self.docker(node).await?;
        mount["Target"] = json!(FOLDER);
        mount["ReadOnly"] = json!(true);
        let request = json!({"Image": image, "Cmd": ["none"], "Labels": {LABEL: ""},
            "HostConfig": {"Mounts": [mount], "NetworkMode": "none"}});
        let path = format!(
            "/containers/{}",
            text(&parse::<Value>(&docker.post("/containers/create", &request).await?)?["Id"])
        );
        let taken = async { take(stream(docker, &format!("{path}/archive?path={FOLDER}")).await?).await }.await;
        // Also its anonymous volumes, which the image declares.
        let removed = docker.call(Method::DELETE, &format!("{path}?v=1"), None).await;
        taken.and_then(|taken| removed.map(|_| taken))
    }

    /// The id of any image on a node, for [`Self::read`].
    pub async fn any_image(&self, node: &str) -> anyhow::Result<String> {
        let images: Vec<Value> = self.docker(node).await?.get("/images/json").await?;
        Ok(text(&images.first().context("its node has no image, and Docker reads files only for a container")?["Id"]))
    }

    /// Stops the tasks and frees the ports in one update, which [`Self::start`] undoes.
    pub async fn stop(&self, service: &Value, found: &Found) -> anyhow::Result<()> {
        if record_of(service).is_some() {
            return Ok(());
        }
        let path = format!("/services/{}", text(&service["ID"]));
        let now: Value = self.manager.get(&path).await?;
        ensure!(now["Spec"] == service["Spec"], "it has changed in the Swarm since the plan was made");
        let mut spec = now["Spec"].clone();
        spec["Labels"][LABEL] = json!(serde_json::to_string(found)?);
        spec["EndpointSpec"]["Ports"] = Value::Null;
        match spec.pointer_mut("/Mode/Replicated") {
            Some(mode) => mode["Replicas"] = json!(0),
            None => spec["TaskTemplate"]["Placement"]["Constraints"] = json!(["node.id==moved"]),
        }
        self.manager.post(&format!("{path}/update?version={}", now["Version"]["Index"]), &spec).await.map(drop)
    }

    pub async fn start(&self, service: &Value) -> anyhow::Result<()> {
        let path = format!("/services/{}", text(&service["ID"]));
        let now: Value = self.manager.get(&path).await?;
        ensure!(
            now["PreviousSpec"]["Labels"][LABEL].is_null(),
            "it was changed in the Swarm after its move: start it by hand"
        );
        let path = format!("{path}/update?version={}&rollback=previous", now["Version"]["Index"]);
        self.manager.post(&path, &now["Spec"]).await.map(drop)
    }

    /// Waits until no task of the service runs, and no container uses its volumes.
    pub async fn wait_until_stopped(&self, service: &Value, found: &Found) -> anyhow::Result<()> {
        let end = Instant::now() + TASK_TIMEOUT;
        while !self.containers(service).await?.is_empty() {
            ensure!(Instant::now() < end, "its tasks in the Swarm do not stop");
            sleep(POLL).await;
        }
        for (volume, node) in &found.volumes {
            while let Some(user) = self.users(node, volume).await?.first() {
                ensure!(Instant::now() < end, "the container {} uses the volume {volume}", user["Names"][0]);
                sleep(POLL).await;
            }
        }
        Ok(())
    }

    /// The running containers that mount a volume.
    pub async fn users(&self, node: &str, volume: &str) -> anyhow::Result<Vec<Value>> {
        let path = format!("/containers/json?filters={}", filters(&[("volume", [volume.to_owned()])]));
        self.docker(node).await?.get(&path).await
    }

    pub async fn image(&self, node: &str, id: &str) -> anyhow::Result<Body> {
        stream(self.docker(node).await?, &format!("/images/get?names={}", encode(id))).await
    }
}

async fn stream(docker: &Client, path: &str) -> anyhow::Result<Body> {
    let answer = docker.open(Method::GET, path, &[], whole(Bytes::new())).await?;
    Ok(answer.into_body().map_err(io::Error::other).boxed_unsync())
}
