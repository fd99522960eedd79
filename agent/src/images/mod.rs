//! Images of other nodes: found and, where necessary, forwarded by the managers, else read from the nodes themselves.

pub mod server;

use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;
use futures_util::StreamExt;
use skep_backend::attachments::ClusterError;
use skep_engine::images::{Digest, Download, ImageError, ImagePeers, PartSet, PeerImage, PeerNode};
use skep_identity::{Connector, Expect};
use skep_proto::model::image_transfer::{ImagePeer, OfferedImage};
use skep_rpc::images::images_client::ImagesClient;
use skep_rpc::peers::content_client::ContentClient;
use skep_wire::images as wire;
use skep_wire::peers::{PartsRequest, ReadRequest};
use tonic::transport::Channel;
use tonic::{Code, Status};

use super::managers::Managers;

#[async_trait]
impl ImagePeers for Managers {
    async fn find(&self, reference: &str) -> Result<Option<PeerImage>, ImageError> {
        let answer = self.request(|manager| async move {
            let request = wire::FindRequest { reference: reference.to_owned(), shares_pulls: true };
            ImagesClient::new(manager).find(request).await
        });
        let found = match answer.await {
            Ok(Some(found)) => found.into_inner(),
            // No node has it.
            Ok(None) | Err(ClusterError::Refused { .. }) => return Ok(None),
            Err(error @ ClusterError::Unreachable(_)) => return Err(ImageError::Registry(error.to_string())),
        };
        let peer = |peer: wire::Peer| Some(ImagePeer { node: peer.node, address: peer.address.parse().ok()? });
        let wire::FindResponse { manifest, index, ticket, peers } = found;
        let manifest = String::from_utf8(manifest.into());
        let manifest =
            manifest.map_err(|_| ImageError::Malformed("a manager sent a manifest that is not UTF-8".into()))?;
        let peers = peers.into_iter().filter_map(peer).collect();
        self.open(OfferedImage { manifest, index, ticket, peers }).map(Some)
    }

    fn open(&self, offered: OfferedImage) -> Result<PeerImage, ImageError> {
        let OfferedImage { manifest, index, ticket, peers } = offered;
        let index = (!index.is_empty()).then(|| index.parse()).transpose();
        let index = index.map_err(|_| ImageError::Malformed("a manager sent an index that is not a digest".into()))?;
        let connector = self.connector();
        let connect = |peer| Node::connect(connector.as_ref()?, peer, &ticket);
        let nodes = peers.iter().filter_map(connect).map(|node| Arc::new(node) as Arc<dyn PeerNode>).collect();
        Ok(PeerImage { manifest: manifest.into_bytes(), index, nodes, ticket })
    }

    async fn needed(&self, keys: &[String]) -> Option<Vec<String>> {
        let answer = self.request(|manager| async move {
            ImagesClient::new(manager).needed(wire::ImageKeys { keys: keys.to_vec() }).await
        });
        // Outside of a cluster nothing is needed.
        Some(answer.await.ok()?.map(|answer| answer.into_inner().keys).unwrap_or_default())
    }

    async fn blob(&self, reference: &str, digest: &Digest, offset: u64) -> Result<Download, ImageError> {
        let request = wire::BlobRequest { reference: reference.to_owned(), digest: digest.to_string(), offset };
        let answer = self.request(|manager| {
            let request = request.clone();
            async move { ImagesClient::new(manager).blob(request).await }
        });
        let failed = |error: ClusterError| ImageError::Registry(format!("images of other nodes: {error}"));
        let Some(parts) = answer.await.map_err(failed)? else {
            return Err(ImageError::Registry("the node has left the cluster".into()));
        };
        Ok(parts.into_inner().map(|part| part.map(|part| part.data).map_err(std::io::Error::other)).boxed())
    }
}

/// Another node, which sends its images through the WireGuard link.
struct Node {
    name: String,
    ticket: String,
    client: ContentClient<Channel>,
}

impl Node {
    /// The connection is opened at its first use.
    fn connect(connector: &Connector, peer: &ImagePeer, ticket: &str) -> Option<Self> {
        let channel = connector.channel(peer.address, Expect::Node(peer.node.parse().ok()?));
        let name = format!("{} at {}", peer.node, peer.address);
        Some(Self { name, ticket: ticket.to_owned(), client: ContentClient::new(channel) })
    }

    fn failed(&self, status: &Status) -> ImageError {
        ImageError::Registry(format!("node {}: {}", self.name, status.message()))
    }
}

#[async_trait]
impl PeerNode for Node {
    fn name(&self) -> String {
        self.name.clone()
    }

    async fn parts(&self, digest: &Digest, count: usize) -> Result<PartSet, ImageError> {
        let request = PartsRequest { ticket: self.ticket.clone(), digest: digest.to_string() };
        match self.client.clone().parts(request).await.map(tonic::Response::into_inner) {
            Ok(answer) if answer.complete => Ok(PartSet::all(count)),
            Ok(answer) => Ok(PartSet::from_bits(count, &answer.parts)),
            // A node that fetches the image as well, and has just begun.
            Err(status) if status.code() == Code::PermissionDenied => Ok(PartSet::none(count)),
            Err(status) => Err(self.failed(&status)),
        }
    }

    async fn part(&self, digest: &Digest, part: usize) -> Result<Bytes, ImageError> {
        let request = ReadRequest { ticket: self.ticket.clone(), digest: digest.to_string(), part: part as u64 };
        let answer = self.client.clone().read(request).await;
        answer.map(|answer| answer.into_inner().data).map_err(|status| self.failed(&status))
    }
}
