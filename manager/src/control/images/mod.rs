//! Serves `images.proto`: finds the nodes that have an image, and forwards its content to nodes that do not reach them.

mod finder;
mod needed;

use std::collections::BTreeSet;
use std::pin::Pin;
use std::sync::Arc;

use futures_util::{Stream, StreamExt, TryStreamExt};
use skep_core::assignments::derive::is_in_mesh;
use skep_core::volumes::orders;
use skep_identity::Identity;
use skep_proto::model::image_transfer::OfferedImage;
use skep_proto::model::view::FULL_MESH;
use skep_proto::model::{NodeId, ServiceId, Task};
use skep_rpc::images::images_server::{Images, ImagesServer};
use skep_wire::images as wire;
use tokio::sync::Semaphore;
use tonic::{Request, Response, Status};

use super::Control;
use crate::store::State;

pub use finder::Finder;
use finder::Found;
use needed::NeededImages;
use skep_core::stacks::StackPlanner;
use skep_proto::ControlError;

/// Blobs that this manager forwards at a time, so that images do not fill its line.
const TRANSFERS: usize = 8;
/// Keys of images in one call at most.
const MAX_KEYS: usize = 10_000;

pub struct ImageService(Arc<Inner>);

struct Inner {
    control: Arc<Control>,
    transfers: Arc<Semaphore>,
    needed: NeededImages,
}

impl ImageService {
    /// As a gRPC service.
    pub fn server(control: Arc<Control>, planners: Vec<Arc<dyn StackPlanner>>) -> ImagesServer<Self> {
        let transfers = Arc::new(Semaphore::new(TRANSFERS));
        ImagesServer::new(Self(Arc::new(Inner { control, transfers, needed: NeededImages::new(planners) })))
    }
}

impl Control {
    /// Offers an image to `nodes`, each of which then fetches it from those that have it and from the others.
    pub(super) async fn offer_image(
        &self,
        reference: &str,
        nodes: &[NodeId],
    ) -> Result<Vec<OfferedImage>, ControlError> {
        // The nodes that have it may have changed since they were asked for a task.
        self.images.forget(reference);
        let state = self.parts.store.view();
        let mut offers = Vec::new();
        for node in nodes {
            let found = self.images.find(&*self.parts.remote, &state, reference, *node, false).await;
            let found = found.ok_or_else(|| {
                let text = format!("no node has the image {reference}: build, load or pull it on one of them first");
                ControlError::InvalidArgument(text)
            })?;
            offers.push(found.offer(*node, nodes.iter().copied(), neighbours(&state, *node, reference).as_ref()));
        }
        Ok(offers)
    }
}

/// In a large cluster, peers of a worker that may have the image: the managers, and the nodes that run the same service
/// on a network or behind a published port. `None` if all nodes are its peers.
fn neighbours(state: &State, node: NodeId, reference: &str) -> Option<BTreeSet<NodeId>> {
    let mut nodes: BTreeSet<NodeId> = state.managers().map(|manager| manager.id).collect();
    if state.nodes().len() <= FULL_MESH || nodes.contains(&node) {
        return None;
    }
    let is_linked = |id: &ServiceId| {
        state.services().get(*id).is_some_and(|service| is_in_mesh(service) || !service.spec.task.networks.is_empty())
    };
    let tasks = state.tasks_on_node(node).into_iter().filter(|task| uses(task, reference));
    for service in tasks.filter_map(|task| task.service).filter(is_linked).collect::<BTreeSet<_>>() {
        let rows = state.services().reference(service).into_iter().flat_map(|service| state.rows_of_service(service));
        let live = rows.filter(|(_, row)| !row.is_dead());
        nodes.extend(live.filter_map(|(_, row)| Some(state.nodes().lookup(row.node?)?.id)));
    }
    Some(nodes)
}

fn needs(state: &State, node: NodeId, reference: &str) -> bool {
    state.tasks_on_node(node).iter().any(|task| uses(task, reference))
}

fn uses(task: &Task, reference: &str) -> bool {
    !task.status.state.is_terminal() && task.spec.containers.iter().any(|container| finder::needs(container, reference))
}

impl Inner {
    /// Finds an image for a node that has a task with it. `shares_pulls`: the node may pull it for the others.
    async fn find_for(&self, node: NodeId, reference: &str, shares_pulls: bool) -> Result<(Found, Arc<State>), Status> {
        let Control { parts, images, .. } = &*self.control;
        let state = parts.store.view();
        // The target of a move and a standby fetch the images before their tasks exist.
        let expected = || {
            let orders = orders::of_node(&state, node);
            let of_moves = orders.volumes.into_iter().flat_map(|volume| volume.images);
            of_moves.chain(orders.standbys.into_iter().flat_map(|standby| standby.images))
        };
        if !needs(&state, node, reference) && !expected().any(|image| image.reference == reference) {
            return Err(Status::permission_denied(format!("no task of this node has the image {reference}")));
        }
        let found = images.find(&*parts.remote, &state, reference, node, shares_pulls).await;
        let found = found.ok_or_else(|| Status::not_found(format!("no node has the image {reference}")))?;
        Ok((found, state))
    }

    /// Reads a blob from one of the nodes that have it.
    async fn blob(
        &self,
        reference: String,
        nodes: Vec<NodeId>,
        digest: String,
        offset: u64,
    ) -> Result<impl Stream<Item = Result<wire::BlobPart, Status>> + Send + 'static + use<>, Status> {
        let permit = self.transfers.clone().acquire_owned().await.map_err(|_| Status::unavailable("stopping"))?;
        // Another node each time, so that the layers of an image come from all that have it.
        let first = rand::random_range(0..nodes.len().max(1));
        for node in nodes.iter().cycle().skip(first).take(nodes.len()) {
            let Ok(parts) = self.control.parts.remote.image_blob(*node, &digest, offset).await else { continue };
            return Ok(parts.map(move |part| {
                // Held until the last part.
                let _permit = &permit;
                part.map(|data| wire::BlobPart { data }).map_err(|error| Status::unavailable(error.to_string()))
            }));
        }
        self.control.images.forget(&reference);
        Err(Status::unavailable(format!("no node sends {digest}")))
    }
}

#[tonic::async_trait]
impl Images for ImageService {
    async fn find(&self, request: Request<wire::FindRequest>) -> Result<Response<wire::FindResponse>, Status> {
        let node = caller(&request)?;
        let wire::FindRequest { reference, shares_pulls } = request.get_ref();
        let (found, state) = self.0.find_for(node, reference, *shares_pulls).await?;
        let neighbours = neighbours(&state, node, reference);
        let fetching = match &neighbours {
            Some(nodes) => {
                nodes.iter().copied().filter(|node| needs(&state, *node, reference)).take(FULL_MESH).collect()
            }
            None => finder::users(&state, reference),
        };
        let offered = found.offer(node, fetching, neighbours.as_ref());
        let peers = offered.peers.iter();
        let peers = peers.map(|peer| wire::Peer { node: peer.node.clone(), address: peer.address.to_string() });
        let OfferedImage { index, ticket, .. } = &offered;
        let index = index.clone();
        let ticket = ticket.clone();
        Ok(Response::new(wire::FindResponse { manifest: found.manifest, index, ticket, peers: peers.collect() }))
    }

    async fn needed(&self, request: Request<wire::ImageKeys>) -> Result<Response<wire::ImageKeys>, Status> {
        let keys = request.into_inner().keys;
        if keys.len() > MAX_KEYS {
            return Err(Status::invalid_argument(format!("{} keys, the limit is {MAX_KEYS}", keys.len())));
        }
        let state = self.0.control.read().await.map_err(|error| super::attachment_service::status(&error))?;
        let inner = Arc::clone(&self.0);
        let keys = self.0.control.parts.workers.run(move || inner.needed.among(state, keys)).await;
        Ok(Response::new(wire::ImageKeys { keys: keys.map_err(|error| Status::internal(error.to_string()))? }))
    }

    type BlobStream = Pin<Box<dyn Stream<Item = Result<wire::BlobPart, Status>> + Send>>;

    async fn blob(&self, request: Request<wire::BlobRequest>) -> Result<Response<Self::BlobStream>, Status> {
        let node = caller(&request)?;
        let wire::BlobRequest { reference, digest, offset } = request.into_inner();
        let (found, _) = self.0.find_for(node, &reference, false).await?;
        let is_digest = digest.strip_prefix("sha256:").is_some_and(|hex| hex.len() == 64 && hex::decode(hex).is_ok());
        let is_part = digest == found.index || std::str::from_utf8(&found.manifest).is_ok_and(|m| m.contains(&digest));
        if !is_digest || !is_part {
            return Err(Status::invalid_argument(format!("{digest:?} is no part of the image {reference}")));
        }
        let nodes = found.holders.into_iter().filter(|holder| *holder != node).collect();
        // The call is answered at once, and its parts come when it is its turn.
        let inner = self.0.clone();
        let parts = futures_util::stream::once(async move { inner.blob(reference, nodes, digest, offset).await });
        Ok(Response::new(parts.try_flatten().boxed()))
    }
}

fn caller<T>(request: &Request<T>) -> Result<NodeId, Status> {
    let caller = request.extensions().get::<Identity>();
    caller.map(|identity| identity.node).ok_or_else(|| Status::unauthenticated("a certificate is needed"))
}
