//! Finds the nodes that have an image, and permits others to read it there.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use parking_lot::Mutex;
use rand::seq::{IteratorRandom, SliceRandom};
use skep_backend::image_transfer::SharedManifest;
use skep_control::remote::{NodeImage, RemoteImages};
use skep_proto::model::image_transfer::{ImagePeer, OfferedImage};
use skep_proto::model::view::FULL_MESH;
use skep_proto::model::{ContainerSpec, Node, NodeId, NodeState, TaskSpec, TaskState};
use skep_proto::platform::go_architecture;
use tokio::time::{Instant, timeout};

use crate::store::{State, TaskRow};

/// How long a node may take to answer whether it has an image.
const ANSWER: Duration = Duration::from_secs(3);
/// How long further nodes may take after the first one that has the image.
const MORE: Duration = Duration::from_millis(100);
/// How long it is remembered which nodes have an image.
const MEMORY: Duration = Duration::from_secs(30);
/// The same for an image that no node has: long enough for all nodes that get a task of a new service.
const SHORT_MEMORY: Duration = Duration::from_secs(2);
/// How long nodes wait for the one that asks the registry to know the image's layers. Then they ask it themselves.
const PULL: Duration = Duration::from_secs(5);
/// How long a node may take to begin with that.
const BEGIN: Duration = Duration::from_secs(1);
/// How often it is asked.
const INTERVAL: Duration = Duration::from_millis(100);
/// Maximum number of nodes that an answer lists: of those with the image, and of those still fetching it. More would not
/// make a download faster.
const PEERS: usize = 16;

/// Remembers which nodes have which images, by reference and by the architecture of those that need them.
#[derive(Default)]
pub struct Finder(Mutex<HashMap<(String, String), Arc<Entry>>>);

/// Locked while the nodes are asked, so that nodes that need an image at the same time get the same ticket, and can read
/// from each other what they have of it.
type Entry = tokio::sync::Mutex<Option<Asked>>;

struct Asked {
    at: Instant,
    found: Option<Found>,
    ticket: String,
    /// Where nodes send images to each other.
    addresses: BTreeMap<NodeId, SocketAddr>,
    /// The node that gets the image from its registry, and since when.
    puller: Option<(NodeId, Instant)>,
}

impl Asked {
    fn is_recent(&self) -> bool {
        self.at.elapsed() < if self.found.is_some() { MEMORY } else { SHORT_MEMORY }
    }
}

/// An image, and which nodes have it.
#[derive(Clone)]
pub struct Found {
    pub manifest: Bytes,
    pub index: String,
    pub holders: Vec<NodeId>,
    ticket: String,
    /// Where nodes send images to each other.
    addresses: BTreeMap<NodeId, SocketAddr>,
}

impl Found {
    /// What the node `to` needs to fetch the image from the others. `fetching` are nodes that need it, too.
    /// `reachable` limits the others; without any, a manager forwards the image.
    pub fn offer(
        &self,
        to: NodeId,
        fetching: impl IntoIterator<Item = NodeId>,
        reachable: Option<&BTreeSet<NodeId>>,
    ) -> OfferedImage {
        let peer = |node: &NodeId| {
            if reachable.is_some_and(|nodes| !nodes.contains(node)) {
                return None;
            }
            let address = *self.addresses.get(node)?;
            Some(ImagePeer { node: node.to_string(), address })
        };
        let mut rng = rand::rng();
        let mut peers = self.holders.iter().filter(|node| **node != to).filter_map(peer).sample(&mut rng, PEERS);
        peers.shuffle(&mut rng);
        let others = fetching.into_iter().filter(|node| *node != to && !self.holders.contains(node));
        peers.extend(others.filter_map(|node| peer(&node)).sample(&mut rng, PEERS));
        let manifest = String::from_utf8_lossy(&self.manifest).into_owned();
        OfferedImage { manifest, index: self.index.clone(), ticket: self.ticket.clone(), peers }
    }
}

impl Finder {
    /// Finds an image for a node on those that are ready; `None` if none has it.
    ///
    /// Of several nodes that need such an image, one pulls it from the registry, and the others get it from that one.
    /// If the node `may_pull` and gets `None`, it is its turn.
    pub async fn find(
        &self,
        remote: &dyn RemoteImages,
        state: &State,
        reference: &str,
        node: NodeId,
        may_pull: bool,
    ) -> Option<Found> {
        let deadline = Instant::now() + PULL;
        let puller = may_pull.then_some(node);
        let architecture = |node: &Node| go_architecture(&node.description.platform.architecture).to_owned();
        let wanted = state.nodes().get(node).map(|node| architecture(node))?;
        let entry = {
            let mut entries = self.0.lock();
            let is_recent =
                |entry: &Entry| entry.try_lock().is_ok_and(|asked| asked.as_ref().is_some_and(Asked::is_recent));
            entries.retain(|_, entry| Arc::strong_count(entry) > 1 || is_recent(entry));
            entries.entry((reference.into(), wanted.clone())).or_default().clone()
        };
        let mut entry = entry.lock().await;
        loop {
            let asked = match entry.take() {
                Some(asked) if asked.is_recent() => asked,
                _ => {
                    let of_kind = |node: &Arc<Node>| (node.id, architecture(node) == wanted);
                    search(remote, state, reference, of_kind).await
                }
            };
            let asked = entry.insert(asked);
            let (None, Some(this)) = (&asked.found, puller) else { return asked.found.clone() };
            match asked.puller {
                Some((node, since)) if node != this && Instant::now() < deadline => {
                    tokio::time::sleep(INTERVAL).await;
                    asked.look_at(remote, node, since, reference).await;
                }
                _ => {
                    asked.at = Instant::now();
                    asked.puller = Some((this, Instant::now()));
                    return None;
                }
            }
        }
    }

    /// Has the next call ask the nodes again.
    pub fn forget(&self, reference: &str) {
        self.0.lock().retain(|(known, _), _| known != reference);
    }
}

impl Asked {
    /// Asks the node that pulls the image how far it is.
    async fn look_at(&mut self, remote: &dyn RemoteImages, node: NodeId, since: Instant, reference: &str) {
        let answer = timeout(ANSWER, remote.image(node, reference, Some(&self.ticket))).await;
        match answer.ok().and_then(Result::ok).unwrap_or_default() {
            NodeImage { manifest: Some(SharedManifest { manifest, index, .. }), .. } => {
                let index = index.unwrap_or_default();
                let ticket = self.ticket.clone();
                let addresses = self.addresses.clone();
                self.found = Some(Found { manifest, index, holders: vec![node], ticket, addresses });
                self.at = Instant::now();
            }
            NodeImage { is_pulling: true, .. } => self.at = Instant::now(),
            // It has not begun yet.
            _ if since.elapsed() < BEGIN => {}
            // It is gone, or the registry refused it.
            _ => self.puller = None,
        }
    }
}

/// Asks all nodes of a small cluster. In a large one it asks the managers and some of the nodes that run the image, and
/// the others only for an image without a digest: one that has it was found in a registry or on a manager.
async fn search(
    remote: &dyn RemoteImages,
    state: &State,
    reference: &str,
    of_kind: impl Fn(&Arc<Node>) -> (NodeId, bool),
) -> Asked {
    let is_ready = |node: &&Arc<Node>| node.state == NodeState::Ready;
    if state.nodes().len() > FULL_MESH {
        let users = users(state, reference).into_iter().filter_map(|node| state.nodes().get(node));
        let likely = state.managers().chain(users.filter(is_ready).take(FULL_MESH)).filter(is_ready);
        let asked = ask(remote, likely.map(&of_kind).collect(), reference).await;
        if asked.found.is_some() || reference.contains('@') {
            return asked;
        }
    }
    ask(remote, state.nodes().values().filter(is_ready).map(of_kind).collect(), reference).await
}

/// Whether the container runs on the image, or has its files mounted.
pub fn needs(container: &ContainerSpec, reference: &str) -> bool {
    container.image == reference || container.sent_images().any(|image| image == reference)
}

/// The nodes with a task that has the image and is not over; first those on which it runs.
pub fn users(state: &State, reference: &str) -> Vec<NodeId> {
    let has_image = |spec: &TaskSpec| spec.containers.iter().any(|container| needs(container, reference));
    let services = state.services().iter().filter(|(_, service)| {
        has_image(&service.spec.task)
            || service.previous.as_ref().is_some_and(|previous| has_image(&previous.spec.task))
    });
    let rows = services.flat_map(|(service, _)| state.rows_of_service(service)).map(|(_, row)| row);
    let rows =
        rows.filter(|row| !row.state.is_terminal() && state.spec_of(row).is_some_and(|spec| has_image(&spec.task)));
    let (running, starting): (Vec<&TaskRow>, Vec<_>) = rows.partition(|row| row.state == TaskState::Running);
    let nodes = running.into_iter().chain(starting).filter_map(|row| Some(state.nodes().lookup(row.node?)?.id));
    let mut seen = HashSet::new();
    nodes.filter(|node| seen.insert(*node)).collect()
}

/// Only nodes that have the same manifest as the first one count. Each comes with whether it has the wanted
/// architecture: another one has a different part of an image for several platforms.
async fn ask(remote: &dyn RemoteImages, nodes: BTreeMap<NodeId, bool>, reference: &str) -> Asked {
    let ticket = hex::encode(rand::random::<[u8; 32]>());
    let permit = Some(ticket.as_str());
    let answers = nodes
        .clone()
        .into_keys()
        .map(async |node| (node, timeout(ANSWER, remote.image(node, reference, permit)).await));
    let mut answers: FuturesUnordered<_> = answers.collect();
    let mut found: Option<(Bytes, String)> = None;
    let mut addresses = BTreeMap::new();
    let mut holders = Vec::new();
    let mut puller = None;
    let mut end = Instant::now() + ANSWER;
    while let Ok(Some((node, answer))) = tokio::time::timeout_at(end, answers.next()).await {
        let Ok(Ok(NodeImage { manifest, address, is_pulling })) = answer else { continue };
        addresses.extend(address.map(|address| (node, address)));
        if is_pulling && nodes[&node] {
            puller.get_or_insert((node, Instant::now()));
        }
        let manifest = manifest.filter(|shared| shared.index.is_none() || nodes[&node]);
        let Some(image) = manifest.map(|shared| (shared.manifest, shared.index.unwrap_or_default())) else { continue };
        if found.is_none() {
            end = end.min(Instant::now() + MORE);
        }
        if found.get_or_insert_with(|| image.clone()).0 == image.0 {
            holders.push(node);
        }
    }
    drop(answers);
    let found = found.map(|(manifest, index)| {
        let ticket = ticket.clone();
        let addresses = addresses.clone();
        Found { manifest, index, holders, ticket, addresses }
    });
    Asked { at: Instant::now(), found, ticket, addresses, puller }
}

#[cfg(test)]
mod tests;
