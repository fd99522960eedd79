//! Finds what can be moved, and why the rest cannot. It changes nothing.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context, bail, ensure};
use serde_json::Value;
use skep_io::task::boxed;
use skep_proto::model::volume::VolumeCopy;

use super::SwarmFlags;
use super::source::{Found, NodeImage, PlacedContainer, Source, original, record_of};
use super::spec::{list, translate, volume_mounts};
use crate::client::{Client, encode, is_not_found};
use crate::commands::{pairs, text};
use crate::output::chain;

pub struct Plan {
    /// Those with volumes first.
    pub moves: Vec<Move>,
    pub done: Vec<String>,
    pub left: Vec<LeftService>,
    pub notes: Vec<String>,
    /// Host names here by the ids and names of the Swarm's nodes.
    pub targets: BTreeMap<String, String>,
    /// The Swarm's, by name.
    pub networks: BTreeMap<String, Value>,
}

/// One that stays in the Swarm.
pub struct LeftService {
    pub name: String,
    pub reason: String,
}

pub struct Move {
    pub name: String,
    /// As the Swarm has it.
    pub service: Value,
    pub spec: Value,
    pub found: Found,
    /// The node and the inspected container of a task, which has the secrets.
    pub task: Option<(String, Value)>,
    pub notes: Vec<String>,
}

/// What both clusters have.
struct Facts<'a> {
    flags: &'a SwarmFlags,
    source: &'a Source,
    targets: BTreeMap<String, String>,
    network_names: BTreeMap<String, String>,
    their_secrets: Vec<Value>,
    services: Vec<Value>,
    secrets: Vec<Value>,
    volumes: Vec<VolumeCopy>,
}

fn named<'a>(objects: &'a [Value], name: &Value) -> Option<&'a Value> {
    objects.iter().find(|object| object["Spec"]["Name"] == *name)
}

#[boxed(?Send)]
pub async fn read(flags: &SwarmFlags, source: &Source, services: &[Value], client: &Client) -> anyhow::Result<Plan> {
    let networks: Vec<Value> = source.manager.get("/networks").await?;
    let mut network_names: BTreeMap<_, _> = networks.iter().map(|one| (text(&one["Id"]), text(&one["Name"]))).collect();
    // The Swarm has ids of its own for these, and does not list them.
    for target in services.iter().flat_map(|service| list(original(service), "/TaskTemplate/Networks")) {
        let id = text(&target["Target"]);
        if !network_names.contains_key(&id)
            && let Ok(found) = source.manager.get::<Value>(&format!("/networks/{id}")).await
        {
            network_names.insert(id, text(&found["Name"]));
        }
    }
    let facts = Facts {
        flags,
        source,
        targets: targets(flags, source, client).await?,
        network_names,
        their_secrets: source.manager.get("/secrets").await?,
        services: client.get("/services").await?,
        secrets: client.get("/secrets").await?,
        volumes: client.get("/skep/volumes").await?,
    };
    let mut moves = Vec::new();
    let mut done = Vec::new();
    let mut left = Vec::new();
    for service in services.iter().filter(|service| flags.selects(service)) {
        let name = text(&service["Spec"]["Name"]);
        match named(&facts.services, &service["Spec"]["Name"]) {
            Some(_) if record_of(service).is_some() => done.push(name),
            Some(_) => left.push(LeftService { name, reason: "a service here has its name".to_owned() }),
            None => match facts.plan(service).await {
                Ok(one) => moves.push(one),
                Err(error) => left.push(LeftService { name, reason: chain(&error) }),
            },
        }
    }
    let staying = |moves: &[Move]| {
        let stays = |service: &&Value| {
            record_of(service).is_none() && moves.iter().all(|one| one.service["ID"] != service["ID"])
        };
        services.iter().filter(stays).map(|service| &service["Spec"]).collect::<Vec<_>>()
    };
    // Each that stays may keep another one.
    while let Some((at, other)) =
        moves.iter().enumerate().find_map(|(at, one)| Some((at, one.sharer(&staying(&moves))?)))
    {
        let reason = format!("it shares a volume with {other}, which stays");
        left.push(LeftService { name: moves.remove(at).name, reason });
    }
    let ids = |spec: &Value| {
        list(spec, "/TaskTemplate/Networks").iter().map(|one| text(&one["Target"])).collect::<BTreeSet<_>>()
    };
    let others = staying(&moves);
    for one in &mut moves {
        let own = ids(original(&one.service));
        let neighbours: Vec<_> =
            others.iter().filter(|other| !ids(other).is_disjoint(&own)).map(|other| text(&other["Name"])).collect();
        if !neighbours.is_empty() {
            one.notes.push(format!("loses its network to {}", neighbours.join(", ")));
        }
    }
    moves.sort_by_key(|one| (one.found.volumes.is_empty(), one.name.clone()));
    let is_used = |secret: &Value| {
        let mut used =
            services.iter().flat_map(|service| list(original(service), "/TaskTemplate/ContainerSpec/Secrets"));
        used.any(|used| used["SecretID"] == secret["ID"])
    };
    let unused = facts
        .their_secrets
        .iter()
        .filter(|secret| !is_used(secret) && named(&facts.secrets, &secret["Spec"]["Name"]).is_none());
    let mut notes: Vec<_> = unused
        .map(|one| format!("The secret {} cannot be read: no service has it.", text(&one["Spec"]["Name"])))
        .collect();
    let unmatched = source.nodes.values().filter(|node| !facts.targets.contains_key(&node.name));
    notes.extend(unmatched.map(|node| format!("No node here takes the place of {} (--to), or its labels.", node.name)));
    let networks = networks.into_iter().map(|network| (text(&network["Name"]), network)).collect();
    Ok(Plan { moves, done, left, notes, targets: facts.targets, networks })
}

async fn targets(flags: &SwarmFlags, source: &Source, client: &Client) -> anyhow::Result<BTreeMap<String, String>> {
    let nodes: Vec<Value> = client.get("/nodes").await?;
    let is_ready = |name: &str| {
        nodes.iter().any(|node| node["Description"]["Hostname"] == name && node["Status"]["State"] == "ready")
    };
    let given = pairs(&flags.to);
    for (theirs, ours) in &given {
        ensure!(source.nodes.values().any(|node| node.name == *theirs), "--to: the Swarm has no node {theirs}");
        ensure!(is_ready(ours), "--to: no node {ours:?} is ready here");
    }
    let found = source.nodes.iter().map(|(id, node)| (id, &node.name, given.get(&node.name).unwrap_or(&node.name)));
    let found = found.filter(|(.., ours)| is_ready(ours));
    Ok(found.flat_map(|(id, name, ours)| [id, name].map(|key| (key.clone(), ours.clone()))).collect())
}

impl Move {
    /// The name of one of the specs that mounts one of its volumes.
    fn sharer(&self, others: &[&Value]) -> Option<String> {
        let shares = |other: &&&Value| {
            volume_mounts(other).any(|mount| self.found.volumes.contains_key(&text(&mount["Source"])))
        };
        others.iter().find(shares).map(|other| text(&other["Name"]))
    }
}

impl Facts<'_> {
    async fn plan(&self, service: &Value) -> anyhow::Result<Move> {
        let spec = translate(service, original(service), &self.network_names, &self.targets)?;
        let mut tasks = Vec::new();
        for PlacedContainer { node, id } in self.source.containers(service).await? {
            let container: Value = self.source.docker(&node).await?.get(&format!("/containers/{id}/json")).await?;
            tasks.push((node, container));
        }
        let found = match record_of(service) {
            Some(found) => found,
            None => self.find(&spec, &tasks).await?,
        };
        for (volume, node) in &found.volumes {
            let name = self.source.nodes.get(node).map_or(node, |node| &node.name);
            ensure!(self.targets.contains_key(node), "its volume {volume} needs a node here: --to {name}=NODE");
        }
        for used in list(&spec, "/TaskTemplate/ContainerSpec/Secrets") {
            let name = &used["SecretName"];
            let is_template =
                named(&self.their_secrets, name).is_some_and(|secret| secret["Spec"]["Templating"].is_object());
            let is_readable = !tasks.is_empty() && !is_template;
            ensure!(
                is_readable || named(&self.secrets, name).is_some(),
                "the secret {name} can be read only from a running task, and only if it is no template: create it here"
            );
        }
        let binds = list(&spec, "/TaskTemplate/ContainerSpec/Mounts").iter().filter(|mount| mount["Type"] == "bind");
        let notes = binds.map(|mount| format!("{} is not copied", text(&mount["Source"]))).collect();
        Ok(Move { name: text(&spec["Name"]), service: service.clone(), spec, found, task: tasks.pop(), notes })
    }

    async fn find(&self, spec: &Value, tasks: &[(String, Value)]) -> anyhow::Result<Found> {
        let mut places = BTreeSet::new();
        for mount in volume_mounts(spec) {
            for (node, container) in tasks {
                let mounted =
                    list(container, "/Mounts").iter().find(|mounted| mounted["Destination"] == mount["Target"]);
                places.insert((
                    text(&mounted.context("a task lacks a volume: wait for its update")?["Name"]),
                    node.clone(),
                ));
            }
            if tasks.is_empty() {
                places.extend(self.source.nodes.keys().map(|node| (text(&mount["Source"]), node.clone())));
            }
        }
        let image =
            tasks.first().map(|(node, container)| NodeImage { node: node.clone(), id: text(&container["Image"]) });
        let mut found = Found { image, ..Found::default() };
        for (name, node) in places.into_iter().filter(|(name, _)| !self.flags.empty.contains(name)) {
            let volume: Value = match self.source.docker(&node).await?.get(&format!("/volumes/{}", encode(&name))).await
            {
                Err(error) if is_not_found(&error) => continue,
                volume => volume?,
            };
            let is_plain =
                volume["Driver"] == "local" && volume["Options"].as_object().is_none_or(serde_json::Map::is_empty);
            ensure!(
                is_plain,
                "the volume {name} has a driver or options that the service does not name: create it here, and use --empty {name}"
            );
            let users = self.source.users(&node, &name).await?;
            if let Some(user) = users.iter().find(|user| user["Labels"]["com.docker.swarm.task.id"].is_null()) {
                bail!("the container {} uses its volume {name}: stop it", user["Names"][0]);
            }
            if let Some(copy) = self.volumes.iter().find(|copy| copy.name == name) {
                bail!("{} has a volume {name} already: remove that, or keep it with --empty {name}", copy.node);
            }
            ensure!(
                found.volumes.insert(name.clone(), node).is_none(),
                "several nodes have a volume {name}: run one task, or use --empty {name}"
            );
        }
        Ok(found)
    }
}
